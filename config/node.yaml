# Every key of a license server's configuration, with its default where it has one.
# docs/configuration.rst explains them further; `licraft init DIR` writes a whole pool's files.
#
# Paths are relative to this file. Durations are 500ms, 3s, 2m, 1h, 7d; a number alone is seconds.
# A variable of the environment replaces the key of the same name: LICRAFT_TTL, LICRAFT_API_LISTEN.

# The pool's name, the same on all its servers. Letters, digits and . _ -, at most 64.
pool: acme

# The name of this server, one of those in `servers`.
server: alpha

# `true` for a server that joins a pool which exists: it never forms one.
join: false

# What this server must remember, for it alone. Never share, copy or restore this folder.
data_dir: /var/lib/licraft/alpha

# Where programs and administrators connect. With `tls` they use https, as `api` below then says.
api:
  listen: 0.0.0.0:7700
  tls: {cert: /etc/licraft/api.crt, key: /etc/licraft/api.key}
  # Addresses or networks of proxies in front: the audit log believes what they say of the client.
  proxies: [10.0.0.5, 10.1.0.0/16]

# All servers, 1 to 9, in the order in which they should lead: `api` is the URL that programs use,
# `peer` what the other servers use. It counts until the pool is formed; then the pool has its own
# list, which `licraft server add` and `remove` change.
servers:
  - {name: alpha, api: https://alpha.example.com:7700, peer: alpha.example.com:7800}
  - {name: beta,  api: https://beta.example.com:7700,  peer: beta.example.com:7800}
  - {name: gamma, api: https://gamma.example.com:7700, peer: gamma.example.com:7800}

# Where the other servers connect. Default: this server's own `peer` above.
peer_listen: 0.0.0.0:7800

# How servers prove to each other who they are: certificates of the pool's own authority, each with
# its server's name. Required unless `peer_listen` is on loopback.
peer_tls:
  ca: /etc/licraft/ca.crt
  cert: /etc/licraft/alpha.crt
  key: /etc/licraft/alpha.key

# From this file a pool that is formed has its own key, to which vendors bind licenses. `licraft init` makes
# it, and `licraft pool save` keeps it, so that a lost pool can be restored. Later it has no effect.
pool_secret: /etc/licraft/pool.secret

# A license file for the pool, read at the start and at SIGHUP; the greatest number wins. It need not
# exist: `licraft license install FILE` gives one to the whole pool.
license_file: /etc/licraft/acme.lic

# Public keys of the vendors whose license codes count, read at the start and at SIGHUP.
vendor_keys: [/etc/licraft/vendor.pub]

# Files with access tokens, one a line: `admin` for commands that change the pool, `client` for programs.
# `tokens: none` lets everybody do everything; only with `api.listen` on loopback.
tokens:
  admin: /etc/licraft/admin.token
  client: /etc/licraft/client.token

# How long a server may act without hearing from more than half of the pool, and so how soon a silent
# one counts as down. `lease`, `ttl` and `drift` are the same everywhere, for as long as the pool lasts.
lease: 3s

# How long a program may rely on its seats without an answer. At least 4 * lease.
ttl: 60s

# By how much the rates of two machines' clocks may differ: 0 to 0.2.
drift: 0.01

# A server fetches more seats of a feature when more than this part of its own is in use.
borrowing:
  threshold: 0.8

# Whether leadership goes back to the first server of `servers` once it has been up for 10 s.
leader_handback: true

# How long holders keep their seats after the feature's last code has expired, 0s to 90d. New seats are
# refused at once.
expiry_grace: 7d

# Where alerts are sent once they have lasted for `after`, and again when they are resolved (docs/alerts.rst).
# The leader sends them, so use the same section on all servers. `licraft notify` sends a test.
notify:
  after: 2m
  # Also send advice on seat shortages, at most once a week for each topic.
  advice: true
  mail:
    to: [admin@example.com]
    from: licraft@example.com
    # Default: localhost:25.
    server: smtp.example.com:587
    # none, starttls or tls. Default: tls on port 465, none for this machine, otherwise starttls.
    security: starttls
    user: licraft
    password_file: /etc/licraft/mail.password
  # The next four need the extra licraft[notify]. Each file has a secret: an incoming webhook's URL, or an
  # integration key. `url` and `key` take them directly.
  slack: {url_file: /etc/licraft/slack.url}
  teams: {url_file: /etc/licraft/teams.url}
  mattermost: {url_file: /etc/licraft/mattermost.url}
  pagerduty: {key_file: /etc/licraft/pagerduty.key}
  # Gets a POST with JSON. With a secret it is signed according to standardwebhooks.com.
  webhook:
    url: https://alerts.example.com/licraft
    secret_file: /etc/licraft/webhook.secret
  # A program that reads each message from its standard input.
  command: /usr/local/bin/licraft-alert
  # Certificate authorities that these channels trust, besides the system's.
  ca_file: /etc/licraft/company-ca.crt

# json, one object a line, or text: without `format`, text on a terminal and json elsewhere. The level is
# debug, info, warning or error.
log:
  format: json
  level: info

# How long the usage log in `data_dir` keeps events, 1d or longer. Without this key the oldest go when it
# has 1 GB. With `usage_names: false` it has no names of users and machines, and reports cannot sum up by them.
usage_keep: 400d
usage_names: true
