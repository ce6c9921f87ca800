"""What a parent pool shows of its sites, and a site of its parent: views, alerts and metrics."""

import re
from datetime import timedelta

import msgspec
import pytest
from msgspec import UNSET
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families
from support.virtual.named_users import install, sign
from support.virtual.sites import LEASE_S, TTL_S, Company, ask, back_up, restore

from docs.reference import load_generator
from licraft.api.metrics.server_metrics import render_metrics
from licraft.cli.common.views.pool_summary import format_pool_summary
from licraft.core.log.commands import AddSite, RenewSite
from licraft.schema.events import EventKind
from licraft.schema.policies import PolicyRequest
from licraft.schema.sites import SiteLimitsBody, SiteWriteOff
from licraft.testing import InProcessPool, PriceCode, SiteLink


def admin_of(pool):
    return pool.server(pool.leader).admin


def alerts_of(pool):
    return {each.code: each for each in admin_of(pool).health_checks.current_alerts()}


def severities_of(pool):
    return {code: alert.severity for code, alert in alerts_of(pool).items()}


async def metrics_of(pool):
    families = text_string_to_metric_families(await render_metrics(pool.server(pool.leader)))
    return {(s.name, *s.labels.values()): s.value for each in families for s in each.samples}


class Channel:
    """Collects the lines of notifications."""

    def __init__(self):
        self.lines = []

    def send(self, message):
        self.lines += message.lines


@pytest.mark.gate
async def test_leased_seats_are_neither_offline_nor_licensed():
    async with Company() as company:
        site = await company.add_site(floor=4, cap=6)
        await company.hold(site, 2)
        await site.advance(62)
        views = company.admin.site_views.get_site("lyon"), admin_of(site).site_views.get_parent()
        for view in views:
            (cad,) = view.features
            assert (cad.leased, cad.in_use, cad.floor, cad.cap) == (4, 2, 4, 6)
            assert LEASE_S - 15 <= cad.ends_in <= LEASE_S
        cad = company.admin.views.get_feature("cad")
        assert (cad.at_sites, cad.in_use_at_sites, cad.offline, cad.leasable) == (4, 2, 0, UNSET)
        cad = admin_of(site).views.get_feature("cad")
        assert (cad.entitled, cad.leasable, cad.at_sites) == (4, 6, UNSET)
        assert company.admin.history.recent_history(1).features["cad"].in_use[-1] == 2
        events = (each.event for each in site.server("alpha").events.events_after(0))
        texts = [event.text for event in events if event.kind is EventKind.LICENSE]
        assert texts == ["leased seats have changed: cad has 4 (before: 0)"]

        here, there = await metrics_of(company.parent), await metrics_of(site)
        seats = [here[f"licraft_pool_seats_{n}", "cad"] for n in ("in_use", "offline", "at_sites")]
        assert (seats, here["licraft_pool_site_seats_leased", "cad", "lyon"]) == ([2, 0, 4], 4)
        assert [there[f"licraft_pool_seats_{n}", "cad"] for n in ("leased", "leasable")] == [4, 6]
        assert ("licraft_pool_seats_licensed", "cad") not in there


async def test_the_docs_list_the_metrics_that_sites_add():
    async with Company() as company:
        before = await render_metrics(company.parent.server(company.parent.leader))
        pools = company.parent, await company.add_site()
        after = "".join([await render_metrics(pool.server(pool.leader)) for pool in pools])
    added = set(re.findall(r"# TYPE (\w+)", after)) - set(re.findall(r"# TYPE (\w+)", before))
    assert "licraft_parent_connected" in added
    assert added <= {metric.name for metric in load_generator().list_metrics()}


