"""Canned responses for scripted servers, and the fixtures shared by the client tests."""

import ssl
from base64 import urlsafe_b64encode
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID
from integration.helpers.client_fakes import Body, FakePool, ManualClock, Reply
from support.polling import wait_for

from licraft.client import (
    AsyncSeat,
    Seat,
)
from licraft.client.checkouts import held_seats
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate
from licraft.schema.license_proofs import proof_text
from licraft.schema.problems import PROBLEM_TYPE

ROOT = Path(__file__).parents[3]
GRANT, BEAT, CHECKIN = "/v1/authorizations", "/v1/heartbeats", "/v1/checkins"

FEATURE: Body = {
    "feature": "cad",
    "version": "2026",
    "entitled": 30,
    "deployed": 30,
    "free": 6,
    "in_use": 4,
    "commuters": 0,
    "waiting": 0,
    "denied": 2,
    "starts": None,
    "expires": "2027-12-31",
    "status": "valid",
    "borrowing": {
        "enabled": True,
        "pending": 0,
        "open": [],
        "sources": {"leader": 0, "free": 0, "down": 0, "others": 0},
        "threshold": None,
        "floor": None,
        "cap": None,
    },
    "servers": {
        "alpha": {
            "allocated": 24,
            "in_use": 4,
            "target": None,
            "threshold": 0.8,
            "to_give": 0,
            "retiring": 0,
            "borrowing": True,
            "floor": None,
            "cap": None,
        }
    },
    "to_give": 0,
    "missing": 0,
    "index": 40,
    "over": 0,
    "expires_in_days": 400,
    "warning": None,
    "retired": 0,
    "booked": 0,
    "reserved": 0,
    "overdraft": 0,
    "overdrawn": 0,
    "pool_waiting": 0,
    "waiting_for": {},
    "wanted": 0,
    "by_options": [],
    "versions": [],
}
HOLDER: Body = {
    "id": "id-1",
    "feature": "cad",
    "count": 1,
    "client": {"id": "c", "user": "ann", "host": "ws12", "pid": 4711, "app": "cad.exe"},
    "server": "alpha",
    "granted_at": "2026-11-21T12:00:00Z",
    "last_heartbeat": "2026-11-21T12:00:20Z",
}

CHECKOUTS, HEARTBEATS = "/v1/authorizations", "/v1/heartbeats"


@pytest.fixture(name="pool")
def pool_fixture():
    pool = FakePool()
    yield pool
    pool.close()


@pytest.fixture(name="clock")
def clock_fixture(monkeypatch):
    monkeypatch.setattr(held_seats, "WATCH_S", 0.02)  # a manual clock must be polled often
    return ManualClock()


def problem(status: int, code: str, **more: object) -> Reply:
    """Return an error response in the format that license servers use."""
    body = {"type": PROBLEM_TYPE + code, "status": status, "code": code, "detail": f"says {code}"}
    return Reply(status, {**body, **more})


def heartbeat_reply(status: str, **more: object) -> Reply:
    """Return a heartbeat response with the same status for every token."""

    def answer(body: Body) -> Body:
        return {
            "results": [
                {"id": token.split("|")[0], "status": status, **more} for token in body["tokens"]
            ]
        }

    return Reply(200, answer)


def moved(status: str, server: str, ttl: float = 60.0) -> Reply:
    """Return a heartbeat response that replaces each token with a new one issued by `server`."""

    def answer(body: Body) -> Body:
        ids = [token.split("|")[0] for token in body["tokens"]]
        return {
            "results": [
                {
                    "id": i,
                    "status": status,
                    "ttl": ttl,
                    "token": f"{i}|{server}|2",
                    "server": server,
                }
                for i in ids
            ]
        }

    return Reply(200, answer)


def seat_status(seat: Seat | AsyncSeat) -> tuple[str, bool, bool]:
    return str(seat.state), seat.valid, seat.lost


@pytest.fixture
def authority(tmp_path):
    """A self-signed certificate for 127.0.0.1, and its key, in one file."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test")])
    now = datetime.now(UTC)
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(hours=1))
        .add_extension(addresses, critical=False)
        .sign(key, hashes.SHA256())
    )
    file = tmp_path / "authority.pem"
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file.write_bytes(certificate.public_bytes(Encoding.PEM) + private)
    return file


@pytest.fixture
def tls_pool(authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authority)
    pool = FakePool(1, tls=context)
    yield pool
    pool.close()


def encode(data):
    return urlsafe_b64encode(data).rstrip(b"=").decode()


RETRY_REFUSED = problem(
    400,
    "invalid_request",
    detail="the checkout with this id has already ended: omit `retry` to check out again",
    field="retry",
)


class SigningServer:
    """A scripted server that proves every seat with `code`. Heartbeats may deliver it."""

    def __init__(self):
        self.pool, self.vendor, self._key = FakePool(1), generate(), Ed25519PrivateKey.generate()
        self.pool.ttl = 6.0
        self.server = self.pool.members[0]
        self.pool_key = encode(self._key.public_key().public_bytes_raw())
        self.code, self.swapped_code, self.replaced = "", "", set()
        self.delivers_code = True
        self.units_code, self.paid = "", {"feature": "units", "count": 5}
        self.renewals = {}
        self.server.always[CHECKOUTS] = Reply(201, self.grant)
        self.server.always[HEARTBEATS] = Reply(200, self.renew)

    def make_code(self, **terms):
        return make_code(self.vendor, feature="cad", count=1, pool_key=self.pool_key, **terms)

    def sell_product(self, price, units):
        self.code = self.make_code(paid_with="units", price=5, **price)
        units = {"feature": "units", "count": 9, "pool_key": self.pool_key} | units
        self.units_code = make_code(units.pop("key", self.vendor), **units)

    def sign(self, text):
        return encode(self._key.sign(text))

    def _prove(self, body, ids, asked, code, units=0):
        seats = [(id, "cad", 1, self.pool.ttl) for id in ids]
        codes = [code] * len(ids)
        paid = [(self.units_code, units)]
        text = proof_text(body["nonce"], "alpha", self.pool_key, seats, asked, codes, paid)
        proof = {"pool_key": self.pool_key, "server": "alpha", "signature": self.sign(text)}
        renewals = {old.rpartition(".")[2]: new for old, new in self.renewals.items()}
        return proof | ({"renewals": renewals} if renewals else {})

    def grant(self, body):
        self.replaced.add(body.get("instead_of"))
        granted = self.server.authorization(body) | {"heartbeat": 0.3}
        if not self.code:
            return granted
        proof = self._prove(body, [body["id"]], [(body["id"], "granted")], self.code, units=5)
        if self.units_code:
            granted["paid"], proof["units_code"] = self.paid, self.units_code
        return granted | {"proof": proof | {"code": self.swapped_code or self.code}}

    def renew(self, body):
        (token,) = body["tokens"]
        id = token.split("|")[0]
        if token in self.replaced:
            return {"results": [{"id": id, "status": "lost", "code": "not_found"}]}
        result = {"id": id, "status": "renewed", "ttl": self.pool.ttl}
        if self.delivers_code:
            result["license_code"] = 1
        if self.units_code:
            result["units_license_code"] = 0
        proof = self._prove(body, [id], [(id, "renewed")], self.code if self.delivers_code else "")
        return {
            "results": [result],
            "proof": proof | {"codes": [self.units_code, self.swapped_code or self.code]},
        }

    def wait_for_heartbeats(self, count=2):
        before = len(self.server.calls(HEARTBEATS))
        wait_for(lambda: len(self.server.calls(HEARTBEATS)) >= before + count)
