{{- $name := include "neurocache.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector: {{- include "neurocache.selector" . | nindent 4 }}
  ports:
    # The edge serves HTTP and HTTPS on one port.
    - {name: http, port: 80, targetPort: edge}
    - {name: https, port: 443, targetPort: edge}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {{- include "neurocache.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Pods become ready only after they have reached each other.
  publishNotReadyAddresses: true
  selector: {{- include "neurocache.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9001}
