{{- /*
The metadata of a generated Secret, which is rendered only if it does not exist.

The Secret is a hook, so it is not part of any revision: `helm rollback` cannot bring back a revoked
token, and `helm uninstall` keeps the Secret, as it keeps the volumes.

Without a cluster (`helm template`, Argo CD), each run generates different values, and Argo CD would
recreate a hook on every sync. The Secret is then an ordinary but immutable resource, so that
Kubernetes rejects the new values instead of replacing the pool's tokens and certificates.
*/ -}}
{{- define "licraft.generatedSecret" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels: {{- include "licraft.labels" .root | nindent 4 }}
  annotations:
{{- if include "licraft.hasCluster" .root }}
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
{{- else }}
    helm.sh/resource-policy: keep
immutable: true
{{- end }}
{{- end }}

{{- $name := include "licraft.credentialsSecret" . }}
{{- if and (not .Values.existingSecrets.credentials) (not (lookup "v1" "Secret" .Release.Namespace $name)) }}
---
{{ include "licraft.generatedSecret" (dict "root" . "name" $name) }}
data:
  {{- range $key := list "admin.token" "client.token" "pool.secret" }}
  {{ $key }}: {{ randBytes 32 | sha256sum | b64enc | quote }}
  {{- end }}
{{- end }}

{{- $name = include "licraft.peerTlsSecret" . }}
{{- if and (not .Values.existingSecrets.peerTls) (not (lookup "v1" "Secret" .Release.Namespace $name)) }}
---
{{ include "licraft.generatedSecret" (dict "root" . "name" $name) }}
type: kubernetes.io/tls
data:
  {{- /* One wildcard certificate covers any number of pods, so the CA's key is not stored. */}}
  {{- $ca := genCA (printf "%s peer CA" (include "licraft.fullname" .)) 3653 }}
  {{- $names := list (printf "*.%s" (include "licraft.podDomain" .)) }}
  {{- $certificate := genSignedCert (include "licraft.fullname" .) nil $names 3653 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  tls.crt: {{ $certificate.Cert | b64enc }}
  tls.key: {{ $certificate.Key | b64enc }}
{{- end }}

{{- if and (include "licraft.https" .) (not .Values.existingSecrets.apiTls) }}
{{- $name = include "licraft.apiTlsSecret" . }}
{{- $host := include "licraft.directHost" . }}
{{- $service := include "licraft.fullname" . }}
{{- $short := printf "%s.%s" $service .Release.Namespace }}
{{- $hosts := list (include "licraft.serviceHost" .) $service $short (printf "%s.svc" $short) (printf "*.%s" (include "licraft.podDomain" .)) "localhost" "127.0.0.1" $host | compact | uniq }}
{{- with lookup "v1" "Secret" .Release.Namespace $name }}
  {{- if and $host .data.hosts (not (has $host (b64dec .data.hosts | splitList " "))) }}
    {{- fail (printf "the HTTPS certificate is not valid for %s: set existingSecrets.apiTls, or delete the Secret %s, repeat this command, and give all clients its new ca.crt" $host $name) }}
  {{- end }}
{{- else }}
---
{{ include "licraft.generatedSecret" (dict "root" . "name" $name) }}
type: kubernetes.io/tls
data:
  {{- $addresses := list }}
  {{- $names := list }}
  {{- range $hosts }}
    {{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $names = append $names . }}{{ end }}
  {{- end }}
  {{- $ca := genCA (printf "%s HTTPS CA" $service) 3653 }}
  {{- $certificate := genSignedCert $service $addresses $names 3653 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  {{- /* With the CA in the chain, the servers can put it into connection files. */}}
  tls.crt: {{ print $certificate.Cert $ca.Cert | b64enc }}
  tls.key: {{ $certificate.Key | b64enc }}
  hosts: {{ join " " $hosts | b64enc }}
{{- end }}
{{- end }}

{{- if not .Values.existingSecrets.license }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "licraft.licenseSecret" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "licraft.labels" . | nindent 4 }}
data:
  vendor.pub: {{ .Values.vendorKey | b64enc | quote }}
  {{- with .Values.license }}
  pool.lic: {{ b64enc . | quote }}
  {{- end }}
{{- end }}
