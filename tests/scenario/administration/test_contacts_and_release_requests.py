"""Denials name a contact person, and users can ask a holder to release a seat."""

import pytest
from support.virtual.scenario_helpers import (
    expect_denial,
    heartbeat_and_confirm,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.codec import decode_state
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.pool import PoolSettings
from licraft.schema.release_requests import Ask, AskRequest
from licraft.server.admin.changes.release_requests import MAX_PER_ADDRESS
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.usage.anonymize import EventAnonymizer
from licraft.testing import InProcessPool

PAUSE_S = 40.0


async def check(server, feature):
    return await server.check(feature, 1, "", "ann", "ws1")


async def test_denials_and_checks_name_the_contact_of_the_feature_or_else_of_the_pool():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1, "sim": 1})
        await must_checkout(pool, "alpha")
        assert "ask:" not in (await expect_denial(pool, "beta")).detail
        named = PoolSettings(contact=" Erika,\n\x1b4711 ", contacts={"cad": "the CAD team"})
        seen = await pool.server("alpha").admin.change_handlers.update_pool_settings(named)
        assert (seen.contact, seen.contacts) == ("Erika, 4711", {"cad": "the CAD team"})
        await pool.advance(1.0)
        beta = pool.server("beta")
        assert (await expect_denial(pool, "beta")).detail.endswith("in use; ask: the CAD team")
        _, both = await pool.checkout_all("beta", CheckoutsRequest({"cad": 1, "sim": 1}))
        assert both.detail.count("; ask: the CAD team") == 1
        _, unknown = await pool.checkout("beta", CheckoutRequest("mesh"))
        assert unknown.detail.endswith("; ask: Erika, 4711")
        assert (await check(beta, "cad")).contact == "the CAD team"
        assert (await check(beta, "sim")).contact == "Erika, 4711"

        assert (
            await beta.admin.change_handlers.update_pool_settings(
                PoolSettings(contacts={"cda": "x"})
            )
        ).status == 404
        await beta.admin.change_handlers.update_pool_settings(PoolSettings(contacts={"cad": ""}))
        assert (await check(beta, "cad")).contact == "Erika, 4711"


async def test_restored_pool_keeps_the_contacts_and_the_visibility_settings():
    async with InProcessPool(1) as lost:
        await lost.install({"cad": 1})
        settings = PoolSettings(contact="Erika", contacts={"cad": "Bo"}, public=True)
        await lost.server("alpha").admin.change_handlers.update_pool_settings(settings)
        saved = await lost.server("alpha").admin.backups.create_backup()
        assert decode_state(saved.state.encode()).contact_for("cad") == "Bo"
    async with InProcessPool(1) as new:
        assert await new.server("alpha").admin.backups.restore(saved) is None
        seen = new.server("alpha").admin.views.pool_status()
        assert (seen.contact, seen.contacts) == ("Erika", {"cad": "Bo"})
        assert (seen.public, seen.public_names) == (True, False)


async def held(pool, at, user="ann"):
    _, seat = await pool.checkout(at, CheckoutRequest("cad", client=ClientInfo(user=user)))
    return seat


@pytest.mark.parametrize("asked_at", ["alpha", "gamma"])
@pytest.mark.usefixtures("handovers")
async def test_only_the_holder_receives_a_release_request_even_after_a_move(asked_at):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        seat, other = await held(pool, "alpha"), await held(pool, "alpha", "carl")
        ask = await pool.server(asked_at).admin.release_requests.create(
            AskRequest(seat.id, "bob\x1b", "at\n11 <b>")
        )
        assert (ask.client.user, ask.by, ask.note) == ("ann", "bob", "at 11 <b>")
        await pool.advance(1.0)
        told = (await send_one_heartbeat(pool, "alpha", seat.token)).ask
        assert (told.id, told.by, told.note) == (ask.id, "bob", "at 11 <b>")
        assert (await send_one_heartbeat(pool, "alpha", other.token)).ask is None
        assert pool.server("beta").admin.release_requests.list_active("cad", "ann").asks == [ask]
        assert pool.server("beta").admin.release_requests.list_active("cad", "carl").asks == []

        moved = await heartbeat_and_confirm(pool, "beta", seat.token)
        await pool.advance(1.0)
        again = await send_one_heartbeat(pool, "beta", moved.token)
        assert (again.status, again.ask) == ("renewed", told)


async def test_release_request_cooldown_applies_at_every_server(monkeypatch):
    monkeypatch.setattr("licraft.server.admin.changes.release_requests.COOLDOWN_S", PAUSE_S)
    async with InProcessPool(3, ttl_s=PAUSE_S) as pool:
        await pool.install({"cad": 9})
        seat = await held(pool, "alpha")
        alpha, plain = pool.server("alpha"), pool.server("alpha").heartbeat
        await pool.server("beta").admin.release_requests.create(AskRequest(seat.id, "bob"))
        await pool.advance(PAUSE_S / 2)
        await send_one_heartbeat(pool, "alpha", seat.token)
        for name in pool.running:
            refusal = await pool.server(name).admin.release_requests.create(
                AskRequest(seat.id, "eve")
            )
            assert refusal.detail.startswith("this holder has already been asked")
            assert refusal.retry_after == pytest.approx(PAUSE_S / 2, abs=2)
        await pool.advance(PAUSE_S / 2 + 2)
        assert alpha.heartbeat == plain  # The fast heartbeat handler is back in use.
        assert (await send_one_heartbeat(pool, "alpha", seat.token)).ask is None
        assert isinstance(
            await alpha.admin.release_requests.create(AskRequest(seat.id, "eve")), Ask
        )


async def test_one_address_can_send_only_a_few_release_requests():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 20})
        asks = pool.server("alpha").admin.release_requests
        *seats, last = [await held(pool, "alpha") for _ in range(MAX_PER_ADDRESS + 1)]
        CLIENT_ADDRESS.set("10.0.0.7")
        for number, seat in enumerate(seats):
            assert isinstance(await asks.create(AskRequest(seat.id, f"name {number}")), Ask)
        assert (
            "this machine has already asked"
            in (await asks.create(AskRequest(last.id, "bob"))).detail
        )
        CLIENT_ADDRESS.set("10.0.0.8")
        assert (await asks.create(AskRequest("none", "bob"))).status == 404
        assert (await asks.create(AskRequest(last.id, " \n"))).status == 400
        assert isinstance(await asks.create(AskRequest(last.id, "bob")), Ask)


async def test_anonymized_release_request_event_contains_no_names():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        alpha, seat = pool.server("alpha"), await held(pool, "alpha")
        await alpha.admin.release_requests.create(AskRequest(seat.id, "bob", "carl needs it"))
        (event,) = [
            t.event for t in alpha.events.events_after(0) if t.event.kind is EventKind.ASKED
        ]
        assert event.text == "bob asks ann for cad: carl needs it"
        kept = repr(EventAnonymizer().anonymize(event))
        assert [name for name in ("ann", "bob", "carl") if name in kept] == []
