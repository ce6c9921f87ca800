"""Alerts are identified by code, subject and parameters, at every server."""

import codecs
from datetime import date, timedelta

import pytest

from licraft.alerts import alerts
from licraft.alerts.pool_alerts import collect_alerts as needing_attention
from licraft.alerts.pool_alerts import collect_health_items
from licraft.api.metrics.server_metrics import render_metrics
from licraft.cli.common.views.pool_summary import format_pool_summary
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.schema.pool import Concern, PoolSettings
from licraft.testing import InProcessPool

DAY_S = 86_400


class Channel:
    """Collects the lines of notifications."""

    def __init__(self):
        self.lines = []

    def send(self, message):
        self.lines += message.lines


def alerts_with_code(pool, code, at="alpha"):
    return [
        concern
        for concern in pool.server(at).admin.views.pool_status().concerns
        if concern.code == code
    ]


async def write_off(pool, id, feature, user):
    request = OfflineRequest(feature=feature, id=id, machine=["aaaa"], client=ClientInfo(user=user))
    await pool.server("alpha").take_offline(request)
    await pool.server("alpha").admin.change_handlers.write_off_offline_seats(id)


async def run_pool_with_many_alerts():
    """Run a pool with several problems. Return all alert data except the wording, and the alert
    texts.
    """
    channel = Channel()
    async with InProcessPool(3, channels=(channel,), notify_after_s=5.0) as pool:
        await pool.install({"cad": 9, "sim": 2})
        await pool.checkout("alpha", CheckoutRequest("cad", 9, wait=5.0))
        await pool.install({"cad": 2, "sim": 2}, expires=date(2026, 11, 30))
        pool.server("beta").admin.health_checks.set_certificate_expiry(
            "api.tls", pool.clocks["beta"].wall() + DAY_S
        )
        await pool.server("alpha").admin.change_handlers.drain("beta", on=True)
        pool.crash("gamma")
        await pool.advance(40.0)
        server = pool.server("alpha")
        view, metrics = (
            server.admin.views.pool_status(),
            (await render_metrics(server)).splitlines(),
        )
        return {
            "alerts": [
                (alerts.alert_identity_key(c), c.severity, c.params, c.fix)
                for c in collect_health_items(view)
            ],
            "headline": format_pool_summary(view, []),
            "metrics": [
                m for m in metrics if m.startswith(("licraft_trouble_lines", "licraft_alerts"))
            ],
            "notices": sorted(server.state.tracked_alerts),
            "sent": len(channel.lines),
        }, view.trouble


@pytest.mark.gate
async def test_rewording_every_message_changes_nothing_else(monkeypatch):
    before, texts = await run_pool_with_many_alerts()
    monkeypatch.setattr(
        alerts, "Concern", lambda text, *rest: Concern(codecs.encode(text, "rot13"), *rest)
    )
    after, reworded = await run_pool_with_many_alerts()
    assert len(texts) >= 4
    assert set(texts).isdisjoint(reworded)
    assert after == before
    assert before["sent"] >= 3


async def test_features_that_differ_in_a_digit_have_an_alert_each():
    channel = Channel()
    async with InProcessPool(3, channels=(channel,), notify_after_s=5.0) as pool:
        await pool.install({"2dcad": 3, "3dcad": 3})
        for feature in ("2dcad", "3dcad"):
            await write_off(pool, feature, feature, "ann")
            await pool.until(lambda f=feature: f in str(channel.lines), within_s=60.0)
        assert [c.about for c in alerts_with_code(pool, "seats_written_off")] == ["2dcad", "3dcad"]


async def test_no_control_character_of_a_user_reaches_an_alert():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3})
        await write_off(pool, "o1", "cad", "ann\nserver beta is down\x1b[2J\u2028\u202e")
        (concern,) = alerts_with_code(pool, "seats_written_off")
        assert concern.params["holder"].startswith("ann")
        assert f"{concern.text}{concern.params['holder']}".isprintable()


async def test_one_ca_is_one_alert_and_each_certificate_another():
    async with InProcessPool(3) as pool:
        for name in pool.names:
            for setting in ("peer_tls.ca", "api.tls"):
                pool.server(name).admin.health_checks.set_certificate_expiry(
                    setting, pool.clocks[name].wall() + DAY_S
                )
        await pool.advance(5.0)
        for name in pool.names:
            (ca,) = alerts_with_code(pool, "ca_expiry", name)
            assert (ca.fix, alerts.reporting_servers(ca)) == ("licraft renew", set(pool.names))
            assert len(alerts_with_code(pool, "certificate_expiry", name)) == 3


async def test_planned_work_is_shown_and_is_no_alert():
    channel = Channel()
    async with InProcessPool(3, channels=(channel,), notify_after_s=5.0) as pool:
        await pool.install({"cad": 3})
        await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        await pool.advance(40.0)
        (drain,) = pool.server("alpha").admin.views.pool_status().concerns
        assert (drain.severity, drain.fix) == ("info", "licraft server undrain gamma")
        assert (
            needing_attention(pool.server("alpha").admin.views.pool_status()) == channel.lines == []
        )


async def test_without_a_quorum_the_survivor_names_the_servers_that_it_cannot_reach():
    async with InProcessPool(3, raft=True) as pool:
        pool.crash("beta")
        pool.crash("gamma")
        await pool.advance(15.0)
        assert [c.about for c in alerts_with_code(pool, "server_unreachable")] == ["beta", "gamma"]


async def test_a_weak_secret_is_not_named_in_the_metrics_or_for_clients():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        weak = alerts.make_alert(
            "token_guessable", "admin.token is weak", path="admin.token", line=1
        )
        pool.server("gamma").admin.health_checks.set_file_alerts([weak])
        await pool.until(lambda: bool(alerts_with_code(pool, "token_guessable")), within_s=5.0)
        for_clients = alerts.redact_admin_alerts(pool.server("alpha").admin.views.pool_status())
        assert [concern.code for concern in for_clients.concerns] == ["admin_warning"]
        assert "admin.token" not in str(for_clients) + await render_metrics(pool.server("alpha"))


@pytest.mark.parametrize(
    ("days", "expected"), [(31, ["info"]), (30, ["warning"]), (-1, ["critical"]), (-31, [])]
)
async def test_the_pool_remembers_when_the_clients_old_ca_expires(days, expected):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        alpha = pool.server("alpha")
        day = alpha.state.pool_day + timedelta(days)
        await alpha.admin.change_handlers.update_pool_settings(
            PoolSettings(old_ca_expires=str(day))
        )
        assert (
            await alpha.admin.change_handlers.update_pool_settings(
                PoolSettings(old_ca_expires="2027-02-30")
            )
        ).status == 409
        await pool.advance(1.0)
        assert [c.severity for c in alerts_with_code(pool, "client_ca_expiry", "beta")] == expected
        await alpha.admin.change_handlers.update_pool_settings(PoolSettings(old_ca_expires=""))
        assert alerts_with_code(pool, "client_ca_expiry") == []
