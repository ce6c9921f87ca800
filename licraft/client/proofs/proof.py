"""Verification that a seat was granted by a pool that the vendor licensed.

The application embeds one or more of the vendor's public keys. A proof is a chain of three links:
the vendor signed a license code; the code names the pool's public key; and the pool signed this
response together with the request's nonce and ID. A server with a copied license file does not have
the pool's private key, and a replayed response has the wrong nonce.
`licraft.schema.license_proofs.proof_text` defines the signed message.

The cryptography package is imported only if the application asks for proofs.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date
from functools import lru_cache, partial
from itertools import chain, starmap
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from licraft.client.proofs.license_terms import (
    ANY_TERMS,
    TOLERANCE,
    LicenseTerms,
    RequiredTerms,
    utc_now,
)
from licraft.errors import InvalidRequest, TextError
from licraft.schema.checkouts import Authorization, HeartbeatAnswer, HeartbeatResult
from licraft.schema.license_proofs import MAX_TRUSTED_KEYS, Proof, build_proof_nonce, proof_text
from licraft.schema.refusal_list import MAX_KEY_FILE_BYTES, SKIP_DIGITS, hash_code, parse_refusals
from licraft.util.base64url import decode_base64url
from licraft.util.value_parsing import format_duration

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    from licraft.offline.saved_seats import SavedSeat
    from licraft.offline.ticket import Ticket

NOT_PROVED = "not_proved"
"""The error code for a grant that the client rejects because it has no valid license proof."""

VendorKey = str | Path | Sequence[str | Path] | None
"""The vendor's public key, as the path of `vendor.pub` or as PEM text. None disables proofs.

During key rotation, pass both keys, as a list or concatenated in one string.
"""

_PEM_MARKER = "PUBLIC KEY-----"
_PEM_END_LINE = "-----END PUBLIC KEY-----\n"
_MAX_NONCE_CHARS = 128
_WHOM_TO_ASK = "ask your license administrator or the vendor for a current license"
_MAX_CACHE_ENTRIES = 64
_RENEWED_STATUSES = ("renewed", "adopted", "converted")


class _SiteDelegation(msgspec.Struct):
    """A statement, signed by the pool, that lets a site's own server sign license proofs.

    The permission may be limited to `features`, and may expire.
    `licraft.schema.license_proofs.proof_text` describes the format.
    """

    key: str
    features: list[str] | None = None
    expires: date | None = None


class _InvalidProof(Exception):
    """A server's proof that the vendor licensed its pool is invalid. The message says why."""


