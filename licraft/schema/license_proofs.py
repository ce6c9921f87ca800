"""The format of license proofs: the signed message and the nonce that requests it.

A license proof is a signature with which an application verifies that the pool has a license from
the application's vendor. `docs/sell/proofs.rst` explains proofs, and `licraft.client.proofs.proof`
verifies them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import Any

from msgspec import Struct
from msgspec.json import encode
from msgspec.structs import astuple

DEFAULT_GRACE_DAYS = 7
"""For how many days after a license code's last day a client keeps a seat that has a proof."""
MAX_TRUSTED_KEYS = 5
"""The number of key fingerprints that fit into a nonce."""


class Proof(Struct, omit_defaults=True):
    """Proof that the responding server belongs to the pool with the public key `pool_key`.

    A response includes a proof only if the request had a `nonce`.
    """

    pool_key: str
    """The pool's Ed25519 public key, in base64url."""
    server: str
    """The responding server."""
    signature: str
    """The Ed25519 signature of the pool, or of the `site`, over the nonce, the server, the pool key
    and the granted seats, in base64url.
    """
    code: str | None = None
    """In a checkout response: the license code that the vendor issued for `pool_key`, in base64url.
    For a product, it is the price code.
    """
    site: str | None = None
    """Only at a site: the parent pool's certificate for the site's key."""
    codes: list[str] | None = None
    """The license codes that the results of a heartbeat refer to."""
    units_code: str | None = None
    """The license code of the units that were paid for a product."""
    renewals: dict[str, str] | None = None
    """The last installed renewal of each license code, by the code's signature. It only changes the
    last day that applications show, so the pool does not sign it.
    """


class ProvedSeats(Struct, array_like=True, frozen=True, gc=False):
    """One checkout as version 3 of the signed message lists it. See `proof_text`."""

    asked: str
    status: str
    id: str
    feature: str
    count: int
    ttl_ms: int
    code_signature: str


class ProvedProduct(ProvedSeats, frozen=True, gc=False):
    """A checkout of a product, as version 4 of the signed message lists it."""

    units_code_signature: str
    units: int


def add_payment(seats: ProvedSeats, units_code_signature: str, units: int) -> ProvedProduct:
    """Return the entry of a product's seats with what was paid for them."""
    values: tuple[Any, ...] = (*astuple(seats), units_code_signature, units)
    return ProvedProduct(*values)


def encode_signed_message(
    version: int, nonce: str, server: str, pool_key: str, seats: Sequence[ProvedSeats]
) -> bytes:
    """Encode the message that `proof_text` describes, in the given version of its format."""
    if version == 4 and ProvedProduct in map(type, seats):
        return encode(("licraft proof 4", nonce, server, pool_key, seats))
    if version >= 3:
        return encode(("licraft proof 3", nonce, server, pool_key, seats))
    rows = [astuple(each)[2 if version == 1 else 0 : -1] for each in seats]
    return encode((f"licraft proof {version}", nonce, server, pool_key, rows))


def proof_text(
    nonce: str,
    server: str,
    pool_key: str,
    seats: Iterable[tuple[str, str, int, float]],
    asked: Iterable[tuple[str, str]] | None = None,
    codes: Iterable[str] | None = None,
    payments: Iterable[tuple[str, int]] = (),
) -> bytes:
    """Build the message that a pool signs. `seats` lists (id, feature, count, ttl in seconds).

    The message is a JSON array. The TTL is written in whole milliseconds, so that the client and
    the server produce identical bytes.

        ["licraft proof 3", NONCE, SERVER, POOL_KEY,
         [[ASKED, STATUS, ID, FEATURE, COUNT, TTL, CODE], ...]]

    `codes` supplies each seat's license code, or "" if the response has none for the seat. CODE is
    the code's signature, the text after its last dot. Version 2 is the same without CODE.

    `payments` supplies the license code of each seat's units, or "" if the response has none, and
    the number of units in `paid`, which is 0 for a heartbeat. A seat with such a code has two more
    values after CODE: that code's signature, and the number. A message that lists such a seat
    begins with "licraft proof 4".

    `asked` supplies ASKED and STATUS for each seat. For a checkout, ASKED is the `id` of the
    request and STATUS is `granted`. For a heartbeat, ASKED is the checkout's previous ID and STATUS
    is the status of its result. If `asked` is omitted, the message has the format of the first
    releases:

        ["licraft proof 1", NONCE, SERVER, POOL_KEY, [[ID, FEATURE, COUNT, TTL], ...]]

    A server signs the newest version that the nonce shows the client to support (see
    `build_proof_nonce`).

    A site signs with its own key, which adds a link to the key chain. POOL_KEY is still the parent
    pool's key. In that case `Proof.site` is `SITE1.CONTENT.SIGNATURE`, where the pool's key has
    signed everything before the last dot. CONTENT is base64url-encoded JSON with these fields:

        key       the public key of a site's own server, which signs in place of the pool's key
        features  the features that this server may grant; omitted for all features
        expires   the last day on which it may grant them, as 2026-12-31; omitted for no expiry
    """
    version = 1 if asked is None else 2 if codes is None else 4
    rows = zip(
        seats,
        repeat(("", "")) if asked is None else asked,
        repeat("") if codes is None else codes,
        strict=False,
    )
    proved = [
        ProvedSeats(*about, id, feature, count, round(ttl * 1000), code.rpartition(".")[2])
        for (id, feature, count, ttl), about, code in rows
    ]
    for index, (code, units) in enumerate(payments):
        if code:
            proved[index] = add_payment(proved[index], code.rpartition(".")[2], units)
    return encode_signed_message(version, nonce, server, pool_key, proved)


def build_proof_nonce(random: str, vendors: Iterable[str]) -> str:
    """Build a nonce that requests a license proof for one of the given vendor keys.

    The keys are identified by their fingerprints. The format is `4.RANDOM.FINGERPRINT,FINGERPRINT`.
    Servers of the first releases treat it as an opaque nonce.
    """
    return f"4.{random}.{','.join(vendors)}"


def proof_version(nonce: str) -> int:
    """Return the newest version of the signed message that the sender of `nonce` can verify."""
    version, _, rest = nonce.partition(".")
    if not version.isdecimal() or "." not in rest:
        return 1
    return 2 if version == "2" else 3 if int(version) <= 3 else 4


def parse_vendor_fingerprints(nonce: str) -> tuple[str, ...]:
    """Return the vendor key fingerprints that a client put in its license proof nonce.

    Nonces from the first licraft releases have none. The start of the hash of each canceled code
    that the client has met follows them, as in `refusal_list`.

    Extra parts are ignored, because later releases may add some.
    """
    parts = nonce.split(".")
    return tuple(parts[2].split(",")) if len(parts) > 2 and parts[0].isdecimal() else ()
