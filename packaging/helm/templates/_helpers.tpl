{{/* Name of the resources. A StatefulSet's name must leave room for suffixes in a label value. */}}
{{- define "neurocache.name" -}}
{{- ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) (contains .Chart.Name .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "neurocache.selector" -}}
app.kubernetes.io/name: neurocache
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "neurocache.labels" -}}
{{ include "neurocache.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The text of neurocache.toml. */}}
{{- define "neurocache.config" -}}
{{ .Values.config }}
{{- with .Values.origin }}
[origin]
url = {{ quote . }}
{{- end }}
{{ end }}

{{/* Options of `neurocache serve` that the pods and the validation job share, as a YAML list. */}}
{{- define "neurocache.options" -}}
- --edge=0.0.0.0:8080
- --admin=0.0.0.0:9001
- --insecure
- --set=node.drain_delay=5s
- --cache-size={{ .Values.cacheSize }}
{{- with .Values.trustedProxies }}
- --trusted-proxies={{ join "," . }}
{{- end }}
{{- range .Values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{/* Fields of every pod. Together with the container's, they meet the `restricted` Pod Security Standard. */}}
{{- define "neurocache.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "neurocache.container" -}}
{{- $repository := required "image.repository is not set: build the image with `make image` and push it to your registry" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson .Values.resources }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The volumes of `secrets` and their mounts. Nodes reject world-readable key files. */}}
{{- define "neurocache.secretVolumes" -}}
{{- range $index, $name := .Values.secrets }}
- name: secret-{{ $index }}
  secret: {secretName: {{ quote $name }}, defaultMode: 0440}
{{- end }}
{{- end }}

{{- define "neurocache.secretMounts" -}}
{{- range $index, $name := .Values.secrets }}
- {name: secret-{{ $index }}, mountPath: /etc/neurocache/secrets/{{ $name }}}
{{- end }}
{{- end }}

{{/* The values that are fixed at installation, because the Raft log records the voters' addresses. */}}
{{- define "neurocache.controlPlane" -}}
{{- if .Values.etcd.endpoints }}etcd{{ else }}raft with {{ .Values.voters }} voters in {{ .Values.clusterDomain }}{{ end }}
{{- end }}
