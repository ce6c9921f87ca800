"""Heartbeats when servers die, hang or are slow, in virtual time (`client_world`)."""

import asyncio
from collections.abc import Callable

import msgspec
import pytest
from client_world import AcceptQueue, Server, World, listed, play

from licraft.client.checkouts.heartbeats import (
    HeartbeatSchedule,
    HeartbeatSender,
    _OutgoingHeartbeat,
    _RenewalAttempt,
)
from licraft.client.checkouts.seats import HeldCheckout, SeatView
from licraft.client.checkouts.validity import SeatState
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import ReceivedResponse
from licraft.schema.checkouts import Authorization, HeartbeatAnswer, HeartbeatResult
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerList

TTL_S = 60.0


async def until(world: World, condition: Callable[[], object], within_s: float) -> float:
    """Wait for a condition, and return the seconds that it took."""
    began_s = world.now()
    while not condition():
        assert world.now() < began_s + within_s, "this did not happen in time"
        await asyncio.sleep(0.001)  # whatever makes it true is not ours to signal
    return world.now() - began_s


async def next_heartbeat(world: World, server: Server):
    """Wait until a server gets the next request."""
    before = len(server.asked_s)
    await until(world, lambda: len(server.asked_s) > before, world.ttl_s)


def due_in(world: World, hold: HeldCheckout) -> float:
    """Seconds to the next heartbeat of a seat."""
    for keeper in world.keepers:
        if hold in keeper._renewals:
            return keeper._renewals[hold].due_at - world.now()
    raise AssertionError("nobody keeps it")


@pytest.mark.parametrize("seats", [1, 700])
@pytest.mark.parametrize("kept_alive", [False, True])
def test_a_server_without_a_network_costs_less_than_half_a_second(seats, kept_alive):
    """With an open connection and without one; all seats move together."""

    async def course(world: World):
        holds = world.client(world.alpha, seats)
        if kept_alive:
            await next_heartbeat(world, world.alpha)
            await asyncio.sleep(1.0)
        world.alpha.state = "gone"
        world.call_down(world.alpha)
        await asyncio.sleep(min(due_in(world, hold) for hold in holds))
        # Two for each 500: the second one confirms.
        batches = (seats + 499) // 500
        took_s = await until(world, lambda: len(world.beta.asked_s) == 2 * batches, 5.0)
        assert took_s < 0.5
        await asyncio.sleep(0.1)
        assert {hold.server for hold in holds} == {"beta"}
        assert {str(hold.current_validity().state) for hold in holds} == {"held"}
        assert not world.gamma.asked_s
        assert world.moves == seats

    play(course)


def test_a_server_that_refuses_costs_nothing():
    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.state = "refuses"
        world.call_down(world.alpha)
        await asyncio.sleep(due_in(world, hold))
        assert await until(world, lambda: hold.server == "beta", 5.0) < 0.05

    play(course)


