"""Reports, scans and listings take no more of a server's time than their results need."""

from unittest.mock import Mock

from licraft.schema.checkouts import CheckinRequest, CheckoutRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.admin.views import pool_views
from licraft.server.seats import ledger_sync
from licraft.testing import InProcessPool


def check_out(server, count):
    return [server.checkout(CheckoutRequest("cad"))[1] for _ in range(count)]


def spy_on(monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, spy := Mock(wraps=getattr(owner, name)))
    return spy


async def test_a_new_leader_gets_a_whole_ledger_in_a_few_reports(monkeypatch):
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 3000})
        for name in ("beta", "gamma"):
            check_out(pool.server(name), 600)
        await pool.advance(2)
        reports = spy_on(monkeypatch, ledger_sync, "LedgerReport")

        pool.crash("alpha")
        await pool.advance(10)

        assert len({each.id for call in reports.mock_calls for each in call.args[3]}) == 600
        assert reports.call_count < 20


async def test_the_scan_for_missing_claims_does_not_pay_for_ended_checkouts():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3000, "sim": 1})
        server, rules = pool.server("alpha"), "[{limit: sim, for: everyone, each: 1}]"
        await server.admin.change_handlers.install_policy(
            PolicyRequest(f"number: 1\nrules: {rules}")
        )
        await pool.advance(2)
        for seat in check_out(server, 500):
            server.checkin(CheckinRequest([seat.token]))

        assert list(server.clients.quota_claimer.missing_claims.iter_batches()) == []


async def test_a_page_of_a_listing_formats_only_its_own_checkouts(monkeypatch):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 300})
        for name in ("alpha", "beta", "gamma"):
            check_out(pool.server(name), 10)
        views = spy_on(monkeypatch, pool_views, "_build_checkout_view")

        page = await pool.server("alpha").admin.views.list_checkouts(None, None, None, limit=10)

        assert (len(page.authorizations), page.total, views.call_count) == (10, 30, 10)
