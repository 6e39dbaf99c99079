{{/* Refuses values that would be ignored or surprise, and names the right ones. */}}

{{- define "ringkeeper.check" -}}
{{- $names := dict -}}
{{- range .Files.Lines "files/names.txt" -}}
{{- if and . (not (hasPrefix "#" .)) -}}
{{- $columns := splitList " " . -}}
{{- $_ := set $names (first $columns) (rest $columns) -}}
{{- end -}}
{{- end -}}
{{- $parents := dict -}}
{{- range $name := keys $names -}}
{{- $parts := splitList "." $name -}}
{{- range $length := untilStep 1 (len $parts) 1 -}}
{{- $_ := set $parents (slice $parts 0 $length | join ".") true -}}
{{- end -}}
{{- end -}}
{{- include "ringkeeper.check.names" (dict "values" .Values "below" "" "names" $names "parents" $parents "strict" .Chart.IsRoot) -}}

{{- if regexMatch "(^|/)zookeeper$" .Values.image.repository -}}
{{- fail (printf "image.repository is %s, which has Apache's server. Remove image.registry, image.repository, image.tag and image.digest from your values, or name ringkeeper's image in your registry" .Values.image.repository) -}}
{{- end -}}

{{- $tag := toString .Values.image.tag -}}
{{- if or (contains "-debian-" $tag) (and (eq .Values.image.repository "ringkeeper") (regexMatch "^3\\.[4-9]" $tag)) -}}
{{- fail (printf "image.tag is %s, which is a version of Apache's server. Remove it from your values" $tag) -}}
{{- end -}}

{{- if and .Values.backup.enabled (not .Values.persistence.enabled) -}}
{{- fail "backup.enabled needs persistence.enabled, because the backup reads the volume of a server" -}}
{{- end -}}

{{- range $name := list "customStartupProbe" "customReadinessProbe" "customLivenessProbe" -}}
{{- if contains "curl" (get $.Values $name | toJson) -}}
{{- fail (printf "%s needs curl, which ringkeeper's image does not have. Remove it, and the chart uses its own probe" $name) -}}
{{- end -}}
{{- end -}}

{{- with include "ringkeeper.running" . | fromYaml -}}
{{- range .spec.volumeClaimTemplates -}}
{{- $size := ternary $.Values.persistence.size $.Values.persistence.dataLogDir.size (eq .metadata.name "data") -}}
{{- if ne (toString .spec.resources.requests.storage) (toString $size) -}}
{{- fail (printf "the volumes `%s` have %s, and Kubernetes cannot change that here. Set persistence.%ssize=%s" .metadata.name .spec.resources.requests.storage (ternary "" "dataLogDir." (eq .metadata.name "data")) .spec.resources.requests.storage) -}}
{{- end -}}
{{- end -}}
{{- $encrypts := false -}}
{{- range dig "spec" "template" "spec" "containers" list . -}}
{{- range .env -}}
{{- if and (eq .name "ZOO_TLS_QUORUM_ENABLE") (has (toString .value) (list "yes" "true")) -}}{{- $encrypts = true -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- if and (gt (int .spec.replicas) 1) (ne $encrypts $.Values.tls.quorum.enabled) (not (contains "portUnification" (toJson $.Values.extraEnvVars))) -}}
{{- fail "the servers would not find each other while some use TLS and others do not. Change tls.quorum.enabled in the steps of docs/kubernetes.md, TLS and logins" -}}
{{- end -}}
{{- $members := get (default dict .metadata.annotations) "ringkeeper/members" | default "fixed" -}}
{{- if and (ne $members "changeable") (ne (int .spec.replicas) (int $.Values.replicaCount)) -}}
{{- $also := "" -}}
{{- with include "ringkeeper.fixedBy" $ }}{{ $also = printf ", and without %s" . }}{{ end -}}
{{- fail (printf "the members of this ensemble are fixed. First upgrade with replicaCount=%d and reconfigEnabled=true%s. Then change replicaCount" (int .spec.replicas) $also) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Checks the names of all values below one. A parent chart may keep values of its own there, such as the address of another
ensemble. So as a dependency, the chart accepts unknown names.
*/}}
{{- define "ringkeeper.check.names" -}}
{{- $top := . -}}
{{- range $key, $value := .values -}}
{{- $name := printf "%s%s" $top.below $key -}}
{{- if hasKey $top.names $name -}}
{{- $columns := get $top.names $name -}}
{{- if eq (len $columns) 2 -}}
{{- if and $value (ne (toString $value) (first $columns)) -}}
{{- fail (printf "%s is now called %s" $name (last $columns)) -}}
{{- end -}}
{{- end -}}
{{- else if and (hasKey $top.parents $name) (or (kindIs "map" $value) (not $value)) -}}
{{- include "ringkeeper.check.names" (dict "values" $value "below" (printf "%s." $name) "names" $top.names "parents" $top.parents "strict" $top.strict) -}}
{{- else if and $top.strict (not (kindIs "invalid" $value)) -}}
{{- fail (printf "there is no value %s. Did you mean %s?" $name (include "ringkeeper.closest" (dict "name" $name "names" $top.names))) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The present name that shares the most pairs of letters with a wrong one. */}}
{{- define "ringkeeper.closest" -}}
{{- $wrong := lower .name -}}
{{- $best := "" -}}
{{- $most := -1.0 -}}
{{- range $name, $columns := .names -}}
{{- if lt (len $columns) 2 -}}
{{- $shared := 0 -}}
{{- $right := lower $name -}}
{{- range $at := until (sub (len $wrong) 1 | int) -}}
{{- if contains (substr $at (add $at 2 | int) $wrong) $right -}}{{- $shared = add $shared 2 -}}{{- end -}}
{{- end -}}
{{- $score := divf (float64 $shared) (float64 (add (len $wrong) (len $right))) -}}
{{- if gt $score $most -}}{{- $most = $score -}}{{- $best = $name -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- $best -}}
{{- end -}}
