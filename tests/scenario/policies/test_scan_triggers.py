"""Missing and stale claims are found as soon as by full scans, which an idle server does not run.

The simulation applies the same oracle to every run.
"""

from contextlib import asynccontextmanager
from copy import copy
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from support.runner.mutants import Mutant, assert_killed
from support.virtual.full_scans import compared_with_full_scans
from support.virtual.scenario_helpers import fate_of

from licraft.core.log.commands import (
    AddAllocations,
    ClaimQuota,
    EndClaims,
    RecountClaims,
    RenameClaim,
)
from licraft.core.seats.pool_held_seats import booked_seats_id
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.license_proofs import build_proof_nonce
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.quotas import claim_cache, scan_triggers
from licraft.server.checkout.quotas.missing_claims import MissingClaimFinder
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.checkout.quotas.scan_triggers import SCAN_BATCH_SIZE, ScanBacklog, ScanTriggers
from licraft.server.seats.tokens import decode_trusted_token
from licraft.testing import InProcessPool, late, run_virtual
from licraft.testing.shared_log import COMMITTED, DROPPED

POLICY = "number: 1\nrules: [{limit: cad, for: everyone, each: 2}]"
ROUND_S = 0.8
"""The interval of the scans, a tick and a commit."""


async def take(pool, user, **more):
    request = CheckoutRequest("cad", id=user, client=ClientInfo(user=user, host="ws12"), **more)
    status, seat = await pool.checkout("alpha", request)
    assert status == 201, seat
    return seat


@asynccontextmanager
async def settled_pool(holders=1, *, proved=False):
    """Yield a pool of one whose scans have nothing left to do, its server, and its seats."""
    async with InProcessPool(1, ttl_s=600.0, tick_s=0.1) as pool:
        server, key = pool.server("alpha"), pool.key.public
        code = make_code(pool.key, count=2000, feature="cad", pool_key=server.state.pool_key)
        text = write_license_file(None, 1, [read_code(code, [key])])
        await server.admin.change_handlers.install_license(text, alone=True, force=True)
        await pool.advance(1)
        nonce = {"nonce": build_proof_nonce("n" * 22, [key.fingerprint])} if proved else {}
        seats = [await take(pool, f"user{number}", **nonce) for number in range(holders)]
        await server.admin.change_handlers.install_policy(PolicyRequest(POLICY))
        await pool.advance(3)
        assert len(server.state.quotas.claims) == holders
        yield pool, server, seats


async def end_checkouts(holders=1, *, is_reported=False):
    async with settled_pool(holders) as (pool, server, seats):
        with patch.object(QuotaClaimer, "release_stale_claims", lambda *_: None):
            await pool.checkin("alpha", *(seat.token for seat in seats))
            if is_reported:
                server.grants.pop_ledger_changes()
        await pool.advance(ROUND_S)
        assert not server.state.quotas.claims


async def commit_late(build):
    """A command arrives after its reason has gone. The holder alone must end up with a claim."""
    async with settled_pool() as (pool, server, _):
        await server.proposer.submit(build(server.state.quotas))
        assert list(server.state.quotas.claims) != ["user0"]
        await pool.advance(ROUND_S)
        assert list(server.state.quotas.claims) == ["user0"]


async def unprotect_a_claim():
    async with settled_pool() as (pool, server, seats):
        server.grants.unconfirmed_claims.add("user0")
        await pool.checkin("alpha", seats[0].token)
        await pool.advance(3)
        assert server.state.quotas.claims
        server.grants.unconfirmed_claims.clear()
        await pool.advance(ROUND_S)
        assert not server.state.quotas.claims


async def retire_proved_seats():
    async with settled_pool(2, proved=True) as (pool, server, _):
        await server.proposer.submit(AddAllocations("cad", -1999, ""))
        await pool.advance(ROUND_S)
        assert all(claim.proved for claim in server.state.quotas.claims.values())


async def restore_a_snapshot():
    async with settled_pool() as (pool, server, _):
        server.state.quotas.remove_claim("user0")
        server.replicated.restore(server.state.index, server.replicated.snapshot())
        await pool.advance(ROUND_S)
        assert "user0" in server.state.quotas.claims