class LicenseProofVerifier:
    """Verifies the license proofs of a pool's servers, trusting only the vendor's public keys."""

    def __init__(self, vendor_key: str | Path | Sequence[str | Path]) -> None:
        """Load the vendor's public keys. Raises InvalidRequest if any key is invalid."""
        given = [vendor_key] if isinstance(vendor_key, (str, Path)) else list(vendor_key)
        files = dict(map(_read_key_text, given))
        self._vendor_keys = dict(chain.from_iterable(starmap(_load_vendor_keys, files.items())))
        try:
            self.refusals = parse_refusals("\n".join(files))
            """The last valid day of each canceled code and leaked pool key, by its hash."""
        except ValueError as error:
            raise InvalidRequest(f"vendor_key: {error}", "invalid_request") from None
        self._skipped_codes = ""  # The end of each nonce. It only grows, so that retries end.
        if not 1 <= len(self._vendor_keys) <= MAX_TRUSTED_KEYS:
            found = (
                f"vendor_key: expected 1 to {MAX_TRUSTED_KEYS} keys, found {len(self._vendor_keys)}"
            )
            raise InvalidRequest(found, "invalid_request")
        self._verified_codes: dict[str, LicenseTerms] = {}
        self._verified_pool_keys: dict[str, Ed25519PublicKey] = {}
        self._pending_nonces: dict[str, str] = {}
        # Local licenses are checked in other threads, for which `lru_cache` is safe.
        self.find_signer = lru_cache(_MAX_CACHE_ENTRIES)(partial(_find_signer, self._vendor_keys))
        """Returns the fingerprint of the vendor key that signed a license code, or None."""

    def has_key(self, fingerprint: str) -> bool:
        """Return whether one of the vendor's keys has this fingerprint."""
        return fingerprint in self._vendor_keys

    def make_nonce(self, request: str = "") -> str:
        """Return a nonce with 128 random bits, which prevents the replay of older responses.

        Calls with the same nonempty `request` return the same nonce until `discard_nonce` is
        called. A retried checkout request needs this, because the server signs only the nonce that
        it received first.
        """
        nonce = self._pending_nonces.get(request) if request else None
        if nonce is None:
            nonce = build_proof_nonce(secrets.token_urlsafe(16), self._vendor_keys)
            nonce += self._skipped_codes
            if request:
                _store_in_cache(self._pending_nonces, request, nonce)
        return nonce

    def discard_nonce(self, request: str) -> None:
        """Forget the nonce stored under the key `request`, so that the next one is new."""
        self._pending_nonces.pop(request, None)

    def skips_more_than(self, nonce: str) -> bool:
        """Return whether a new nonce would ask to skip a canceled code that `nonce` does not."""
        return not nonce.endswith(self._skipped_codes)

    def _skip_if_canceled(self, code: str, day: date) -> None:
        """Ask servers from now on to prove other codes than this one, if the nonce has room."""
        name = hash_code(code)
        item = f",{name[:SKIP_DIGITS]}"
        is_new = self.refusals.get(name, date.max) < day and item not in self._skipped_codes
        if is_new and len(self.make_nonce() + item) <= _MAX_NONCE_CHARS:
            self._skipped_codes += item

    def verify_checkout(
        self,
        nonce: str,
        granted: Authorization,
        today: date | None = None,
        request_id: str | None = None,
        required: RequiredTerms = ANY_TERMS,
    ) -> str | None:
        """Verify that a checkout response comes from a pool that the vendor licensed.

        Return the reason for failure, or None if the proof is valid. `request_id` is the ID of the
        checkout request. On success, `granted` has the terms that the vendor signed.
        """
        proof = granted.proof
        if not proof or proof.code is None:
            bound = (
                "is the pool's license bound to its key (`licraft license request`) and signed "
                "with this application's vendor key"
            )
            asked = [f"version {required.version}"] if required.version else []
            if terms := ", ".join([*asked, *required.options]):
                return f"sent no proof: {bound}, and does the vendor's code cover {terms}?"
            return f"sent no proof: {bound}?"
        seat = (granted.id, granted.feature, granted.count, granted.ttl)
        day = utc_now().date() if today is None else today
        try:
            code = self._verify_shown_code(proof, proof.code, granted.feature, day, required)
            key = self._verified_pool_keys.get(proof.pool_key) or _decode_public_key(proof.pool_key)
            about = (request_id or "", "granted")
            paid = granted.paid
            payment = (proof.units_code or "", paid.count if paid else 0)
            _verify_proof_signature(
                key, proof, nonce, [seat], [about], [proof.code], [payment], day
            )
            if (paid.feature if paid else None) != code.paid_with:
                raise _InvalidProof("its payment does not match its license code")
            code = self._verify_units(proof, code, proof.units_code, day)
        except _InvalidProof as error:
            return f"sent an invalid proof: {error}"
        _store_in_cache(self._verified_pool_keys, proof.pool_key, key)
        code.apply_to(granted, day)
        if code.max_ttl is not None:
            granted.ttl = code.clamp_ttl(granted.ttl)
            granted.heartbeat = min(granted.heartbeat, granted.ttl / 3)
        return None

    def terms_of(self, granted: Authorization) -> LicenseTerms:
        """Return the signed terms of a checkout that `verify_checkout` has accepted."""
        assert granted.proof
        terms = self._verify_license_code_signature(granted.proof.code or "")
        if units := granted.proof.units_code:
            terms = terms.limited_by(self._verify_license_code_signature(units))
        return terms.with_last_day(date.fromisoformat(granted.expires) if granted.expires else None)

    def verify_offline_seat(
        self,
        saved: SavedSeat,
        granted: Authorization | None = None,
        required: RequiredTerms = ANY_TERMS,
    ) -> str | None:
        """Verify the signed ticket of an offline checkout.

        Return the reason for failure, or None if the ticket is valid.
        """
        from licraft.offline.proof_dates import find_current_code
        from licraft.offline.ticket import parse_ticket, read_period

        if not saved.signed or not saved.ticket.code:
            return (
                "has no license proof: either no seat of the vendor's bound codes was free for "
                "offline use, or it was checked out with a short response instead of a long one "
                "(--proof)"
            )
        now = utc_now()
        try:
            ticket, signed, signature = parse_ticket(saved.signed)
            text = find_current_code(saved.signed, now.date())
            code = self._verify_license(text, ticket.feature, ticket.pool_key, now.date(), required)
            _require_valid_signature(
                _decode_public_key(ticket.pool_key),
                signature,
                signed,
                "it is not signed by the licensed pool's key",
            )
            if ticket != saved.ticket:
                raise _InvalidProof("its file was changed")
            _verify_offline_period(ticket, code, now.timestamp())
        except (_InvalidProof, TextError) as error:
            return f"has an invalid proof: {error}"
        if granted is not None:
            if ticket.is_activation:
                code = code.with_last_day(read_period(saved.signed).last_day)
            code.apply_to(granted, now.date())
        return None

    def is_valid_renewal(
        self,
        nonce: str | msgspec.UnsetType | None,
        response: HeartbeatAnswer,
        seats: Sequence[tuple[str, str, int]],
    ) -> bool:
        """Return whether a heartbeat response is signed by a pool with a verified license.

        `seats` lists the (id, feature, count) of each checkout, in request order.
        """
        if len(response.results) != len(seats):
            return False
        renewed = [
            (before, result, feature, count)
            for result, (before, feature, count) in zip(response.results, seats, strict=False)
            if result.status in _RENEWED_STATUSES
        ]
        if not renewed:
            return True
        proof = response.proof
        key = self._verified_pool_keys.get(proof.pool_key) if proof is not None else None
        told = [
            (result.id, feature, count, result.ttl)
            for _, result, feature, count in renewed
            if result.ttl is not None
        ]
        if proof is None or key is None or not isinstance(nonce, str) or len(told) < len(renewed):
            return False
        asked = [(before, result.status) for before, result, _, _ in renewed]
        codes = [_delivered_code(proof, result.license_code) for _, result, _, _ in renewed]
        payments = [
            (_delivered_code(proof, renewal.units_license_code), 0) for _, renewal, _, _ in renewed
        ]
        try:
            _verify_proof_signature(
                key, proof, nonce, told, asked, codes, payments, utc_now().date()
            )
        except _InvalidProof:
            return False
        return True

    def delivered_terms(
        self,
        response: HeartbeatAnswer,
        result: HeartbeatResult,
        feature: str,
        required: RequiredTerms,
    ) -> LicenseTerms | None:
        """Return the terms of the code that a heartbeat delivered for a renewed checkout.

        Return None if there is no code, or if it would not be accepted at a checkout.
        `is_valid_renewal` must have accepted `response`.
        """
        proof = response.proof
        if proof is None or not (code := _delivered_code(proof, result.license_code)):
            return None
        day = utc_now().date()
        try:
            terms = self._verify_shown_code(proof, code, feature, day, required)
            units = _delivered_code(proof, result.units_license_code)
            return self._verify_units(proof, terms, units, day)
        except _InvalidProof:
            return None

    def _verify_units(
        self, proof: Proof, price: LicenseTerms, text: str | None, day: date
    ) -> LicenseTerms:
        """Check the code of a product's units, if there is one, and return the combined terms."""
        if not text:
            return price
        feature = price.paid_with or ""
        try:
            return price.limited_by(self._verify_shown_code(proof, text, feature, day, ANY_TERMS))
        except _InvalidProof as error:
            raise _InvalidProof(f"for the units that were paid, {error}") from None

    def _verify_shown_code(
        self, proof: Proof, text: str, feature: str, day: date, required: RequiredTerms
    ) -> LicenseTerms:
        """Verify a code in a proof. Its renewal counts if that would permit the checkout too."""
        if self._verify_license_code_signature(text).refusal:
            self._skip_if_canceled(text, day)
        code = self._verify_license(text, feature, proof.pool_key, day, required)
        renewal = proof.renewals.get(text.rpartition(".")[2]) if proof.renewals else None
        if renewal and code.expires:
            with suppress(_InvalidProof):
                last_day = self._verify_license_code_signature(renewal).expires
                if (end := last_day or date.max) > code.expires:
                    self._verify_license(renewal, feature, proof.pool_key, end, required)
                    return code.with_last_day(last_day)
        return code

    def _verify_license(
        self, text: str, feature: str, pool_key: str, day: date, required: RequiredTerms
    ) -> LicenseTerms:
        """Check that a license code permits a checkout from this pool, and return its terms."""
        code = self._verify_license_code_signature(text)
        if code.feature != feature:
            raise _InvalidProof(f"its license code is for {code.feature[:64]!r}")
        if code.is_local:
            raise _InvalidProof("its license code is a node-locked or trial code")
        if code.pool_key is None or code.pool_key != pool_key:
            raise _InvalidProof("its license code is not bound to this pool's key")
        if violation := code.find_violation(required, day):
            advice = f": {_WHOM_TO_ASK}" if violation == code.refusal else ""
            raise _InvalidProof(f"its license code {violation}{advice}")
        return code

    def _verify_license_code_signature(self, code: str) -> LicenseTerms:
        """Verify the vendor's signature on a license code and return its terms.

        Results are cached, because every checkout response repeats the license code.
        """
        known = self._verified_codes.get(code)
        if known is not None:
            return known
        if self.find_signer(code) is None:
            raise _InvalidProof("its license code is not signed by the vendor")
        try:
            content = code.rpartition(".")[0].partition(".")[2]
            payload = msgspec.json.decode(_decode_base64url(content), type=LicenseTerms)
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise _InvalidProof("its license code cannot be read") from None
        payload = payload.apply_refusals(code, self.refusals)
        _store_in_cache(self._verified_codes, code, payload)
        return payload


