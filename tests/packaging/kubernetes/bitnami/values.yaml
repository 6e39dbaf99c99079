replicaCount: 1
image: {repository: apache, tag: "1"}
persistence: {size: 8Gi, dataLogDir: {size: 8Gi}}
dataLogDir: ""
