apiVersion: v1
kind: Service
metadata:
  name: {{ include "licraft.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "licraft.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- range $key := list "sessionAffinity" "externalTrafficPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with get $.Values.service $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector: {{- include "licraft.serverLabels" . | nindent 4 }}
  ports:
    - name: http
      port: {{ .Values.service.port }}
      targetPort: http
      {{- if include "licraft.https" . }}
      appProtocol: https
      {{- end }}
      {{- with .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "licraft.headlessService" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "licraft.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  # A server becomes ready only after it has found the others by name.
  publishNotReadyAddresses: true
  selector: {{- include "licraft.serverLabels" . | nindent 4 }}
  ports:
    - {name: http, port: 7700, targetPort: http}
    - {name: peer, port: 7800, targetPort: peer}
