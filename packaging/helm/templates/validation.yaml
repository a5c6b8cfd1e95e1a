{{- /*
Validates the configuration before an installation or upgrade changes anything. Otherwise Helm would
report success for a file that running pods reject and new pods cannot start with.
*/}}
{{- $name := printf "%s-validate" (include "neurocache.name" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  neurocache.toml: {{ include "neurocache.config" . | toJson }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      {{- include "neurocache.pod" . | nindent 6 }}
      containers:
        - name: validate
          {{- include "neurocache.container" . | nindent 10 }}
          command: [neurocache, config, validate, /etc/neurocache/config/neurocache.toml]
          args: {{- include "neurocache.options" . | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/neurocache/config}
            {{- include "neurocache.secretMounts" . | indent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        {{- include "neurocache.secretVolumes" . | indent 8 }}
