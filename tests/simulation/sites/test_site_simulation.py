"""Fixed seeds of the simulation of sites, and a mutant for each rule of the lease protocol."""

import math
from collections import Counter

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.core.counting.lease_admission import LeaseRoom
from licraft.core.rules import licenses
from licraft.core.rules import sites as site_rules
from licraft.core.rules import uplink as uplink_rules
from licraft.server.checkout.acquisition.site_demand import DemandPublisher
from licraft.server.checkout.bookings import BookingManager
from licraft.server.checkout.offline_tickets import TicketIssuer
from licraft.server.license.end_warnings import EndWarning
from licraft.server.license.lease_clock import LeaseClock, _Origin
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.sites.parent import expiry, identity, leasing
from licraft.server.sites.parent.reservations import ReservationGuard
from licraft.server.sites.uplink import link
from licraft.server.sites.uplink.planner import LeasePlanner
from simulation.sites.plan import SITE_SCENARIOS, make_plan
from simulation.sites.run import run_plan
from simulation.trace import Trace

pytestmark = pytest.mark.gate

_report_holdings = LeasePlanner._report_holdings
_convert_catalog = link._convert_catalog
_limit_renewals = LeasedSeats.limit_renewals


def report_only_offered_seats(self, seats, feature, promised_s):
    """Seats that the site no longer offers count as returned, although they may be in use."""
    report = _report_holdings(self, seats, feature, promised_s)
    report.holds = report.keeps
    return report


def take_any_serial(site, instance, serial):
    return instance not in site.past_instances


def await_any_serial(uplink, serial):
    return serial != uplink.accepted


def count_from_restart(self, saved):
    return _Origin(saved.age.serial, self._context.now(), is_exact=False)


def renew_for_whole_ttl(self, entries):
    """Renewals end when the lease has ended, but the last one is not shortened."""
    ttls = [entry.result.ttl for entry in entries]
    _limit_renewals(self, entries)
    for entry, ttl in zip(entries, ttls, strict=True):
        entry.result.ttl = entry.result.ttl and ttl


def drop_later_codes(update, shared, parent_key, own_key):
    shared.all_codes = []
    return _convert_catalog(update, shared, parent_key, own_key)


async def admit_any_new_pool(self, name, request):
    return identity._refuse_past_pool(name, self._context.state.sites[name], request.instance)


def mutant(name, replaced, first_seed, killed_by="are relied on|are in service at"):
    return Mutant(name, replaced, first_seed=first_seed, killed_by=killed_by)


BY_SCENARIO = {
    "sites-changes": [
        mutant(
            "1-returns-seats-in-service",
            {(LeasePlanner, "_report_holdings"): report_only_offered_seats},
            3,
        ),
    ],
    "sites-messages": [
        mutant(
            "2-answers-an-older-request",
            {(owner, "is_newer_request"): take_any_serial for owner in (site_rules, leasing)},
            3,
        ),
    ],
    "sites-pauses": [
        mutant("3-accepts-an-older-answer", {(uplink_rules, "is_awaited"): await_any_serial}, 4),
    ],
    "sites-outages": [
        mutant("4-counts-from-a-restart", {(LeaseClock, "_continue_from"): count_from_restart}, 2),
        mutant(
            "5-frees-without-a-margin",
            {(expiry, "hold_time_s"): lambda length_s, drift: length_s},
            3,
        ),
        mutant(
            "6-ttl-outlasts-the-lease", {(LeasedSeats, "limit_renewals"): renew_for_whole_ttl}, 3
        ),
    ],
    "sites-offline": [
        mutant(
            "6-offline-seat-outlasts-the-lease",
            {(TicketIssuer, "_lease_left_s"): lambda self, feature: math.inf},
            3,
        ),
        mutant(
            "6-booking-outlasts-the-lease",
            {(BookingManager, "_check_lease_of"): lambda self, seats, until_s: None},
            2,
        ),
    ],
    "sites-restores": [
        mutant(
            "withholds-nothing-after-a-restore",
            {(licenses, "_count_withheld_seats"): lambda state: Counter()},
            3,
        ),
    ],
    "sites-renewals": [
        mutant(
            "changes-class-without-admission",
            {(LeaseRoom, "take"): lambda self, seat_class, count: count},
            2,
            "beyond what was sold",
        )
    ],
    "sites-policies": [
        mutant(
            "keeps-reserved-seats",
            {(ReservationGuard, "is_needed"): property(lambda self: False)},
            2,
            "against the policy",
        )
    ],
    "sites-expiry": [
        mutant(
            "does-not-know-the-renewal",
            {(link, "_convert_catalog"): drop_later_codes},
            1,
            "which is licensed",
        )
    ],
    "sites-lapses": [
        mutant(
            "ends-seats-without-a-warning",
            {(EndWarning, "add_to"): lambda self, result, left_s: None},
            4,
            "without a warning",
        )
    ],
    "sites-queue": [
        mutant(
            "serves-its-own-queue-first",
            {(DemandPublisher, "list_contested"): lambda self, site, features: {}},
            1,
            "unfair",
        )
    ],
    "sites-duplicates": [
        mutant(
            "admits-a-duplicate",
            {(identity.SiteIdentityGuard, "check"): admit_any_new_pool},
            1,
            "has displaced",
        )
    ],
}
MUTANTS = [each for mutants in BY_SCENARIO.values() for each in mutants]


def run(scenario, seed, until_s=math.inf, trace=None):
    trace = trace or Trace()
    plan = make_plan(seed, **SITE_SCENARIOS[scenario], until_s=until_s)
    return run_plan(plan, trace), trace.digest()


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("scenario", "mutant"),
    [pytest.param(name, m, id=m.name) for name, mutants in BY_SCENARIO.items() for m in mutants],
)
def test_a_site_mutant_is_killed(scenario, mutant):
    """If this gets slow, set the mutant's first seed to the one that `pytest -rP` shows."""
    trace, duration_s = Trace(), make_plan(0, **SITE_SCENARIOS[scenario]).timing.duration_s
    assert_killed_by_a_seed(
        mutant,
        lambda seed: run(scenario, seed, 1.5 * duration_s, trace),
        range(1, 41),
        # The product only has to get well past the moment at which the mutant has failed.
        lambda seed: run(scenario, seed, trace.now() + 30),
    )


def test_a_seed_is_the_same_run_again():
    assert run("sites-mixed", 3, until_s=100) == run("sites-mixed", 3, until_s=100)


def test_all_kinds_of_terms_and_faults_together_keep_the_count():
    tally, _ = run("sites-mixed", 5)
    assert tally["grants at sites with a proof"]
    assert tally["grants at sites of a product"]
    assert tally["seats granted after recovery"]
    assert sum(name.startswith("fault: ") for name in tally) >= 8
