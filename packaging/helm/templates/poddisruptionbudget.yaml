apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "neurocache.name" . }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "neurocache.selector" . | nindent 6 }}
