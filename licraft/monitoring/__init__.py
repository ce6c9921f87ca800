"""The bodies of the HTTP API by which people and programs watch a pool.

`events` has the stream of events, `history` the use of the last hours, `check` whether seats could
be had now. `alerts` creates and compares alerts, whose codes are in `alert_codes`. Begin reading at
`events.PoolEvent`.
"""
