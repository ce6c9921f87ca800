"""The demand that is left within several limits, compared with a search of all possibilities."""

from itertools import product

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from licraft.reports.analysis.denied_demand import DeniedDemand
from licraft.reports.analysis.limited_demand import cut_demand_to_limits
from licraft.reports.analysis.usage_tables import Checkouts, LimitIndex

END = 8
NESTED = [(1, 5, 7), (2, 5, 7), (3, 6, 7), (4, 0, 0)]
"""Each client's limits: its own, its group's and everyone's."""
CROSSED = [(1, 3, 7), (1, 4, 7), (2, 3, 7), (2, 4, 0)]
"""Two users on two hosts."""

spans = st.lists(
    st.tuples(st.integers(0, 3), st.integers(0, 4), st.integers(1, 4), st.integers(1, 3)),
    max_size=8,
)


def to_columns(rows):
    client, start, length, seats = np.array(rows, np.int64).reshape(-1, 4).T
    return client, start, start + length, seats


def count_at(time, rows):
    return [sum(n for c, at, s, n in rows if c == own and at <= time < at + s) for own in range(4)]


def list_full_allocations(limits, sizes, held, wanted):
    """Return the total of each way to serve requests to which no further seat can be added."""

    def fits(served):
        for limit in {each for own in limits for each in own} - {0}:
            clients = [client for client, own in enumerate(limits) if limit in own]
            room = max(0, sizes[limit] - sum(held[client] for client in clients))
            if sum(served[client] for client in clients) > room:
                return False
        return True

    ways = set(filter(fits, product(*(range(min(seats, 6) + 1) for seats in wanted))))
    return {
        sum(way)
        for way in ways
        if not any((*way[:n], way[n] + 1, *way[n + 1 :]) in ways for n in range(4))
    }


@given(st.sampled_from([NESTED, CROSSED]), st.tuples(*[st.integers(0, 6)] * 8), spans, spans)
def test_demand_is_what_the_limits_allow_and_no_less(limits, sizes, held, wanted):
    client, start, end, seats = to_columns(held)
    yes = np.ones(len(held), np.bool_)
    checkouts = Checkouts(client, start, start, end, seats, end - start, yes, ~yes, ~yes)
    client, start, end, seats = to_columns(wanted)
    index = LimitIndex(np.array(sizes), np.array(limits))
    changes = cut_demand_to_limits(index, [checkouts], DeniedDemand(start, end, seats, client))
    for time in range(END + 1):
        asked = count_at(time, wanted)
        left = sum(asked) + changes.seats[changes.time <= time].sum()
        totals = list_full_allocations(limits, sizes, count_at(time, held), asked)
        assert left in totals
        assert limits is CROSSED or len(totals) == 1
