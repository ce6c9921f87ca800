"""Each alert is sent once when it is raised and once when it is resolved, whichever server
leads.
"""

import pytest

from licraft.alerts.alerts import make_alert
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.pool import PoolSettings
from licraft.system.notifications import DeliveryError, MailChannel
from licraft.testing import InProcessPool

ODD_FILE = make_alert("reload_failed", "old.yaml is odd", step="configuration")


class RecordingChannel:
    """A notification channel that records the messages it receives."""

    def __init__(self):
        self.got = []
        self.away = False
        self.on_message = lambda: None

    def send(self, message):
        if self.away:
            raise DeliveryError("they are away")
        self.got.append(message)
        self.on_message()

    def heard(self):
        return [line for message in self.got for line in message.lines]


@pytest.fixture
def people():
    return RecordingChannel()


def a_pool(*channels, after_s=10.0):
    return InProcessPool(3, channels=channels, notify_after_s=after_s)


@pytest.mark.gate
async def test_alert_is_sent_once_when_raised_and_once_when_resolved(people):
    async with a_pool(people) as pool:
        await pool.install({"cad": 6})
        await pool.advance(60.0)
        assert people.heard() == []
        pool.crash("gamma")
        await pool.until(lambda: bool(people.heard()), within_s=60.0)
        (first,) = people.heard()
        assert first.startswith("server gamma is down")
        await pool.advance(120.0)
        pool.start("gamma")
        await pool.until(lambda: len(people.heard()) > 1, within_s=60.0)
        await pool.advance(120.0)
        begun = [line for line in people.heard() if not line.startswith("RESOLVED: ")]
        assert people.heard() == [*begun, *(f"RESOLVED: {line}" for line in begun)]
        assert "\nDetails: gamma failed at 2026-" in people.got[-1].body


@pytest.mark.gate
async def test_all_clear_of_a_former_leader_has_the_record_that_only_its_peers_saw(people):
    async with a_pool(people, after_s=15.0) as pool:
        await pool.install({"cad": 6})
        await pool.checkout("alpha", CheckoutRequest("cad"))
        await pool.advance(2.0)
        pool.crash("alpha")
        await pool.until(lambda: bool(people.got), within_s=60.0)
        await pool.advance(40.0)
        pool.start("alpha")
        await pool.until(lambda: people.got[-1].is_resolved, within_s=60.0)
        all_clear = people.got[-1]
        assert all_clear.server == "alpha"
        for text in (all_clear.alerts[0].details, all_clear.body, all_clear.chat_text(3000)):
            assert "; 0 of 1 checkout moved, and 1 expired; alpha came back at " in text


@pytest.mark.gate
async def test_short_lived_alert_is_not_sent(people):
    async with a_pool(people, after_s=60.0) as pool:
        await pool.install({"cad": 6})
        pool.server("alpha").admin.health_checks.set_file_alerts([ODD_FILE])
        await pool.advance(30.0)
        pool.server("alpha").admin.health_checks.set_file_alerts([])
        await pool.advance(120.0)
        assert people.heard() == []


@pytest.mark.gate
async def test_new_leader_sends_an_alert_that_the_old_leader_had_only_committed(people):
    async with a_pool(people) as pool:
        await pool.install({"cad": 6})
        people.away = True
        pool.server("beta").admin.health_checks.set_file_alerts([ODD_FILE])
        leader = pool.leader
        await pool.until(lambda: bool(pool.server(leader).state.tracked_alerts), within_s=60.0)
        pool.crash(leader)
        people.away = False
        line = "server beta: old.yaml is odd"
        if leader != "beta":
            await pool.until(lambda: line in people.heard(), within_s=120.0)
            await pool.advance(120.0)
            assert people.heard().count(line) == 1


@pytest.mark.gate
async def test_leader_crash_after_sending_causes_a_duplicate_with_the_same_id(people):
    async with a_pool(people) as pool:
        await pool.install({"cad": 6})
        first = pool.leader
        other = next(name for name in pool.names if name != first)
        people.on_message = lambda: pool.crash(first) if first in pool.running else None
        pool.server(other).admin.health_checks.set_file_alerts([ODD_FILE])
        line = f"server {other}: old.yaml is odd"
        await pool.until(lambda: people.heard().count(line) == 2, within_s=180.0)
        await pool.advance(120.0)
        ids = [alert.id for message in people.got for alert in message.alerts if alert.text == line]
        assert len(ids) == 2
        assert len(set(ids)) == 1


