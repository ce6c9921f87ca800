"""License codes: one signed line of text for each purchase.

    LIC1.<base64url payload>.<base64url signature>

The payload is compact JSON with sorted keys. The signature is Ed25519 over the text before the last
dot. A malformed code is a LicenseError that names the fault and its place; a well-formed one says
by `trusted` whether a trusted vendor signed it. Dates and pools are judged in `core.license`.
"""

from __future__ import annotations

import base64
import json
import re
import secrets
from collections.abc import Iterable, Mapping
from datetime import UTC, date, datetime
from difflib import get_close_matches
from functools import lru_cache
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from licraft.core.license import REPLACES, LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.doubts import unread
from licraft.licensing.keys import VendorPrivateKey, VendorPublicKey
from licraft.licensing.paste import PREFIX, SIGNATURE_CHARS, long_dash, readings
from licraft.licensing.wording import character, one_line, shown
from licraft.values import A_NAME, NAME, day, last_day
from licraft.wire import MAX_COUNT, CodeView, RequestId

MAX_CODE_CHARS = 8 * 1024
MAX_OPTIONS = 64
MAX_OPTION_CHARS = 256

Text = Annotated[str, Meta(min_length=1, max_length=128)]
PoolName = Annotated[str, Meta(min_length=1, max_length=64)]
OptionName = Annotated[str, Meta(min_length=1, max_length=64)]
OptionValue = Annotated[str, Meta(max_length=MAX_OPTION_CHARS)]
Count = Annotated[int, Meta(ge=1, le=MAX_COUNT)]
_POOL_KEY = r"^[A-Za-z0-9_-]{43}$(?!\n)"
PoolKey = Annotated[str, Meta(pattern=_POOL_KEY)]
Options = Annotated[dict[OptionName, OptionValue], Meta(max_length=MAX_OPTIONS)]

_REMEMBERED = 10_000
_NAMED_KEYS = 3
_TEXTS = ("vendor", "id", "feature", "version", "pool")
_WHOLE = re.compile(rf"{PREFIX}(\.[A-Za-z0-9_-]+){{2}}")
_BYTE = re.compile(r"\(byte (\d+)\)$")