def is_bound_to(code: str, pool_key: str) -> bool:
    """Return whether a license code names this pool key. Its signature is not verified."""
    try:
        content = _decode_base64url(code.split(".")[1])
        return msgspec.json.decode(content, type=LicenseTerms).pool_key == pool_key
    except (IndexError, ValueError, msgspec.DecodeError, _InvalidProof):
        return False


def _find_signer(keys: dict[str, Ed25519PublicKey], code: str) -> str | None:
    signed, _, signature = code.rpartition(".")
    message = signed.encode()
    return next(
        (name for name in keys if _is_valid_signature(keys[name], signature, message)), None
    )


def _store_in_cache(cache: dict[str, Any], name: str, value: object) -> None:
    """Store a value in `cache`, and evict the oldest entry if the cache is full."""
    cache.pop(name, None)
    cache[name] = value
    if len(cache) > _MAX_CACHE_ENTRIES:
        del cache[next(iter(cache))]


def _read_key_text(vendor_key: str | Path) -> tuple[str, str]:
    """Return the text of a string or file with vendor keys, and its name for error messages."""
    from licraft.util.text_input import decode_text, read_bytes

    if isinstance(vendor_key, str) and _PEM_MARKER in vendor_key:
        return vendor_key, "vendor_key"
    try:
        content = read_bytes(Path(vendor_key), MAX_KEY_FILE_BYTES)
        text = decode_text(content, str(vendor_key), MAX_KEY_FILE_BYTES, "replace")
    except (TextError, ValueError) as error:
        raise InvalidRequest(f"vendor_key {error}", "invalid_request") from None
    return text, f"vendor_key {vendor_key}"


