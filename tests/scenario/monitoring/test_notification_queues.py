"""Each channel has its own queue: whatever happens to one, the others get every alert once."""

import asyncio
from itertools import pairwise

import pytest

from licraft.alerts import alerts
from licraft.alerts.alerts import alert_identity_key
from licraft.core.log.commands import RecordAlerts
from licraft.core.rules.alerts import MAX_TRACKED_ALERTS
from licraft.schema.pool import PoolSettings
from licraft.server.health import delivery_queue
from licraft.system.notifications import DeliveryError, MailChannel, PagerDutyChannel, deliver
from licraft.testing import InProcessPool

pytestmark = pytest.mark.gate

DOWN = DeliveryError("connection refused")
REJECTED = DeliveryError("HTTP status 400", is_permanent=True)


class Inbox:
    """A channel that records its attempts, and raises what `fail` returns for a message."""

    def __init__(self, error=None):
        self.got, self.tried_s = [], []
        self.fail = lambda message: self.error
        self.error = error

    def send(self, message):
        self.tried_s.append(asyncio.get_running_loop().time())
        if error := self.fail(message):
            raise error
        self.got.append(message)

    def states(self, code, subject=None):
        return [
            message.state
            for message in self.got
            for alert in message.alerts
            if alert.code == code and subject in (None, alert.subject)
        ]


class Pool(InProcessPool):
    """A licensed pool whose servers all see the alerts in `problems`."""

    def __init__(self, *channels):
        super().__init__(3, channels=channels, notify_after_s=10.0, tick_s=0.25)
        self.problems = []

    async def __aenter__(self):
        await super().__aenter__()
        await self.install({"cad": 6})
        for name in self.names:
            self.watch(name)
        return self

    def watch(self, name):
        notices = self.server(name).admin.notifier
        lines = notices._alert_source
        notices._alert_source = lambda: [*lines(), *self.problems]

    async def set_alerts(self, *problems, for_s=30.0):
        self.problems = list(problems)
        await self.advance(for_s)

    async def change_leader(self):
        """Restart the leader, so that another server leads for a while before leadership
        returns.
        """
        leader = self.leader
        self.crash(leader)
        await self.advance(60.0)
        self.start(leader)
        self.watch(leader)
        await self.advance(120.0)

    def codes(self, name="beta"):
        return [concern.code for concern in self.server(name).admin.views.pool_status().concerns]


def unbound(feature="cad"):
    return alerts.make_alert("seats_unbound", f"{feature} is unbound", feature, bound=2, codes="c1")


@pytest.fixture
def good():
    return Inbox()


@pytest.mark.parametrize("error", [DOWN, REJECTED, KeyError("a bug")])
async def test_a_dead_channel_does_not_silence_a_problem_that_returns(good, error):
    async with Pool(Inbox(error), good) as pool:
        for count, problems in enumerate(([unbound()], [], [unbound()], []), 1):
            await pool.set_alerts(*problems, for_s=35.0)
            assert good.states("seats_unbound") == ["begun", "over", "begun", "over"][:count]


@pytest.mark.gate
async def test_hanging_channel_delays_no_other_channel_and_raises_an_alert(good, monkeypatch):
    hanging, loop = Inbox(), asyncio.get_running_loop()
    run, calls = loop.run_in_executor, []

    def run_or_hang(executor, function, *args):
        if function is deliver and args[0] is hanging:
            calls.append(loop.time())
            return loop.create_future()
        return run(executor, function, *args)

    monkeypatch.setattr(loop, "run_in_executor", run_or_hang)
    async with Pool(hanging, good) as pool:
        await pool.set_alerts(unbound(), for_s=20.0)
        assert good.states("seats_unbound") == ["begun"]
        await pool.set_alerts(for_s=90.0)
        assert good.states("seats_unbound") == ["begun", "over"]
        assert (good.states("channel_failing"), len(calls)) == (["begun"], 1)
        await pool.advance(delivery_queue.ABANDON_S)
        assert len(calls) == 2


