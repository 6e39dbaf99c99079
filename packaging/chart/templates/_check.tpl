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
{{- include "ringkeeper.check.passwords" . -}}
{{- include "ringkeeper.check.ports" . -}}
{{- include "ringkeeper.check.volumes" . -}}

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

{{- if gt (int .Values.replicaCount) 1 -}}
{{- if and .Values.persistence.enabled (or .Values.persistence.existingClaim (and .Values.dataLogDir .Values.persistence.dataLogDir.existingClaim)) -}}
{{- fail "an existingClaim below persistence needs replicaCount=1, because servers cannot share a volume" -}}
{{- end -}}
{{- if and .Values.configuration (not .Values.existingConfigmap) (not (regexMatch "(?m)^\\s*(server\\.\\d|dynamicConfigFile)" (tpl .Values.configuration .))) -}}
{{- fail "configuration replaces all of zoo.cfg, and has no lines server.N, so each pod would run standalone. Add them, or set single keys as ZOO_CFG_<key> in extraEnvVars" -}}
{{- end -}}
{{- if and .Values.zooServers (lt (include "ringkeeper.split" (tpl .Values.zooServers .) | fromJsonArray | len) 2) -}}
{{- fail "zooServers has only one server, so each pod would run standalone. List all servers, or remove it" -}}
{{- end -}}
{{- end -}}