class _Payload(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The signed fields of a code. Their names cannot change: codes that were sold have them."""

    vendor: Text
    id: RequestId
    feature: Text
    version: Text | None
    count: Count
    starts: date | None
    expires: date | None
    pool: PoolName | None
    options: Options
    pool_key: PoolKey | None = None


class _Order(Struct, forbid_unknown_fields=True):
    """The fields of a code as a vendor's own system gives them: most may be left out."""

    feature: Text | None = None
    count: Count | None = None
    renews: str | None = None
    vendor: Text | None = None
    id: RequestId | None = None
    version: Text | None = None
    starts: str | int | None = None  # `day` reads both days, with a message for people.
    expires: str | int | None = None
    pool: PoolName | None = None
    options: Options | None = None
    pool_key: str | None = None  # `make_code` checks it, with a message for people.
    replaces: list[RequestId] | None = None


class _CustomersOrder(_Order):
    """An order for a register of sales."""

    customer: str | None = None


def make_code(
    key: VendorPrivateKey,
    *,
    feature: str,
    count: int,
    vendor: str | None = None,
    id: str | None = None,
    version: str | None = None,
    starts: date | None = None,
    expires: date | None = None,
    pool: str | None = None,
    options: Mapping[str, str] | None = None,
    pool_key: str | None = None,
    replaces: Iterable[str] | None = None,
) -> str:
    """Make a signed license code for `count` seats of `feature`, beside those of other codes.

    `starts` and `expires` are UTC days, and the code counts on both. `version` covers itself and
    older ones. `pool` is the name of the only pool that may use the code, `pool_key` its key, as
    `licraft license request` prints it. `vendor` is the fingerprint of the key and `id` 16 random
    letters and digits unless given. The code takes the place of those whose ids are in `replaces`.
    Raises LicenseError for all that `read_code` would refuse.
    """
    if pool_key is not None and not re.fullmatch(_POOL_KEY, str(pool_key)):
        raise LicenseError(
            f"{shown(pool_key)} is no pool key: expected the 43 letters, digits, - and _ that"
            " `licraft license request` prints"
        )
    if pool is not None and not NAME.fullmatch(str(pool)):
        raise LicenseError(f"no pool can have the name {shown(pool)}: expected {A_NAME}")
    payload = {
        "vendor": key.public.fingerprint if vendor is None else vendor,
        "id": _new_id() if id is None else id,
        "feature": feature,
        "version": version,
        "count": count,
        "starts": starts,
        "expires": expires,
        "pool": pool,
        "options": _options(options or {}, replaces or ()),
        **({} if pool_key is None else {"pool_key": pool_key}),
    }
    try:
        body = msgspec.json.encode(payload, order="sorted")
    except UnicodeEncodeError:
        raise LicenseError("the license code would hold text that is not UTF-8") from None
    except (TypeError, OverflowError) as fault:
        raise LicenseError(f"the license code cannot hold this: {one_line(str(fault))}") from None
    _read_payload(body)
    signed = f"{PREFIX}.{_encode(body)}"
    code = f"{signed}.{_encode(key.sign(signed.encode('ascii')))}"
    if len(code) > MAX_CODE_CHARS:
        raise LicenseError(
            f"the license code would have {len(code)} characters, more than {MAX_CODE_CHARS}:"
            " give it fewer or shorter options"
        )
    return code


def _options(given: Mapping[str, str], replaces: Iterable[str]) -> dict[str, str]:
    """The options of a code, with the one that says which other codes it replaces."""
    ids = [replaces] if isinstance(replaces, str) else list(replaces)
    options = {REPLACES: " ".join(ids), **given}
    if ids and REPLACES in given:
        raise LicenseError(f"the option `{REPLACES}` is given twice, by itself and by its ids")
    if len(options[REPLACES]) > MAX_OPTION_CHARS:
        raise LicenseError(
            f"a license code has room for {MAX_OPTION_CHARS} characters of ids that it replaces,"
            f" not {len(options[REPLACES])}: split the seats over two codes, and the ids too"
        )
    for name, value in options.items():
        if isinstance(value, str) and (fault := unread(name, value)):
            raise LicenseError(fault)
    return options


def sign_payload(key: VendorPrivateKey, payload: str | bytes) -> str:
    """Make a signed license code of a JSON object with the arguments of `make_code`.

    `feature` and `count` are required. Days are "YYYY-MM-DD"; `expires` may be "30d", too, for 30
    whole days from `starts` or from tomorrow. With `renews`, an old code, the new one follows it
    and has its terms where none are given. Raises LicenseError.
    """
    return sign_order(key, read_order(payload), datetime.now(UTC).date())


def read_order(payload: str | bytes, *, with_customer: bool = False) -> dict[str, Any]:
    """Read the fields of an order from a JSON object; raises LicenseError."""
    form = _CustomersOrder if with_customer else _Order
    body = payload.encode("utf-8", "surrogatepass") if isinstance(payload, str) else payload
    try:
        order = msgspec.json.decode(body, type=form)
    except msgspec.ValidationError as fault:
        raise LicenseError(f"the payload is wrong: {_wrong_field(str(fault), form)}") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as fault:
        raise LicenseError(f"the payload is not JSON: {_wrong_place(body, str(fault))}") from None
    _refuse_repeated_names(body)
    return msgspec.structs.asdict(order)


def sign_order(key: VendorPrivateKey, order: Mapping[str, Any], today: date) -> str:
    """Make the license code of an order's fields, as `sign_payload` does on this day."""
    from licraft.licensing.renewals import first_day, make_renewal, renewed

    fields: dict[str, Any] = {"starts": None, "expires": None, **order}
    old = renewed(text, key) if (text := fields.pop("renews", None)) is not None else None
    for name in ("feature", "count"):
        if fields.get(name) is None and old is None:
            raise LicenseError(f"the payload is wrong: Object missing required field `{name}`")
    for name in ("starts", "expires"):
        value = fields[name]
        if value is not None and not isinstance(value, date):
            begins = fields["starts"] or (first_day(old) if old else None)
            try:
                fields[name] = day(value) if name == "starts" else last_day(value, begins, today)
            except ValueError as fault:
                raise LicenseError(f"`{name}` is {shown(value)}; expected {fault}") from None
    return make_renewal(key, old, **fields) if old else make_code(key, **fields)


def _wrong_field(said: str, form: type[_Order]) -> str:
    """The message of msgspec about an order, with a correction where one is clear."""
    unknown = re.search("unknown field `(.*)`", said)
    known = get_close_matches(unknown[1], form.__struct_fields__, 1) if unknown else []
    if known:
        return f"{one_line(said)}: did you mean `{known[0]}`?"
    if said.endswith("`$.count`"):
        return f"`count` has to be a whole number from 1 to {MAX_COUNT}, without quotes"
    return one_line(said)


def _wrong_place(body: bytes, said: str) -> str:
    """The message of msgspec about a text that is no JSON, with the character at fault."""
    place = _BYTE.search(said)
    rest = body[int(place[1]) :].decode("utf-8", "replace") if place else ""
    if not rest:
        return one_line(said)
    hint = ": write straight quotes" if rest[0] in "\u2018\u2019\u201a\u201c\u201d\u201e" else ""
    # No more of it is shown, for it may be a secret: somebody gave the wrong file.
    return f"found {character(rest[0])} where something else belongs{hint}"


def read_code(text: str, keys: Iterable[VendorPublicKey]) -> LicenseCode:
    """Read a license code; `trusted` says whether one of `keys` signed it.

    Changes by mail and word processors are undone (`paste`): `code` is the code itself. Raises
    LicenseError if the text is no well-formed code.
    """
    if len(text) > 2 * MAX_CODE_CHARS:
        raise LicenseError(_too_long(len(text)))
    trusted_keys = tuple(keys)
    if _WHOLE.fullmatch(text):
        return _read(text, trusted_keys)[0]
    first, *others = readings(text)
    try:
        return _read(first, trusted_keys)[0]
    except LicenseError as fault:
        for other in others:
            try:
                return _read(other, trusted_keys)[0]
            except LicenseError:
                continue
        if others:
            raise LicenseError(
                f"{long_dash(text)}. It was one hyphen or two, and neither makes a whole code:"
                " copy the code again from the vendor's message"
            ) from None
        raise fault


def vendor_of(code: LicenseCode, keys: Iterable[VendorPublicKey]) -> str:
    """The vendor of a code, by the fingerprint of the key that signed it; "" for none of `keys`.

    The name in the code is only text: anybody may write it.
    """
    try:
        return _read(code.code, tuple(keys))[1]
    except LicenseError:  # Another release of licraft wrote it.
        return ""


def code_view(code: LicenseCode, status: str) -> CodeView:
    """A code as a body of the HTTP API."""
    return CodeView(
        id=code.id,
        vendor=code.vendor,
        feature=code.feature,
        version=code.version,
        count=code.count,
        starts=code.starts.isoformat() if code.starts else None,
        expires=code.expires.isoformat() if code.expires else None,
        pool=code.pool,
        pool_key=code.pool_key,
        status=status,
        options=code.program_options,
        replaces=None if code.replaces is None else list(code.replaces),
        overdraft=code.overdraft,
    )


def distrust(code: LicenseCode, keys: Iterable[VendorPublicKey]) -> str:
    """Why none of `keys` verifies a code, as far as the code tells."""
    known = [key.fingerprint for key in keys]
    ours = " or ".join(known[:_NAMED_KEYS]) or "any that is known here"
    if code.vendor in known:
        return f"it names the vendor's key {code.vendor}, which did not sign it in this form"
    if re.fullmatch("[0-9a-f]{16}", code.vendor):
        return f"it names the vendor's key {code.vendor}, not {ours}"
    return f"it was changed, or signed by another key than {ours}"


@lru_cache(maxsize=_REMEMBERED)
def _read(code: str, keys: tuple[VendorPublicKey, ...]) -> tuple[LicenseCode, str]:
    """Read a code without anything around it; returns it with the fingerprint of its key.

    Cached: servers read the same codes again.
    """
    if len(code) > MAX_CODE_CHARS:
        raise LicenseError(_too_long(len(code)))
    payload = _read_payload(_payload_of(code))
    signed, _, text = code.rpartition(".")
    signature, message = _decode_part("signature", text), signed.encode("ascii")
    # The code names its vendor's key: try that first.
    likely_first = sorted(keys, key=lambda key: key.fingerprint != payload.vendor)
    signers = (key.fingerprint for key in likely_first if key.verifies(signature, message))
    signer = next(signers, "")
    read = LicenseCode(
        code=code,
        id=payload.id,
        vendor=payload.vendor,
        feature=payload.feature,
        count=payload.count,
        version=payload.version,
        starts=payload.starts,
        expires=payload.expires,
        pool=payload.pool,
        pool_key=payload.pool_key,
        options=tuple(sorted(payload.options.items())),
        trusted=bool(signer),
    )
    return read, signer


def _payload_of(code: str) -> bytes:
    """Decode the payload of a code; LicenseError if a part of the code is missing or too long."""
    _, text, *rest = code.split(".")
    if len(rest) > 1:
        raise LicenseError(
            f"the license code has {2 + len(rest)} parts between dots; expected 3. Are there two"
            " codes in one line?"
        )
    if not text:
        raise LicenseError("the license code has nothing between its dots, where its payload is")
    if not rest or not rest[0]:
        raise LicenseError(f"the license code is cut short: {_missing_after(text)}")
    length = len(rest[0])
    if length < SIGNATURE_CHARS:
        raise LicenseError(
            f"the license code is cut short: its signature, behind the last dot, has {length} of"
            f" {SIGNATURE_CHARS} characters"
        )
    if length > SIGNATURE_CHARS:
        raise LicenseError(
            f"the license code's signature, behind the last dot, has {length} characters instead"
            f" of {SIGNATURE_CHARS}: is there more in the line than the code?"
        )
    _decode_part("signature", rest[0])
    return _decode_part("payload", text)


def _missing_after(text: str) -> str:
    """Name the missing part of a code that ends within its payload, or after it."""
    try:
        _read_payload(_decode_part("payload", text))
    except LicenseError:
        return f"it ends within its payload, after {len(PREFIX) + 1 + len(text)} characters"
    return f"its signature is missing, a dot and {SIGNATURE_CHARS} characters"


def _read_payload(body: bytes) -> _Payload:
    """Decode and check the signed fields; LicenseError names the fault."""
    try:
        payload = msgspec.json.decode(body, type=_Payload)
    except msgspec.ValidationError as fault:
        said = one_line(str(fault))
        raise LicenseError(f"the license code's payload is wrong: {said}") from None
    except (msgspec.DecodeError, UnicodeDecodeError) as fault:
        said = f"{one_line(str(fault))}{_near(str(fault))}"
        raise LicenseError(f"the license code's payload is not JSON: {said}") from None
    except RecursionError:
        raise LicenseError("the license code's payload is nested too deeply") from None
    if msgspec.json.encode(payload, order="sorted") != body:
        _refuse_repeated_names(body)
    _check_texts(payload)
    if payload.starts and payload.expires and payload.starts > payload.expires:
        raise LicenseError(
            f"the license code starts on {payload.starts}, after it expires on {payload.expires}"
        )
    return payload


def _near(said: str) -> str:
    """The place in the code of the byte that a message of msgspec names."""
    byte = _BYTE.search(said)
    if not byte:
        return ""
    return f": look near character {len(PREFIX) + 2 + int(byte[1]) * 4 // 3} of the code"


def _refuse_repeated_names(body: bytes) -> None:
    # The decoder takes the last of two equal names; a person would believe the first.
    def pairs(members: list[tuple[str, Any]]) -> None:
        seen: set[str] = set()
        for name, _ in members:
            if name in seen:
                raise LicenseError(f"the payload has the name {shown(name)} twice")
            seen.add(name)

    json.loads(body, object_pairs_hook=pairs)


def _check_texts(payload: _Payload) -> None:
    # These texts get into tables, logs and URLs, where a line break or a slash would split them.
    texts = [(name, getattr(payload, name)) for name in _TEXTS]
    for field, value in [*texts, *(("options", name) for name in payload.options)]:
        if value is not None and (not value.isprintable() or value != value.strip()):
            raise LicenseError(
                f"the license code's `{field}` is {shown(value)}; expected printable text without"
                " white space around it"
            )
    if re.search(r"[/\\]|\A\.{1,2}\Z", payload.feature):
        raise LicenseError(
            f"the license code's `feature` is {shown(payload.feature)}: `/`, `\\` and names of"
            " dots alone are not allowed"
        )


def _new_id() -> str:
    """80 random bits as 16 letters and digits."""
    return base64.b32encode(secrets.token_bytes(10)).decode("ascii").lower()


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def _decode_part(part: str, text: str) -> bytes:
    """Decode unpadded base64url. Only one spelling is accepted, so that a code has one text."""
    if len(text) % 4 == 1:
        raise LicenseError(
            f"the license code's {part} has {len(text)} characters, an impossible number: one was"
            " lost or added"
        )
    data = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    if _encode(data) != text:
        raise LicenseError(
            f"the last character of the license code's {part} is {text[-1]!r}, which cannot be"
            " there: it was changed, or the end of the code is missing"
        )
    return data


def _too_long(length: int) -> str:
    return f"the license code has {length} characters, more than {MAX_CODE_CHARS}"
