"""The timeouts of sites keep the relations that their module states."""

import inspect
from itertools import pairwise

import pytest

from licraft.client.sync_client import Client
from licraft.core.site_records import timeouts as t
from licraft.core.site_records.sites import MAX_LEASE_S, renewal_interval_s
from licraft.schema.sites import SITE_CHECK_S

CLIENT_S = inspect.signature(Client).parameters["read_timeout_s"].default
RENEWAL_S = renewal_interval_s(MAX_LEASE_S)

ASCENDING = {
    "unlikely seats get less time": (t.ALTERNATIVE_S, t.SCARCE_SEARCH_S, t.SEARCH_S),
    "a denial comes before the client gives up": (t.SEARCH_S, t.TOTAL_SEARCH_S, CLIENT_S),
    "a held request outlasts a repeated swap": (t.FIRST_SWAP_AGAIN_S + t.ARRIVAL_S, t.SEARCH_S),
    "a held request outlasts a stall": (t.STALLED_AFTER_S + t.ARRIVAL_S, t.SEARCH_S),
    "seats arrive before a stall": (t.ARRIVAL_S, t.STALLED_AFTER_S),
    "seats arrive within a turn": (t.ARRIVAL_S, t.TURN_S),
    "a contested feature is short": (t.CONTESTED_S, t.SHORT_FOR_S),
    "an attempt asks twice": (t.FIRST_ASK_AGAIN_S, t.COMPLETION_S),
    "regrouping pauses": (t.COMPLETION_S, t.REGROUP_AGAIN_S),
    "completing the floor pauses": (t.COMPLETION_S, t.SPARE_FOR_S, t.COMPLETE_AT_CAP_S),
    "gathering is no failure": (t.GATHER_S, t.SLOW_RESPONSE_S, t.SILENCE_S, t.REQUEST_S),
    "a request outlasts the parent's waits": (t.RECOUNT_S + t.GATHER_S + t.COMMIT_S, t.REQUEST_S),
    "a retry finds the new seats": (t.LAST_RETRY_S, t.PICKUP_S),
    "a retry keeps the site's identity": (t.LAST_RETRY_S, SITE_CHECK_S),
    "a retry keeps the queue": (RENEWAL_S + t.REQUEST_S + t.LAST_RETRY_S, t.KEEP_QUEUED_S),
}


@pytest.mark.parametrize("relation", ASCENDING)
def test_dependent_timeouts_are_in_order(relation):
    for shorter_s, longer_s in pairwise(ASCENDING[relation]):
        assert shorter_s < longer_s
