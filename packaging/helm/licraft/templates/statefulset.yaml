{{- $https := include "licraft.https" . }}
{{- $scheme := include "licraft.scheme" . | upper }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "licraft.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "licraft.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "licraft.headlessService" . }}
  # No server is ready without a quorum, so the pods cannot start one after another.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "licraft.serverLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "licraft.serverLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include "licraft.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "licraft.podSettings" . | nindent 6 }}
      affinity: {{- include "licraft.affinity" . | nindent 8 }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add 30 .Values.shutdownDelaySeconds }}
      containers:
        - name: licraft
          {{- include "licraft.containerSettings" . | nindent 10 }}
          args:
            - kubernetes
            - run
            - --pod=$(POD_NAME)
            - --domain={{ include "licraft.podDomain" . }}
            - --config=/etc/licraft/config/node.yaml
            - --desired=/etc/licraft/config/desired.json
            - --write-config=/run/licraft/$(POD_NAME).yaml
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The image sets these two variables, which take precedence over the configuration.
            - {name: LICRAFT_DATA_DIR, value: /var/lib/licraft/data}
            - {name: LICRAFT_LICENSE_FILE, value: /etc/licraft/license/pool.lic}
            {{- if $https }}
            - {name: LICRAFT_CA, value: /etc/licraft/api-tls/ca.crt}
            # For the commands that `kubectl exec` runs.
            - {name: LICRAFT_SERVERS, value: "https://127.0.0.1:7700"}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: http, containerPort: 7700}
            - {name: peer, containerPort: 7800}
          # /healthz does not depend on a quorum: a restart would not help a pod that has none.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 1
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          {{- if .Values.shutdownDelaySeconds }}
          lifecycle:
            preStop:
              sleep: {seconds: {{ .Values.shutdownDelaySeconds }}}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/licraft}
            - {name: run, mountPath: /run/licraft}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/licraft/config, readOnly: true}
            - {name: license, mountPath: /etc/licraft/license, readOnly: true}
            - {name: credentials, mountPath: /etc/licraft/credentials, readOnly: true}
            - {name: peer-tls, mountPath: /etc/licraft/peer-tls, readOnly: true}
            {{- if $https }}
            - {name: api-tls, mountPath: /etc/licraft/api-tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: run, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - name: config
          configMap: {name: {{ include "licraft.fullname" . }}}
        # 288 is the mode 0440: readable through fsGroup.
        - name: license
          secret: {secretName: {{ include "licraft.licenseSecret" . | quote }}, defaultMode: 288}
        - name: credentials
          secret: {secretName: {{ include "licraft.credentialsSecret" . | quote }}, defaultMode: 288}
        - name: peer-tls
          secret: {secretName: {{ include "licraft.peerTlsSecret" . | quote }}, defaultMode: 288}
        {{- if $https }}
        - name: api-tls
          secret: {secretName: {{ include "licraft.apiTlsSecret" . | quote }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
