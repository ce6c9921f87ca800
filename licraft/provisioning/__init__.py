"""Management of a pool's files: configurations, certificates and tokens.

`pool_files` generates the files of a new pool or server, using `certificate_authority` and
`systemd_unit`. `pool_directory` reads them back, and `certificate_renewal` renews the certificates.
"""
