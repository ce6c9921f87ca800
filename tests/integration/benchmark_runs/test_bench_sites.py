"""The benchmarks of sites still work with today's servers, and their baseline is right."""

import pytest

from benchmarks import many_sites, site_week
from benchmarks.support.office_demand import Session, size_best_fixed_split, size_single_pool


def _sessions(site, count, start_s):
    return [Session(start_s + user, start_s + 100, site, user) for user in range(count)]


def test_the_best_fixed_split_takes_its_denials_where_they_save_a_seat():
    # A seat less costs one denial at site 0, and two at site 1, which has two peaks.
    sessions = _sessions(0, 3, 0) + _sessions(1, 2, 200) + _sessions(1, 2, 400)
    assert [size_best_fixed_split(sessions, denials) for denials in range(5)] == [5, 4, 3, 2, 2]
    assert size_single_pool(sessions, 0) == 3


def test_in_the_simulated_week_seats_move_to_the_site_that_needs_them():
    sessions = _sessions(0, 5, 5) + _sessions(1, 4, 300)
    outcome = site_week.simulate(sessions, seats=4, floor=0)
    assert (outcome.denied, len(outcome.latencies_s), outcome.most_in_use) == (1, 8, 4)
    assert max(outcome.latencies_s) > 2 * site_week.DELAY_S


@pytest.mark.gate
@pytest.mark.real_time
def test_a_real_parent_answers_the_simulated_sites_in_every_phase():
    # This raises unless each site gets seats, uploads its usage, and hears of the new license.
    phases = many_sites.measure(sites=2, servers=1, seconds=0.5)
    assert phases[many_sites.LICENSE_CHANGE].counts["lease"] >= 2
