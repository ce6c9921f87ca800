"""Seats that several clients share, seats that linger between two commands, and idle seats."""

import pytest
from msgspec import UNSET
from support.virtual.scenario_helpers import report_idle_times

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

TTL_S = 12.0
SHARED = {"share": "user, host"}
LINGER = """
number: 1
rules:
- linger: cad
  for: everyone
  time: {}
"""


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=TTL_S)


async def request_seat(pool, server, user="ann", host="ws12", id="c", count=1):
    """Request seats, and return the grant or the denial code."""
    client = ClientInfo(id=id, user=user, host=host)
    _, answer = await pool.checkout(server, CheckoutRequest("cad", count, client=client))
    return answer if isinstance(answer, Authorization) else answer.code


def in_use(pool, server):
    return pool.server(server).grants.ledger.in_use.get("cad", 0)


# Sharing


async def test_clients_of_one_user_on_one_machine_share_a_seat(pool):
    async with pool:
        await pool.install({"cad": 1}, options=SHARED)
        server = pool.leader
        first = await request_seat(pool, server, id="one")
        second = await request_seat(pool, server, id="two")
        assert second.id == first.id
        assert second.token != first.token
        assert await request_seat(pool, server, host="ws13") == "no_seats"
        await pool.checkin(server, first.token)
        await pool.checkin(server, first.token)
        assert await request_seat(pool, server, "bob") == "no_seats", (
            "the second program uses it still"
        )
        (renewed,) = await pool.heartbeat(server, second.token)
        assert renewed.status == "renewed"
        await pool.checkin(server, second.token)
        assert isinstance(await request_seat(pool, server, "bob"), Authorization)


async def test_clients_with_the_same_client_id_share_a_seat(pool):
    async with pool:
        await pool.install({"cad": 1}, options={"share": "id"})
        server = pool.leader
        first = await request_seat(pool, server, "ann", id="bridge")
        second = await request_seat(pool, server, "bob", "ws13", id="bridge")
        assert second.id == first.id
        await pool.checkin(server, first.token)
        (renewed,) = await pool.heartbeat(server, second.token)
        assert renewed.status == "renewed"
        assert await request_seat(pool, server, id="tunnel") == "no_seats"


async def test_a_seat_is_not_shared_where_the_license_does_not_say_so(pool):
    async with pool:
        await pool.install({"cad": 2})
        first, second = (
            await request_seat(pool, pool.leader),
            await request_seat(pool, pool.leader, id="two"),
        )
        assert first.id != second.id


async def test_anonymous_clients_do_not_share_seats(pool):
    async with pool:
        await pool.install({"cad": 1}, options=SHARED)
        await request_seat(pool, pool.leader, "", "")
        assert await request_seat(pool, pool.leader, "", "") == "no_seats"


async def test_client_beyond_the_share_limit_gets_a_new_seat(pool):
    async with pool:
        await pool.install({"cad": 2}, options={"share": "user", "share_limit": "2"})
        server = pool.leader
        seats = [await request_seat(pool, server, host=f"ws{n}", id=str(n)) for n in range(4)]
        assert len({seat.id for seat in seats}) == 2
        assert await request_seat(pool, server, host="ws9", id="9") == "no_seats"


async def test_shared_seat_survives_a_server_crash_for_both_clients(pool):
    async with pool:
        await pool.install({"cad": 1}, options=SHARED)
        server = pool.leader
        first = await request_seat(pool, server, id="one")
        second = await request_seat(pool, server, id="two")
        pool.crash(server)
        pool.start(server)
        await pool.until(lambda: pool.server(server).may_grant(), "it is back")
        (result,) = await pool.heartbeat(server, first.token)
        assert result.status in ("renewed", "converted")
        await pool.checkin(server, result.token or first.token)
        assert await request_seat(pool, server, "bob") == "no_seats"
        (result,) = await pool.heartbeat(server, second.token)
        assert result.status == "renewed"
        assert result.token not in (first.token, second.token)
        (result,) = await pool.heartbeat(server, result.token or second.token)
        assert result.status == "renewed"
        await pool.advance(TTL_S + 1.0)
        assert isinstance(await request_seat(pool, server, "bob"), Authorization)


async def test_shared_seat_moves_with_both_clients_when_its_server_is_drained(pool):
    async with pool:
        await pool.install({"cad": 1}, options=SHARED)
        old, new = pool.running[:2]
        first, second = (
            await request_seat(pool, old, id="one"),
            await request_seat(pool, old, id="two"),
        )
        await pool.server(old).admin.change_handlers.drain(old, on=True)
        await pool.advance(0.5)
        tokens = []
        for token in (second.token, first.token):
            while (result := (await pool.heartbeat(new, token))[0]).status == "pending":
                await pool.advance(0.1)
            assert result.status in ("adopted", "converted")
            assert result.id == first.id
            tokens.append(result.token)
        assert len(set(tokens)) == 2
        await pool.advance(0.5)
        assert (in_use(pool, old), in_use(pool, new)) == (0, 1)
        results = await pool.heartbeat(new, *tokens)
        assert [result.status for result in results] == ["renewed", "renewed"]


# Lingering


async def install(pool, text):
    await pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(text))
    servers = [pool.server(name) for name in pool.running]
    await pool.until(lambda: all(s.state.policy.number == 1 for s in servers), "all have it")


@pytest.mark.gate
async def test_a_seat_waits_for_the_next_command_of_its_user(pool):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool, LINGER.format("60s"))
        server = pool.leader
        seat = await request_seat(pool, server)
        await pool.checkin(server, seat.token)
        await pool.advance(TTL_S + 20.0)
        assert await request_seat(pool, server, "bob") == "no_seats"
        again = await request_seat(pool, server, id="the next one")
        assert again.id != seat.id
        assert await pool.checkin(server, again.token) == [again.id]
        await pool.advance(58.0)
        assert await request_seat(pool, server, "bob") == "no_seats"
        await pool.advance(4.0)
        assert isinstance(await request_seat(pool, server, "bob"), Authorization)