@pytest.mark.gate
@pytest.mark.parametrize("error", [DOWN, REJECTED])
async def test_a_dead_channel_is_one_alert_and_a_new_leader_repeats_nothing(good, error):
    dead = Inbox(error)
    async with Pool(dead, good) as pool:
        await pool.set_alerts(unbound(), for_s=60.0)
        await pool.change_leader()
        assert good.states("seats_unbound") == good.states("channel_failing") == ["begun"]
        assert str(error) in good.got[1].text
        assert pool.codes().count("channel_failing") == 1
        assert str(error) not in str(pool.server("beta").admin.views.pool_status())
        await pool.set_alerts()
        await pool.change_leader()
        assert good.states("seats_unbound") == ["begun", "over"]

        dead.error = None
        await pool.set_alerts(unbound("sim"), for_s=90.0)
        assert good.states("channel_failing") == ["begun", "over"]
        assert "channel_failing" not in pool.codes()


async def test_a_channel_that_recovers_gets_only_the_latest_state_of_each_alert(good):
    late = Inbox(DOWN)
    async with Pool(late, good) as pool:
        await pool.set_alerts(unbound("ended"), unbound("returns"), unbound("ending"))
        await pool.set_alerts(unbound("ending"))
        await pool.set_alerts(unbound("returns"), unbound("ending"))
        late.error = None
        for queue in pool.server(pool.leader).admin.notifier._queues.values():
            queue._retry_now()
        await pool.set_alerts(unbound("returns"), for_s=400.0)
        states = {
            name: late.states("seats_unbound", name) for name in ("ended", "returns", "ending")
        }
        assert states == {"ended": ["over"], "returns": ["begun"], "ending": ["over"]}
        assert len(pool.server("beta").state.tracked_alerts) == 1


@pytest.mark.gate
async def test_retries_back_off_and_permanent_failures_are_not_retried():
    down, rejecting = Inbox(DOWN), Inbox(REJECTED)
    async with Pool(down, rejecting) as pool:
        await pool.server("alpha").admin.change_handlers.update_pool_settings(
            PoolSettings(muted=["notices"])
        )
        await pool.set_alerts(unbound(), for_s=1000.0)
    waits = [later - earlier for earlier, later in pairwise(down.tried_s)]
    assert waits == pytest.approx([10, 20, 40, 80, 160, 300, 300], abs=6)
    assert len(rejecting.tried_s) == 1


async def test_retry_after_holds_back_new_messages_too():
    limited = Inbox(DeliveryError("HTTP status 429", retry_after_s=200.0))
    async with Pool(limited) as pool:
        await pool.set_alerts(unbound())
        limited.error = None
        await pool.set_alerts(unbound(), unbound("sim"), for_s=220.0)
    assert 200 <= limited.tried_s[1] - limited.tried_s[0] <= 206
    assert limited.states("seats_unbound") == ["begun", "begun"]


async def test_a_message_that_keeps_failing_blocks_no_later_one():
    picky = Inbox()
    picky.fail = lambda message: DOWN if "cad" in message.text else None
    async with Pool(picky) as pool:
        await pool.set_alerts(unbound(), for_s=200.0)
        await pool.set_alerts(unbound(), unbound("sim"))
        assert picky.states("seats_unbound", "sim") == ["begun"]


async def test_channels_that_reject_every_resolution_do_not_keep_alerting_of_each_other():
    channels = Inbox(), Inbox()
    for channel in channels:
        channel.fail = lambda message: REJECTED if message.is_resolved else None
    async with Pool(*channels) as pool:
        await pool.set_alerts(unbound())
        await pool.set_alerts(for_s=150.0)
        attempts = [len(channel.tried_s) for channel in channels]
        await pool.advance(300.0)
        assert [len(channel.tried_s) for channel in channels] == attempts


@pytest.mark.parametrize("tested", ["alpha", "beta"])
async def test_a_successful_test_on_any_server_resolves_the_channels_alert(good, tested):
    fixed = Inbox(REJECTED)
    async with Pool(fixed, good) as pool:
        await pool.set_alerts(unbound(), for_s=60.0)
        fixed.error = None
        await pool.server(tested).admin.notifier.send_test()
        await pool.advance(90.0)
        assert good.states("channel_failing") == ["begun", "over"]


