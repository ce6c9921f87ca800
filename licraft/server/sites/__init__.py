"""Sites: pools that lease their seats from a parent pool (see `docs/internals/sites.rst`).

A site's leader runs `uplink`, which asks for seats with the signed `messages`. In `parent`,
`gateway` authenticates them, and `leasing` answers them from the `catalog`, with the arithmetic in
`offers`. `gathering` and `queueing` get the seats. `watches` has the long polls, and `expiry` frees
the seats of leases that have ended. Through `calls`, the parent has its sites carry out
`operations`, such as listing their holders. `status` describes the connection at both ends.
"""
