# Drains and removes servers before a smaller `replicas` deletes their pods, and holds back any
# upgrade while a server is joining. If it fails, so does the upgrade.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "licraft.fullname" . }}-scale-down
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "licraft.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  # A pod that starts late must not remove servers long after Helm has given up.
  activeDeadlineSeconds: {{ add 60 .Values.scaleDown.timeoutSeconds }}
  template:
    metadata:
      {{- $labels := set (include "licraft.releaseLabels" . | fromYaml) "app.kubernetes.io/component" "scale-down" }}
      labels: {{- merge $labels .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "licraft.podSettings" . | nindent 6 }}
      {{- with (.Values.affinity | default dict).nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: scale-down
          {{- include "licraft.containerSettings" . | nindent 10 }}
          args:
            - kubernetes
            - scale-down
            - --statefulset={{ include "licraft.fullname" . }}
            - --domain={{ include "licraft.podDomain" . }}
            - --replicas={{ .Values.replicas }}
            - --installed=/etc/licraft/config/desired.json
            - --token-file=/etc/licraft/credentials/admin.token
            - --timeout={{ int .Values.scaleDown.timeoutSeconds }}
          env:
            - {name: LICRAFT_CA, value: /etc/licraft/api-tls/ca.crt}
          volumeMounts:
            - {name: api-tls, mountPath: /etc/licraft/api-tls, readOnly: true}
            - {name: credentials, mountPath: /etc/licraft/credentials, readOnly: true}
            - {name: config, mountPath: /etc/licraft/config, readOnly: true}
      volumes:
        # The ConfigMap still has the previous size. `lookup` would not work for a rollback, which
        # runs the hook as it was rendered for the old revision.
        - name: config
          configMap: {name: {{ include "licraft.fullname" . }}, optional: true}
        # Whether the running pods use HTTPS is also in that ConfigMap.
        - name: api-tls
          secret:
            secretName: {{ include "licraft.apiTlsSecret" . | quote }}
            items: [{key: ca.crt, path: ca.crt}]
            optional: true
        - name: credentials
          secret:
            secretName: {{ include "licraft.credentialsSecret" . | quote }}
            items: [{key: admin.token, path: admin.token}]
            defaultMode: 288
            # Argo CD also runs this hook before the first installation.
            optional: true
