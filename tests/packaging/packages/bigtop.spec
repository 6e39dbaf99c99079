# Manages /etc/zookeeper as Bigtop's package of Apache ZooKeeper does. That has `alternatives` make the link.
Name: zookeeper
Version: 1
Release: 1
Summary: A stand-in for tests
License: Apache-2.0
BuildArch: noarch

%description
Only a configuration.

%install
mkdir -p %{buildroot}/etc/zookeeper/conf.dist
printf 'dataDir=/var/lib/zookeeper\nclientPort=2181\n' >%{buildroot}/etc/zookeeper/conf.dist/zoo.cfg

%post
ln -s conf.dist /etc/zookeeper/conf

%preun
rm /etc/zookeeper/conf

%files
%dir /etc/zookeeper
%config(noreplace) /etc/zookeeper/conf.dist
