"""A pool that has opted in installs what its vendor publishes, unless that takes something away."""

from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from support.virtual.scenario_helpers import must_checkout
from support.virtual.vendor_site import INTERVAL_S, Customer, PublishingVendor

from licraft.errors import LicenseError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.features import DistributionRequest
from licraft.schema.license_updates import AcceptRequest
from licraft.schema.licenses import CodeRequest, RollbackRequest
from licraft.server.license import updates
from licraft.testing import InProcessPool


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    monkeypatch.setattr(updates, "CHECK_INTERVAL_S", INTERVAL_S)
    monkeypatch.setattr(updates, "RETRY_INTERVAL_S", INTERVAL_S)


@asynccontextmanager
async def a_customer(servers=1, *, opts_in=True):
    pool = InProcessPool(servers, wall_believed_after_s=0.0, tick_s=0.25, ttl_s=60.0)
    customer = Customer(pool)
    pool.update_source = customer.download if opts_in else None
    async with pool:
        await pool.advance(2)
        customer.vendor = PublishingVendor(customer.server.state.pool_key, customer.today)
        for name in pool.names:
            pool.server(name).license_manager.use_vendor_keys([customer.vendor.public])
        yield customer


@pytest.mark.gate
async def test_first_license_and_added_seats_arrive_once_and_are_audited():
    async with a_customer(3) as acme:
        await acme.pool.advance(15)
        assert "has published nothing" in acme.status().note
        acme.vendor.sell("first")
        await acme.publish()
        assert (acme.seats(), acme.server.state.license.sequence) == (10, 1)
        request = DistributionRequest("alpha:6^beta:4^gamma:0")
        await acme.server.admin.change_handlers.set_distribution("cad", request)
        acme.vendor.sell("more", count=5)
        acme.vendor.sell("other", feature="sim")
        await acme.publish()
        assert (acme.seats(), acme.seats("sim"), acme.server.state.license.sequence) == (15, 10, 2)
        assert acme.server.state.table.features["cad"].target == {"alpha": 6, "beta": 4, "gamma": 0}
        record = acme.server.state.audit.records_after(0)[-1]
        assert record.who == "license update https://vendor.example/updates"
        assert (acme.status().note, acme.alerts()) == ("", {})


@pytest.mark.gate
async def test_reduction_waits_for_the_administrator_but_a_smaller_renewal_does_not():
    async with a_customer(3) as acme:
        end = acme.today + timedelta(30)
        acme.vendor.sell("first", expires=end)
        await acme.publish()
        acme.vendor.sell("fewer", count=6, expires=end, replaces="first")
        acme.vendor.sell("next", renews="fewer", expires="1y")
        acme.vendor.sell("other", feature="sim")
        await acme.publish()
        assert (acme.seats(), acme.installed()) == (10, ["first", "next", "other"])
        assert "cad: 10 seats now, 6 with this update" in acme.alerts()["license_update_held"]

        for name in acme.pool.names:  # The alert survives a restart while the vendor is offline.
            acme.pool.crash(name)
        published = acme.files[acme.vendor.url]
        acme.files[acme.vendor.url] = LicenseError("the web server does not respond")
        for name in acme.pool.names:
            acme.start(name)
        await acme.pool.advance(20)
        assert [held.codes for held in acme.status().held] == [("fewer",)]

        acme.files[acme.vendor.url] = published
        assert (await acme.refresh()).added == []
        assert (await acme.refresh(accept=True)).added == ["fewer"]
        assert (acme.seats(), acme.alerts()) == (6, {})


async def test_the_server_fetches_on_request_and_accepts_only_what_was_reviewed():
    async with a_customer() as acme:
        handlers = acme.server.admin.license_updates
        vendor = acme.vendor.public.fingerprint
        assert "has published nothing" in (await handlers.refresh(vendor)).note
        acme.vendor.sell("first")
        acme.files[acme.vendor.url] = acme.vendor.write_file()
        assert (await handlers.refresh(vendor)).added == ["first"]
        acme.vendor.sell("fewer", count=6, replaces="first")
        acme.files[acme.vendor.url] = acme.vendor.write_file()
        assert [held.codes for held in (await handlers.refresh(vendor)).held] == [("fewer",)]

        acme.files[acme.vendor.url] = LicenseError("the web server does not respond")
        assert "does not respond" in (await handlers.refresh(vendor)).detail
        assert "different codes" in (await handlers.accept(vendor, AcceptRequest(["other"]))).detail
        assert acme.seats() == 10
        for added in (["fewer"], []):
            assert (await handlers.accept(vendor, AcceptRequest(["fewer"]))).added == added
        assert acme.seats() == 6


