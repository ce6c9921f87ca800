"""A proof is accepted only for the vendor's code, the pool's key and the current request."""

import subprocess
import sys
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.client import InvalidRequest
from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.licensing.codes import make_code
from licraft.licensing.keys import VendorPrivateKey, generate, public_text, write_keys
from licraft.schema.checkouts import Authorization, FeatureCount, HeartbeatAnswer, HeartbeatResult
from licraft.schema.license_proofs import Proof, proof_text
from licraft.schema.servers import ServerList
from licraft.server.consensus.pool_key import PoolKey
from licraft.util.base64url import decode_base64url

ROOT = Path(__file__).parents[4]
VENDOR = generate()
POOL = PoolKey("5e" * 32)
TODAY = datetime.now(UTC).date()


@dataclass
class Server:
    """A license server's response to a checkout, in which each part can be replaced."""

    key: PoolKey = POOL
    vendor: VendorPrivateKey = VENDOR
    bound_to: str | None = POOL.public
    feature: str = "cad"
    starts: date | None = None
    expires: date | None = None
    signs: Callable[[str, str, int, float], tuple[str, str, int, float]] | None = None

    def code(self) -> str:
        return make_code(
            self.vendor,
            feature=self.feature,
            count=10,
            starts=self.starts,
            expires=self.expires,
            pool_key=self.bound_to,
        )

    def grant(self, nonce: str) -> Authorization:
        seat = ("R1", "cad", 2, 60.0)
        signed = self.signs(*seat) if self.signs else seat
        code = self.code()
        text = proof_text(nonce, "alpha", self.key.public, [signed], [("", "granted")], [code])
        proof = Proof(self.key.public, "alpha", self.key.sign(text), code)
        servers = ServerList(1, [])
        return Authorization("R1", "token", "cad", 2, "alpha", 60.0, 20.0, "", servers, proof)


def test_proof_of_the_licensed_pool_is_accepted():
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    nonce = verifier.make_nonce()
    assert verifier.verify_checkout(nonce, Server().grant(nonce)) is None


@pytest.mark.parametrize("asked", [None, [("", "granted")]], ids=["format 1", "format 2"])
def test_proof_that_does_not_cover_the_license_code_is_refused(asked):
    granted = Server().grant("n")
    text = proof_text("n", "alpha", POOL.public, [("R1", "cad", 2, 60.0)], asked)
    granted.proof.signature = POOL.sign(text)
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    assert "not signed by the licensed pool's key" in verifier.verify_checkout("n", granted)


@pytest.mark.parametrize(
    ("server", "why"),
    [
        (Server(key=PoolKey("77" * 32)), "not bound to this pool's key"),
        (Server(key=PoolKey("77" * 32), bound_to=None), "not bound to this pool's key"),
        (Server(bound_to=None), "not bound to this pool's key"),
        (Server(vendor=generate()), "not signed by the vendor"),
        (
            Server(key=PoolKey("77" * 32), vendor=generate(), bound_to=PoolKey("77" * 32).public),
            "not signed by the vendor",
        ),
        (Server(feature="cam"), "is for 'cam'"),
        (Server(expires=TODAY - timedelta(days=3)), "expired on"),
        (Server(starts=TODAY + timedelta(days=3)), "starts on"),
        (Server(signs=lambda i, f, c, t: ("R2", f, c, t)), "not signed by the licensed pool's key"),
        (
            Server(signs=lambda i, f, c, t: (i, "cam", c, t)),
            "not signed by the licensed pool's key",
        ),
        (Server(signs=lambda i, f, c, t: (i, f, 1, t)), "not signed by the licensed pool's key"),
        (Server(signs=lambda i, f, c, t: (i, f, c, 6.0)), "not signed by the licensed pool's key"),
    ],
)
def test_any_other_proof_is_rejected(server, why):
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    nonce = verifier.make_nonce()
    fault = verifier.verify_checkout(nonce, server.grant(nonce))
    assert fault is not None
    assert why in fault


