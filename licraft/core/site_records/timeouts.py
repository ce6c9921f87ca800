"""The timeouts of sites and their parent that depend on each other.

Each section states its relations, and `tests/unit/server/test_site_timeouts.py` checks them. A site
and its parent may run different releases, so a new value must also suit the other end's old ones.
These timeouts affect availability and queue order. Safety rests on the length of the lease instead.
"""

# -- holding a request without `wait` while other pools return seats ------------------------------
#
# The less likely a request is to get seats, the sooner it is denied, and always before the client
# gives up:
#     ALTERNATIVE_S < SCARCE_SEARCH_S < SEARCH_S < TOTAL_SEARCH_S < the client's `read_timeout_s`
# It is still held when seats arrive after a repeated swap, or after a stall of other requests:
#     FIRST_SWAP_AGAIN_S + ARRIVAL_S < SEARCH_S
#     STALLED_AFTER_S + ARRIVAL_S < SEARCH_S

SEARCH_S = 2.5
"""How long a request is held for seats that another site may have to return."""
SCARCE_SEARCH_S = 1.5
"""The same when the sites have returned their unused seats, and no exchange of codes can help."""
ALTERNATIVE_S = 0.75
"""The time for each further alternative of the request."""
TOTAL_SEARCH_S = 4.0
"""The time for all its alternatives together."""
FIRST_SWAP_AGAIN_S = 0.25
"""The first pause before a site asks again to swap seats whose class another pool needs."""

# -- shortages and turns --------------------------------------------------------------------------
#
# A request whose seats are on their way is not stalled, and does not lose its turn:
#     ARRIVAL_S < STALLED_AFTER_S
#     ARRIVAL_S < TURN_S
# Only a feature that is short can be contested:
#     CONTESTED_S < SHORT_FOR_S

ARRIVAL_S = 0.5
"""How long new seats take to reach the requests for which they were leased."""
STALLED_AFTER_S = 1.0
"""A parent that has the seats for a request leases them in less time."""
TURN_S = 3.0
"""How long seats are kept for a request, which may still need those of another feature."""
SHORT_FOR_S = 20.0
"""How long a feature counts as short after the last request has stopped waiting for it."""
CONTESTED_S = 1.0
"""The same for a contested feature. It bridges a client's move to another server."""

# -- returning and exchanging idle seats ----------------------------------------------------------
#
# An attempt to get other classes is long enough to ask twice, and ends before the next begins:
#     FIRST_ASK_AGAIN_S < COMPLETION_S < REGROUP_AGAIN_S
#     COMPLETION_S < SPARE_FOR_S < COMPLETE_AT_CAP_S

SPARE_FOR_S = 60.0
"""How long seats must have been spare before they are returned, if nobody else needs them.

It is also the pause between two attempts to get the classes that a floor is missing.
"""
COMPLETE_AT_CAP_S = 900.0
"""The pause between two such attempts at the cap, where the site must return seats first."""
COMPLETION_S = 2.0
"""How long a site insists on the classes that its floor is missing, or that one proof needs."""
REGROUP_AGAIN_S = 20.0
"""The pause between two exchanges of seats for some of one class, which the parent may not have."""
FIRST_ASK_AGAIN_S = 1.0
"""The first pause before a site asks again for seats that it did not get."""

# -- one lease request ----------------------------------------------------------------------------
#
# A parent that gathers seats seems neither slow nor silent, and a site serves its own queue before
# it gives up the request:
#     GATHER_S < SLOW_RESPONSE_S < SILENCE_S < REQUEST_S
# The request outlasts one of each of the parent's waits:
#     RECOUNT_S + GATHER_S + COMMIT_S < REQUEST_S

RECOUNT_S = 2.0
"""How long the parent waits for a recount of its holders."""
GATHER_S = 3.0
"""How long the parent waits for more seats. Those that come later are in the next response."""
COMMIT_S = 4.0
"""How long the parent waits for a commit."""
SLOW_RESPONSE_S = 4.0
"""After a slower response, the site turns to another of the parent's servers."""
SILENCE_S = 5.0
"""How long a site waits for a response before it serves its own queue."""
REQUEST_S = 10.0
"""How long a site waits for a response before the request fails."""

# -- between lease requests -----------------------------------------------------------------------
#
# A site that pauses before a retry loses neither its new seats nor its identity:
#     LAST_RETRY_S < PICKUP_S
#     LAST_RETRY_S < `schema.sites.SITE_CHECK_S`
# Its requests stay in the parent's queue even if one renewal fails:
#     the longest `renewal_interval_s` + REQUEST_S + LAST_RETRY_S < KEEP_QUEUED_S

LAST_RETRY_S = 10.0
"""The longest pause after a failed request."""
PICKUP_S = 15.0
"""How long a site has to come for seats that its request in the queue has got."""
KEEP_QUEUED_S = 90.0
"""How long the parent keeps the requests of a silent site in its queue."""
