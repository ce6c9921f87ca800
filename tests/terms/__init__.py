"""Every kind of holding, across every kind of license change, followed by every kind of operation.

In each cell of this table, Ann takes a *holding*, the license *changes*, and she does one
*operation*. Strangers then ask for one seat more than each kind has left. They ask again after a
code with plain seats is added, and after the first license returns, because a seat that is counted
wrongly shows only where its own kind is scarce. Finally Ann leaves, and they ask for everything.

No grant may raise a count above what is sold at that moment, and in the end nothing may be missing.

Cells run on one server, on three with a failover, at a site, and at a site whose link is cut.
`.ci/run` plays one cell in 36, and one for each rule. `make soak` plays them all. A new kind of
holding, term or operation needs a row, and so does any case in which a random seed exceeds a term.

    oracle   the rule, which sees only license codes and responses
    world    pools and their clients, which show each grant to the oracle
    table    the licenses, changes, holdings and operations, and how a cell is played
    ordinary the usual renewals and upgrades on a full pool, which must also deny no seat that fits
    hostile  random histories of licenses, also with cut links and lost responses
    rotations random histories with a new vendor key, killed servers and power failures
    suite    the command line, `python -m tests.terms`
"""
