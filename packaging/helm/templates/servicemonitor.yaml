{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "neurocache.name" . }}
  labels: {{ include "neurocache.labels" . | fromYaml | merge (dict) .Values.serviceMonitor.labels | toJson }}
spec:
  # The alert rules in packaging/prometheus expect job="neurocache".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "neurocache.selector" . | nindent 6 }}
  endpoints:
    - {port: admin, path: /metrics}
{{- end }}
