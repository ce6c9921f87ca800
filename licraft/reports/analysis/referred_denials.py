"""A site's denials after which the client went on to the parent pool, whose answer counts."""

from collections import defaultdict
from collections.abc import Sequence
from itertools import count

import numpy as np
from numpy.typing import NDArray

from licraft.reports.log.columns import Integers
from licraft.reports.log.summarizer import Requester
from licraft.util.user_host_matching import user_host_key

_EARLIEST_MS, _LATEST_MS = -2000, 10_000
"""When the parent may answer, relative to the site. The clocks of the two pools may differ."""
_TIME_BITS = 42


class ReferralMatcher:
    """Matches the requests of one user on one host across pools.

    That needs names, or the pseudonyms that replace them in all logs when they expire.
    """

    def __init__(self, requesters: Sequence[Requester]) -> None:
        numbers = defaultdict[tuple[str, ...], int](count(1).__next__)
        people = (
            numbers[*user_host_key(r.user, r.host), r.asker, r.product]
            if r.user or r.host or r.asker
            else 0
            for r in requesters
        )
        self._people = np.fromiter(people, np.int64)
        self._is_at_site = np.fromiter((bool(each.site) for each in requesters), np.bool_)

    def find_referred(
        self, clients: Integers, times: Integers, answered: Integers, answer_times: Integers
    ) -> NDArray[np.bool_]:
        """Return which denials of `clients` are a site's, and were followed by the parent's answer.

        `answered` and `answer_times` describe the grants and denials of the feature in all pools.
        """
        people = self._people
        rows = ~self._is_at_site[answered] & (people[answered] > 0)
        answers = np.sort((people[answered[rows]] << _TIME_BITS) + answer_times[rows])
        denials = (people[clients] << _TIME_BITS) + times
        first, after = (np.searchsorted(answers, denials + ms) for ms in (_EARLIEST_MS, _LATEST_MS))
        is_referred: NDArray[np.bool_] = self._is_at_site[clients] & (first < after)
        return is_referred
