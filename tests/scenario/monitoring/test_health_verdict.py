"""The health verdict follows the most severe alert, and full named-user features raise one."""

from itertools import permutations

import pytest
from support.virtual.named_users import install, remove, request_for, sign

from licraft.alerts.alerts import make_alert
from licraft.alerts.codes import CODES
from licraft.alerts.verdict import SUMMARIES, judge_health
from licraft.api.redaction import build_redacted_variants
from licraft.api.routes import ROUTES
from licraft.api.routes.pool import get_pool_status
from licraft.cli.common.views.pool_summary import format_pool_summary
from licraft.schema.policies import PolicyRequest
from licraft.server.health import named_user_alerts
from licraft.testing import InProcessPool

SITE_IS_OUT = make_alert("site_lease_expiry", "", "lyon", expired=1)


def test_every_alert_that_can_be_critical_has_a_summary():
    critical = {
        c for c, kind in CODES.items() if kind.severity == "critical" or c.endswith("_expiry")
    }
    assert critical | {"more_sites"} == SUMMARIES.keys()


def test_the_order_of_the_alerts_does_not_matter():
    milder = make_alert("site_lease_expiry", "", "oslo"), make_alert("server_down", "", "beta")
    for alerts in permutations([SITE_IS_OUT, *milder]):
        assert judge_health(alerts).summary == "The lease of site lyon has ended"


@pytest.mark.parametrize(
    ("alert", "for_clients", "for_guests"),
    [
        (SITE_IS_OUT, "The lease of site lyon has ended", "The lease of a site has ended"),
        (make_alert("token_guessable", "", "alpha"), "Healthy, 1 warning", "Healthy, 1 warning"),
    ],
)
async def test_a_verdict_reveals_only_what_the_caller_may_see(alert, for_clients, for_guests):
    (guests,) = build_redacted_variants(next(route for route in ROUTES if route.name == "pool"))
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3})
        server = pool.server("alpha")
        server.admin.health_checks.set_file_alerts([alert])
        views = get_pool_status(server, {}), await guests.handler(server, None, {})
        for view, summary in zip(views, (for_clients, for_guests), strict=True):
            assert view.health.summary == summary
            assert format_pool_summary(view, []).startswith(f"{summary}: 1 of 1 server, ")


DENY_ALL = "{deny: '*', for: everyone}"


@pytest.mark.parametrize(
    ("rules", "is_closed"),
    [
        (DENY_ALL, True),
        ("{deny: cad, for: everyone}, {deny: sim, for: everyone}", True),
        (f"{DENY_ALL}, {{allow: cad, for: ann}}", True),
        (f"{{deny: cad, for: bob}}, {DENY_ALL}", True),
        ("{limit: '*', for: everyone, each: 0}", True),
        ("{deny: cad, for: everyone}", False),
        ("{limit: '*', for: everyone, each: 1}", False),
        (f"{{allow: cad, for: ann}}, {DENY_ALL}", False),
        (f"{{allow: '*', for: everyone, days: mon}}, {DENY_ALL}", False),
        ("{deny: '*', for: everyone, days: 'sat, sun'}", False),
        ("{deny: '*', for: everyone, except: ann}", False),
    ],
)
async def test_a_policy_is_an_outage_if_nobody_can_ever_use_any_feature(rules, is_closed):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3, "sim": 3})
        server = pool.server("alpha")
        for number, each in enumerate((rules, ""), 1):
            request = PolicyRequest(f"number: {number}\nrules: [{each}]", anyway=True)
            assert (await server.admin.change_handlers.install_policy(request)).number == number
            await pool.advance(1.0)
            view = get_pool_status(server, {})
            if is_closed and each:
                assert view.health.summary == "No seats can be granted"
                assert [alert.params for alert in view.concerns] == [{"causes": "policy"}]
            else:
                assert (view.health.summary, view.concerns) == ("Healthy", [])


async def request_seats(pool, *users, **more):
    for user in users:
        await pool.checkout("beta", request_for(user, **more))
    await pool.advance(3.0)


def alerts_of(pool):
    """Return each alert's code and number of people, on which all servers must agree."""
    views = [pool.server(name).admin.views.pool_status() for name in pool.names]
    first, *others = ({c.code: c.params.get("people") for c in view.concerns} for view in views)
    assert others == [first, first]
    return first


async def test_people_without_a_place_raise_an_alert_until_one_is_free(monkeypatch):
    async with InProcessPool() as pool:
        code = sign(pool, named_users=1)
        await install(pool, code)
        assert alerts_of(pool) == {}
        await request_seats(pool, "ann", "")
        await remove(pool, "ann")
        await pool.advance(1.0)
        await request_seats(pool, "ann")
        assert alerts_of(pool) == {"named_users_full": None}
        await request_seats(pool, "bob", "ACME\\Bob", "cy")
        assert alerts_of(pool) == {"named_users_denied": "2"}
        await install(pool, code, sign(pool, named_users=1))
        assert alerts_of(pool) == {}
        await request_seats(pool, "bob")
        assert alerts_of(pool) == {"named_users_denied": "1"}
        monkeypatch.setattr(named_user_alerts, "REMEMBER_S", 1.0)
        assert alerts_of(pool) == {"named_users_full": None}


async def test_a_free_place_for_an_older_version_does_not_hide_the_shortage():
    async with InProcessPool() as pool:
        await install(pool, *(sign(pool, named_users=1, version=each) for each in "12"))
        await request_seats(pool, "dan", version="3")
        assert alerts_of(pool) == {}
        await request_seats(pool, "ann", "bob", version="2")
        assert alerts_of(pool) == {"named_users_denied": "1"}