async def test_a_dead_channels_backlog_never_keeps_out_a_new_alert(good):
    async with Pool(Inbox(DOWN), good) as pool:
        for round in range(3):
            await pool.set_alerts(*(unbound(f"f{round}-{n}") for n in range(90)), for_s=60.0)
        assert good.states("seats_unbound").count("begun") == 270
        assert good.states("seats_unbound").count("over") == 180
        assert len(pool.server("beta").state.tracked_alerts) <= MAX_TRACKED_ALERTS


async def test_undeliverable_resolution_is_eventually_dropped(monkeypatch):
    monkeypatch.setattr(delivery_queue, "GIVE_UP_S", 100.0)
    async with Pool(Inbox(DOWN)) as pool:
        await pool.set_alerts(unbound())
        await pool.set_alerts(for_s=150.0)
        assert [
            n.code for n in pool.server("beta").admin.notifier.list_notifications().notices
        ] == ["channel_failing"]


async def test_only_deferred_recipients_are_retried_even_by_a_new_leader(monkeypatch):
    got, deferring = [], {"grey@x"}

    def send(mail, message):
        deferred = tuple(to for to in mail.to if to in deferring)
        got.extend((to, a.code) for to in mail.to if to not in deferring for a in message.alerts)
        if deferred:
            raise DeliveryError("grey@x was deferred", retry_to=deferred)

    monkeypatch.setattr(MailChannel, "send", send)
    async with Pool(MailChannel(("ann@x", "grey@x"), "licraft@x", "127.0.0.1", 1, "none")) as pool:
        await pool.set_alerts(unbound(), for_s=60.0)
        assert got == [("ann@x", "seats_unbound"), ("ann@x", "recipient_refused")]
        await pool.change_leader()
        deferring.clear()
        await pool.advance(330.0)
        assert [to for to, code in got if code == "seats_unbound"] == ["ann@x", "grey@x"]
        assert "recipient_refused" not in pool.codes()


async def test_alerts_that_appear_close_together_share_a_message(good):
    async with Pool(good) as pool:
        await pool.set_alerts(unbound("2dcad"), for_s=6.0)
        await pool.set_alerts(unbound("2dcad"), unbound("3dcad"))
        await pool.set_alerts()
    assert [(m.state, len(m.alerts)) for m in good.got] == [("begun", 2), ("over", 2)]
    assert good.got[0].fix_commands == ["licraft license request"]


async def test_planned_work_is_not_sent(good):
    async with Pool(good) as pool:
        await pool.server("beta").admin.change_handlers.drain("beta", on=True)
        await pool.advance(60.0)
        assert (pool.codes(), good.got) == (["server_draining"], [])


async def test_pagerduty_gets_each_alert_separately_and_no_advice(monkeypatch):
    pager = Inbox()
    monkeypatch.setattr(PagerDutyChannel, "send", lambda _, message: pager.send(message))
    async with Pool(PagerDutyChannel("key", "http://127.0.0.1:1/")) as pool:
        advice = alerts.make_alert("pool_restored", "restored", saved="today")
        await pool.set_alerts(unbound("2dcad"), unbound("3dcad"), advice)
        await pool.change_leader()
        await pool.set_alerts()
    keys = [(m.state, a.key) for m in pager.got for a in m.alerts if a.code != "server_down"]
    assert {len(message.alerts) for message in pager.got} == {1}
    (_, one), (_, other) = keys[:2]
    assert keys == [("begun", one), ("begun", other), ("over", one), ("over", other)]
    assert one != other


def expiring(days, **more):
    group = alerts.multi_feature_alert_params(["cad"], seats=[6])
    return alerts.make_alert(
        "license_expiry", "reworded", "cad", day="2027-01-18", days=days, **group, **more
    )


async def test_an_alert_that_is_stored_as_text_is_raised_again_without_an_all_clear(good):
    key, text = "cad (N seats): expires on N, soon", "cad (6 seats): expires on 2027-01-18"
    async with Pool(good) as pool:
        await pool.set_alerts(expiring(11), for_s=0.0)
        await pool.server("alpha")._context.proposer.submit(
            RecordAlerts("alpha", ((key, text),), told=((key, False),))
        )
        await pool.advance(60.0)
        assert (good.states("license_expiry"), good.states("other")) == (["begun"], [])
        assert list(pool.server("beta").state.tracked_alerts) == [alert_identity_key(expiring(11))]
