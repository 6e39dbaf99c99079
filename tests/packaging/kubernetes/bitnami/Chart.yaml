apiVersion: v2
name: zookeeper
description: Makes the objects of Bitnami's chart 13.8.8 that an upgrade has to continue, for tests
version: 13.8.8
appVersion: 3.9.3
