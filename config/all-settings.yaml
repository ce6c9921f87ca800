# Every configuration key of a license server, with its default or an example value. See
# docs/reference/configuration.rst for details. `licraft init DIR` generates the files for a whole
# pool.
#
# Paths are relative to this file. Durations: 500ms, 3s, 2m, 1h, 7d; a plain number means seconds.
# Environment variables such as LICRAFT_TTL and LICRAFT_API_LISTEN override the matching keys.

# The name of the pool, the same on all servers. Up to 64 letters, digits and the characters . _ -
pool: acme

# The name of this server. It must appear in `servers`.
server: alpha

# If true, the server joins an existing pool and never creates a new one.
join: false

# Needed only by a server that rejoins under the name of a removed server, for its first start with
# an empty `data_dir`. `licraft server add` sets it. A generation above 1 implies `join`.
generation: null

# If true, the server only votes: it holds no seats, and clients do not use it. Use a witness as the
# tiebreaker between two data centers.
witness: false

# This server's persistent state. Never share this directory between servers, copy it, or restore it
# from a backup.
data_dir: /var/lib/licraft/alpha

# Where clients and administrators connect. If you set `tls`, use https:// URLs in `servers` below.
api:
  listen: 0.0.0.0:7700
  tls: {cert: /etc/licraft/api.crt, key: /etc/licraft/api.key}
  # Addresses or networks of trusted reverse proxies. The audit log and the policy use the client
  # address that they forward.
  proxies: [10.0.0.5, 10.1.0.0/16]

# The one URL at which clients and administrators reach the pool, through a load balancer. It may have
# a path. Use the same value on all servers. Default: none, so clients use each server's own URL.
public_url: https://gateway.example.com/licenses

