pool: acme
server: alpha
data_dir: alpha
api: {listen: "127.0.0.1:7700"}
servers: [{name: alpha, api: "http://127.0.0.1:7700", peer: "127.0.0.1:7800"}]
vendor_keys: [vendor.pub]
tokens: {admin: admin.token, client: client.token}
lease: 1s
ttl: 20s
usage_names: 2d
audit_keep: 2d
