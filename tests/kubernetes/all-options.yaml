# Values that enable every optional part of the chart, except for the alternative to the ingress.
image: {repository: registry.example.com/licraft, tag: "1", pullPolicy: Always}
imagePullSecrets: [{name: registry}]
replicas: 5
pool: "2027"
bootstrap: {allowedAt: 2027-01-31T12:00:00+01:00, delay: false}
https: true
existingSecrets: {credentials: own-credentials, peerTls: own-certificate, apiTls: own-https}
config:
  ttl: 2m
  drift: 0.02
  api: {proxies: [10.244.0.0/16]}
  vendor_keys: [/etc/licraft/extra/other.pub]
  notify:
    slack: {url_file: /etc/licraft/extra/slack.url}
  ldap:
    urls: [ldaps://dc1.example.com]
    base: dc=example,dc=com
    bind_dn: licraft@example.com
    password_file: /etc/licraft/extra/ldap.password
    ca_file: /etc/licraft/extra/company-ca.crt
extraEnv: [{name: TZ, value: UTC}]
extraVolumes: [{name: extra, secret: {secretName: extra}}]
extraVolumeMounts: [{name: extra, mountPath: /etc/licraft/extra, readOnly: true}]
service:
  type: LoadBalancer
  port: 80
  annotations: {example.com/internal: "true"}
  externalTrafficPolicy: Local
  sessionAffinity: ClientIP
  nodePort: 30770
  loadBalancerClass: example.com/internal
  loadBalancerSourceRanges: [10.0.0.0/8]
ingress:
  enabled: true
  className: nginx
  host: apps.example.com
  path: /licenses/
  tlsSecret: apps-tls
  annotations: {example.com/timeout: "60"}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
persistence: {size: 5Gi, storageClass: fast}
scaleDown: {timeoutSeconds: 1200000, guard: true}
antiAffinity: required
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: In, values: [ssd]}]}]
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: dedicated, operator: Exists}]
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {app.kubernetes.io/name: licraft}}
priorityClassName: important
shutdownDelaySeconds: 0
podAnnotations: {example.com/owner: it}
podLabels: {team: it, app.kubernetes.io/component: other}
serviceAccountName: licenses
clusterDomain: example.internal
