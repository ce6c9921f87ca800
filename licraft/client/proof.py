"""Check that the server that granted a seat belongs to a pool that the vendor licensed.

The program has the vendor's public key, or several. A proof has three links: the vendor has signed
a license code; the code names a pool's public key; the pool has signed this answer, together with
the nonce and the id of this request. A server that copied the license file lacks the pool's private
key, and an answer that it recorded has another nonce. `licraft.proof_texts` has the signed text.

A program that asks for no proof does not load cryptography.
"""

from __future__ import annotations

import hashlib
import secrets
from base64 import urlsafe_b64decode
from collections.abc import Iterable, Iterator, Sequence
from datetime import date, datetime, timedelta, timezone
from pathlib import Path
from typing import TYPE_CHECKING, Any, Union

import msgspec
from msgspec import UNSET

from licraft.errors import InvalidRequest, TextError
from licraft.proof_texts import Proof, proof_nonce, proof_text
from licraft.wire import Authorization, HeartbeatAnswer

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    from licraft.offline.saved_seats import SavedSeat

NOT_PROVED = "not_proved"
"""The code of a refusal by the client: the server did not prove that its pool is licensed."""

VendorKey = Union[str, Path, Sequence[Union[str, Path]], None]
"""A vendor's public key: the path of its `vendor.pub`, or its text; None asks for no proof.

A vendor that replaces its key gives both, as a list or in one text.
"""

_PEM = "PUBLIC KEY-----"
_END = "-----END PUBLIC KEY-----\n"
_MAX_KEYS = 5
"""A nonce has room for the fingerprints of so many."""
_MAX_KEY_BYTES = 16 * 1024
_REMEMBERED = 64
_RENEWED = ("renewed", "adopted", "converted")
# Days begin at different moments around the world, and clocks of machines are off.
_TOLERANCE = timedelta(days=1)


class _Payload(msgspec.Struct):
    """The fields of a license code that a proof needs."""

    feature: str
    pool_key: str | None = None
    starts: date | None = None
    expires: date | None = None
    version: str | None = None
    options: dict[str, str] = {}

    @property
    def shares(self) -> bool:
        """Whether several programs may use one seat: then it has the id of the first one's."""
        return bool(self.options.get("share"))

    def tell(self, granted: Authorization, day: date) -> None:
        """Replace the license terms in an answer with the terms that the vendor has signed."""
        # These two say which seats there are, and nothing to programs.
        ours = ("replaces", "overdraft") if "replaces" in self.options else ()
        granted.version = self.version
        granted.options = {name: text for name, text in self.options.items() if name not in ours}
        granted.expires = str(self.expires) if self.expires else UNSET
        granted.expires_in_days = (self.expires - day).days if self.expires else UNSET


class _Site(msgspec.Struct):
    """A link between the pool's key and the one that signed: see `proof_text`."""

    key: str
    features: list[str] | None = None
    expires: date | None = None


class _Fault(Exception):
    """The reason why a proof is refused."""


