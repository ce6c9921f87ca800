"""Each checker detects a violation of its invariant, and accepts a valid state."""

from collections import Counter
from dataclasses import replace
from typing import Any

from support.patches.next_release import NEXT, Note
from support.tokens.token_model import Code, Use

from licraft.client.checkouts.validity import SeatValidity
from licraft.core.licenses.license import LicenseFile
from licraft.core.log.commands import Command, RenewLease, ServerDown
from licraft.core.pool.audit import INITIAL_HASH, AuditRecord, AuditTail
from licraft.core.pool.server_priority_list import priority_list
from licraft.core.pool.state import PoolState, ServerState, ServerStatus
from licraft.core.seats.allocation_table import AllocationTable, FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import BorrowReason
from licraft.schema.checkouts import CheckoutRequest
from licraft.testing import InProcessPool, run_virtual
from licraft.testing.clock import ManualClock
from simulation.checkers.acknowledged import Acknowledged, AdminOutcome
from simulation.checkers.borrows import Borrows
from simulation.checkers.bounds import oversized_collections
from simulation.checkers.conserved import Conserved
from simulation.checkers.entry import Entry
from simulation.checkers.leader_list import LeaderList
from simulation.checkers.license_order import LicenseOrder
from simulation.checkers.one_order import OneOrder
from simulation.checkers.over_issue import OverIssue
from simulation.checkers.releases import Releases
from simulation.holders import Hold, Holders

DOWN = ServerDown("gamma", 1, 7)
RENEWED = RenewLease("gamma", 1, 8, {}, 0)


def entry(state: PoolState, index: int, *commands: Command, server: str = "alpha") -> Entry:
    return Entry(server, index, state, commands or (DOWN,), index - 1)


def state(**parts: Any) -> PoolState:
    servers = {
        name: ServerState(name, f"http://{name}", f"{name}:1", status=ServerStatus.UP)
        for name in ("alpha", "beta", "gamma")
    }
    return replace(PoolState("acme", servers=servers), **parts)


def test_diverging_states_are_detected():
    checker = OneOrder()
    assert checker.check(entry(state(), 32)) == ""
    assert checker.check(entry(state(), 32, server="beta")) == ""
    other = state(clock_s=9)
    assert "gamma and alpha differ" in checker.check(entry(other, 32, server="gamma"))
    # Only every so often: it is costly, and a state that differs once differs for good.
    assert checker.check(entry(other, 33, server="gamma")) == ""


def test_seats_that_do_not_add_up_are_detected():
    pool = FeatureSeats("cad", entitled=9, deployed=9, free=9)
    whole = state(table=AllocationTable({"cad": pool}))
    assert Conserved().check(entry(whole, 5)) == ""
    pool.free = 8
    assert "add up to 8, not 9" in Conserved().check(entry(whole, 5))
    assert Conserved().check(entry(whole, 5, RENEWED)) == ""


def license(sequence: int, text: str = "text") -> LicenseFile:
    return LicenseFile("acme", sequence, text, ())


def test_license_rollback_or_changed_text_is_detected():
    checker = LicenseOrder()
    assert checker.check(entry(state(license=license(2)), 5)) == ""
    assert checker.check(entry(state(license=license(3, "newer")), 6)) == ""
    assert "goes back from license 3 to 2" in checker.check(entry(state(license=license(2)), 7))
    another = entry(state(license=license(3, "other")), 8, server="beta")
    assert "another text under license 3" in checker.check(another)


def test_reopened_borrow_is_detected():
    borrow = PendingBorrow("alpha:1:1", "alpha", 2, 1, BorrowReason.REQUEST, 5, keeps_waiting=False)
    pool = FeatureSeats("cad", pending={"alpha": borrow})
    table = AllocationTable({"cad": pool})
    checker = Borrows()
    assert checker.check(entry(state(table=table), 5)) == ""
    pool.pending = {}
    assert checker.check(entry(state(table=table), 6)) == ""
    pool.pending = {"alpha": borrow}
    assert "alpha:1:1" in checker.check(entry(state(table=table), 7))


def test_wrong_priority_list_is_detected(monkeypatch):
    down = state()
    down.servers["beta"].status = ServerStatus.DOWN
    assert LeaderList().check(entry(down, 5)) == ""

    def asked(change: Any) -> str:
        monkeypatch.setattr(
            "simulation.checkers.leader_list.priority_list",
            lambda state, leader: change(priority_list(state, leader)),
        )
        return LeaderList().check(entry(down, 5))

    assert asked(lambda places: places) == ""
    assert "lists" in asked(lambda places: places[:-1])
    assert "one that is up" in asked(lambda places: sorted(places, key=lambda p: p.name))
    assert "leads" in asked(lambda places: sorted(places, key=lambda p: p.leads))


def audited(*orders: str) -> PoolState:
    records = tuple(
        AuditRecord(n + 1, n + 5, "", who, "", "add allocations", "", "", "done", INITIAL_HASH)
        for n, who in enumerate(orders)
    )
    return state(audit=AuditTail(len(records), INITIAL_HASH, records))


def test_wrongly_reported_admin_outcome_is_detected():
    checker = Acknowledged()
    assert "said to be done, and is not" in checker.told("order 1", AdminOutcome.DONE)
    assert checker.check(entry(audited("order 1"), 5)) == ""
    assert checker.told("order 1", AdminOutcome.DONE) == ""
    assert "said not to be done, and is" in checker.told("order 1", AdminOutcome.NOT_DONE)
    assert checker.told("order 2", AdminOutcome.NOT_DONE) == ""
    assert "was said not to" in checker.check(entry(audited("order 1", "order 2"), 6))
    again = audited("order 1", "order 2", "order 1")
    assert "took effect twice" in checker.check(entry(again, 7))
    assert checker.told("order 3", AdminOutcome.UNKNOWN) == ""


def test_command_unknown_to_an_older_server_is_detected():
    note = Note("news")
    checker = Releases({"alpha": NEXT})
    assert checker.check(entry(state(), 5, note)) == ""
    assert "beta knows version 8" in checker.check(entry(state(), 5, note, server="beta"))
    assert checker.check(entry(state(), 5, server="beta")) == ""


def test_leftover_state_in_an_idle_pool_is_detected():
    async def program() -> list[str]:
        async with InProcessPool(3, raft=True) as pool:
            await pool.install({"cad": 9})
            assert list(oversized_collections(pool)) == []
            await pool.checkout("beta", CheckoutRequest("cad"))
            return list(oversized_collections(pool))

    (told,) = run_virtual(program())
    assert told == "beta keeps 1 authorizations, at most 0"


def test_over_issue_is_detected_while_the_seats_are_relied_on():
    clock, holders, counts = ManualClock(source=lambda: 0.0), Holders(), Counter[str]()
    checker = OverIssue(holders, counts)
    table = AllocationTable({"cad": FeatureSeats("cad", entitled=3, deployed=3)})
    assert checker.check(entry(state(table=table), 32)) == ""

    def hold(id: str, count: int) -> str:
        use = Use(Code("cad"), count)
        relied = Hold(id, use, clock, SeatValidity(clock.now(), 60.0), "", "alpha", "alpha")
        holders.add(relied)
        return checker.now()

    assert hold("a", 2) == ""
    assert hold("b", 1) == ""
    assert counts["every seat relied on"] == 1
    assert "4 seats of cad are relied on, 3 are deployed" in hold("c", 1)
    clock.advance(60.0)
    assert hold("d", 3) == ""
    assert "4 seats" in hold("e", 1)
