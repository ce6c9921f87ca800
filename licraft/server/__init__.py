"""The license server, in layers. Each package imports only from the packages listed before it.

    consensus  proposing commands, the replicated state, the server lease, the pool clock
    events     the event stream, denials, the audit log
    usage      the usage log on disk, and computing usage reports
    seats      the wait queue, grants, borrowing, checkout moves, the ledger on disk
    license    this server's copy of the license file, license expiry, proofs
    checkout   checkout, heartbeat and checkin; failover for clients of failed servers
    sites      leasing seats from a parent pool, and to sites
    health     alerts and notifications
    admin      the endpoints that administrators use to view and change the pool

All packages may import `config` and `context`. Start reading at `license_server.LicenseServer`,
which assembles the components; `lifecycle` starts and stops it. The other top-level modules handle
the server's role in the pool: `status_transitions` brings the server up, `leader` performs the
leader's duties, `draining` empties the server, `state_change_events` emits events for state
changes, and `tick_scheduler` decides when the next tick runs.
"""