async def outlast_a_cached_claim():
    async with settled_pool() as (pool, server, _):
        pool.log.fate = fate_of(RecountClaims, late(1.0))
        with patch.object(claim_cache, "BUSY_PER_S", 0):
            await take(pool, "bob")
            assert "bob" not in server.state.quotas.claims
            await pool.advance(4)
        assert "bob" in server.state.quotas.claims


async def end_a_steps_claim():
    """A booking needs license terms of its own for the seats of a step that has none."""
    async with settled_pool() as (pool, server, _):
        editions = [{"edition": name} for name in ("basic", "pro")]
        await install_codes(pool, *({"count": 2, "feature": "sim", "options": e} for e in editions))
        ann = ClientInfo(user="ann")
        await server.book(BookingRequest("job", {"sim": 1}, client=ann))
        status, step = await pool.checkout(
            "alpha", CheckoutRequest("sim", booking="job", client=ann)
        )
        assert status == 201, step
        await pool.advance(3)
        claims, booked = server.state.quotas.claims, booked_seats_id("job", "sim")
        assert claims[step.id].terms
        assert not (booked in claims and claims[booked].terms)
        await server.proposer.submit(EndClaims("alpha", (step.id,)))
        await pool.advance(ROUND_S)
        assert booked in claims
        assert claims[booked].terms


async def learn_of_a_sharer_during_a_recount():
    """A heartbeat can reveal a client of a shared seat, without a command or a ledger change."""
    async with InProcessPool(2, ttl_s=600.0, tick_s=0.1) as pool:
        server, shared = pool.server("alpha"), {"feature": "cad", "options": {"share": "user"}}
        await install_codes(pool, *({"count": 4, "version": each, **shared} for each in "23"))
        seat = await take(pool, "ann", version="1")
        withhold = fate_of(RecountClaims, DROPPED)
        pool.log.fate = lambda name, entry: withhold(name, entry) if name == "beta" else COMMITTED
        await server.admin.change_handlers.install_policy(PolicyRequest(POLICY))
        await install_codes(pool, {"count": 2, "version": "1", **shared})
        await pool.advance(3)
        assert server.state.table.features["cad"].recount_version
        assert server.state.quotas.claims["ann"].version == "2"
        rosters, fields = server.seats.rosters, decode_trusted_token(seat.token)
        other = replace(fields, needs="3", sharer=replace(fields.sharer, id="other"))
        token = rosters.reissue_token(server.grants.ledger.get("ann"), other)
        rosters.add(rosters.by_id["ann"], token)
        await pool.advance(ROUND_S)
        assert server.state.quotas.claims["ann"].version == "3"


async def give_a_leveled_checkout_a_group():
    """A leveled checkout without a claim can get one only as a copy of another in its group."""
    async with settled_pool() as (pool, server, _):
        price = {"feature": "mesh", "paid_with": "units", "price": 2, "level": "user"}
        await install_codes(pool, {"feature": "units", "count": 9}, price)

        async def start(id):
            request = CheckoutRequest("mesh", id=id, client=ClientInfo(id=id, user="ann"))
            status, seat = await pool.checkout("alpha", request)
            assert status == 201, seat
            return seat.id

        first = await start("first")
        await server.proposer.submit(EndClaims("alpha", (first,)))
        await pool.advance(3)
        assert first not in server.state.quotas.claims
        await start("second")
        await pool.advance(ROUND_S)
        assert first in server.state.quotas.claims


async def install_codes(pool, *terms):
    """Add codes to the license."""
    server = pool.server("alpha")
    codes = [read_code(make_code(pool.key, **each), [pool.key.public]) for each in terms]
    license = server.state.license
    text = write_license_file(None, license.sequence + 1, [*license.codes, *codes])
    await server.admin.change_handlers.install_license(text, alone=True, force=True)
    await pool.advance(1)


def without_command(kind):
    original = scan_triggers._list_changed_claims

    def list_changed(command):
        return () if isinstance(command, kind) else original(command)

    return {(scan_triggers, "_list_changed_claims"): list_changed}


def add_what_fits(self, ids):
    if ids is None:
        self._ids = None
    elif self._ids is not None:
        self._ids.update(dict.fromkeys(list(ids)[:SCAN_BATCH_SIZE]))


