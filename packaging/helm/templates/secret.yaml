{{- if not .Values.existingSecret }}
{{- $name := include "neurocache.name" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
{{- with (lookup "v1" "Secret" .Release.Namespace $name).data }}
data: {{ toJson . }}
{{- else }}
{{- /* Nodes require an ECDSA key, and `genCA` would generate RSA. */}}
{{- $ca := genCAWithKey $name 3650 (genPrivateKey "ecdsa") }}
data:
  ca.pem: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
  token: {{ randAlphaNum 32 | b64enc }}
  purge-token: {{ randAlphaNum 32 | b64enc }}
{{- end }}
{{- end }}
