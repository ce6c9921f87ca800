"""A proof is a step of a checkout or a heartbeat, which repeats none of the earlier steps."""

from collections import Counter

import msgspec
import pytest
from support.virtual.sites import Company

from licraft.schema.checkouts import CheckoutRequest, ClientInfo, HeartbeatRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.seats import tokens
from licraft.testing import InProcessPool, PriceCode
from licraft.vendor import make_code, read_code, write_license_file

POLICY = """number: 1
rules:
- {max_time: cad, for: everyone, time: 2h}
- {idle: cad, for: everyone, time: 1h}
"""


@pytest.fixture
def decoded(monkeypatch):
    """Counts how often each token is decoded, with or without verifying it."""
    found, decode = Counter(), tokens._decode
    monkeypatch.setattr(tokens, "_decode", lambda body: found.update([body]) or decode(body))
    return found


async def install(pool, *versions):
    bound = {"feature": "cad", "count": 5, "pool_key": pool.server("alpha").state.pool_key}
    codes = [
        read_code(make_code(pool.key, version=v, **bound), [pool.key.public]) for v in versions
    ]
    await pool.server("alpha").admin.change_handlers.install_license(
        write_license_file(None, 1, codes)
    )
    await pool.advance(3)
    return codes, f"4.random.{pool.key.public.fingerprint}"


@pytest.mark.plain
@pytest.mark.parametrize("versions", [("2",), ("1", "2")], ids=["from memory", "with a claim"])
async def test_a_checkout_signs_the_code_that_it_was_admitted_under(versions, decoded):
    async with Company({}) as company:
        codes, nonce = await install(company.parent, *versions)
        request = CheckoutRequest("cad", wait=5, version="2", nonce=nonce)
        _, seat = await company.parent.checkout("alpha", request)
        assert (seat.proof.code, decoded) == (codes[-1].code, {})


@pytest.mark.plain
async def test_all_steps_of_a_heartbeat_share_one_decoded_token(decoded):
    async with Company({}) as company:
        _, nonce = await install(company.parent, "2")
        changes = company.parent.server("alpha").admin.change_handlers
        await changes.install_policy(PolicyRequest(POLICY))
        site = await company.add_site()
        server = site.server("alpha")
        held = []
        for user in "ann", "bob":
            request = CheckoutRequest("cad", wait=9, nonce=nonce, client=ClientInfo(user, user))
            held.append((await site.checkout("alpha", request))[1].token)
        await site.advance(1)
        decoded.clear()
        _, response = server.heartbeat(HeartbeatRequest(held, idle=[9.0, 9.0], nonce=nonce))
        assert all(each.ends_in and each.license_code == 0 for each in response.results)
        assert list(decoded.values()) == [1, 1]


async def test_a_retry_has_no_proof_field_and_keeps_the_limits_of_a_withdrawn_product():
    async with InProcessPool(1) as pool:
        await pool.install({"units": 20}, prices=[PriceCode("cad", "units", 2)])
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(POLICY))
        await pool.advance(2)
        request = CheckoutRequest("cad", id="one", wait=5, client=ClientInfo("ann", "ann"))
        await pool.checkout("alpha", request)
        await pool.install({"units": 20})
        await pool.advance(2)
        _, seat = await pool.checkout("alpha", msgspec.structs.replace(request, retry=True))
        body = msgspec.json.decode(msgspec.json.encode(seat))
        assert {"idle_after", "ends_in", "proof"} & body.keys() == {"idle_after", "ends_in"}
