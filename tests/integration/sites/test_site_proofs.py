"""Clients accept proofs from a site server to which the pool has delegated."""

import json
import time
from base64 import urlsafe_b64encode

import pytest
from integration.helpers.c_event_driver import NOT_PROVED
from integration.helpers.c_programs import CProgram
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.client_fakes import FakePool, Reply

from licraft.client import Client, NotProved
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.schema.license_proofs import proof_text
from licraft.server.consensus.pool_key import PoolKey

GRANT, BEAT = "/v1/authorizations", "/v1/heartbeats"
VENDOR, POOL, SITE = generate(), PoolKey("5e" * 32), PoolKey("77" * 32)


class Site:
    """A site's own server, which signs its responses with its own key."""

    def __init__(self, pool: FakePool, **content):
        (self.server,) = pool.members
        text = json.dumps({"key": SITE.public, **content}).encode()
        signed = f"SITE1.{urlsafe_b64encode(text).rstrip(b'=').decode()}"
        self.link = f"{signed}.{POOL.sign(signed.encode())}"
        self.code = make_code(VENDOR, feature="cad", count=5, pool_key=POOL.public)
        self.seats: dict[str, dict] = {}
        self.server.always |= {GRANT: Reply(201, self.grant), BEAT: Reply(200, self.renew)}

    def proof(self, nonce: str, seats: list, asked: list, code: str = "") -> dict:
        codes = [code] * len(seats)
        signature = SITE.sign(proof_text(nonce, "hall", POOL.public, seats, asked, codes))
        known = {"pool_key": POOL.public, "server": "hall", "site": self.link}
        return {**known, "signature": signature, "code": self.code}

    def grant(self, body: dict) -> dict:
        seat = self.server.authorization(body)
        self.seats[seat["token"]] = seat
        row = seat["id"], seat["feature"], seat["count"], seat["ttl"]
        return {
            **seat,
            "proof": self.proof(body["nonce"], [row], [(body["id"], "granted")], self.code),
        }

    def renew(self, body: dict) -> dict:
        seats = [self.seats[token] for token in body["tokens"]]
        rows = [(seat["id"], seat["feature"], seat["count"], seat["ttl"]) for seat in seats]
        results = [{"id": s["id"], "status": "renewed", "ttl": s["ttl"]} for s in seats]
        asked = [(seat["id"], "renewed") for seat in seats]
        return {"results": results, "proof": self.proof(body["nonce"], rows, asked)}


@pytest.fixture(name="pool")
def pool_fixture():
    pool = FakePool(1)
    pool.ttl = 1.5
    yield pool
    pool.close()


@pytest.mark.parametrize(
    ("content", "accepted"),
    [
        ({}, True),
        ({"features": ["cad"], "expires": "2099-12-31", "new": 1}, True),
        ({"features": ["sim"]}, False),
        ({"expires": "2020-12-31"}, False),
    ],
)
def test_delegation_limits_what_a_site_may_grant(pool, content, accepted):
    site = Site(pool, **content)
    with Client(pool.urls, vendor_key=public_text(VENDOR.public)) as client:
        if not accepted:
            with pytest.raises(NotProved):
                client.checkout("cad")
            return
        seat = client.checkout("cad")
        time.sleep(2 * pool.ttl)  # It lasts as long as its heartbeats are proved.
        assert seat.valid
        site.link = site.link[:-3] + "AAA"
        with pytest.raises(NotProved):
            client.checkout("cad")


@pytest.mark.gate
@pytest.mark.parametrize(("features", "accepted"), [(["cad"], True), (["sim"], False)])
def test_c_client_enforces_the_delegation_too(pool, commands, tmp_path, features, accepted):
    Site(pool, features=features)
    keys = tmp_path / "keys"
    keys.write_text(public_text(generate().public) + public_text(VENDOR.public))
    program = CProgram(commands, pool.urls, key=keys)
    if accepted:
        assert program.do("checkout 0 cad") == "checkout 0"
        time.sleep(2 * pool.ttl)  # As above.
        assert float(program.do("valid 0").split()[2]) > 0
    else:
        assert program.do("checkout 0 cad").startswith(f"checkout {NOT_PROVED}")
    program.close()
