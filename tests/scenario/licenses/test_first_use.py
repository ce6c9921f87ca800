"""The next steps of a new pool, and the alert about applications that get no license proof."""

from types import SimpleNamespace

import pytest
from support.virtual.older_data import write_state_version

from licraft.api.redaction import _anonymize_dry_run, _redact_pool_view
from licraft.core import state_version
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.license_proofs import build_proof_nonce
from licraft.server.checkout import proof_failures
from licraft.testing import InProcessPool

ALL_STEPS = ["send_request", "install_license", "connect_desktops"]
OTHER = generate()
CLIENT = ClientInfo(user="ann", host="ws7")


def view(pool, at="alpha"):
    return pool.server(at).admin.views.pool_status()


def steps(pool, at="alpha"):
    pool.server(at).admin.health_checks.set_access_tokens(["token"])
    return [step.code for step in view(pool, at).next_steps or ()]


def causes(pool, at="alpha"):
    found = [each for each in view(pool, at).concerns if each.code == "proof_failed"]
    return [(each.about, each.params["cause"]) for each in found]


def code(pool, *, bound=True, key=None, **terms):
    defaults = {"feature": "cad", "count": 30, "pool_key": view(pool).pool_key if bound else None}
    return make_code(key or pool.key, **defaults | terms)


async def install(pool, *codes):
    keys = [pool.key.public, OTHER.public]
    for name in pool.running:
        pool.server(name).license_manager.reload(keys)
    pool.sequence += 1
    text = write_license_file(None, pool.sequence, [read_code(each, keys) for each in codes])
    assert (
        await pool.server("alpha").admin.change_handlers.install_license(text, force=True)
    ).index
    await pool.advance(0.2)


def nonce_for(key):
    return build_proof_nonce("r" * 22, [key.public.fingerprint])


async def run_application(pool, nonce, **more):
    """Check a seat out and in at the last server, and return whether it had a proof."""
    at = pool.running[-1]
    _, seat = await pool.checkout(at, CheckoutRequest("cad", client=CLIENT, nonce=nonce, **more))
    await pool.checkin(at, seat.token)
    return bool(seat.proof)


async def restart(pool):
    names = pool.running
    for name in names:
        pool.crash(name)
    for name in names:
        pool.start(name)
    await pool.advance(10)


async def test_steps_end_for_good_with_a_brief_checkout_on_any_server():
    async with InProcessPool(3) as pool:
        assert steps(pool) == ALL_STEPS
        assert not _redact_pool_view(view(pool)).next_steps
        await install(pool, code(pool))
        await restart(pool)
        assert steps(pool) == ["connect_desktops"]
        await run_application(pool, None)
        assert steps(pool, pool.running[-1]) == []
        await pool.advance(3)
        await restart(pool)
        assert [steps(pool, name) for name in pool.running] == [[], [], []]


async def test_upgraded_pool_has_no_steps(monkeypatch):
    latest = state_version.LATEST_STATE_VERSION
    write_state_version(monkeypatch, 5)
    async with InProcessPool(1) as pool:
        monkeypatch.undo()
        await restart(pool)
        assert (pool.server("alpha").state.version, steps(pool)) == (latest, [])


async def test_restored_pool_has_no_steps():
    async with InProcessPool(1) as lost:
        saved = await lost.server("alpha").admin.backups.create_backup()
    async with InProcessPool(1) as pool:
        await pool.server("alpha").admin.backups.restore(saved)
        assert steps(pool) == []


@pytest.mark.parametrize("case", ["unbound", "other_vendor", "terms", "first release", "units"])
@pytest.mark.gate
async def test_failed_proof_is_reported_everywhere_until_the_license_fits(case):
    sent = []
    async with InProcessPool(
        3, channels=[SimpleNamespace(send=sent.append)], notify_after_s=1.0
    ) as pool:
        unbound = code(pool, bound=False)
        price = code(pool, count=None, paid_with="units", price="2")
        codes = {
            "other_vendor": [code(pool, key=OTHER)],
            "terms": [code(pool, version="1"), code(pool, bound=False, key=OTHER)],
            "units": [code(pool, bound=False, feature="units"), price],
        }
        await install(pool, *codes.get(case, [unbound]))
        nonce = "r" * 22 if case == "first release" else nonce_for(pool.key)
        assert causes(pool) == []
        assert not await run_application(pool, nonce, version="2")
        await pool.advance(20)
        assert causes(pool) == [("cad", case if case in ("other_vendor", "terms") else "unbound")]
        check = await pool.server("alpha").check("cad", 1, "", "bob", "ws1")
        assert "ws7" in check.warning
        assert "licraft license request" in check.warning
        assert "ws7" not in _anonymize_dry_run(check).warning
        assert steps(pool) == ALL_STEPS

        await install(pool, code(pool))
        assert steps(pool) == ["connect_desktops"]
        await pool.advance(80)
        assert causes(pool) == []
        states = [m.state for m in sent for alert in m.alerts if alert.code == "proof_failed"]
        assert states == ["begun", "over"]
        assert await run_application(pool, nonce, version="2")
        assert steps(pool, "gamma") == []


async def test_rejected_seat_is_no_use_even_after_a_restart_but_a_kept_one_is():
    async with InProcessPool(1) as pool:
        await install(pool, code(pool, bound=False))
        await run_application(pool, nonce_for(pool.key))
        await pool.advance(1)
        await restart(pool)
        await run_application(pool, nonce_for(pool.key))
        assert steps(pool) == ALL_STEPS
        await pool.checkout("alpha", CheckoutRequest("cad"))
        await pool.advance(15)
        assert (steps(pool), causes(pool)) == ([], [("cad", "unbound")])


async def test_license_for_another_pool_key_names_the_remedy():
    async with InProcessPool(1) as other, InProcessPool(1) as pool:
        await install(pool, code(pool, pool_key=view(other).pool_key))
        assert steps(pool) == ALL_STEPS
        assert "licraft license request" in " ".join(view(pool).trouble)
        check = await pool.server("alpha").check("cad", 1, "", "bob", "ws1")
        assert "licraft license request" in check.detail


async def test_failures_are_bounded_and_expire(monkeypatch):
    monkeypatch.setattr(proof_failures, "_RETENTION_S", 5.0)
    async with InProcessPool(1) as pool:
        features = [f"f{n}" for n in range(30)]
        await install(pool, *(code(pool, feature=name) for name in features))
        for name in features:
            request = CheckoutsRequest({name: 1}, nonce=nonce_for(OTHER))
            await pool.checkout_all("alpha", request)
        assert len(causes(pool)) == proof_failures.MAX_FAILURES
        await pool.advance(6)
        assert causes(pool) == []
