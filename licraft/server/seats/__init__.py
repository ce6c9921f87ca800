"""Seat accounting on one server: which requests get seats, and where the seats come from.

Start reading at `grants`, which grants checkouts from this server's allocation. `wait_queue` orders
the waiting requests. `borrower` gets seats from other servers, `lender` gives seats to them, and
`checkout_moves` moves checkouts between servers together with their seats. `ledger_file` persists
the checkouts, `ledger_sync` reports them to the leader, and `tombstones` records which ended
checkouts may be reacquired. `docs/internals/queue.rst` explains the design of the queue.
"""
