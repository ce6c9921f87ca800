"""The model notices the loss of each rule that counts a pool's holders across license changes.

The mutants include those of `tests/terms/test_table.py`, except for the ones that need a site.
"""

import asyncio
from dataclasses import replace
from math import inf

import pytest
from support.runner.mutants import Mutant, assert_killed, assert_killed_by_a_seed
from support.virtual.older_data import write_state_version

from consistency import vocabulary as v
from consistency import wire
from consistency.generator import Configuration
from consistency.run import Run
from consistency.seeds import FIRST_HISTORY_SEED, generate
from consistency.vocabulary import RESELLER, VENDOR, Code
from licraft.core.counting import named_versions
from licraft.core.licenses import named_places
from licraft.core.licenses.editions import Editions
from licraft.core.licenses.offer_history import OfferHistory
from licraft.core.rules import bookings, holder_claims, job_steps
from licraft.core.seats.quota import COVERS_HOLDERS_SINCE, QuotaState
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.offline_tickets import TicketIssuer
from licraft.server.checkout.quotas.shared_claims import SharedClaims

_has_proved_room = named_places._has_proved_room
_is_outdated = named_places.is_outdated
_issue = TicketIssuer.issue
_with_current = OfferHistory.with_current

LATENCY_S = 0.01

BASIC = Code("basic", "cad", 2, edition="basic", support="26")
PRO = Code("pro", "cad", 1, edition="pro", support="26")
OURS = Code("ours", "cad", 1)
THEIRS = Code("theirs", "cad", 3, signer=RESELLER)
UNITS = Code("units", "cad", 12)
PRO_PRICE = Code("pro-price", "flow", 1, edition="pro", paid_with="cad", price=2)
BASIC_PRICE = replace(PRO_PRICE, id="basic-price", count=inf, edition="basic", order=2)
LEVELED = Code("leveled", "flow", inf, paid_with="cad", price=1, level=("user",))
SHARED = replace(PRO, count=2, version=2, share=("user",))
OLD_BASIC = replace(BASIC, version=1)
OLD_PLACES = Code("old", "cad", 9, version=1, named_users=2)
NEW_PLACE = Code("new", "cad", 9, version=2, named_users=1)
BASIC_PLACES = replace(BASIC, count=9, named_users=2)
PRO_PLACE = replace(PRO, count=9, named_users=1)


@v.entity
class Race(v.InstallLicense):
    """A license arrives just after `request`, which has been planned but not yet committed."""

    request: v.Request


class Suspend(v.Operation):
    """All programs sleep until their seats have expired, and then reacquire them."""


class HistoryRun(Run):
    async def _perform(self, operation):
        if isinstance(operation, Suspend):
            await self.pool.advance(2 * v.TTL_S)
            operation = v.Sleep(0, 1)
        elif isinstance(operation, Race):
            self.pool.log.latency_s = LATENCY_S, LATENCY_S
            self.model.states = [
                replace(s, pending=(operation.request,)) for s in self.model.states
            ]
            self._racing = asyncio.create_task(self.driver.perform(operation.request))
            await asyncio.sleep(LATENCY_S / 2)
        await super()._perform(operation)


def sell(*codes):
    return v.InstallLicense(0, codes)


def renew(old, **changes):
    return replace(old, id=f"{old.id}-2", **{"offline_hours": 60 * 24} | changes)


def take(id, count=1, feature="cad", kind=v.Checkout, **more):
    """The ID of a request is its user's name, which a digit may follow."""
    client = v.Client(id.rstrip("12"), "ws1")
    return kind(0, id, client, {feature: count}, hours=0 if kind is v.Checkout else 10, **more)


def do_nothing(*_, **__):
    return None


def reprice_steps_too(state, part, added, terms):
    job_steps.reprice_booking(replace(state, version=6), part, added, terms)


def choose_the_code_again(self, id, holding, request, plan=None):
    return _issue(self, id, holding, request)


def reacquire_at_any_price(self, client_request, feature, key):
    return self.find_request(client_request, feature, key, may_level=True)


def forget_proved_places(names, request, place, *, keeps_proofs):
    return _has_proved_room(names, request, place, keeps_proofs=False)


def ignore_new_classes(names, request):
    return _is_outdated(names, replace(request, chosen_from=()))


def ignore_replaces(self, current):
    return _with_current(self, {key: replace(each, replaces=()) for key, each in current.items()})


def count_only_against(key):
    signer = wire.signing_key(key).public.fingerprint
    return lambda self, id: self.replace_claim(id, replace(self.claims[id], signer=signer))