{{- if and .Values.service.disableBaseClientPort (not .Values.tls.client.enabled) (not .Values.service.extraPorts) -}}
{{- fail "service.disableBaseClientPort needs tls.client.enabled, or the service would have no port" -}}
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
{{- $enabled := dict -}}
{{- range dig "spec" "template" "spec" "containers" list . -}}
{{- range .env -}}
{{- if has (toString .value) (list "yes" "true") -}}{{- $_ := set $enabled .name true -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- $encrypts := hasKey $enabled "ZOO_TLS_QUORUM_ENABLE" -}}
{{- if and (gt (int .spec.replicas) 1) (ne $encrypts $.Values.tls.quorum.enabled) (not (contains "portUnification" (toJson $.Values.extraEnvVars))) -}}
{{- fail "the servers would not find each other while some use TLS and others do not. Change tls.quorum.enabled in the steps of docs/kubernetes.md, TLS and authentication" -}}
{{- end -}}
{{- $steps := regexMatch "ZOO_ENABLE_QUORUM_AUTH|quorum.auth" (toJson (list $.Values.extraEnvVars $.Values.jvmFlags)) -}}
{{- if and (include "ringkeeper.rolls" $) (ne (hasKey $enabled "ZOO_ENABLE_QUORUM_AUTH") $.Values.auth.quorum.enabled) (not $steps) -}}
{{- fail "the servers would not find each other while some authenticate and others do not. To change auth.quorum.enabled, set updateStrategy.type=OnDelete, and delete all pods at once" -}}
{{- end -}}
{{- $members := get (default dict .metadata.annotations) "ringkeeper/members" | default "fixed" -}}
{{- if and (eq $members "changeable") (eq (include "ringkeeper.members" $) "fixed") (lt 0 (int .spec.replicas)) (lt (int .spec.replicas) (int $.Values.replicaCount)) -}}
{{- fail (printf "%s makes the membership static, and new, empty servers could then form a quorum. Raise replicaCount in an upgrade before that" (include "ringkeeper.fixedBy" $ | default "reconfigEnabled=false")) -}}
{{- end -}}
{{- if and (ne $members "changeable") (ne (int .spec.replicas) (int $.Values.replicaCount)) -}}
{{- $also := "" -}}
{{- with include "ringkeeper.fixedBy" $ }}{{ $also = printf ", and without %s" . }}{{ end -}}
{{- fail (printf "the members of this ensemble are fixed. First upgrade with replicaCount=%d and reconfigEnabled=true%s. Then change replicaCount" (int .spec.replicas) $also) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* YAML reads `1.10`, `000` and `yes` as other types, from which the text cannot be restored. */}}
{{- define "ringkeeper.check.passwords" -}}
{{- $parts := dict "superUser" .Values.superUser -}}
{{- range $group := list "auth" "tls" -}}
{{- range $name := list "client" "quorum" -}}
{{- $part := index $.Values $group $name -}}
{{- if $part.enabled }}{{ $_ := set $parts (printf "%s.%s" $group $name) $part }}{{ end -}}
{{- end -}}
{{- end -}}
{{- range $at, $part := $parts -}}
{{- range $key, $value := pick $part "password" "clientPassword" "learnerPassword" "serverPasswords" "keystorePassword" "truststorePassword" -}}
{{- if not (or (kindIs "string" $value) (regexMatch "^-?[1-9][0-9]*$" (toString $value))) -}}
{{- fail (printf "%s.%s is not a string. Put it in quotes, or use --set-string" $at $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "ringkeeper.check.ports" -}}
{{- $service := .Values.service -}}
{{- $tls := ternary "tls" "" .Values.tls.client.enabled -}}
{{- $client := ternary "" "client" (not (not $service.disableBaseClientPort)) -}}
{{- $metrics := ternary "metrics" "" .Values.metrics.enabled -}}
{{- include "ringkeeper.check.distinct" (list "containerPorts" .Values.containerPorts (list "client" $tls "follower" "election" "adminServer" $metrics)) -}}
{{- include "ringkeeper.check.distinct" (list "service.ports" $service.ports (list $client $tls "follower" "election")) -}}
{{- if ne $service.type "ClusterIP" -}}
{{- include "ringkeeper.check.distinct" (list "service.nodePorts" $service.nodePorts (list $client $tls)) -}}
{{- end -}}
{{- end -}}

{{/* check.distinct (list NAME PORTS KEYS). Empty keys and ports do not count. */}}
{{- define "ringkeeper.check.distinct" -}}
{{- $seen := dict -}}
{{- range $key := last . | compact -}}
{{- with get (index $ 1) $key -}}
{{- if hasKey $seen (toString .) -}}
{{- fail (printf "%s.%s and %s.%s are both %v. Change one of them" (first $) (get $seen (toString .)) (first $) $key .) -}}
{{- end -}}
{{- $_ := set $seen (toString .) $key -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "ringkeeper.check.volumes" -}}
{{- $claims := dict -}}
{{- if .Values.persistence.enabled -}}
{{- $_ := set $claims "persistence" .Values.persistence -}}
{{- if .Values.dataLogDir }}{{ $_ := set $claims "persistence.dataLogDir" .Values.persistence.dataLogDir }}{{ end -}}
{{- end -}}
{{- if .Values.backup.enabled }}{{ $_ := set $claims "backup" .Values.backup }}{{ end -}}
{{- range $at, $claim := $claims -}}
{{- if not (or $claim.existingClaim (regexMatch "^(0*[1-9][0-9]*\\.?|0*\\.0*[1-9])[0-9]*([kMGTPE]|[KMGTPE]i|[eE]\\+?[0-9]+)?$" (toString $claim.size))) -}}
{{- fail (printf "%s.size is %v, but must be a size above zero, such as 8Gi" $at $claim.size) -}}
{{- end -}}
{{- end -}}

{{- $taken := list "/bitnami/zookeeper" "/tmp" "/scripts" "/opt/bitnami/zookeeper/conf" "/opt/bitnami/zookeeper/logs" "/opt/bitnami/zookeeper/secrets" -}}
{{- if has .Values.dataLogDir $taken -}}
{{- fail (printf "dataLogDir is %s, where the pod has another volume. Choose a directory of its own, such as /bitnami/zookeeper/dataLog" .Values.dataLogDir) -}}
{{- end -}}
{{- $taken = append $taken .Values.dataLogDir -}}
{{- range include "ringkeeper.render" (dict "value" (default list .Values.extraVolumeMounts) "context" .) | fromYamlArray -}}
{{- if has .mountPath $taken -}}
{{- fail (printf "extraVolumeMounts has the mountPath %s, where the pod has another volume. Choose another path" .mountPath) -}}
{{- end -}}
{{- $taken = append $taken .mountPath -}}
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

{{/* The values that are set, and that files/names.txt marks with `!`, separated by commas. */}}
{{- define "ringkeeper.withoutEffect" -}}
{{- $found := list -}}
{{- range .Files.Lines "files/names.txt" -}}
{{- if hasSuffix " !" . -}}
{{- $value := merge (dict) $.Values -}}
{{- range trimSuffix " !" . | splitList "." -}}
{{- if kindIs "map" $value }}{{ $value = get $value . }}{{ end -}}
{{- end -}}
{{- if $value }}{{ $found = append $found (trimSuffix " !" .) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- join ", " $found -}}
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
