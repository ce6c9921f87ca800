# One license server that only this machine can reach: `licraft run --config node.yaml`.
# all-settings.yaml describes every key, and `licraft init` creates a pool for a network.
# Paths are relative to this file.

pool: acme
server: alpha
data_dir: data/acme
api: {listen: 127.0.0.1:7700}
servers:
  - {name: alpha, api: http://127.0.0.1:7700, peer: 127.0.0.1:7800}

# The pool accepts the licenses that these vendors have signed.
vendor_keys: [vendor.pub]

# Allowed only because `api.listen` is a loopback address.
tokens: none