@pytest.mark.parametrize("server", [Server(expires=TODAY), Server(starts=TODAY)])
def test_a_clock_that_is_a_day_off_does_no_harm(server):
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    for off in (-1, 0, 1):
        day = TODAY + timedelta(days=off)
        assert verifier.verify_checkout("n", server.grant("n"), day) is None


@pytest.mark.parametrize("today", [date.min, TODAY, date.max])
def test_codes_with_extreme_dates_are_valid_on_any_day(today):
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    ever = Server(starts=date.min, expires=date.max)
    assert verifier.verify_checkout("n", ever.grant("n"), today) is None
    ended, not_begun = Server(expires=date.min), Server(starts=date.max)
    assert (verifier.verify_checkout("n", ended.grant("n"), today) is None) == (today == date.min)
    assert (verifier.verify_checkout("n", not_begun.grant("n"), today) is None) == (
        today == date.max
    )


def test_an_old_proof_is_refused_for_a_new_request():
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    old, new = verifier.make_nonce(), verifier.make_nonce()
    assert old != new
    answer = Server().grant(old)
    assert verifier.verify_checkout(old, answer) is None
    assert verifier.verify_checkout(new, answer) is not None


def test_no_proof_is_refused_and_says_what_to_do():
    answer = Server().grant("n")
    answer.proof = None
    assert "licraft license request" in (
        LicenseProofVerifier(public_text(VENDOR.public)).verify_checkout("n", answer) or ""
    )


# One for all examples: a code's random id must not change what is drawn.
GRANTED = Server().grant("n")


@given(st.sampled_from(["pool_key", "server", "signature", "code"]), st.data())
def test_a_proof_altered_anywhere_is_refused(part, data):
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    answer = deepcopy(GRANTED)
    assert isinstance(answer.proof, Proof)
    text = getattr(answer.proof, part)
    at = data.draw(st.integers(0, len(text) - 1))
    new = data.draw(st.characters(codec="utf-8", exclude_characters=text[at]))
    altered = text[:at] + new + text[at + 1 :]
    if part in ("pool_key", "signature") and _same_bytes(text, altered):
        return  # The last character of base64 has bits that mean nothing.
    if part == "code" and _same_bytes(text.rpartition(".")[2], altered.rpartition(".")[2]):
        return
    setattr(answer.proof, part, altered)
    assert verifier.verify_checkout("n", answer) is not None


def _same_bytes(text: str, other: str) -> bool:
    try:
        return decode_base64url(text) == decode_base64url(other)
    except ValueError:
        return False


# Heartbeats


def renewed(
    nonce: str, *results: HeartbeatResult, key: PoolKey = POOL, seats: int = 2
) -> HeartbeatAnswer:
    """Return a heartbeat response with a proof over the results that have a ttl."""
    told = [(r.id, "cad", seats, r.ttl) for r in results if r.ttl is not None]
    asked = [("R0" if r.status == "converted" else r.id, r.status) for r in results if r.ttl]
    text = proof_text(nonce, "beta", key.public, told, asked, [""] * len(told))
    return HeartbeatAnswer(list(results), proof=Proof(key.public, "beta", key.sign(text)))


GOOD = HeartbeatResult("R1", "renewed", 60.0)
MOVED = HeartbeatResult("R2", "converted", 60.0, token="t", server="beta")
LOST = HeartbeatResult("R3", "lost", code="removed")
SEATS = [("R1", "cad", 2), ("R0", "cad", 2), ("R3", "cad", 2)]


@pytest.fixture(name="verifier")
def verifier_fixture():
    """A verifier that has accepted the pool's proof at a checkout."""
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    assert verifier.verify_checkout("n", Server().grant("n")) is None
    return verifier


def test_renewal_by_the_granting_pool_is_accepted(verifier):
    assert verifier.is_valid_renewal("m", renewed("m", GOOD, MOVED, LOST), SEATS)
    assert verifier.is_valid_renewal("m", HeartbeatAnswer([LOST]), SEATS[:1])  # nothing to prove


