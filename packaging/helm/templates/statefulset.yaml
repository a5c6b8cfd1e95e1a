{{- $name := include "neurocache.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "neurocache.labels" . | nindent 4 }}
  annotations:
    neurocache/control-plane: {{ include "neurocache.controlPlane" . }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # A new Raft cluster becomes ready only after all of its voters have started.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "neurocache.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "neurocache.labels" . | nindent 8 }}
      {{- $checksum := dict "checksum/start" (.Files.Get "files/start.sh" | sha256sum) }}
      annotations: {{ merge $checksum .Values.podAnnotations | toJson }}
    spec:
      {{- include "neurocache.pod" . | nindent 6 }}
      # The drain delay (5 s), the shutdown timeout (25 s), and time to leave the cluster.
      terminationGracePeriodSeconds: 40
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      affinity:
        podAntiAffinity:
          {{- $selector := dict "matchLabels" (include "neurocache.selector" . | fromYaml) }}
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {{ toJson $term }}}
          {{- end }}
      containers:
        - name: neurocache
          {{- include "neurocache.container" . | nindent 10 }}
          command: [bash, /etc/neurocache/config/start.sh]
          args:
            - --config=/etc/neurocache/config/neurocache.toml
            - --set=admin.purge_token_file=/etc/neurocache/cluster/purge-token
            {{- /* Unique in a shared etcd, and at most 63 characters. */}}
            {{- $release := printf "%s.%s" .Release.Name .Release.Namespace }}
            - --set=cluster.name={{ gt (len $release) 63 | ternary (sha1sum $release) $release }}
            {{- include "neurocache.options" . | nindent 12 }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PEER_DOMAIN, value: {{ $name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}}
            - {name: VOTERS, value: {{ quote .Values.voters }}}
            - {name: ETCD_ENDPOINTS, value: {{ join "," .Values.etcd.endpoints | quote }}}
            # As variables, these also apply to `kubectl exec POD -- neurocache ctl`.
            - {name: NEUROCACHE_TOKEN_FILE, value: /etc/neurocache/cluster/token}
            - {name: NEUROCACHE_TLS, value: "/tmp/ca/ca.pem,/tmp/ca/own.pem,/tmp/ca/own.key"}
          ports:
            - {name: edge, containerPort: 8080}
            - {name: admin, containerPort: 9001}
          startupProbe:
            # A Raft voter passes /readyz after 15 s without a leader, while cluster DNS can return
            # its old address for 30 s. A rollout would then stop the next voter and lose the quorum.
            httpGet: {path: {{ empty .Values.etcd.endpoints | ternary "/readyz/store" "/healthz" }}, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          volumeMounts:
            - {name: data, mountPath: /var/lib/neurocache}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/neurocache/config}
            - {name: cluster, mountPath: /etc/neurocache/cluster}
            {{- if .Values.etcd.secret }}
            - {name: etcd, mountPath: /etc/neurocache/etcd}
            {{- end }}
            {{- include "neurocache.secretMounts" . | indent 12 }}
      volumes:
        - name: tmp
          emptyDir: {medium: Memory}
        - name: config
          configMap: {name: {{ $name }}}
        - name: cluster
          secret: {secretName: {{ .Values.existingSecret | default $name | quote }}, defaultMode: 0440}
        {{- with .Values.etcd.secret }}
        - name: etcd
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- include "neurocache.secretVolumes" . | indent 8 }}
  {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
  {{- else }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
  {{- end }}
