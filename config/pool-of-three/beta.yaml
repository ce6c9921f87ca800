# Configuration of the license server beta in the pool acme.
# Paths are relative to this file. Durations: 500ms, 3s, 2m.

pool: acme
server: beta

# This server's persistent state: the replicated log and the ledger of the seats that it has
# granted. Never share this directory between servers, and never restore it from a backup.
data_dir: data/beta

# Where clients and administrators connect. `tls` goes with https:// in `servers` below. Without
# it, access tokens are sent unencrypted.
api: {listen: 0.0.0.0:7700, tls: {cert: beta-https.crt, key: beta-https.key}}

# All servers of the pool; use the same list in every configuration file. The first server that is
# running and caught up becomes the leader. Once the pool is formed, its replicated membership takes
# precedence: change that with `licraft server add` and `remove`.
servers:
  - {name: alpha, api: https://10.0.0.11:7700, peer: 10.0.0.11:7800}
  - {name: beta,  api: https://10.0.0.12:7700, peer: 10.0.0.12:7800}
  - {name: gamma, api: https://10.0.0.13:7700, peer: 10.0.0.13:7800}

# Where the other servers connect, and the certificates that authenticate them (mutual TLS).
peer_listen: 0.0.0.0:7800
peer_tls: {ca: ca.crt, cert: beta.crt, key: beta.key}

# A license file that this server offers to the pool when it starts. It need not exist: `licraft
# license install FILE` installs one on the whole pool.
license_file: beta.lic

# The public keys of the vendors whose license codes are trusted, from `licraft vendor keygen`.
vendor_keys: [vendor.pub]

# Access token files. The `admin` token can change the pool; the `client` token can check out seats.
tokens: {admin: admin.token, client: client.token}

# An unresponsive server is marked down after `lease`. A client that cannot reach any server keeps
# its seats for `ttl`, which must be at least 4 * lease. A longer `ttl` lets clients survive longer
# outages; a shorter one frees the seats of a crashed client sooner. `drift` is the largest fraction
# by which the clock rates of two machines may differ.
lease: 3s
ttl: 60s
drift: 0.01

# A server borrows seats from the pool when more than this fraction of its allocation is in use.
borrowing: {threshold: 0.8}

# Hand leadership back to a server of higher priority once it is up again.
leader_handback: true

log: {level: info}
