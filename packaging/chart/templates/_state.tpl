{{/*
What the cluster runs now decides some things. `lookup` finds nothing at an installation, and nothing if a tool such as
Argo CD renders the chart without the cluster.
*/}}

{{/* The StatefulSet that this release replaces, as YAML. */}}
{{- define "ringkeeper.running" -}}
{{- lookup "apps/v1" "StatefulSet" (include "ringkeeper.namespace" .) (include "ringkeeper.fullname" .) | toYaml -}}
{{- end -}}

{{/* The wanted strategy for updates. In the values of old charts, it is only a word. */}}
{{- define "ringkeeper.strategy" -}}
{{- $wanted := .Values.updateStrategy -}}
{{- ternary (dict "type" $wanted) $wanted (kindIs "string" $wanted) | toYaml -}}
{{- end -}}

{{/*
`yes` if the leader must be replaced last: because the pods are those of another chart, because their replacement by this
one was interrupted, or because the members become fixed. A server with fixed members cannot lead the others.
*/}}
{{- define "ringkeeper.takesOver" -}}
{{- with include "ringkeeper.running" . | fromYaml -}}
{{- $ours := hasKey (default dict .metadata.annotations) "ringkeeper/members" -}}
{{- $fixes := and (eq (get (default dict .metadata.annotations) "ringkeeper/members") "changeable") (eq (include "ringkeeper.members" $) "fixed") -}}
{{- $held := or (eq .spec.updateStrategy.type "OnDelete") (ge (int (default dict .spec.updateStrategy.rollingUpdate).partition) (int .spec.replicas)) -}}
{{- if and $.Values.rbac.create (eq (include "ringkeeper.strategy" $ | fromYaml).type "RollingUpdate") (or (not $ours) $held $fixes) }}yes{{ end -}}
{{- end -}}
{{- end -}}

{{/* Until the job has changed it, Kubernetes replaces no pod with this strategy. After an interruption, it stays as it is. */}}
{{- define "ringkeeper.heldStrategy" -}}
{{- $running := include "ringkeeper.running" . | fromYaml -}}
{{- if eq $running.spec.updateStrategy.type "OnDelete" -}}
{type: OnDelete}
{{- else -}}
{type: RollingUpdate, rollingUpdate: {partition: {{ .Values.replicaCount }}}}
{{- end -}}
{{- end -}}

{{/* The value that keeps the members fixed whatever `reconfigEnabled` says, if there is one. */}}
{{- define "ringkeeper.fixedBy" -}}
{{- if .Values.zooServers }}zooServers
{{- else if .Values.configuration }}configuration
{{- else if .Values.existingConfigmap }}existingConfigmap
{{- else if not .Values.rbac.create }}rbac.create=false{{ end -}}
{{- end -}}

{{/* `changeable` if servers join and leave while the others run, or `fixed`. */}}
{{- define "ringkeeper.members" -}}
{{- $running := include "ringkeeper.running" . | fromYaml -}}
{{- $before := "changeable" -}}
{{- with $running -}}
{{- $before = get (default dict .metadata.annotations) "ringkeeper/members" | default "fixed" -}}
{{- end -}}
{{- $wanted := .Values.reconfigEnabled | toString -}}
{{- if or (include "ringkeeper.fixedBy" .) (eq $wanted "false") }}fixed
{{- else if eq $wanted "true" }}changeable
{{- else }}{{ $before }}{{ end -}}
{{- end -}}