async def test_a_lingering_seat_does_not_outlive_a_drained_server(pool):
    async with pool:
        await pool.install({"cad": 3})
        await install(pool, LINGER.format("1h"))
        server = pool.running[0]
        await pool.checkin(server, (await request_seat(pool, server)).token)
        assert in_use(pool, server) == 1
        await pool.server(server).admin.change_handlers.drain(server, on=True)
        await pool.advance(3.0)
        assert in_use(pool, server) == 0


# Idle seats


async def heartbeat(pool, server, token, idle_s):
    return (await report_idle_times(pool, server, [token], [idle_s]))[0]


async def test_seat_is_revoked_when_its_client_is_idle_for_too_long(pool):
    rule = LINGER.replace("linger", "idle").format("10m")
    async with pool:
        await pool.install({"cad": 1}, options={"min_idle": "15m"})
        await install(pool, rule)
        server = pool.leader
        seat = await request_seat(pool, server)
        assert seat.idle_after == 900.0, "the vendor names a longer time than the site"
        assert (await heartbeat(pool, server, seat.token, 899.0)).status == "renewed"
        lost = await heartbeat(pool, server, seat.token, 900.0)
        assert (lost.status, lost.code) == ("lost", "idle")
        await pool.checkin(server, seat.token)
        assert isinstance(await request_seat(pool, server, "bob"), Authorization)
        (again,) = await pool.heartbeat(server, seat.token)
        assert again.status == "lost"


@pytest.mark.parametrize(("min_idle", "ended"), [("1m", ["ann"]), ("30m", [])])
async def test_a_preview_names_the_holders_that_an_idle_rule_would_end(pool, min_idle, ended):
    rule = LINGER.replace("linger", "idle")
    async with pool:
        await pool.install({"cad": 9}, options={"min_idle": min_idle})
        await install(pool, rule.format("1h"))
        idle_times = {"ann": [1200.0], "bob": [599.0], "cy": [1200.0, 0.0], "dan": [1200.0, None]}
        tokens = {}
        for user, reports in idle_times.items():
            tokens[user] = (await request_seat(pool, "beta", user)).token
            for idle_s in reports:
                if idle_s is None:
                    await pool.heartbeat("beta", tokens[user])
                else:
                    await heartbeat(pool, "beta", tokens[user], idle_s)
        shorter = PolicyRequest(rule.format("10m").replace("number: 1", "number: 2"))
        (effect,) = (await pool.server("alpha").admin.policy_preview.preview(shorter)).rules
        assert effect.refused == ended
        await pool.server("alpha").admin.change_handlers.install_policy(shorter)
        await pool.advance(0.1)
        for user, reports in idle_times.items():
            result = await heartbeat(pool, "beta", tokens[user], reports[-1] or 0.0)
            assert (result.status == "lost") == (user in ended)


@pytest.mark.parametrize(("exempt", "timeout_s"), [("bob", 600.0), ("project moon", None)])
async def test_a_job_step_learns_the_idle_timeout_that_applies_to_it(pool, exempt, timeout_s):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool, LINGER.replace("linger", "idle").format(f"10m\n  except: {exempt}"))
        client = ClientInfo(user="ann")
        await pool.server("beta").book(BookingRequest("4711", {"cad": 1}, client=client))
        request = CheckoutRequest("cad", client=client, booking="4711")
        _, step = await pool.checkout("beta", request)
        assert (step.idle_after or None) == timeout_s
        result = await heartbeat(pool, "beta", step.token, 600.0)
        assert result.status == ("lost" if timeout_s else "renewed")


async def test_without_a_rule_a_seat_may_be_idle(pool):
    async with pool:
        await pool.install({"cad": 1})
        seat = await request_seat(pool, pool.leader)
        assert seat.idle_after is UNSET
        assert (await heartbeat(pool, pool.leader, seat.token, 1e6)).status == "renewed"


@pytest.mark.parametrize("who", ["for: everyone\n  except: project x", "for: project y"])
async def test_a_project_has_its_own_rules_for_idle_seats(pool, who):
    rule = LINGER.replace("linger", "idle").replace("for: everyone", who).format("10m")
    async with pool:
        await pool.install({"cad": 2})
        await install(pool, rule)
        for project, fate in (("x", "renewed"), ("y", "lost")):
            client = ClientInfo(id=project, user="ann", project=project)
            _, seat = await pool.checkout(pool.leader, CheckoutRequest("cad", client=client))
            assert (seat.idle_after is UNSET) == (fate == "renewed")
            assert (await heartbeat(pool, pool.leader, seat.token, 700.0)).status == fate


@pytest.mark.parametrize(
    ("who", "fate"),
    [
        ("everyone\n  except: project x", "renewed"),
        ("everyone\n  except: display d", "renewed"),
        ("without project", "renewed"),
        ("everyone", "lost"),
    ],
)
async def test_an_idle_rule_spares_a_job_step_that_may_be_exempt(pool, who, fate):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool, LINGER.replace("linger", "idle").replace("everyone", who).format("10m"))
        client = ClientInfo(id="step", user="ann", project="x", display="d")
        await pool.server(pool.leader).book(BookingRequest("job", {"cad": 1}, 60.0, client=client))
        request = CheckoutRequest("cad", client=client, booking="job")
        _, step = await pool.checkout(pool.leader, request)
        assert (await heartbeat(pool, pool.leader, step.token, 700.0)).status == fate