async def test_partial_upgrade_is_installed_whole_or_not_at_all():
    async with a_customer() as acme:
        first = acme.vendor.sell("first", version="1")
        await acme.publish()
        new, rest = acme.vendor.upgrade("first", "2", 3)
        await acme.publish(acme.vendor.write_file([first, new]))
        assert (acme.seats(), acme.installed()) == (10, ["first"])
        await acme.publish()
        assert (acme.seats(), acme.installed()) == (10, ["first", new.id, rest.id])
        assert (acme.server.state.license.sequence, acme.alerts()) == (2, {})


async def test_second_upgrade_from_a_restored_register_is_held():
    async with a_customer() as acme:
        vendor = acme.vendor
        first = vendor.sell("first", version="1")
        vendor.upgrade("first", "2")
        await acme.publish()
        acme.vendor = PublishingVendor(vendor.pool_key, acme.today, key=vendor.key)
        acme.vendor.sales.record_external_code("Acme", first)
        acme.vendor.upgrade("first", "3")
        await acme.publish()
        assert acme.seats() == 10
        assert "their seats would add up" in acme.alerts()["license_update_held"]


async def test_rolled_back_code_stays_held_after_many_other_changes():
    async with a_customer() as acme:
        acme.vendor.sell("first")
        await acme.publish()
        acme.vendor.sell("mistake", count=5)
        await acme.publish()
        handlers = acme.server.admin.change_handlers
        await handlers.roll_back_license(RollbackRequest(1))
        for number in range(12):
            own = make_code(acme.vendor.key, feature=f"own{number}", count=1)
            await handlers.add_license_code(CodeRequest(own))
        await acme.publish()
        assert acme.seats() == 10
        assert "an administrator has removed it" in acme.alerts()["license_update_held"]
        await acme.refresh(accept=True)
        assert (acme.seats(), len(acme.installed()), acme.alerts()) == (15, 14, {})


async def test_a_reduction_that_was_rolled_back_is_previewed_with_its_loss_and_the_current_use():
    async with a_customer() as acme:
        handlers = acme.server.admin.license_updates
        vendor = acme.vendor.public.fingerprint
        acme.vendor.sell("first")
        await acme.publish()
        acme.vendor.sell("fewer", count=6, replaces="first")
        await acme.publish()
        await acme.refresh(accept=True)
        await acme.server.admin.change_handlers.roll_back_license(RollbackRequest(1))
        await acme.pool.checkout("alpha", CheckoutRequest("cad", 8))
        (held,) = (await handlers.refresh(vendor)).held
        assert "removed it from this pool before; 10 seats now, 6 with" in held.reason
        preview = await handlers.preview(vendor, AcceptRequest(["fewer"]), None)
        assert "8 stay in use" in preview.lines[0]
        assert ([code.id for code in preview.added], acme.seats()) == (["fewer"], 10)


@pytest.mark.parametrize("name", ["alpha", "beta"])
async def test_a_file_that_any_server_has_seen_and_that_has_vanished_is_a_failure(name):
    async with a_customer(2, opts_in=False) as acme:
        acme.vendor.sell("first")
        acme.files[acme.vendor.url] = acme.vendor.write_file()
        await acme.refresh()
        acme.files.clear()
        server = acme.pool.server(name)
        object.__setattr__(server._context.config, "manual_update_source", acme.download)
        refusal = await server.admin.license_updates.refresh(acme.vendor.public.fingerprint)
        assert (refusal.status, "has disappeared" in refusal.detail) == (422, True)


async def test_stale_file_is_named_and_revives_nothing():
    async with a_customer() as acme:
        acme.vendor.sell("first", version="1")
        stale = acme.vendor.write_file()
        upgraded = acme.vendor.upgrade("first", "2")
        await acme.publish(acme.vendor.write_file(upgraded))
        await acme.publish(stale)
        await acme.refresh(accept=True)
        assert acme.installed() == [upgraded[0].id]
        assert f"older than the installed license: it lacks {upgraded[0].id}" in acme.status().note