class Verifier:
    """Checks the proofs of one pool's servers, with the public keys of a vendor alone."""

    def __init__(self, vendor_key: str | Path | Sequence[str | Path]) -> None:
        """Read the vendor's public keys; raises InvalidRequest if one cannot be used."""
        given = [vendor_key] if isinstance(vendor_key, (str, Path)) else list(vendor_key)
        self._vendors = {name: key for one in given for name, key in _vendors(one)}
        if not 1 <= len(self._vendors) <= _MAX_KEYS:
            found = f"vendor_key: expected 1 to {_MAX_KEYS} keys, found {len(self._vendors)}"
            raise InvalidRequest(found, "invalid_request")
        self._codes: dict[str, _Payload] = {}
        self._pools: dict[str, Ed25519PublicKey] = {}
        self._unanswered: dict[str, str] = {}

    def nonce(self, request: str = "") -> str:
        """128 random bits for a request: a recorded answer to an older request has others.

        A server proves a repeated request for its first nonce only. So a `request` with a name has
        the same one until it is `answered`.
        """
        nonce = self._unanswered.get(request) if request else None
        if nonce is None:
            nonce = proof_nonce(secrets.token_urlsafe(16), self._vendors)
            if request:
                _remember(self._unanswered, request, nonce)
        return nonce

    def answered(self, request: str) -> None:
        """Have the next request with this name get a new nonce."""
        self._unanswered.pop(request, None)

    def fault(
        self,
        nonce: str,
        granted: Authorization,
        today: date | None = None,
        asked: str | None = None,
    ) -> str | None:
        """Why the answer to a checkout is no proof that the pool is licensed; None if it is.

        `asked` is the id of the request.
        """
        proof = granted.proof
        if not proof or proof.code is None:
            return (
                "sent no proof: is the pool's license bound to its key (`licraft license request`)?"
            )
        seat = (granted.id, granted.feature, granted.count, granted.ttl)
        day = datetime.now(timezone.utc).date() if today is None else today
        try:
            code = self._licensed(proof.code, granted.feature, proof.pool_key, day)
            key = self._pools.get(proof.pool_key) or _key(proof.pool_key)
            first = _signed(key, proof, nonce, [seat], [(asked or "", "granted")], day)
            if first and asked and not (code.shares or _is_for(granted.id, asked)):
                raise _Fault("its answer is for another request")
        except _Fault as fault:
            return f"proved nothing: {fault}"
        _remember(self._pools, proof.pool_key, key)
        code.tell(granted, day)
        return None

    def offline_fault(self, saved: SavedSeat, granted: Authorization | None = None) -> str | None:
        """The same for seats that are used offline: their ticket has all that proves them."""
        from licraft.offline.ticket import opened

        if not saved.signed or not saved.ticket.code:
            return "has no proof of its license: take it along again, by the long answer (--proof)"
        now = datetime.now(timezone.utc)
        try:
            ticket, signed, signature = opened(saved.signed)
            code = self._licensed(ticket.code, ticket.feature, ticket.pool_key, now.date())
            _verify(
                _key(ticket.pool_key), signature, signed, "it is not by the licensed pool's key"
            )
            if ticket != saved.ticket:
                raise _Fault("its file was changed")
            if now.timestamp() > ticket.until + _TOLERANCE.total_seconds():
                raise _Fault("its time is over")
        except (_Fault, TextError) as fault:
            return f"proves nothing: {fault}"
        if granted is not None:
            code.tell(granted, now.date())
        return None

    def renews(
        self,
        nonce: str | msgspec.UnsetType | None,
        answer: HeartbeatAnswer,
        seats: Sequence[tuple[str, str, int]],
    ) -> bool:
        """Whether a pool that has proved its license signed this answer to a heartbeat.

        `seats` are the (id, feature, count) of each checkout in the request, in its order.
        """
        if len(answer.results) != len(seats):
            return False
        renewed = [
            (before, result, feature, count)
            for result, (before, feature, count) in zip(answer.results, seats)
            if result.status in _RENEWED
        ]
        if not renewed:
            return True
        proof = answer.proof
        key = self._pools.get(proof.pool_key) if proof is not None else None
        told = [
            (result.id, feature, count, result.ttl)
            for _, result, feature, count in renewed
            if result.ttl is not None
        ]
        if proof is None or key is None or not isinstance(nonce, str) or len(told) < len(renewed):
            return False
        asked = [(before, result.status) for before, result, _, _ in renewed]
        try:
            _signed(key, proof, nonce, told, asked, datetime.now(timezone.utc).date())
        except _Fault:
            return False
        return True

    def _licensed(self, text: str, feature: str, pool_key: str, day: date) -> _Payload:
        """The license code of a feature, if it binds it to this pool and counts on this day."""
        code = self._code(text)
        if code.feature != feature:
            raise _Fault(f"its license code is for {code.feature[:64]!r}")
        if code.pool_key is None or code.pool_key != pool_key:
            raise _Fault("its license code is bound to no key or to another pool's")
        # Compare differences: a day more than `date.max` would raise OverflowError.
        if code.expires is not None and day - code.expires > _TOLERANCE:
            raise _Fault(f"its license code expired on {code.expires}")
        if code.starts is not None and code.starts - day > _TOLERANCE:
            raise _Fault(f"its license code starts on {code.starts}")
        return code

    def _code(self, code: str) -> _Payload:
        """The fields of a code that the vendor signed; remembered, for every grant has one."""
        known = self._codes.get(code)
        if known is not None:
            return known
        signed, _, signature = code.rpartition(".")
        if not any(_fits(key, signature, signed.encode()) for key in self._vendors.values()):
            raise _Fault("its license code is not by the vendor")
        try:
            payload = msgspec.json.decode(_bytes(signed.partition(".")[2]), type=_Payload)
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise _Fault("its license code cannot be read") from None
        _remember(self._codes, code, payload)
        return payload