@pytest.mark.gate
@pytest.mark.parametrize(("ttl_s", "lease_s"), [(12.0, 1.5), (60.0, 3.0)])
@pytest.mark.parametrize("how", ["refuses", "gone", "stopped"])
@pytest.mark.parametrize("known_after_s", [0.2, 1.0], ids=["follower", "leader"])
def test_the_holders_of_a_dead_server_are_served_within_a_lease_and_two_seconds(
    ttl_s, lease_s, how, known_after_s
):
    """The time counts from each client's next heartbeat, and is the 99th percentile."""
    clients = 300

    async def course(world: World):
        holds = []
        for _ in range(clients):
            holds += world.client(world.alpha)
            await asyncio.sleep(ttl_s / 3 / clients)
        await asyncio.sleep(ttl_s / 3)
        world.alpha.state = how
        died_s = world.now()
        beats_s = {hold: died_s + due_in(world, hold) for hold in holds}
        served_s = {}
        while len(served_s) < clients:
            if world.now() > died_s + lease_s + known_after_s and not world.down:
                world.call_down(world.alpha)
            for hold in holds:
                if hold not in served_s and hold.server != "alpha":
                    served_s[hold] = world.now()
            assert world.now() < died_s + ttl_s
            await asyncio.sleep(0.02)
        waits_s = sorted(served_s[hold] - beats_s[hold] for hold in holds)
        print(waits_s[clients // 2], waits_s[-4], waits_s[-1])
        assert waits_s[-4] < lease_s + 2.0

    assert play(course, ttl_s=ttl_s, lease_s=lease_s).held == clients


def test_late_response_is_accepted_without_burdening_other_servers():
    """The server needs two seconds. The next one is asked meanwhile, and cannot help yet."""

    async def course(world: World):
        (hold,) = world.client(world.alpha)
        await asyncio.sleep(due_in(world, hold) - 0.01)
        world.alpha.stall(2.0)
        world.beta.stop()
        began_s = world.now()
        await next_heartbeat(world, world.beta)
        assert hold.current_validity().state is SeatState.SUSPENDED
        await until(world, lambda: hold.current_validity().state is SeatState.HELD, 2.0)
        assert hold.current_validity().sent_at == pytest.approx(began_s, abs=0.05)
        assert (hold.server, world.moves) == ("alpha", 0)
        assert not world.gamma.asked_s
        # Next time it is waited for.
        world.alpha.takes_s = 2.0
        await next_heartbeat(world, world.alpha)
        await asyncio.sleep(2.1)
        assert hold.current_validity().sent_at > began_s + 5
        assert len(world.beta.asked_s) == 1

    play(course)


@pytest.mark.parametrize("first", ["home", "elsewhere"])
async def test_response_that_moved_the_seat_wins_over_a_later_one(first):
    """Its server answers late, while another one takes the seat over. The first answer counts."""

    loop = asyncio.get_running_loop()
    routes = ServerSelector(["http://alpha:7700", "http://beta:7700"])
    renewer = HeartbeatSender(
        None,
        routes,
        loop.time,
        client_id="",
        chance=lambda: 0.5,
        give_back=lambda tokens, url: None,
    )
    granted = Authorization("0", "0|alpha", "cad", 1, "alpha", TTL_S, 20.0, "", ServerList(1, []))
    hold = HeldCheckout(granted, "http://alpha:7700", loop.time(), loop.time)
    renewal = HeartbeatSchedule(hold, 0.0)
    this = _RenewalAttempt(loop.time, hold.url, iter(()), {renewal: None}, TTL_S)
    question = _OutgoingHeartbeat([renewal])
    await asyncio.sleep(1.0)
    at_home = (1.0, "alpha", HeartbeatResult("0", "renewed", TTL_S))
    moved = (2.0, "beta", HeartbeatResult("0", "adopted", TTL_S, "0|beta", "beta"))
    await asyncio.sleep(2.0)
    for sent_s, server, result in (at_home, moved) if first == "home" else (moved, at_home):
        body = msgspec.json.encode(HeartbeatAnswer([result]))
        renewer._apply_response(
            this, question, ReceivedResponse(f"http://{server}:7700", sent_s, 200, body)
        )
    assert (hold.server, hold.token, hold.url) == ("beta", "0|beta", "http://beta:7700")
    assert hold.current_validity().sent_at == 2.0
    assert not this.waiting
    # The late response is ignored.
    late = HeartbeatAnswer([HeartbeatResult("0", "lost", code="no_seats")])
    body = msgspec.json.encode(late)
    renewer._apply_response(this, question, ReceivedResponse("http://alpha:7700", 1.0, 200, body))
    assert hold.current_validity().state is SeatState.HELD


def test_each_seat_in_a_heartbeat_has_its_own_result():
    async def course(world: World):
        holds = world.client(world.alpha, 6)
        told = (
            HeartbeatResult("0", "renewed", 30.0),
            HeartbeatResult("1", "adopted", TTL_S, "1|beta", "beta"),
            HeartbeatResult("new", "converted", TTL_S, "new|beta", "beta"),
            HeartbeatResult("3", "pending", retry_after=2.0),
            HeartbeatResult("4", "lost", code="no_seats"),
            HeartbeatResult("another", "renewed", TTL_S),
        )
        world.alpha.state = "refuses"
        world.beta.says = HeartbeatAnswer(list(told))
        await next_heartbeat(world, world.beta)
        await asyncio.sleep(0.01)
        states = [str(hold.current_validity().state) for hold in holds]
        assert states == ["held", "held", "held", "suspended", "lost", "suspended"]
        assert holds[0].current_validity().ttl_s == 30.0
        assert [hold.id for hold in holds[:3]] == ["0", "1", "new"]
        assert [hold.server for hold in holds[:3]] == ["alpha", "beta", "beta"]
        assert 1.0 <= due_in(world, holds[3]) + 0.02 <= 2.02  # That much time has passed.
        assert 0.4 <= due_in(world, holds[5]) <= 1.0
        assert holds[4].current_validity().reason == "no_seats"
        assert [hold.url == world.beta.url for hold in holds[:3]] == [True] * 3

    play(course)


def test_only_requested_confirmations_are_sent():
    async def course(world: World):
        holds = world.client(world.alpha, 3)
        world.alpha.state = "refuses"
        world.holder["1"] = "beta"  # it moved before, and its client did not hear of it
        world.call_down(world.alpha)
        await until(world, lambda: {hold.server for hold in holds} == {"beta"}, TTL_S)
        assert len(world.beta.asked_s) == 2
        assert world.moves == 2

    play(course)


def test_server_that_always_wants_a_confirmation_is_not_retried_in_a_tight_loop():
    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.says = HeartbeatAnswer([HeartbeatResult("0", "confirm", down_index=3)])
        await asyncio.sleep(TTL_S / 3)
        assert hold.current_validity().state is SeatState.SUSPENDED
        await asyncio.sleep(TTL_S)
        assert len(world.alpha.asked_s) < 40
        gaps = sorted(
            after - before
            for before, after in zip(world.alpha.asked_s, world.alpha.asked_s[2:], strict=False)
        )
        assert gaps[0] >= 0.5

    play(course)


def test_refusing_server_is_skipped_and_tried_last():
    """One server is cut off and refuses; another takes the seat over when its server is down."""

    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.says = Problem(503, "no_quorum", "")
        world.alpha.state = "up"
        world.holder["0"] = "gamma"
        world.gamma.stop()
        await next_heartbeat(world, world.beta)
        await asyncio.sleep(world.lease_s + 1.0)
        world.call_down(world.gamma)
        await until(world, lambda: hold.server == "beta", 2.0)

    play(course)


@pytest.mark.parametrize("how", ["refuses", "gone", "stopped"])
def test_recovering_home_server_is_contacted_directly(how):
    """The server recovers from a crash, and only its own clients' heartbeats rebuild its ledger."""

    async def course(world: World):
        holds = []
        for _ in range(60):
            holds += world.client(world.alpha)
            await asyncio.sleep(0.03)
        world.alpha.state = how
        await asyncio.sleep(1.0)
        world.alpha.state = "recovers"
        world.alpha.goes_on.set()
        await asyncio.sleep(2 * world.ttl_s)
        assert {hold.server for hold in holds} == {"alpha"}

    assert play(course, ttl_s=6.0, lease_s=1.0).held == 60


def test_a_server_that_is_back_is_found_while_all_others_are_silent():
    """The server had refused before, and the client still waits for the others."""

    async def course(world: World):
        (hold,) = world.client(world.alpha)
        await next_heartbeat(world, world.alpha)
        await asyncio.sleep(1.0)
        world.alpha.state = "refuses"
        world.beta.stop()
        world.gamma.stop()
        await next_heartbeat(world, world.beta)
        world.alpha.state = "recovers"
        await asyncio.sleep(world.ttl_s)
        assert hold.current_validity().state is SeatState.HELD
        assert hold.server == "alpha"

    play(course)


def test_busy_survivors_are_retried_while_the_own_server_is_silent():
    """The other servers accept no connection for a few seconds, as with a full backlog."""

    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.stop()
        world.call_down(world.alpha)
        world.beta.state = world.gamma.state = "gone"
        await next_heartbeat(world, world.alpha)
        await asyncio.sleep(4.0)
        world.beta.state = world.gamma.state = "up"
        await until(world, lambda: hold.server != "alpha", 4.0)
        assert len(world.alpha.asked_s) == 1

    play(course)


def test_a_hanging_handshake_does_not_delay_resending_a_dropped_request():
    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.takes_s = 3 * world.ttl_s
        world.beta.state = "refuses"
        world.gamma.accept_queue = AcceptQueue(takes_s=3600.0, abandoned_s=3600.0, backlog=100)
        await next_heartbeat(world, world.alpha)
        world.alpha.takes_s = world.alpha.busy_until_s = 0.0
        await asyncio.sleep(world.ttl_s)
        assert hold.current_validity().state is SeatState.HELD

    for _ in range(10):  # The timeouts have jitter.
        play(course, ttl_s=15.0)


def test_a_slow_response_is_still_awaited_after_a_retried_server_refuses():
    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.takes_s = 12.0
        world.beta.state = world.gamma.state = "refuses"
        await next_heartbeat(world, world.alpha)
        await asyncio.sleep(3.0)
        world.beta.state, world.beta.says = "up", Problem(503, "recovering", "")
        await asyncio.sleep(9.1)
        assert world.beta.asked_s
        assert hold.current_validity().state is SeatState.HELD

    play(course)


@pytest.mark.parametrize("is_listed", [True, False], ids=["a server", "a load balancer"])
def test_only_a_possible_load_balancer_is_asked_again_at_once(is_listed):
    async def course(world: World):
        world.client(world.alpha, pool=None if is_listed else [world.beta, world.gamma])
        world.alpha.says = Problem(503, "no_quorum", "")
        world.beta.state = world.gamma.state = "refuses"
        await next_heartbeat(world, world.alpha)
        await asyncio.sleep(0.05)
        assert (len(world.alpha.asked_s) == 1) == is_listed

    play(course)


@pytest.mark.gate
def test_server_that_dropped_a_request_is_retried_in_time():
    """No server answers the first requests; then all work again."""

    async def course(world: World):
        holds = [world.client(world.alpha)[0] for _ in range(100)]
        for server in world.servers:
            server.takes_s = 3 * world.ttl_s
        await until(world, lambda: len(world.gamma.asked_s) == len(holds), world.ttl_s)
        for server in world.servers:
            server.takes_s = server.busy_until_s = 0.0
        await asyncio.sleep(world.ttl_s)
        assert {hold.current_validity().state for hold in holds} == {SeatState.HELD}

    play(course)


def test_a_server_that_is_back_is_found_while_another_says_pending():
    """The server may also have been cut off meanwhile, and have refused."""

    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.says = Problem(503, "no_quorum", "")
        world.alpha.state = "recovers"
        await next_heartbeat(world, world.beta)
        await asyncio.sleep(3.0)
        assert hold.current_validity().state is SeatState.SUSPENDED
        world.alpha.says = None
        await until(world, lambda: hold.current_validity().state is SeatState.HELD, 3.0)
        assert hold.server == "alpha"
        assert len(world.alpha.asked_s) >= 2

    play(course)


@pytest.mark.parametrize("named", ["gamma", "delta", None])
def test_client_follows_a_redirect_to_the_server_with_its_seat(named):
    """The client never learned that gamma has its seat; gamma has lost its ledger and is
    recovering.
    """

    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.holder[hold.id] = "gamma"
        world.gamma.state = "recovers"
        told = HeartbeatResult(hold.id, "pending", retry_after=1.0, server=named)
        world.alpha.says = world.beta.says = HeartbeatAnswer([told])
        await next_heartbeat(world, world.alpha)
        if named != "gamma":
            await asyncio.sleep(world.ttl_s)
            assert hold.current_validity().has_ended
            return
        await until(world, lambda: hold.current_validity().state is SeatState.HELD, 3.0)
        await until(world, lambda: hold.server == "gamma", 3.0)
        assert not world.beta.asked_s

    play(course)


def of_another_pool(server: Server):
    """Make the server reject tokens as another pool would, with a newer server list."""
    lost = HeartbeatResult("", "lost", code="not_authorized")
    server.says = HeartbeatAnswer([lost], listed(99, server))


def test_a_seat_that_a_restored_pool_rejects_is_lost_with_an_explanation():
    async def course(world: World):
        (hold,) = world.client(world.alpha, pool=[world.alpha])
        of_another_pool(world.alpha)
        await until(world, lambda: hold.current_validity().state is SeatState.LOST, world.ttl_s)
        assert hold.current_validity().reason == "not_authorized"
        assert hold.current_validity().detail == "the server no longer knows this checkout"

    play(course)


def test_another_pool_does_not_end_a_seat():
    """The seat's own server is silent for more than half of its time."""

    async def course(world: World):
        of_another_pool(world.gamma)
        (hold,) = world.client(world.alpha, pool=[world.alpha])
        await next_heartbeat(world, world.alpha)
        world.alpha.stop()
        await until(world, lambda: world.gamma.asked_s, world.ttl_s)
        await asyncio.sleep(7.0)
        assert hold.current_validity().state is SeatState.SUSPENDED
        world.alpha.go_on()
        await until(world, lambda: hold.current_validity().state is SeatState.HELD, 3.0)

    play(course, ttl_s=20.0)


def test_another_pool_does_not_delay_a_seat_s_move():
    """Its servers are asked last, also when their list is newer."""

    async def course(world: World):
        of_another_pool(world.gamma)
        (hold,) = world.client(world.alpha, pool=[world.alpha, world.beta])
        world.alpha.state = world.beta.state = "refuses"
        await until(world, lambda: world.gamma.asked_s, world.ttl_s)
        asked = len(world.gamma.asked_s)
        world.beta.state = "up"
        world.call_down(world.alpha)
        await until(world, lambda: hold.server == "beta", 3.0)
        assert len(world.gamma.asked_s) <= asked + 1

    play(course)


@pytest.mark.parametrize("bad", [float("inf"), -1.0, 0.0, 1e12])
def test_invalid_ttl_is_ignored(bad):
    async def course(world: World):
        (hold,) = world.client(world.alpha)
        world.alpha.says = HeartbeatAnswer([HeartbeatResult("0", "renewed", bad)])
        await next_heartbeat(world, world.alpha)
        await asyncio.sleep(0.1)
        assert hold.current_validity().ttl_s == TTL_S

    play(course)


def test_failed_loss_callback_costs_no_other_seat():
    """The system may have no thread to spare."""

    def cannot(*_, context):
        raise RuntimeError("can't start new thread")

    states = []

    async def course(world: World):
        kept, lost = world.client(world.alpha, 2)
        seat = SeatView(lost)
        seat._register_callbacks(set(), cannot, {"on_lost": print})
        renewed = HeartbeatResult(kept.id, "renewed", TTL_S)
        world.alpha.says = HeartbeatAnswer(
            [renewed, HeartbeatResult(lost.id, "lost", code="removed")]
        )
        await next_heartbeat(world, world.alpha)
        world.alpha.says = None
        await asyncio.sleep(3 * TTL_S)
        states.extend((kept.current_validity().state, lost.current_validity().state))

    with pytest.raises(RuntimeError, match="thread"):
        play(course, ttl_s=TTL_S)
    assert states == [SeatState.HELD, SeatState.LOST]


def test_a_server_that_a_heartbeat_response_lists_is_used_for_failover():
    async def course(world: World):
        world.servers, everyone = [world.alpha], world.servers
        (hold,) = world.client(world.alpha)
        renewed = HeartbeatResult(hold.id, "renewed", TTL_S)
        world.alpha.says = HeartbeatAnswer([renewed], listed(2, *everyone))
        await next_heartbeat(world, world.alpha)
        await asyncio.sleep(1.0)
        world.alpha.state = "refuses"
        await until(world, lambda: world.beta.asked_s or world.gamma.asked_s, TTL_S / 2)

    play(course)
