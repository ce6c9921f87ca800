"""Administrative changes reach every server's audit log, whichever server received the request."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import ClassVar

import pytest
from support.virtual.scenario_helpers import must_checkout

from licraft.core.log.commands import Audited
from licraft.core.pool.audit import AuditRecord, find_chain_errors, parse_audit_line
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.errors import NotExecuted
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.features import AllocationsRequest, BorrowingRequest
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerAnswer, ServerRequest
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.license_server import LicenseServer
from licraft.testing import InProcessPool

ANN = AdminRequester("admin 3f2a91bc (ann@ws12)", "10.0.0.7")


@dataclass(frozen=True)
class NextVersionCommand:
    """A command that requires the next state version."""

    SINCE: ClassVar[int] = LATEST_STATE_VERSION + 1


@contextmanager
def acting_as(requester: AdminRequester | None) -> Iterator[None]:
    """Attribute the changes in this block to `requester`, as the API does."""
    before = REQUESTER.set(requester)
    try:
        yield
    finally:
        REQUESTER.reset(before)


def audit_records_in_state(pool: InProcessPool, name: str) -> list[AuditRecord]:
    return list(pool.server(name).state.audit.recent)


def audit_records_on_disk(pool: InProcessPool, name: str) -> list[AuditRecord]:
    path = pool.data_dir(name) / "audit.log"
    lines = path.read_text().splitlines() if path.exists() else []
    return [read for line in lines if isinstance(read := parse_audit_line(line), AuditRecord)]


async def wait_for_audit_records(pool: InProcessPool, count: int) -> list[AuditRecord]:
    """Wait until every server has `count` audit records on disk, and assert that they are
    identical.
    """
    await pool.until(
        lambda: all(len(audit_records_on_disk(pool, name)) == count for name in pool.running),
        "the audit is on every disk",
    )
    first, *others = (audit_records_on_disk(pool, name) for name in pool.running)
    assert all(other == first for other in others)
    assert list(find_chain_errors(first)) == []
    return first


@pytest.mark.parametrize("at", ["alpha", "beta", "gamma"])
async def test_every_change_is_audited_on_every_server_with_requester_and_details(at):
    async with InProcessPool(3) as pool:
        server = pool.server(at)
        with acting_as(ANN):
            await pool.install({"cad": 30}, at=at)
            _, seat = await pool.checkout("gamma", CheckoutRequest("cad", id="R1"))
            assert isinstance(seat, Authorization)
            assert await server.admin.change_handlers.revoke_checkout("R1") is None
            assert not isinstance(
                await server.admin.change_handlers.drain("gamma", on=True), Problem
            )
            assert not isinstance(
                await server.admin.change_handlers.drain("gamma", on=False), Problem
            )
            joining = ServerRequest("delta", "http://d:1", "d:2")
            assert not isinstance(await server.admin.change_handlers.add_server(joining), Problem)
            assert not isinstance(
                await server.admin.change_handlers.remove_server("delta"), Problem
            )
            assert isinstance(await server.admin.change_handlers.remove_server("nobody"), Problem)
        records = await wait_for_audit_records(pool, 7)
        assert {(record.who, record.where) for record in records} == {(ANN.who, ANN.where)}
        whats = [record.what.partition("=")[0] for record in records]
        assert whats == [
            "install license license",
            "remove authorization id",
            "drain server",
            "drain server",
            "add server member",
            "remove server server",
            "remove server server",
        ]
        assert "holder=1 of cad" in records[1].what
        assert [record.outcome for record in records[-2:]] == ["done", "refused not_found"]


async def test_what_servers_do_without_an_administrator_is_not_audited():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        with acting_as(ANN):
            # Borrowing is not an administrative change, even if a requester is set.
            await must_checkout(pool, "beta", 20)
        await pool.advance(10)
        assert audit_records_in_state(pool, "alpha") == []


async def test_a_server_that_was_down_writes_the_records_it_missed():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        with acting_as(ANN):
            await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
            pool.crash("beta")
            await pool.server("alpha").admin.change_handlers.drain("gamma", on=False)
        pool.start("beta")
        await pool.until(pool.serving, "beta is back", within_s=30.0)
        await wait_for_audit_records(pool, 2)


async def test_a_change_that_some_server_cannot_read_is_not_proposed():
    async with InProcessPool(1) as pool:
        await pool.until(pool.serving)
        new = Audited(ANN.who, ANN.where, NextVersionCommand())
        with pytest.raises(NotExecuted, match="does not support NextVersionCommand yet"):
            await pool.server("alpha").proposer.submit(new)
        before = pool.log.index
        await pool.server("alpha").proposer.try_commit_once(new)
        assert pool.log.index == before


async def test_checkout_is_not_revoked_if_the_audit_record_cannot_be_committed():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        _, seat = await pool.checkout("alpha", CheckoutRequest("cad", id="R1"))
        assert isinstance(seat, Authorization)
        for name in ("beta", "gamma"):
            pool.crash(name)
        with acting_as(ANN):
            refused = await pool.server("alpha").admin.change_handlers.revoke_checkout("R1")
        assert refused is not None
        assert refused.status == 503
        assert pool.server("alpha").grants.ledger.get("R1") is not None


async def test_a_change_waits_for_the_end_of_an_election():
    """The election outlasts the lease, so the server serves no clients, but it still makes the
    change.
    """

    async with InProcessPool(3) as pool:
        pool.log.cut("gamma", "alpha")
        pool.log.cut("gamma", "beta")
        await pool.until(lambda: not pool.server("gamma").may_grant(), "its lease is over")
        asked = asyncio.get_running_loop().create_task(
            pool.server("gamma").admin.change_handlers.drain("beta", on=True)
        )
        await pool.advance(1.0)
        assert not asked.done()
        pool.log.heal()
        answer = await asked
        assert isinstance(answer, ServerAnswer), answer
        assert answer.state == "draining"


async def test_change_is_rejected_by_a_server_without_quorum():
    async with InProcessPool(3) as pool:
        pool.log.isolate("gamma")
        await pool.until(lambda: not pool.server("gamma").may_grant(), "its lease is over")
        begun_s = pool.now()
        answer = await pool.server("gamma").admin.change_handlers.drain("beta", on=True)
        assert isinstance(answer, Problem)
        assert (answer.status, answer.code) == (503, "no_quorum")
        assert pool.now() - begun_s < 3.0


ORDERS: dict[str, Callable[[LicenseServer], Awaitable[object]]] = {
    "drain": lambda server: server.admin.change_handlers.drain("beta", on=True),
    "remove": lambda server: server.admin.change_handlers.revoke_checkout("R1"),
    "add": lambda server: server.admin.change_handlers.add_or_retire_seats(
        "cad", AllocationsRequest(-1)
    ),
    "bound": lambda server: server.admin.change_handlers.set_borrowing_limits(
        "cad", BorrowingRequest(floor=1)
    ),
}


@pytest.mark.parametrize("order", ORDERS)
async def test_change_committed_after_its_server_went_down_has_no_effect(order):
    """The server gets the request while it is isolated, and reconnects after it was marked down."""

    async with InProcessPool(3, lease_s=3.0, drift=0.01) as pool:
        await pool.install({"cad": 30})
        _, seat = await pool.checkout("gamma", CheckoutRequest("cad", id="R1"))
        assert isinstance(seat, Authorization)
        await pool.advance(1.0)
        pool.log.isolate("gamma")
        await pool.advance(1.5)
        with acting_as(ANN):
            asked = asyncio.ensure_future(ORDERS[order](pool.server("gamma")))
        await pool.until(lambda: not pool.server("alpha").state.servers["gamma"].is_active, "down")
        pool.log.heal()
        answer = await asked
        assert isinstance(answer, Problem), answer
        assert (answer.status, answer.code) == (503, "no_quorum")
        assert "safe to retry" in answer.detail
        await pool.advance(1.0)
        assert [record.who for record in audit_records_in_state(pool, "alpha")].count(ANN.who) == 0