def _remember(known: dict[str, Any], name: str, value: object) -> None:
    """Add to `known`, and forget its oldest entry when there are too many."""
    known.pop(name, None)
    known[name] = value
    if len(known) > _REMEMBERED:
        del known[next(iter(known))]


def _vendors(vendor_key: str | Path) -> Iterator[tuple[str, Ed25519PublicKey]]:
    """The public keys in a text or a file, with their fingerprints."""
    try:
        from cryptography.exceptions import UnsupportedAlgorithm
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
        from cryptography.hazmat.primitives.serialization import load_pem_public_key
    except ImportError:
        text = "vendor_key: needs cryptography: pip install 'licraft-client[proof]'"
        raise InvalidRequest(text, "invalid_request") from None

    from licraft.texts import pem, read_pem

    named = "vendor_key"
    if isinstance(vendor_key, str) and _PEM in vendor_key:
        text = pem(vendor_key)
    else:
        named = f"vendor_key {vendor_key}"
        try:
            text = read_pem(Path(vendor_key), _MAX_KEY_BYTES)
        except (TextError, ValueError) as error:
            raise InvalidRequest(f"vendor_key {error}", "invalid_request") from None
    for block in text.split(_END)[:-1] or [text]:
        try:
            key = load_pem_public_key((block + _END).encode())
        except (ValueError, UnsupportedAlgorithm):
            key = None
        if not isinstance(key, Ed25519PublicKey):
            fault = f"{named}: not a vendor's public key (vendor.pub)"
            raise InvalidRequest(fault, "invalid_request")
        yield hashlib.sha256(key.public_bytes_raw()).hexdigest()[:16], key


def _signed(
    key: Ed25519PublicKey,
    proof: Proof,
    nonce: str,
    seats: Sequence[tuple[str, str, int, float]],
    asked: Sequence[tuple[str, str]],
    day: date,
) -> bool:
    """Check the signature of a proof; returns whether it is of the first form.

    That is by a server of the first releases: others sign a nonce by `proof_nonce` in the second.
    """
    if proof.site is not None:
        key = _site(key, proof.site, {feature for _, feature, _, _ in seats}, day)
    text = proof_text(nonce, proof.server, proof.pool_key, seats, asked)
    if _fits(key, proof.signature, text):
        return False
    text = proof_text(nonce, proof.server, proof.pool_key, seats)
    _verify(key, proof.signature, text, "its proof is not by the licensed pool's key")
    return True


def _site(pool: Ed25519PublicKey, link: str, features: set[str], day: date) -> Ed25519PublicKey:
    """The key of a site's own server, if the pool lets it grant these features."""
    signed, _, signature = link.rpartition(".")
    _verify(pool, signature, signed.encode(), "its site is not by the licensed pool's key")
    kind, _, content = signed.partition(".")
    try:
        site = msgspec.json.decode(_bytes(content), type=_Site)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise _Fault("its site cannot be read") from None
    if kind != "SITE1" or (site.features is not None and not features.issubset(site.features)):
        raise _Fault("its site may not grant this")
    if site.expires is not None and day - site.expires > _TOLERANCE:
        raise _Fault(f"its site might grant until {site.expires}")
    return _key(site.key)


def _is_for(id: str, asked: str) -> bool:
    """Whether servers of the first releases give a checkout this id for the one of its request.

    A number follows it where several features were asked for, and a booking's name comes before it.
    """
    own = id.partition("@")[2].partition(".")[2] or id
    return own == asked or own.startswith((f"{asked}.", f"{asked}+"))


def _key(text: str) -> Ed25519PublicKey:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        return Ed25519PublicKey.from_public_bytes(_bytes(text))
    except ValueError:
        raise _Fault("its pool key is no key") from None


def _verify(key: Ed25519PublicKey, signature: str, message: bytes, fault: str) -> None:
    if not _fits(key, signature, message):
        raise _Fault(fault)


def _fits(key: Ed25519PublicKey, signature: str, message: bytes) -> bool:
    """Whether a signature is by a key."""
    from cryptography.exceptions import InvalidSignature

    try:
        key.verify(_bytes(signature), message)
    except InvalidSignature:
        return False
    return True


def _bytes(text: str) -> bytes:
    """Decode unpadded base64url."""
    try:
        return urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except ValueError:
        raise _Fault("what it sent is no base64url") from None


def held(seats: Iterable[Any]) -> list[tuple[str, str, int]]:
    """The (id, feature, count) of each checkout, in their order."""
    return [(seat.id, seat.feature, seat.count) for seat in seats]
