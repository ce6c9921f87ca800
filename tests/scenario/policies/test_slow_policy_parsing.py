"""While a thread parses a large policy, no seat is granted that the policy would deny."""

import asyncio

from support.virtual.scenario_helpers import slow_threads

from licraft.errors import PeerUnreachable
from licraft.schema.checkouts import (
    CheckinRequest,
    CheckoutRequest,
    CheckoutsRequest,
    ClientInfo,
    HeartbeatRequest,
)
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

SLOW_S = 0.7
NOT_BOB = "number: 1\nrules:\n- deny: cad\n  for: bob\n"
BOB_AGAIN = "number: 2\nrules:\n- deny: cad\n  for: carl\n"
TWO_TOGETHER = "number: {}\nrules:\n- limit: cad\n  for: everyone\n  together: 2\n"


def request(user: str, feature: str = "cad", id: str | None = None) -> CheckoutRequest:
    return CheckoutRequest(feature, id=id, client=ClientInfo(user=user, host="ws12"))


async def outcome_of(result):
    """Return the denial code, or the HTTP status if the request succeeded."""
    status, found = result if isinstance(result, tuple) else await result
    return getattr(found, "code", status)


async def install(pool: InProcessPool, text: str, *, announced: bool = False):
    """Install a policy through a follower, and return as soon as the leader has applied it.

    Unless `announced` is set, the other servers learn of the policy only from the log.
    """
    name = next(name for name in pool.running if name != pool.leader)
    server, engine = pool.server(name), pool.engine(name)
    ask = engine.ask

    async def ask_other(other, body, timeout_s):
        if body.startswith(b"policy:") and not announced:
            raise PeerUnreachable("it does not hear that")
        return await ask(other, body, timeout_s)

    engine.ask = ask_other
    leader = pool.server(pool.leader)
    before = leader.state.policy.number
    installing = asyncio.ensure_future(
        server.admin.change_handlers.install_policy(PolicyRequest(text, anyway=True))
    )
    await pool.until(lambda: leader.state.policy.number > before, "the policy is committed")
    return installing


async def test_denied_user_gets_no_seat_while_the_policy_is_parsed(pool, monkeypatch):
    async with pool:
        await pool.install({"cad": 9, "sim": 9})
        server = pool.server(pool.leader)
        _, seat = server.checkout(request("bob"))
        slow_threads(monkeypatch, SLOW_S)
        installing = await install(pool, NOT_BOB)
        begun_s = pool.now()
        several = CheckoutsRequest({"cad": 1, "sim": 1}, client=ClientInfo(user="bob"))
        asked = [
            outcome_of(server.checkout(request("bob"))),
            outcome_of(server.checkout_all(several)),
            outcome_of(server.checkout(request("ann"))),
        ]
        status, beat = server.heartbeat(HeartbeatRequest([seat.token]))
        assert (status, beat.results[0].status) == (200, "renewed")
        assert server.checkin(CheckinRequest([seat.token]))[1].released == [seat.id]
        assert await asyncio.gather(*asked) == ["excluded", "excluded", 201]
        assert pool.now() - begun_s <= SLOW_S + 0.1
        assert not (await server.check("cad", 1, "", "bob", "ws12")).granted
        await installing


async def test_no_request_waits_if_all_servers_preload_the_policy(pool, monkeypatch):
    """The other servers parse the policy before it is committed."""
    async with pool:
        await pool.install({"cad": 9})
        slow_threads(monkeypatch, SLOW_S)
        installing = await install(pool, NOT_BOB, announced=True)
        begun_s = pool.now()
        found = [
            await outcome_of(pool.server(name).checkout(request("bob"))) for name in pool.running
        ]
        assert found == ["excluded"] * 3
        assert pool.now() - begun_s < SLOW_S / 2
        await installing


async def test_newly_allowed_user_is_granted_while_the_policy_is_parsed(pool, monkeypatch):
    async with pool:
        await pool.install({"cad": 9})
        server = pool.server(pool.leader)
        await (await install(pool, NOT_BOB))
        assert await outcome_of(server.checkout(request("bob"))) == "excluded"
        slow_threads(monkeypatch, SLOW_S)
        installing = await install(pool, BOB_AGAIN)
        assert await outcome_of(server.checkout(request("bob"))) == 201
        assert await outcome_of(server.checkout(request("carl"))) == "excluded"
        await installing


async def test_a_started_server_reads_its_policy_before_it_grants(pool, monkeypatch):
    async with pool:
        await pool.install({"cad": 9})
        await (await install(pool, NOT_BOB))
        name = next(name for name in pool.running if name != pool.leader)
        pool.crash(name)
        slow_threads(monkeypatch, SLOW_S)
        server = pool.start(name)
        await pool.until(server.may_grant, "it may grant")
        assert await outcome_of(server.checkout(request("bob"))) == "excluded"


async def test_latest_of_two_policies_applies(pool, monkeypatch):
    async with pool:
        await pool.install({"cad": 9})
        slow_threads(monkeypatch, SLOW_S)
        first = await install(pool, NOT_BOB)
        await first
        second = await install(pool, BOB_AGAIN)
        asked = [outcome_of(pool.server(name).checkout(request("bob"))) for name in pool.running]
        assert await asyncio.gather(*asked) == [201] * 3
        await second


async def test_limits_hold_while_another_policy_is_read(pool, monkeypatch):
    """A limit's quota counter is named after its line number, which changes in the new policy."""
    async with pool:
        await pool.install({"cad": 9})
        await (await install(pool, TWO_TOGETHER.format(1)))
        await pool.advance(1.0)
        assert await outcome_of(pool.server(pool.leader).checkout(request("ann"))) == 201
        slow_threads(monkeypatch, SLOW_S)
        installing = await install(pool, "# Another line.\n" + TWO_TOGETHER.format(2))
        names = pool.running * 2
        asked = [outcome_of(pool.server(name).checkout(request("bob"))) for name in names]
        assert (await asyncio.gather(*asked)).count(201) == 1
        await installing
        await pool.advance(1.0)
        assert pool.server(pool.leader).state.quotas.counts == {"cad/line 4": 2}
