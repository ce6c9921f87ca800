{{- /* Checks of the values that values.schema.json cannot explain well. This renders nothing. */ -}}
{{- if .Values.existingSecrets.license }}
  {{- if or .Values.vendorKey .Values.license }}
    {{- fail "existingSecrets.license replaces vendorKey and license: set either the Secret or these two values" }}
  {{- end }}
{{- else if not .Values.vendorKey }}
  {{- fail "vendorKey is missing: pass --set-file vendorKey=vendor.pub, or set existingSecrets.license" }}
{{- else if contains "PRIVATE KEY" .Values.vendorKey }}
  {{- fail "vendorKey contains a private key: pass the public key, vendor.pub" }}
{{- else if not (contains "\n" (trim .Values.vendorKey)) }}
  {{- fail "vendorKey must be the text of the key, not a file name: use --set-file instead of --set" }}
{{- else if and .Values.license (not (contains ":" .Values.license)) }}
  {{- fail "license must be the text of a license file, not a file name or a license code: use --set-file license=FILE" }}
{{- end }}

{{- if and .Values.ingress.enabled (not .Values.ingress.host) }}
  {{- fail "ingress.host is missing: an enabled ingress needs a host name, such as licenses.example.com" }}
{{- end }}

{{- if and (.Values.httpRoute).enabled (not (and .Values.httpRoute.parentRefs .Values.publicUrl)) }}
  {{- fail "an enabled httpRoute needs httpRoute.parentRefs and publicUrl, such as https://licenses.example.com" }}
{{- end }}

{{- if include "licraft.https" . }}
  {{- if and (or .Values.ingress.enabled (.Values.httpRoute).enabled) (not .Values.https) }}
    {{- fail "an ingress or a gateway must be configured to reach the servers over HTTPS (docs/operate/kubernetes.rst): then set https=true. With https=false, access tokens cross the cluster's network unencrypted" }}
  {{- else if and .Values.ingress.enabled (not (or .Values.ingress.tlsSecret .Values.publicUrl)) }}
    {{- fail "ingress.tlsSecret is missing: without it, clients send their access tokens unencrypted. If TLS ends before the ingress, set publicUrl" }}
  {{- else if and (include "licraft.directHost" .) (hasPrefix "http://" .Values.publicUrl) }}
    {{- fail "the servers use HTTPS: write https:// in publicUrl, or set https=false" }}
  {{- end }}
{{- end }}

{{- $outside := list "NodePort" "LoadBalancer" }}
{{- $balanced := list "LoadBalancer" }}
{{- range $key, $types := dict "externalTrafficPolicy" $outside "nodePort" $outside "loadBalancerClass" $balanced "loadBalancerSourceRanges" $balanced }}
  {{- if and (get $.Values.service $key) (not (has $.Values.service.type $types)) }}
    {{- fail (printf "service.%s needs service.type %s" $key (join " or " $types)) }}
  {{- end }}
{{- end }}

{{- $managed := dict
  "pool" "use the value `pool`"
  "public_url" "use the value `publicUrl`"
  "server" "each server has the name of its pod"
  "servers" "use the value `replicas`"
  "join" "each pod decides whether it joins"
  "generation" "the pool assigns the generations"
  "witness" "it would apply to all servers"
  "data_dir" "use the values in `persistence`"
  "peer_listen" "the pods use port 7800"
  "peer_tls" "use the value `existingSecrets.peerTls`"
  "tokens" "use the value `existingSecrets.credentials`"
  "pool_secret" "use the value `existingSecrets.credentials`"
  "license_file" "use the value `license`"
}}
{{- $config := .Values.config | default dict }}
{{- range $key, $advice := $managed }}
  {{- if hasKey $config $key }}
    {{- fail (printf "config.%s cannot be set: %s" $key $advice) }}
  {{- end }}
{{- end }}
{{- range $key, $advice := dict "listen" "use the value `service.port`" "tls" "use the values `https` and `existingSecrets.apiTls`" }}
  {{- if hasKey ($config.api | default dict) $key }}
    {{- fail (printf "config.api.%s cannot be set: %s" $key $advice) }}
  {{- end }}
{{- end }}

{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "licraft.fullname" .) }}
  {{- $installed := (dig "data" "node.yaml" "" . | fromYaml).pool }}
  {{- if and $installed (ne $installed (include "licraft.pool" $)) }}
    {{- fail (printf "a pool cannot be renamed: set pool=%s" $installed) }}
  {{- end }}
{{- end }}
