{{- $full := ternary .Release.Name (printf "%s-zookeeper" .Release.Name) (contains "zookeeper" .Release.Name) }}
{{- $selector := dict "app.kubernetes.io/name" "zookeeper" "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "zookeeper" }}
{{- $labels := merge (dict "app.kubernetes.io/managed-by" "Helm" "helm.sh/chart" "zookeeper-13.8.8" "app.kubernetes.io/version" "3.9.3") $selector }}
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $full }}, labels: {{ toJson $labels }}}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $full }}-scripts, labels: {{ toJson $labels }}}
data:
  setup.sh: |
    #!/bin/bash
    # A server keeps the id on its volume. A new one is numbered as its pod.
    export ZOO_SERVER_ID=$((${HOSTNAME##*-} + 1))
    [ ! -f /bitnami/zookeeper/data/myid ] || ZOO_SERVER_ID=$(</bitnami/zookeeper/data/myid)
    [ -n "${ZOO_DATA_LOG_DIR:-}" ] || exec /entrypoint.sh /run.sh
    # Bitnami's image knows this variable, and the one of the tests does not.
    exec /entrypoint.sh bash -c 'echo "dataLogDir=$ZOO_DATA_LOG_DIR" >>/opt/bitnami/zookeeper/conf/zoo.cfg && exec /run.sh'
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $full }}, labels: {{ toJson $labels }}}
spec: {maxUnavailable: 1, selector: {matchLabels: {{ toJson $selector }}}}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $full }}, labels: {{ toJson $labels }}}
spec:
  type: ClusterIP
  sessionAffinity: None
  selector: {{ toJson $selector }}
  ports:
    - {name: tcp-client, port: 2181, targetPort: client}
    - {name: tcp-follower, port: 2888, targetPort: follower}
    - {name: tcp-election, port: 3888, targetPort: election}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $full }}-headless, labels: {{ toJson $labels }}}
spec:
  type: ClusterIP
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ toJson $selector }}
  ports:
    - {name: tcp-client, port: 2181, targetPort: client}
    - {name: tcp-follower, port: 2888, targetPort: follower}
    - {name: tcp-election, port: 3888, targetPort: election}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $full }}, labels: {{ merge (dict "role" "zookeeper") $labels | toJson }}}
spec:
  replicas: {{ .Values.replicaCount }}
  podManagementPolicy: Parallel
  serviceName: {{ $full }}-headless
  updateStrategy: {type: RollingUpdate, rollingUpdate: {}}
  selector: {matchLabels: {{ toJson $selector }}}
  template:
    metadata: {labels: {{ toJson $labels }}}
    spec:
      serviceAccountName: {{ $full }}
      automountServiceAccountToken: false
      securityContext: {fsGroup: 1001, fsGroupChangePolicy: Always}
      containers:
        - name: zookeeper
          image: {{ .Values.image.repository }}:{{ .Values.image.tag }}
          imagePullPolicy: IfNotPresent
          command: [/scripts/setup.sh]
          securityContext: {runAsUser: 1001, runAsGroup: 1001, runAsNonRoot: true, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          env:
            - {name: ZOO_PORT_NUMBER, value: "2181"}
            {{- with .Values.dataLogDir }}
            - {name: ZOO_DATA_LOG_DIR, value: {{ . }}}
            {{- end }}
            - {name: ZOO_TICK_TIME, value: "2000"}
            - {name: ZOO_INIT_LIMIT, value: "10"}
            - {name: ZOO_SYNC_LIMIT, value: "5"}
            - {name: ZOO_MAX_CLIENT_CNXNS, value: "60"}
            - {name: ZOO_4LW_COMMANDS_WHITELIST, value: "srvr, mntr, ruok"}
            - name: ZOO_SERVERS
              value: "{{ range $number := until (int .Values.replicaCount) }}{{ $full }}-{{ $number }}.{{ $full }}-headless.{{ $.Release.Namespace }}.svc.cluster.local:2888:3888::{{ add1 $number }} {{ end }}"
          ports:
            - {name: client, containerPort: 2181}
            - {name: follower, containerPort: 2888}
            - {name: election, containerPort: 3888}
          {{- with .Values.customReadinessProbe }}
          readinessProbe: {{ toJson . }}
          {{- else }}
          readinessProbe:
            exec: {command: [/bin/bash, -ec, /opt/bitnami/scripts/zookeeper/healthcheck.sh]}
            initialDelaySeconds: 5
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          {{- end }}
          livenessProbe:
            exec: {command: [/bin/bash, -ec, /opt/bitnami/scripts/zookeeper/healthcheck.sh]}
            initialDelaySeconds: 30
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts:
            - {name: data, mountPath: /bitnami/zookeeper}
            {{- with .Values.dataLogDir }}
            - {name: data-log, mountPath: {{ . }}}
            {{- end }}
            - {name: scripts, mountPath: /scripts/setup.sh, subPath: setup.sh}
            - {name: empty-dir, mountPath: /tmp, subPath: tmp-dir}
            - {name: empty-dir, mountPath: /opt/bitnami/zookeeper/conf, subPath: app-conf-dir}
            - {name: empty-dir, mountPath: /opt/bitnami/zookeeper/logs, subPath: app-logs-dir}
      volumes:
        - {name: empty-dir, emptyDir: {}}
        - {name: scripts, configMap: {name: {{ $full }}-scripts, defaultMode: 0755}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: {{ .Values.persistence.size }}}}}
    {{- if .Values.dataLogDir }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data-log}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: {{ .Values.persistence.dataLogDir.size }}}}}
    {{- end }}