def _load_vendor_keys(text: str, named: str) -> Iterator[tuple[str, Ed25519PublicKey]]:
    """Yield the fingerprint and public key of each PEM block in a text."""
    try:
        from cryptography.exceptions import UnsupportedAlgorithm
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
        from cryptography.hazmat.primitives.serialization import load_pem_public_key
    except Exception as error:  # A native library can fail to load with any error.
        raise InvalidRequest(_describe_import_error(error), "invalid_request") from error

    from licraft.util.text_input import extract_pem

    text = extract_pem(text)
    for block in text.split(_PEM_END_LINE)[:-1] or [text]:
        try:
            key = load_pem_public_key((block + _PEM_END_LINE).encode())
        except (ValueError, UnsupportedAlgorithm):
            key = None
        if not isinstance(key, Ed25519PublicKey):
            fault = f"{named}: not a vendor's public key (vendor.pub)"
            raise InvalidRequest(fault, "invalid_request")
        yield hashlib.sha256(key.public_bytes_raw()).hexdigest()[:16], key


def _describe_import_error(error: Exception) -> str:
    """Say why `cryptography` cannot be imported, and what to do."""
    if isinstance(error, ModuleNotFoundError) and error.name == "cryptography":
        return "vendor_key: needs cryptography: pip install 'licraft-client[proof]'"
    reason = " ".join(str(error).split())
    advice = "reinstall it with pip install --force-reinstall cryptography"
    if "interpreter" in reason:
        advice = "use only the main interpreter (for mod_wsgi, WSGIApplicationGroup %{GLOBAL})"
    return f"vendor_key: cannot load cryptography ({reason}): {advice}"