def forget_unused_claims(self, scan=QuotaClaimer._scan_for_stale_claims):
    with patch.object(self.scan_triggers.stale, "add"):
        scan(self)


def scan_once_for_a_recount(self, only=None, iter_batches=MissingClaimFinder.iter_batches):
    finder = copy(self)
    finder._backlog = SimpleNamespace(add=lambda ids: ids is None or self._backlog.add(ids))
    return iter_batches(finder, only)


def keep_only_cached_claims(self, seat):
    if self._has_open_cached_claim(seat.id):
        self._backlog.add([seat.id])
    return self._find_for_recount(seat)


NO_LEDGER = {(ScanTriggers, "on_ledger_changed"): lambda self, batches: None}
CASES = {
    "an ended checkout": (end_checkouts, NO_LEDGER),
    "a reported change": (partial(end_checkouts, is_reported=True), NO_LEDGER),
    "more than a batch": (
        partial(end_checkouts, SCAN_BATCH_SIZE + 1),
        {(ScanBacklog, "add"): add_what_fits},
    ),
    "a late release": (
        partial(commit_late, lambda _: EndClaims("alpha", ("user0",))),
        without_command(EndClaims),
    ),
    "a late claim": (
        partial(commit_late, lambda _: ClaimQuota("alpha", "gone", "cad", 1, 1, ("k",), (), ())),
        without_command(ClaimQuota),
    ),
    "a late renaming": (
        partial(commit_late, lambda _: RenameClaim("alpha", "user0", "gone")),
        without_command(RenameClaim),
    ),
    "a late recount": (
        partial(
            commit_late,
            lambda quotas: RecountClaims(
                "alpha", quotas.recount_index, (("gone", "cad", 1, ("k",)),), complete=False
            ),
        ),
        without_command(RecountClaims),
    ),
    "another command": (retire_proved_seats, without_command(AddAllocations)),
    "a snapshot": (
        restore_a_snapshot,
        {(ScanTriggers, "compare_inputs"): lambda self, inputs: None},
    ),
    "a protected claim": (
        unprotect_a_claim,
        {(QuotaClaimer, "_scan_for_stale_claims"): forget_unused_claims},
    ),
    "a cached claim": (
        outlast_a_cached_claim,
        {(MissingClaimFinder, "_examine"): MissingClaimFinder._find_for_recount},
    ),
    "a job step's claim": (
        end_a_steps_claim,
        {(scan_triggers, "is_step_checkout"): lambda id: False},
    ),
    "a pending recount": (
        learn_of_a_sharer_during_a_recount,
        {(MissingClaimFinder, "iter_batches"): scan_once_for_a_recount},
    ),
    "a leveled checkout": (
        give_a_leveled_checkout_a_group,
        {(MissingClaimFinder, "_examine"): keep_only_cached_claims},
    ),
}


def run_case(name):
    with compared_with_full_scans():
        run_virtual(CASES[name][0]())


@pytest.mark.parametrize("name", CASES)
def test_a_claim_is_corrected_in_the_next_round(name):
    run_case(name)


@pytest.mark.mutant
@pytest.mark.parametrize("name", CASES)
def test_each_trigger_is_needed(name):
    assert_killed(Mutant(f"no scan after {name}", CASES[name][1]), partial(run_case, name))


async def test_a_server_examines_only_the_checkouts_that_have_changed():
    async with settled_pool(20) as (pool, server, seats):
        finder, stale = MissingClaimFinder, server.clients.quota_claimer.scan_triggers.stale
        take_round, rounds = stale.take, []
        with (
            patch.object(finder, "_examine", autospec=True, side_effect=finder._examine) as examine,
            patch.object(stale, "take", lambda: rounds.append(take_round()) or rounds[-1]),
        ):
            await pool.advance(30)
            assert not examine.called
            await pool.checkin("alpha", seats[0].token)
            await take(pool, "bob")
            await pool.advance(30)
        assert {call.args[1].id for call in examine.mock_calls} == {"bob"}
        assert None not in rounds
        assert set().union(*rounds) == {"user0", "bob"}
