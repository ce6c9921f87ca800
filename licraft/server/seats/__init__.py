"""The seats of this server: which requests get them, and where they come from.

Begin reading at `grants`, which decides whether a checkout is granted. `feature_queue` has the
requests that wait. `borrower` gets seats from other servers, `lender` gives seats to them, and
`moves` moves checkouts between servers with their seats. `record_log` keeps the checkouts on disk,
`reports` tells other servers about them, and `former` knows which of the past may come back.
"""
