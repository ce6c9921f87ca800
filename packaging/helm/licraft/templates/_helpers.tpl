{{/* Kubernetes appends 11 characters to a StatefulSet's name in a label, which may have 63. */}}
{{- define "licraft.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-licraft" .Release.Name) (contains "licraft" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "licraft.pool" -}}
{{- .Values.pool | default .Release.Name -}}
{{- end }}

{{- define "licraft.headlessService" -}}
{{ include "licraft.fullname" . }}-headless
{{- end }}

{{/* Each pod's DNS name is its own name followed by this domain. */}}
{{- define "licraft.podDomain" -}}
{{ include "licraft.headlessService" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "licraft.serviceHost" -}}
{{ include "licraft.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/*
"true" if the servers use HTTPS, or nothing. An existing pool keeps its protocol, because its clients
depend on it. After `helm uninstall`, only the generated Secrets show which one that was.
*/}}
{{- define "licraft.https" -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "licraft.fullname" .) -}}
{{- $own := .Values.existingSecrets -}}
{{- $https := true -}}
{{- if kindIs "bool" .Values.https -}}
  {{- $https = .Values.https -}}
{{- else if $installed -}}
  {{- $https = dig "data" "desired.json" "{}" $installed | fromJson | dig "https" false -}}
{{- else if hasPrefix "http://" .Values.publicUrl -}}
  {{- $https = false -}}
{{- else if not (include "licraft.hasCluster" .) -}}
  {{- fail "without access to the cluster, the chart needs the value `https`: true for a new pool, or false to keep a pool on plain HTTP" -}}
{{- else if and (not $own.credentials) (not $own.apiTls) (lookup "v1" "Secret" .Release.Namespace (include "licraft.credentialsSecret" .)) -}}
  {{- $https = lookup "v1" "Secret" .Release.Namespace (include "licraft.apiTlsSecret" .) -}}
{{- end -}}
{{- if $https }}true{{ end -}}
{{- end }}

{{- define "licraft.scheme" -}}
{{ if include "licraft.https" . }}https{{ else }}http{{ end }}
{{- end }}

{{/* The host in publicUrl, if clients reach the servers there without an ingress or a gateway. */}}
{{- define "licraft.directHost" -}}
{{- if not (or .Values.ingress.enabled (.Values.httpRoute).enabled) -}}
{{ regexReplaceAll ":[0-9]+$" (urlParse .Values.publicUrl).host "" | trimAll "[]" | lower }}
{{- end -}}
{{- end }}

{{- define "licraft.publicUrl" -}}
{{- $ingress := .Values.ingress -}}
{{- if .Values.publicUrl -}}
{{ .Values.publicUrl }}
{{- else if $ingress.enabled -}}
{{ ternary "http" "https" (empty $ingress.tlsSecret) }}://{{ $ingress.host }}{{ trimSuffix "/" $ingress.path }}
{{- else -}}
{{ include "licraft.scheme" . }}://{{ include "licraft.serviceHost" . }}:{{ .Values.service.port }}
{{- end -}}
{{- end }}

{{- define "licraft.licenseSecret" -}}
{{ .Values.existingSecrets.license | default (printf "%s-license" (include "licraft.fullname" .)) }}
{{- end }}

{{- define "licraft.credentialsSecret" -}}
{{ .Values.existingSecrets.credentials | default (printf "%s-credentials" (include "licraft.fullname" .)) }}
{{- end }}

{{- define "licraft.peerTlsSecret" -}}
{{ .Values.existingSecrets.peerTls | default (printf "%s-peer-tls" (include "licraft.fullname" .)) }}
{{- end }}

{{- define "licraft.apiTlsSecret" -}}
{{ .Values.existingSecrets.apiTls | default (printf "%s-api-tls" (include "licraft.fullname" .)) }}
{{- end }}

{{/* Empty with `helm template` and Argo CD, where `lookup` returns nothing even for a list. */}}
{{- define "licraft.hasCluster" -}}
{{- if lookup "v1" "ConfigMap" .Release.Namespace "" }}true{{ end -}}
{{- end }}

{{/*
When creating a pool was allowed, or nothing. An upgrade keeps the installation's time. Without a
cluster, every run looks like an installation, and would renew the permission forever.
*/}}
{{- define "licraft.bootstrapTime" -}}
{{- $layout := "2006-01-02T15:04:05Z07:00" -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "licraft.fullname" .) -}}
{{- if .Values.bootstrap.allowedAt -}}
  {{- $time := toDate $layout .Values.bootstrap.allowedAt -}}
  {{- if $time.IsZero -}}
    {{- fail "bootstrap.allowedAt must be a time such as 2027-01-31T12:00:00Z: use $(date -u +%FT%TZ)" -}}
  {{- end -}}
  {{- dateInZone $layout $time "UTC" -}}
{{- else if $installed -}}
  {{- dig "data" "desired.json" "{}" $installed | fromJson | dig "bootstrap" "allowedAt" "" | default "" -}}
{{- else if and .Release.IsInstall (include "licraft.hasCluster" .) -}}
  {{- dateInZone $layout now "UTC" -}}
{{- end -}}
{{- end }}

{{- define "licraft.releaseLabels" -}}
app.kubernetes.io/name: licraft
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the servers' pods, but not the hook's pod. */}}
{{- define "licraft.serverLabels" -}}
{{ include "licraft.releaseLabels" . }}
app.kubernetes.io/component: server
{{- end }}

{{- define "licraft.labels" -}}
{{ include "licraft.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The pod settings that the servers and the hook share. */}}
{{- define "licraft.podSettings" -}}
automountServiceAccountToken: false
# For a service named licraft, Kubernetes would set variables that begin with LICRAFT_.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $.Values $key }}
{{ $key }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "licraft.containerSettings" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
resources: {{- toYaml .Values.resources | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "licraft.affinity" -}}
{{- $selector := dict "matchLabels" (include "licraft.serverLabels" . | fromYaml) -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- if hasKey $affinity "podAntiAffinity" -}}
{{- else if eq .Values.antiAffinity "required" -}}
{{- $_ := set $affinity "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) -}}
{{- else if eq .Values.antiAffinity "preferred" -}}
{{- $weighted := dict "weight" 100 "podAffinityTerm" $term -}}
{{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $weighted)) -}}
{{- end -}}
{{- toYaml $affinity -}}
{{- end }}

{{/*
The configuration that all servers share. Each pod adds its own name and the list of servers, so
this text does not depend on `replicas`.
*/}}
{{- define "licraft.config" -}}
{{- $config := deepCopy (.Values.config | default dict) -}}
{{- $own := dict
  "pool" (include "licraft.pool" .)
  "public_url" (include "licraft.publicUrl" .)
  "api" (dict "listen" "[::]:7700")
  "peer_listen" "[::]:7800"
  "peer_tls" (dict "ca" "/etc/licraft/peer-tls/ca.crt" "cert" "/etc/licraft/peer-tls/tls.crt" "key" "/etc/licraft/peer-tls/tls.key")
  "tokens" (dict "admin" "/etc/licraft/credentials/admin.token" "client" "/etc/licraft/credentials/client.token")
  "pool_secret" "/etc/licraft/credentials/pool.secret"
  "vendor_keys" (prepend ($config.vendor_keys | default list) "/etc/licraft/license/vendor.pub")
-}}
{{- if include "licraft.https" . -}}
{{- $_ := set $own.api "tls" (dict "cert" "/etc/licraft/api-tls/tls.crt" "key" "/etc/licraft/api-tls/tls.key") -}}
{{- end -}}
{{- toYaml (mergeOverwrite $config $own) -}}
{{- end }}