async def test_rejected_feature_does_not_keep_the_others_out():
    async with a_customer() as acme:
        acme.vendor.sell("first")
        await acme.publish()
        acme.vendor.sell("named", count=None, named_users=3)
        acme.vendor.sell("price", feature="flow", count=None, paid_with="units", price=5)
        acme.vendor.sell("units", feature="units")
        await acme.publish()
        assert acme.installed() == ["first", "units", "price"]
        (held,) = (await acme.refresh(accept=True)).held
        assert (held.codes, held.rejected) == (("named",), True)


async def test_only_this_vendors_codes_for_this_pool_are_taken():
    async with a_customer() as acme:
        vendor, other = acme.vendor, generate()
        acme.server.license_manager.use_vendor_keys([vendor.public, other.public])
        terms = {"feature": "cad", "count": 100}
        foreign = [
            make_code(other, **terms, pool_key=vendor.pool_key),
            make_code(vendor.key, **terms),
            make_code(vendor.key, **terms, pool_key="A" * 43),
            make_code(vendor.key, **terms, pool_key=vendor.pool_key, pool="another"),
        ]
        codes = [read_code(text, ()) for text in foreign]
        await acme.publish(vendor.write_file(codes))
        assert "no code that this vendor has signed for this pool" in acme.status().error
        await acme.publish(vendor.write_file([*codes, vendor.sell("first")]))
        assert (acme.installed(), acme.status().error) == (["first"], "")


async def test_failures_raise_an_alert_after_three_days_and_harm_nothing():
    async with a_customer() as acme:
        acme.vendor.sell("first")
        await acme.publish()
        checked_at = acme.status().checked_at
        del acme.files[acme.vendor.url]
        await acme.pool.advance(2 * INTERVAL_S)
        assert "has disappeared" in acme.status().error
        await acme.publish("<html>Sign in</html>")
        await acme.pass_days(2)
        assert acme.alerts() == {}
        await acme.pass_days(1)
        text = acme.alerts()["license_updates_failing"]
        assert text.endswith(f"not a license update; the last successful check was at {checked_at}")
        await must_checkout(acme.pool, "alpha", 10)
        await acme.publish()
        assert acme.alerts() == {}


async def test_nothing_is_installed_until_a_failed_servers_seats_are_reclaimed():
    async with a_customer(3) as acme:
        acme.vendor.sell("first")
        await acme.publish()
        acme.pool.crash("alpha")
        acme.vendor.sell("more", count=5)
        await acme.publish()
        await acme.pool.until(lambda: acme.seats() == 15, within_s=90)
        assert acme.server.state.servers["alpha"].reclaimed


@pytest.mark.gate
async def test_renewal_keeps_the_files_distribution_and_old_codes_are_dropped_after_400_days():
    async with a_customer(3) as acme:
        first = acme.vendor.sell("first", expires=acme.today)
        request = CodeRequest(first.code, "alpha:10^beta:0^gamma:0", 0.5)
        await acme.server.admin.change_handlers.add_license_code(request)
        acme.vendor.sell("second", renews="first", expires="2y")
        await acme.publish()
        await acme.pass_days(400)
        seats = acme.server.state.table.features["cad"]
        assert (seats.target["alpha"], seats.threshold) == (10, 0.5)
        acme.vendor.sell("a", feature="sim")
        await acme.publish()
        assert acme.installed() == ["first", "second", "a"]
        await acme.pass_days(1)
        acme.vendor.sell("b", feature="sim")
        await acme.publish()
        assert acme.installed() == ["second", "a", "b"]


async def test_pool_that_has_not_opted_in_fetches_nothing_but_can_be_refreshed():
    async with a_customer(opts_in=False) as acme:
        acme.vendor.sell("first")
        await acme.publish()
        assert (acme.requests, acme.installed()) == ([], [])
        assert not acme.server.admin.views.pool_status().license_updates
        assert (await acme.refresh()).added == ["first"]
        assert acme.status().checked_at