RENEWAL_UNDER_ANOTHER_KEY = (
    sell(OURS),
    take("ann", kind=v.TakeOffline),
    sell(replace(THEIRS, id="rotated", count=1)),
    v.Renew(0, "ann", 26),
)
CASES = {
    "the recount asks every holder": (
        (QuotaState, "widen", do_nothing),
        sell(OURS, LEVELED),
        take("ann1", feature="flow"),
        take("ann2", feature="flow", proof=VENDOR),
        sell(OURS, THEIRS, LEVELED),
        take("bob", proof=VENDOR),
    ),
    "a joiner is compared with the claim": (
        (SharedClaims, "_counts_version", lambda self, seat, needed: True),
        sell(OLD_BASIC, SHARED),
        take("ann1", edition="pro"),
        take("bob1", edition="pro"),
        sell(OLD_BASIC, replace(SHARED, id="fewer", count=1)),
        take("ann2", edition="pro", version=2),
        take("bob2", edition="pro", version=2),
    ),
    "a step keeps its price": (
        (bookings, "reprice_booking", reprice_steps_too),
        sell(UNITS, BASIC_PRICE, PRO_PRICE),
        take("ann1", feature="flow", kind=v.Book),
        take("ann2", feature="flow", edition="pro", job="ann1"),
        sell(UNITS, BASIC_PRICE),
        take("ann", feature="flow", kind=v.Enlarge, booking="ann1"),
        sell(UNITS, BASIC_PRICE, PRO_PRICE),
        take("bob", feature="flow", edition="pro"),
    ),
    "tickets of two keys count against both": (
        (QuotaState, "forget_signer", count_only_against(VENDOR)),
        *RENEWAL_UNDER_ANOTHER_KEY,
        sell(OURS, replace(THEIRS, expires=99)),
        take("bob", 3, proof=RESELLER),
    ),
    "a renewed offline seat keeps the key of its first ticket": (
        (QuotaState, "forget_signer", count_only_against(RESELLER)),
        *RENEWAL_UNDER_ANOTHER_KEY,
        sell(OURS, THEIRS),
        take("bob", proof=VENDOR),
    ),
    "a claim remembers a withdrawn edition": (
        (holder_claims, "remember_move", do_nothing),
        sell(BASIC, replace(PRO, expires=0), top := renew(PRO, edition="max", starts=1)),
        take("ann", edition="pro", proof=VENDOR),
        v.SetClockForward(0, 24),
        sell(BASIC, top, replace(PRO, id="again")),
        take("bob", edition="pro"),
    ),
    "a ticket shows the code of its plan": (
        (TicketIssuer, "issue", choose_the_code_again),
        sell(UNITS, PRO_PRICE),
        Race(0, (UNITS, renew(PRO_PRICE, price=4)), take("ann", 1, "flow", v.TakeOffline)),
    ),
    "a reacquired product keeps its edition": (
        (Pricing, "find_request_to_continue", reacquire_at_any_price),
        sell(UNITS, BASIC_PRICE, PRO_PRICE),
        take("ann", feature="flow", edition="pro"),
        sell(UNITS, BASIC_PRICE, renew(PRO_PRICE, order=3)),
        Suspend(0),
        take("bob", feature="flow", edition="pro"),
    ),
    "a place keeps its version": (
        (named_places, "_find_version_heir", lambda names, place, added, editions: place.options),
        sell(OLD_PLACES, NEW_PLACE),
        take("ann", version=2),
        sell(OLD_PLACES, renew(NEW_PLACE)),
        take("bob", version=2),
    ),
    "a place keeps its key": (
        (named_places, "_has_proved_room", forget_proved_places),
        sell(
            theirs := replace(THEIRS, named_users=2), ours := replace(OURS, count=9, named_users=1)
        ),
        take("ann", proof=VENDOR),
        sell(theirs, renew(ours)),
        take("bob", proof=VENDOR),
    ),
    "a place is chosen from the current classes": (
        (named_places, "is_outdated", ignore_new_classes),
        sell(BASIC_PLACES, PRO_PLACE),
        Race(
            0,
            (BASIC_PLACES, renew(PRO_PLACE)),
            take("ann", kind=v.TakeOffline, edition="pro", waits=True),  # It may be told to resend.
        ),
        take("bob", edition="pro"),
    ),
    "a running user counts toward the version": (
        (named_versions, "_has_newer_place", lambda state, request, older: True),
        sell(pro := replace(PRO_PLACE, version=2)),
        take("ann", version=2),
        sell(renew(pro, version=1), replace(BASIC_PLACES, version=2, named_users=1)),
        take("bob", version=2),
    ),
    "a renewal blocks no other code": (
        (OfferHistory, "with_current", ignore_replaces),
        sell(BASIC, PRO),
        take("ann", edition="pro"),
        sell(replace(BASIC, id="more", count=3), renew(PRO, support="27", replaces=("pro",))),
        take("bob", 3, edition="basic"),
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("rule", CASES)
def test_a_trace_fails_without_each_rule(rule, monkeypatch):
    if rule == "a place keeps its key":  # In later state versions, the rule of combinations does.
        write_state_version(monkeypatch, COVERS_HOLDERS_SINCE)
    (owner, name, replacement), *operations = CASES[rule]
    mutant = Mutant(rule, {(owner, name): replacement}, killed_by="despite|no reason|wrong price")
    assert_killed(mutant, lambda: HistoryRun(Configuration(0, 1, tuple(operations))).play())


@pytest.mark.mutant
def test_random_histories_catch_a_pool_that_forgets_editions():
    mutant = Mutant(
        "each set of options is an edition of its own",
        {(Editions, "of"): lambda self, reference: (reference,)},
        killed_by="granted despite terms",
    )
    seeds = range(FIRST_HISTORY_SEED, FIRST_HISTORY_SEED + 100, 5)
    assert_killed_by_a_seed(mutant, lambda seed: Run(generate(seed)).play(), seeds)
