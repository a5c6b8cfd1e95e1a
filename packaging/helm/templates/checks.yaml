{{- /* Checks of the values that values.schema.json cannot express. This file has no resources. */}}

{{- $_ := required "no site is configured: set `origin`, `config` or both" (or .Values.origin .Values.config) }}

{{- range regexFindAll "(?m)^[ \\t]*\\[+[ \\t]*[a-z_]+" .Values.config -1 }}
  {{- $section := regexFind "[a-z_]+" . }}
  {{- if not (has $section (list "site" "origin" "cache" "policy" "https")) }}
    {{- fail (printf "config: [%s] is not applied without a restart: use `extraArgs` for its settings" $section) }}
  {{- else if and (eq $section "origin") $.Values.origin }}
    {{- fail "config: [origin] conflicts with the value `origin`: set `url` in that section instead" }}
  {{- end }}
{{- end }}

{{- $managed := "^--(no-)?(id|data|config|edge|admin|cache-size|(purge-)?token-file|peers|join|cluster(-.*)?|control-plane|(raft|client|content)-bind|managed-ca|leave-on-shutdown)(=|$)" }}
{{- range .Values.extraArgs }}
  {{- if regexMatch $managed . }}
    {{- fail (printf "extraArgs: the chart manages %s: remove it" .) }}
  {{- end }}
{{- end }}

{{- if .Values.persistence.enabled }}
  {{- $mib := dict "MiB" 1 "GiB" 1024 "Gi" 1024 "Ti" 1048576 }}
  {{- $cache := .Values.cacheSize }}
  {{- $volume := .Values.persistence.size }}
  {{- $cacheMib := mul (regexFind "[0-9]+" $cache | atoi) (regexFind "[A-Za-z]+" $cache | get $mib) }}
  {{- $volumeMib := mul (regexFind "[0-9]+" $volume | atoi) (regexFind "[A-Za-z]+" $volume | get $mib) }}
  {{- if lt $volumeMib (add $cacheMib 1024) }}
    {{- fail (printf "persistence.size: %s is too small: expected at least 1 GiB more than cacheSize (%s)" $volume $cache) }}
  {{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "neurocache.name" .) }}
  {{- $installed := dig "metadata" "annotations" "neurocache/control-plane" "" . }}
  {{- $wanted := include "neurocache.controlPlane" $ }}
  {{- if ne $installed $wanted }}
    {{- fail (printf "the control plane cannot change from `%s` to `%s`: install a new release instead" $installed $wanted) }}
  {{- end }}
{{- end }}
