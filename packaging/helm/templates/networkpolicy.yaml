{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "neurocache.name" . }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "neurocache.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8080}]
    - ports: [{port: 3001}, {port: 7001}, {port: 7501}]
      from:
        - podSelector:
            matchLabels: {{- include "neurocache.selector" . | nindent 14 }}
    {{- /* A rule with an empty `from` would allow every source. */}}
    {{- with .Values.networkPolicy.adminFrom }}
    - ports: [{port: 9001}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
