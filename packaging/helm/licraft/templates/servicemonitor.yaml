{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "licraft.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "licraft.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "licraft.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: http
      path: /metrics
      {{- if include "licraft.https" . }}
      scheme: https
      tlsConfig:
        ca: {secret: {name: {{ include "licraft.apiTlsSecret" . | quote }}, key: ca.crt}}
        serverName: {{ include "licraft.serviceHost" . }}
      {{- end }}
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ include "licraft.credentialsSecret" . | quote }}, key: client.token}
      # The labels that licraft's alerting rules and dashboard expect. The rules merge the servers'
      # series, which may therefore differ only in `instance` and `server`.
      relabelings:
        - {targetLabel: job, replacement: licraft}
        - {targetLabel: pool, replacement: {{ include "licraft.pool" . | quote }}}
        - {targetLabel: server, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: labeldrop, regex: pod}
{{- end }}