@pytest.mark.gate
async def test_failing_channel_causes_no_duplicates_on_other_channels(people):
    chat = RecordingChannel()
    async with a_pool(people, chat) as pool:
        await pool.install({"cad": 6})
        chat.away = True
        pool.server("alpha").admin.health_checks.set_file_alerts([ODD_FILE])
        line = "server alpha: old.yaml is odd"
        await pool.until(lambda: line in people.heard(), within_s=60.0)
        await pool.advance(200.0)
        assert people.heard().count(line) == 1
        assert "channel_failing" in [
            each.code for each in pool.server("alpha").admin.views.pool_status().concerns
        ]
        chat.away = False
        await pool.until(lambda: line in chat.heard(), within_s=120.0)
        assert people.heard().count(line) == 1


@pytest.mark.gate
async def test_servers_whose_names_differ_in_a_digit_get_separate_alerts(people):
    async with InProcessPool([f"lic{n}" for n in range(5)], channels=[people]) as pool:
        await pool.install({"cad": 6})
        for name in ("lic3", "lic4"):
            pool.crash(name)
            await pool.advance(140.0)
        assert [line.split(":")[0] for line in people.heard()] == [
            "server lic3 is down",
            "server lic4 is down",
        ]


@pytest.mark.gate
async def test_alerts_are_emitted_as_events_even_without_channels():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        for files in ([ODD_FILE], []):
            pool.server("gamma").admin.health_checks.set_file_alerts(files)
            await pool.advance(30.0)
        events = [told.event for told in pool.server("beta").events.events_after(0)]
        assert [(e.text, e.reason) for e in events if e.kind == "trouble"] == [
            ("server gamma: old.yaml is odd", ""),
            ("resolved: server gamma: old.yaml is odd", "over"),
        ]
        assert not pool.server("beta").state.tracked_alerts


@pytest.mark.gate
async def test_feature_that_is_full_every_day_is_reported_once_a_week(people):
    day_s = 86_400
    pool = InProcessPool(
        1, channels=[people], lease_s=300.0, ttl_s=day_s, tick_s=5.0, wall_believed_after_s=0.0
    )
    async with pool:
        await pool.install({"cad": 1, "sim": 5})
        _, seat = await pool.checkout("alpha", CheckoutRequest("cad"))

        async def lack_seats():
            for _ in range(20):
                await pool.heartbeat("alpha", seat.token)
                await pool.checkout("alpha", CheckoutRequest("cad"))
                await pool.advance(500.0)

        for days, told in ((0, 1), (1, 1), (7, 2)):
            clock = pool.clocks["alpha"]
            clock.set_wall(clock.wall() + days * day_s)
            await lack_seats()
            assert len(people.got) == told
        assert all(each.state == "advice" for each in people.got)
        assert people.heard()[0].startswith(
            "all seats were in use for a long time: cad for 2h in the last day;"
        )
        seen = pool.server("alpha").admin.views.pool_status()
        assert (seen.trouble, len(seen.advice)) == ([], 1)
        assert [(line.text, line.topic) for line in seen.concerns] == [(*seen.advice, "full")]


@pytest.mark.gate
async def test_muted_topic_is_not_sent_until_it_is_unmuted(people):
    async with a_pool(people) as pool:
        await pool.install({"cad": 6})
        await pool.server("beta").admin.change_handlers.update_pool_settings(
            PoolSettings(muted=["files"])
        )
        pool.server("gamma").admin.health_checks.set_file_alerts([ODD_FILE])
        pool.crash("beta")
        await pool.advance(60.0)
        (down,) = people.heard()
        assert down.startswith("server beta is down")
        assert (
            "server gamma: old.yaml is odd"
            in pool.server("alpha").admin.views.pool_status().trouble
        )

        # Muting a topic does not resolve its active alerts.
        await pool.server("alpha").admin.change_handlers.update_pool_settings(
            PoolSettings(muted=["servers"])
        )
        await pool.advance(60.0)
        assert people.heard() == [down, "server gamma: old.yaml is odd"]
        assert pool.server("gamma").admin.notifier.list_notifications().muted == ["servers"]