# The URLs that connection files list for this server. Default: its `api` URL in `servers`.
client_urls: [https://alpha.example.com:7700, https://vpn.example.com:7700]

# All servers (1 to 9), in order of preference as leader. `api` is the URL for clients, and `peer`
# is the address for the other servers. This list applies only when the pool first starts. After
# that, change the membership with `licraft server add` and `licraft server remove`.
servers:
  - {name: alpha, api: https://alpha.example.com:7700, peer: alpha.example.com:7800}
  - {name: beta,  api: https://beta.example.com:7700,  peer: beta.example.com:7800}
  - {name: gamma, api: https://gamma.example.com:7700, peer: gamma.example.com:7800}

# Where the other servers connect. Default: this server's own `peer` above.
peer_listen: 0.0.0.0:7800

# Mutual TLS between the servers. Each certificate is signed by the pool's certificate authority
# (CA) and contains its server's name, or is from your company's CA and contains the host of its
# `peer` address. Required unless `peer_listen` is a loopback address.
peer_tls:
  ca: /etc/licraft/ca.crt
  cert: /etc/licraft/alpha.crt
  key: /etc/licraft/alpha.key

# The pool derives its key from this secret when it first starts; after that the file has no effect.
# Vendors bind licenses to that key. `licraft init` creates the file, and `licraft pool save` backs
# it up so that a lost pool can be restored.
pool_secret: /etc/licraft/pool.secret

# A license file to install on the pool, read at startup and when it changes. Of a vendor's files,
# the one with the highest sequence number takes precedence. It need not exist:
# `licraft license install FILE` installs a license on the whole pool.
license_file: /etc/licraft/acme.lic

# The public keys of the vendors whose license codes are trusted, reread when they change.
vendor_keys: [/etc/licraft/vendor.pub]

# Whether to fetch renewals and added seats from the vendors whose key files name an address.
license_updates: false

# Access token files, with one token per line. `admin` tokens can change the pool, and `client`
# tokens are for applications. `tokens: none` gives every local program full access, and is allowed
# only if `api.listen` is a loopback address.
tokens:
  admin: /etc/licraft/admin.token
  client: /etc/licraft/client.token

# How long a server may grant seats without contact with a majority of the servers. An unresponsive
# server is marked as down after this time. `lease`, `ttl` and `drift` must be the same on all
# servers, and editing them here has no effect once the pool exists.
lease: 3s

# How long a client keeps its seats without a response from any server. At least 4 * lease.
ttl: 60s

# The largest fraction by which the clock rates of two machines may differ: 0 to 0.2.
drift: 0.01

# A server borrows more seats of a feature when more than this fraction of its allocation is in use.
borrowing:
  threshold: 0.8

# Whether leadership returns to the preferred leader once it has been healthy for 10 s.
leader_handback: true

# How long clients keep their seats after a feature's last license code has expired: 0s to 90d. New
# checkouts are denied as soon as the code expires.
expiry_grace: 7d

# Notification channels (see docs/operate/alerts.rst). A notification is sent when an alert has been
# active for the time in `after`, and again when it is resolved. The leader sends the notifications,
# so use the same section on all servers. `licraft notify` sends a test notification.
notify:
  after: 2m
  # Also send advice on seat shortages, at most once a week for each topic, and a
  # reminder after a restore.
  advice: true
  mail:
    to: [admin@example.com]
    from: licraft@example.com
    # Default: localhost:25.
    server: smtp.example.com:587
    # none, starttls or tls. Default: tls on port 465, none for localhost, otherwise starttls.
    security: starttls
    user: licraft
    password_file: /etc/licraft/mail.password
  # The next four channels require the package extra licraft[notify]. Each file contains a secret: a
  # webhook URL or an integration key. To put the secret in this file instead, use `url` or `key`.
  slack: {url_file: /etc/licraft/slack.url}
  teams: {url_file: /etc/licraft/teams.url}
  mattermost: {url_file: /etc/licraft/mattermost.url}
  # Set `url` for another PagerDuty region.
  pagerduty: {key_file: /etc/licraft/pagerduty.key}
  # Receives each notification as a JSON POST request. If a secret is set, the request is signed as
  # specified by standardwebhooks.com.
  webhook:
    url: https://alerts.example.com/licraft
    secret_file: /etc/licraft/webhook.secret
  # A program that receives each notification on its standard input.
  command: /usr/local/bin/licraft-alert
  # CA certificates that these channels trust instead of `outbound.ca_file`.
  ca_file: /etc/licraft/mail-ca.crt

# How the server reaches vendors, chat services and the identity provider.
outbound:
  # Default: https_proxy in the server's environment.
  proxy: http://licraft@proxy.example.com:3128
  proxy_password_file: /etc/licraft/proxy.password
  # Hosts, domains and networks that are reached directly.
  no_proxy: [.example.com, 10.0.0.0/8]
  # CA certificates to trust in addition to the system's CAs.
  ca_file: /etc/licraft/company-ca.crt

# The LDAP server or Active Directory from which the policy's LDAP groups are read (see
# docs/administer/ldap.rst). This requires the package extra licraft[ldap]. Use the same section on
# all servers.
ldap:
  # Tried in order. The certificate must name the host in the URL.
  urls: [ldaps://dc1.example.com, ldap://dc2.example.com]
  # Groups and users are searched below this entry.
  base: dc=example,dc=com
  # An account that may read them. Omit both keys for an anonymous bind.
  bind_dn: cn=licraft,ou=services,dc=example,dc=com
  password_file: /etc/licraft/ldap.password
  # The CA that issued the directory's certificate. Default: the system's CAs.
  ca_file: /etc/licraft/company-ca.crt
  # Whether ldap:// URLs use StartTLS. It can be turned off only for a server on this machine.
  starttls: true
  # The attribute that has a user's login name. Default: sAMAccountName, or else uid.
  user_attribute: sAMAccountName
  # The time between synchronizations, and how long to wait for each response.
  interval: 15m
  timeout: 10s

# The OpenID Connect provider at which administrators sign in to the web UI (see
# docs/administer/sign-in.rst). This requires HTTPS. Use the same section on all servers.
oidc:
  issuer: https://login.example.com/realms/acme
  client_id: licraft
  # The claim of the ID token that decides the role. Default: groups.
  claim: groups
  # Default: [openid, profile].
  scopes: [openid, profile]
  # The claim's values for each role. The first role that matches applies.
  roles:
    administers: [license-admins]
    helpdesk: [service-desk]
    reads: [auditors, engineering-leads]

# `format` is json (one object per line) or text. The default is text on a terminal and json
# otherwise. `level` is debug, info, warning or error.
log:
  format: json
  level: info

# The retention period of the usage log in `data_dir`, at least 1d. With or without it, the oldest
# events are deleted when the log reaches 1 GB. With `usage_names: false`, the log omits user and
# host names, so reports cannot be broken down by user or host. With an age such as 90d, they are
# removed from older events, and the figures stay.
usage_keep: 400d
usage_names: true

# The retention period of the audit log and of replaced policies, at least 1d. Without it, only their
# sizes are limited.
audit_keep: 400d