def _verify_proof_signature(
    key: Ed25519PublicKey,
    proof: Proof,
    nonce: str,
    seats: Sequence[tuple[str, str, int, float]],
    asked: Sequence[tuple[str, str]],
    codes: Sequence[str],
    payments: Sequence[tuple[str, int]],
    day: date,
) -> None:
    """Verify the signature of a license proof."""
    if proof.site is not None:
        key = _verify_site_delegation(key, proof.site, {feature for _, feature, _, _ in seats}, day)
    text = proof_text(nonce, proof.server, proof.pool_key, seats, asked, codes, payments)
    fault = "its proof is not signed by the licensed pool's key"
    _require_valid_signature(key, proof.signature, text, fault)


def _delivered_code(proof: Proof, index: int | None) -> str:
    """Return the license code that a heartbeat result refers to, or "" if there is none."""
    codes = proof.codes or []
    return codes[index] if index is not None and 0 <= index < len(codes) else ""


def _verify_offline_period(ticket: Ticket, code: LicenseTerms, now_s: float) -> None:
    """Check that an offline ticket is current, and no longer than its license code allows."""
    limit_s = code.max_offline_s
    tolerance_s = TOLERANCE.total_seconds()
    if not limit_s:
        raise _InvalidProof("its license code forbids offline use")
    # A customer's pool could sign tickets for later. A vendor's service has no reason to, so this
    # machine's clock is then behind.
    is_postdated = not ticket.is_activation and ticket.until > now_s + limit_s + tolerance_s
    if ticket.until - ticket.taken > limit_s or is_postdated:
        raise _InvalidProof(f"its license code limits offline use to {format_duration(limit_s)}")
    if now_s > ticket.until + tolerance_s:
        raise _InvalidProof("it has expired")


def _verify_site_delegation(
    pool: Ed25519PublicKey, link: str, features: set[str], day: date
) -> Ed25519PublicKey:
    """Verify that the pool authorized a site's own server to grant these features.

    `link` is the delegation, signed with the pool's key. Return the public key with which that
    server signs its license proofs.
    """
    signed, _, signature = link.rpartition(".")
    _require_valid_signature(
        pool,
        signature,
        signed.encode(),
        "its site delegation is not signed by the licensed pool's key",
    )
    kind, _, content = signed.partition(".")
    try:
        site = msgspec.json.decode(_decode_base64url(content), type=_SiteDelegation)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise _InvalidProof("its site delegation cannot be read") from None
    if kind != "SITE1" or (site.features is not None and not features.issubset(site.features)):
        raise _InvalidProof("its site delegation does not cover this feature")
    if site.expires is not None and day - site.expires > TOLERANCE:
        raise _InvalidProof(f"its site delegation expired on {site.expires}")
    return _decode_public_key(site.key)


def _decode_public_key(text: str) -> Ed25519PublicKey:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        return Ed25519PublicKey.from_public_bytes(_decode_base64url(text))
    except ValueError:
        raise _InvalidProof("its pool key is malformed") from None


def _require_valid_signature(
    key: Ed25519PublicKey, signature: str, message: bytes, problem: str
) -> None:
    if not _is_valid_signature(key, signature, message):
        raise _InvalidProof(problem)


def _is_valid_signature(key: Ed25519PublicKey, signature: str, message: bytes) -> bool:
    """Return whether `signature` is a valid signature of `message` by `key`."""
    from cryptography.exceptions import InvalidSignature

    try:
        key.verify(_decode_base64url(signature), message)
    except InvalidSignature:
        return False
    return True


def _decode_base64url(text: str) -> bytes:
    """Decode unpadded base64url."""
    try:
        return decode_base64url(text)
    except ValueError:
        raise _InvalidProof("it contains invalid base64url") from None


def summarize_checkouts(seats: Iterable[Any]) -> list[tuple[str, str, int]]:
    """Return the (id, feature, count) of each checkout, in order."""
    return [(seat.id, seat.feature, seat.count) for seat in seats]