async def test_additional_mail_recipients_do_not_affect_other_channels(people, monkeypatch):
    sent = []
    monkeypatch.setattr(MailChannel, "send", lambda mail, _: sent.append(mail.to))
    mail = MailChannel(("it@example.com",), "licraft@example.com", "127.0.0.1", 25, "none")
    async with a_pool(mail, people) as pool:
        more = ["night@example.com", "it@example.com"]
        await pool.server("beta").admin.change_handlers.update_pool_settings(
            PoolSettings(mail_to=more)
        )
        await pool.until(lambda: bool(people.heard()), within_s=60.0)
        await pool.server("gamma").admin.notifier.send_test()
        assert sent == [("it@example.com", "night@example.com")] * 2
        assert pool.server("gamma").admin.notifier.list_notifications().mail_to == more


@pytest.mark.gate
async def test_alert_of_a_server_is_not_resolved_just_because_the_server_is_down(people):
    async with a_pool(people) as pool:
        await pool.install({"cad": 6})
        pool.server("gamma").admin.health_checks.set_file_alerts([ODD_FILE])
        await pool.until(lambda: bool(people.heard()), within_s=60.0)
        pool.crash("gamma")
        await pool.advance(120.0)
        over = "RESOLVED: server gamma: old.yaml is odd"
        assert over not in people.heard()
        pool.start("gamma")
        await pool.until(lambda: over in people.heard(), within_s=60.0)


def quorum_messages(people):
    return [message for message in people.got if "cannot reach a majority" in message.text]


@pytest.mark.gate
@pytest.mark.parametrize("restarted", [False, True])
async def test_surviving_server_reports_the_loss_and_the_return_of_quorum(people, restarted):
    async with a_pool(people) as pool:
        await pool.install({"cad": 6})
        for name in ("alpha", "beta", *["gamma"] * restarted):
            pool.crash(name)
        if restarted:
            pool.start("gamma")
        await pool.advance(120.0)
        line = "server gamma cannot grant seats: it cannot reach a majority of the pool"
        assert people.heard() == [f"{line}; unreachable: alpha, beta"]
        pool.start("beta")
        await pool.advance(120.0)
        begun, over = quorum_messages(people)
        assert (over.id, over.headline) == (f"{begun.id}.over", f"RESOLVED: {begun.text}")
        pool.crash("beta")
        await pool.advance(120.0)
        assert len({message.id for message in quorum_messages(people)}) == 3


@pytest.mark.gate
async def test_next_server_of_a_minority_repeats_the_notification_with_the_same_id(people):
    async with InProcessPool(5, channels=[people], notify_after_s=10.0) as pool:
        await pool.install({"cad": 6})
        for lost in (("alpha", "beta", "gamma"), ("delta",)):
            for name in lost:
                pool.crash(name)
            await pool.advance(60.0)
        first, second = people.got
        assert (first.server, second.server, first.id) == ("delta", "epsilon", second.id)


@pytest.mark.gate
async def test_a_server_whose_network_was_gone_sends_only_the_resolution(people):
    async with a_pool(people) as pool:
        await pool.install({"cad": 6})
        people.away = True
        pool.log.isolate("gamma")
        await pool.advance(120.0)
        pool.log.heal()
        await pool.advance(120.0)
        people.away = False
        await pool.advance(300.0)
        assert [message.state for message in quorum_messages(people)] == ["over"]
        assert pool.server("gamma").admin.views.pool_status().trouble == []


async def test_election_causes_no_quorum_alert_even_with_no_notification_delay(people):
    async with a_pool(people, after_s=0.0) as pool:
        await pool.install({"cad": 6})
        pool.crash(pool.leader)
        await pool.advance(60.0)
        assert people.heard()
        assert quorum_messages(people) == []
