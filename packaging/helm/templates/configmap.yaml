apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "neurocache.name" . }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
data:
  neurocache.toml: {{ include "neurocache.config" . | toJson }}
  start.sh: {{ .Files.Get "files/start.sh" | toJson }}
