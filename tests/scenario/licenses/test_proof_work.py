"""Servers do no more work for a license proof than it needs, and never reuse an outdated result."""

import asyncio
from datetime import timedelta

import pytest
from support.virtual.proved_seats import CUSTOMER, Site

from licraft.schema.checkouts import CheckoutRequest, HeartbeatRequest
from licraft.server.consensus.pool_key import PoolKey
from licraft.testing import InProcessPool


@pytest.fixture
def signed(monkeypatch):
    """The messages that any server has signed with the pool's key."""
    messages, sign = [], PoolKey.sign

    def record(key, message):
        messages.append(message)
        return sign(key, message)

    monkeypatch.setattr(PoolKey, "sign", record)
    return messages


def check_out_at_once(pool, vendor=None):
    """Return the response to a checkout with a nonce, which must not wait for anything."""
    nonce = f"3.random.{(vendor or pool.key).public.fingerprint}"
    result = pool.server("alpha").checkout(CheckoutRequest("cad", nonce=nonce))
    assert isinstance(result, tuple)
    return result[1]


async def test_each_checkout_shows_the_code_that_is_valid_now():
    async with InProcessPool(wall_believed_after_s=0.0) as pool:
        site = Site(pool)
        today = site.state.pool_day
        first = site.code(30, expires=today)
        await site.install(first)
        assert check_out_at_once(pool).proof.code == first

        second = site.code(30, expires=today + timedelta(days=1))
        third = site.code(30, starts=today + timedelta(days=2))
        await site.install(second, third)
        assert check_out_at_once(pool).proof.code == second
        await site.pass_days(3)
        assert check_out_at_once(pool).proof.code == third
        assert not site.state.quotas.claims


async def test_a_waiting_request_is_counted_under_the_license_that_frees_its_seat():
    async with InProcessPool(1) as pool:
        site = Site(pool)
        sold = site.code(1)
        await site.install(sold)
        first = await site.start()
        waiting = asyncio.ensure_future(site.start(wait=30.0))
        await pool.advance(1.0)
        await site.install(sold, site.code(5, CUSTOMER), settle_s=5.0)
        assert not waiting.done(), "the customer's own seats have no proof"
        await first.stop()
        assert (await waiting).is_licensed
        assert site.state.quotas.proofs == {"cad": 1}


async def test_a_server_proves_a_code_only_while_it_trusts_the_vendor_key():
    async with InProcessPool(1) as pool:
        site = Site(pool)
        await site.install(site.code(30, CUSTOMER))
        assert check_out_at_once(pool, CUSTOMER).proof
        assert not check_out_at_once(pool).proof
        pool.server("alpha").license_manager.use_vendor_keys([pool.key.public])
        assert not getattr(check_out_at_once(pool, CUSTOMER), "proof", None)


async def test_a_forwarded_heartbeat_is_signed_once_and_keeps_the_limit_of_its_code(signed):
    async with InProcessPool() as pool:
        site = Site(pool)
        await site.install(site.code(30, max_ttl=30))
        application = await site.start("alpha")
        signed.clear()
        await pool.advance(10.0)
        application.at = "beta"
        await application.heartbeat()
        assert application.valid_until_s > pool.now() + 29
        assert application.seat.ttl == 30 < pool.ttl_s
        assert pool.server("alpha").grants.ledger.get(application.seat.id)
        assert len(signed) == 1


@pytest.mark.parametrize(("version", "signatures"), [(2, 2), (3, 1)])
async def test_only_earlier_clients_get_a_signature_on_a_request_to_confirm(
    signed, version, signatures
):
    async with InProcessPool() as pool:
        site = Site(pool)
        await site.install(site.code(30))
        application = await site.start("beta", proof=version)
        pool.crash("beta")
        await pool.advance(3 * pool.lease_s)
        signed.clear()
        request = HeartbeatRequest([application.seat.token], nonce=application.make_nonce())
        _, response = pool.server("alpha").heartbeat(request)
        (row,) = response.results
        assert row.status == "confirm"
        assert bool(response.proof) == (version == 2)
        await application.heartbeat({row.id: row.down_index})
        assert pool.server("alpha").grants.ledger.get(application.seat.id)
        assert len(signed) == signatures
        assert b'"adopted"' in signed[-1]
