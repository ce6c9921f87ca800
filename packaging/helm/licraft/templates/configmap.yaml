apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "licraft.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "licraft.labels" . | nindent 4 }}
data:
  node.yaml: | {{- include "licraft.config" . | nindent 4 }}
  # Not part of the pods' checksum annotation, so that scaling restarts no server.
  {{- $bootstrap := dict "allowedAt" (include "licraft.bootstrapTime" . | default nil) "delay" .Values.bootstrap.delay }}
  {{- $https := include "licraft.https" . | empty | not }}
  desired.json: {{ dict "replicas" (int .Values.replicas) "bootstrap" $bootstrap "https" $https | toJson | quote }}