@pytest.mark.gate
async def test_both_ends_notify_of_an_outage_and_of_its_end():
    channels = Channel(), Channel()
    options = [{"channels": (each,), "notify_after_s": 2.0} for each in channels]
    company = Company()
    company.parent = InProcessPool(1, ttl_s=TTL_S, tick_s=0.1, **options[0])
    async with company:
        site = await company.start_pool(**options[1])
        link = await SiteLink(company.parent).connect(
            site, "lyon", SiteLimitsBody(floor=4, lease=LEASE_S)
        )

        def states():
            own = company.admin.site_views.get_site("lyon")
            return own.state, admin_of(site).site_views.get_parent().state

        def alerts():
            return severities_of(company.parent), severities_of(site)

        await site.advance(30)
        assert (states(), alerts()) == (("connected",) * 2, ({}, {}))
        link.is_cut = True
        await site.advance(40)
        assert states() == ("no_contact",) * 2
        assert alerts() == ({"site_no_contact": "warning"}, {"parent_no_contact": "warning"})
        assert (
            "runs on its own with 4 cad until" in alerts_of(company.parent)["site_no_contact"].text
        )
        assert (await metrics_of(company.parent))["licraft_pool_site_connected", "lyon"] == 0
        assert (await metrics_of(site))["licraft_parent_connected",] == 0
        for seconds, severity in ((50, "warning"), (50, "critical")):
            await site.advance(seconds)
            assert (
                alerts()[0]["site_lease_expiry"] == alerts()[1]["parent_lease_expiry"] == severity
            )
        assert states() == ("lease_ended",) * 2
        ends = company.admin.site_views.get_site("lyon"), admin_of(site).site_views.get_parent()
        assert [sum(each.leased for each in view.features) for view in ends] == [0, 0]
        views = admin_of(site).views
        summary = format_pool_summary(views.pool_status(), views.list_features().features)
        assert summary.endswith("has ended: no seats can be granted")
        summary = format_pool_summary(company.admin.views.pool_status(), [])
        assert summary.startswith("The lease of site lyon has ended: ")
        link.is_cut = False
        await site.advance(30)
        assert (states(), alerts()) == (("connected",) * 2, ({}, {}))
        for channel in channels:
            assert len(channel.lines) == 5, channel.lines
            assert "lease ends at" in channel.lines[1]
            assert "lease ended at" in channel.lines[2]


@pytest.mark.gate
async def test_a_revoked_site_says_so_and_a_write_off_is_an_alert_while_it_is_a_risk():
    async with Company() as company:
        site = await company.add_site(floor=3)
        await company.admin.sites.revoke("lyon")
        await site.advance(20)
        assert admin_of(site).site_views.get_parent().state == "revoked"
        assert severities_of(site) == {"parent_refused": "critical"}
        assert severities_of(company.parent) == {"site_revoked": "info"}
        await company.admin.sites.write_off("lyon", SiteWriteOff())
        assert alerts_of(company.parent)["site_written_off"].params["count"] == 3
        assert company.admin.site_views.get_site("lyon").written_off == 3
        await site.advance(LEASE_S)
        assert alerts_of(company.parent) == {}
        assert company.admin.site_views.get_site("lyon").written_off == 0


@pytest.mark.gate
async def test_a_second_pool_with_the_same_file_is_reported_at_both_ends():
    async with Company() as company:
        first, second = await company.add_site(floor=3), await company.start_pool()
        second.parent_link = first.parent_link
        await admin_of(second).sites.join(replace(first.parent_link.file, replace=True))
        await first.advance(20)
        (cad,) = company.admin.site_views.get_site("lyon").features
        assert (cad.leased, cad.earlier) == (3, 3)
        assert list(alerts_of(company.parent)) == ["site_replaced"]
        assert alerts_of(first)["parent_refused"].params == {"reason": "superseded"}
        assert alerts_of(second) == {}


async def test_a_restored_parent_shows_what_it_withholds():
    async with Company() as company:
        site = await company.add_site(floor=1, cap=7)
        link, backup = site.parent_link, back_up(company.parent)
        link.is_cut = True
        link.parent = company.parent = await restore(company, company.parent, backup)
        listed = await company.admin.site_views.list_sites()
        assert (listed.withheld, listed.sites[0].state) == ({"cad": 6}, "unreported")
        assert list(alerts_of(company.parent)) == ["site_seats_withheld"]
        assert "6 more are withheld" in (await ask(company.parent, 5)).detail
        link.is_cut = False
        await site.advance(20)
        assert (alerts_of(company.parent), company.admin.views.get_feature("cad").withheld) == (
            {},
            0,
        )


async def test_a_site_that_never_reached_its_parent_hides_the_proxys_password():
    async with Company() as company:
        file, site = (await company.add_site("oslo")).parent_link.file, await company.start_pool()
        site.parent_link = SiteLink(company.parent, is_cut=True)
        await admin_of(site).sites.join(replace(file, proxy="http://ann:se@cret@proxy:3128"))
        await site.advance(10)
        view = admin_of(site).site_views.get_parent()
        assert (view.state, view.proxy) == ("joining", "http://proxy:3128")
        assert b"cret" not in msgspec.json.encode([view, admin_of(site).views.pool_status()])
        assert list(alerts_of(site)) == ["parent_not_reached"]
        assert company.admin.site_views.get_parent().code == "not_found"


