"""The configuration of a license server, and the files of a new pool.

`settings` has every key, `loading` reads the file, `problems` describes its faults.
`pool_files` writes the files of a pool, `authority` makes its certificates. `pool_folder` reads
them again, and `renewal` renews the certificates among them.
Begin reading at `settings.Settings`.
"""