@pytest.mark.parametrize(
    "answer",
    [
        HeartbeatAnswer([GOOD]),
        renewed("another", GOOD),
        renewed("m", GOOD, seats=3),
        renewed("m", GOOD, key=PoolKey("77" * 32)),
        HeartbeatAnswer([GOOD], proof=renewed("m", MOVED).proof),
        HeartbeatAnswer([GOOD, MOVED], proof=renewed("m", GOOD).proof),
        HeartbeatAnswer([HeartbeatResult("R1", "renewed")], proof=renewed("m").proof),
        HeartbeatAnswer([HeartbeatResult("R1", "renewed", 9e9)], proof=renewed("m", GOOD).proof),
    ],
)
def test_any_other_renewal_is_rejected(verifier, answer):
    assert not verifier.is_valid_renewal("m", answer, SEATS[: len(answer.results)])


def test_a_pool_that_was_never_proved_renews_nothing():
    assert not LicenseProofVerifier(public_text(VENDOR.public)).is_valid_renewal(
        "m", renewed("m", GOOD), SEATS[:1]
    )


# The vendor's key


def test_the_key_may_be_a_path_or_its_text(tmp_path):
    key = write_keys(tmp_path / "keys")
    path = tmp_path / "keys" / "vendor.pub"
    for given_as in (path, str(path), path.read_text()):
        server = Server(vendor=key)
        assert LicenseProofVerifier(given_as).verify_checkout("n", server.grant("n")) is None


@pytest.mark.parametrize("kind", ["missing", "private", "garbage", "binary", "other"])
def test_invalid_vendor_public_key_is_refused(tmp_path, kind):
    write_keys(tmp_path / "keys")
    path = tmp_path / "given"
    texts = {
        "private": (tmp_path / "keys" / "vendor.key").read_bytes(),
        "garbage": b"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n",
        "binary": b"\xff\x00",
        "other": b"hello",
    }
    if kind in texts:
        path.write_bytes(texts[kind])
    with pytest.raises(InvalidRequest, match="vendor_key"):
        LicenseProofVerifier(path)


def test_client_without_proofs_does_not_import_cryptography():
    program = (
        "import sys\n"
        "from licraft.client import Client\n"
        "client = Client(['http://127.0.0.1:9'])\n"
        "client.start()\n"
        "client.close()\n"
        "print('cryptography' in sys.modules)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stdout == "False\n"


def test_keys_of_pools_are_base64url_of_32_bytes():
    assert len(POOL.public) == 43
    assert PoolKey("5e" * 32).public == POOL.public
    assert PoolKey("5f" * 32).public != POOL.public


def grant_product(price, units):
    bound = {"pool_key": POOL.public}
    code = make_code(VENDOR, feature="cad", paid_with="units", price=5, **bound, **price)
    units = {"feature": "units", "count": 10, **bound, **units}
    units_code = make_code(units.pop("key", VENDOR), **units)
    rows = [("R1", "cad", 2, 60.0)], [("", "granted")], [code], [(units_code, 10)]
    signature = POOL.sign(proof_text("n", "alpha", POOL.public, *rows))
    granted = Server().grant("n")
    granted.proof = Proof(POOL.public, "alpha", signature, code, units_code=units_code)
    granted.paid = FeatureCount("units", 10)
    return granted


@pytest.mark.parametrize(
    "units",
    [{"key": generate()}, {"feature": "coins"}, {"pool_key": None}, {"expires": date(2020, 1, 1)}],
)
def test_product_needs_units_that_the_vendor_licensed_to_the_pool(units):
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    assert "for the units that were paid" in verifier.verify_checkout("n", grant_product({}, units))


@pytest.mark.parametrize("order", [1, -1])
def test_product_has_the_stricter_limits_of_its_two_codes(order):
    early = {"expires": TODAY, "grace_days": 30, "max_ttl": 40}
    late = {"expires": TODAY + timedelta(days=10), "grace_days": 0, "max_ttl": 30}
    verifier = LicenseProofVerifier(public_text(VENDOR.public))
    granted = grant_product(*[early, late][::order])
    assert verifier.verify_checkout("n", granted) is None
    assert (granted.ttl, granted.expires) == (30, str(TODAY))
    terms = verifier.terms_of(granted)
    assert [terms.is_grace_over(TODAY + timedelta(days=n)) for n in (11, 12)] == [False, True]