async def test_a_server_that_cannot_tell_the_age_of_the_lease_says_why_it_grants_nothing():
    async with Company() as company:
        site = await company.add_site(floor=1)
        site.parent_link.is_cut = True
        site.crash("alpha")
        (site.data_dir("alpha") / "site-clock").unlink()
        site.start("alpha")
        await site.advance(25)
        assert admin_of(site).site_views.get_parent().state == "clock_unknown"
        assert set(alerts_of(site)) == {"lease_clock_unknown", "parent_no_contact"}


async def test_many_silent_sites_make_few_alerts():
    async with Company() as company:
        submit = company.parent.server(company.parent.leader).proposer.submit
        for number in range(40):
            await submit(AddSite(f"s{number:02}", "key", {}))
            await submit(RenewSite(f"s{number:02}", "key", "0" * 12, 1, 0, (), 1))
        await company.parent.advance(12)
        *named, rest = company.admin.health_checks.current_alerts()
        assert [each.about for each in named] == [f"s{number:02}" for number in range(10)]
        assert rest.params == {"alert": "site_no_contact", "count": 30}


async def test_both_ends_list_what_cannot_be_used_at_sites():
    async with Company({}) as company:
        parent = company.parent
        await install(parent, sign(parent, count=8), sign(parent, feature="cam", named_users=2))
        rules = "- {limit: cad, for: everyone, each: 5}\n- {limit: cad, for: bob, together: 2}\n"
        policy = PolicyRequest(f"number: 1\nrules:\n{rules}", anyway=True)
        await company.admin.change_handlers.install_policy(policy)
        site = await company.add_site()
        for view in (
            await company.admin.site_views.list_sites(),
            admin_of(site).site_views.get_parent(),
        ):
            assert [(each.feature, each.line) for each in view.restrictions] == [
                ("cam", None),
                ("cad", 4),
            ]


async def test_the_denial_of_a_product_names_the_site_that_has_the_units():
    async with Company({}) as company:
        await company.parent.install({"units": 10}, prices=[PriceCode("sim", "units", 4)])
        await company.add_site(floor=8)
        assert "site lyon has 8 on lease" in (await ask(company.parent, feature="sim")).detail


@pytest.mark.gate
async def test_the_use_of_a_product_includes_sites_until_their_leases_end():
    async with Company({}) as company:
        await company.parent.install({"units": 20}, prices=[PriceCode("sim", "units", 4)])
        site = await company.add_site(floor=8)
        await ask(site, feature="sim", count=2)
        views = company.parent.server("alpha").admin.views
        await company.parent.until(lambda: views.get_feature("sim").in_use_at_sites == 2)
        sim, (product,) = views.get_feature("sim"), views.get_feature("units").products
        assert (sim.in_use, sim.counts.in_use, sim.deployed) == (0, 2, 2 + sim.counts.unused)
        assert (product.in_use, product.in_use_at_sites, product.units_at_sites) == (0, 2, 8)
        for name in list(site.running):
            site.crash(name)
        await company.parent.advance(2 * LEASE_S)
        assert views.get_feature("sim").counts.in_use == 0


async def test_a_site_does_not_warn_of_an_expiry_that_the_parent_has_renewed():
    async with Company({}) as company:
        parent = company.parent
        last = parent.server("alpha").state.pool_day + timedelta(9)
        ending = sign(parent, count=5, expires=last)
        await install(parent, ending)
        site = await company.add_site()
        assert (await company.hold(site)).seat.expires == str(last)
        assert alerts_of(site) == {}
        later = last + timedelta(365)
        await install(
            parent, ending, sign(parent, count=5, starts=last + timedelta(1), expires=later)
        )
        await site.advance(2)
        assert not (await company.hold(site)).seat.expires
        assert admin_of(site).views.get_feature("cad").expires == str(later)


async def test_the_parent_keeps_a_short_lease_no_longer_than_the_site_has_it():
    async with Company() as company:
        site = await company.add_site(lease=10, floor=2)
        await site.advance(5)
        assert company.admin.site_views.get_site("lyon").features[0].ends_in <= 10


async def test_a_license_that_expires_is_not_reported_as_a_lost_contact():
    async with Company({}) as company:
        parent = company.parent
        today = parent.server("alpha").state.pool_day
        await install(parent, sign(parent, count=5))
        site = await company.add_site()
        await company.hold(site)
        await install(parent, sign(parent, count=5, expires=today - timedelta(1)))
        for _ in range(8):
            await site.advance(1)
            assert admin_of(site).site_views.get_parent().state == "connected"
