"""Creation, renewal and parsing of license codes. A code is one signed line of text per purchase.

    LIC1.<base64url payload>.<base64url signature>

The payload is compact JSON with sorted keys. The signature is Ed25519 over the text before the last
dot. Parsing a malformed code raises a LicenseError that says what is wrong and where. For a
well-formed code, the `trusted` attribute says whether a trusted vendor signed it. Validity dates
and pool bindings are checked in `core.licenses.license`.
"""

import base64
import hashlib
import json
import re
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from difflib import get_close_matches
from functools import lru_cache
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from licraft.core.licenses.license import REPLACES, UNCOUNTED_SEATS, LicenseCode
from licraft.core.licenses.named_users import MAX_NAMED_USERS
from licraft.core.prices import Price
from licraft.errors import LicenseError
from licraft.licensing.inheritance import (
    check_removals,
    complete_replacement,
    inherited_terms,
    may_allow_less,
    merge_terms,
)
from licraft.licensing.keys import VendorPrivateKey, VendorPublicKey
from licraft.licensing.license_models import (
    MAX_REASSIGN_S,
    MAX_TRIAL_DAYS,
    MODEL_FIELDS,
    build_model_fields,
    check_model_fields,
    format_model,
    model_fields,
    normalize_machine,
    parse_trial_days,
)
from licraft.licensing.lint import check_option_value
from licraft.licensing.pasted_text import PREFIX, SIGNATURE_CHARS, long_dash, readings, split_codes
from licraft.licensing.prices import (
    SEAT_OPTIONS,
    build_price,
    format_price,
    normalize_level,
    normalize_price,
    price_fields,
)
from licraft.licensing.quoting import character, one_line, shown
from licraft.schema.fields import MAX_COUNT, RequestId
from licraft.schema.licenses import CodeView
from licraft.util.base64url import decode_base64url
from licraft.util.value_parsing import (
    NAME_DESCRIPTION,
    NAME_PATTERN,
    format_duration,
    parse_date,
    parse_duration,
    parse_end_date,
)

MAX_CODE_CHARS = 8 * 1024
MAX_OPTIONS = 64
MAX_OPTION_CHARS = 256
MAX_ID_CHARS = 64
MIN_MAX_TTL_S = 30
"""With a shorter time to live, clients could not fail over in time."""
MAX_MAX_TTL_S = 7 * 86_400
MAX_GRACE_DAYS = 365
KEY_ID_SUFFIX = re.compile(r":key-[0-9a-f]{4}$")
"""Matches the suffix that is appended to the ID of a code when it is reissued with a new key."""
RENEWAL_ID_SUFFIX = re.compile(r"(:[0-9]{4}-[0-9]{2}-[0-9]{2})?(:key-[0-9a-f]{4})?$")
"""Matches the expiration date that is appended to the ID of a renewal, and any key suffix."""
UNKNOWN_TERMS_ERROR = (
    "the terms of the replaced code are unknown, so the new code would never expire. To keep them, "
    "use a sales register, or give --replaces the old code. Otherwise, repeat them all, including "
    "`expires`"
)

Text = Annotated[str, Meta(min_length=1, max_length=128)]
PoolName = Annotated[str, Meta(min_length=1, max_length=64)]
OptionName = Annotated[str, Meta(min_length=1, max_length=64)]
OptionValue = Annotated[str, Meta(max_length=MAX_OPTION_CHARS)]
Count = Annotated[int, Meta(ge=1, le=MAX_COUNT)]
_POOL_KEY = r"^[A-Za-z0-9_-]{43}$(?!\n)"
PoolKey = Annotated[str, Meta(pattern=_POOL_KEY)]
Options = Annotated[dict[OptionName, OptionValue], Meta(max_length=MAX_OPTIONS)]

MaxTtl = Annotated[int, Meta(ge=MIN_MAX_TTL_S, le=MAX_MAX_TTL_S)]
GraceDays = Annotated[int, Meta(ge=0, le=MAX_GRACE_DAYS)]
NamedUsers = Annotated[int, Meta(ge=1, le=MAX_NAMED_USERS)]
ReassignAfter = Annotated[int, Meta(ge=0, le=MAX_REASSIGN_S)]
TrialDays = Annotated[int, Meta(ge=1, le=MAX_TRIAL_DAYS)]

_MOVE_ID_SUFFIX = re.compile(r":moved-[0-9a-f]{6}$")
_PARSE_CACHE_SIZE = 10_000
_MAX_KEYS_IN_MESSAGE = 3
_TEXT_FIELDS = ("vendor", "id", "feature", "version", "pool", "paid_with")
_DURATION_PARSERS: dict[str, Callable[[object], float]] = {
    "max_ttl": lambda value: parse_duration(value, MIN_MAX_TTL_S, MAX_MAX_TTL_S),
    "reassign_after": lambda value: parse_duration(value, 0, MAX_REASSIGN_S),
    "trial_days": parse_trial_days,
}
_CLEAN_CODE = re.compile(rf"{PREFIX}(\.[A-Za-z0-9_-]+){{2}}")
_BYTE_OFFSET_SUFFIX = re.compile(r"\(byte (\d+)\)$")


class _CodePayload(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The signed fields of a license code.

    The field names must not change, because codes that were already issued use them.
    """

    vendor: Text
    id: RequestId
    feature: Text
    version: Text | None
    count: Count | None
    starts: date | None
    expires: date | None
    pool: PoolName | None
    options: Options
    pool_key: PoolKey | None = None
    # Released servers reject a code with any of these fields, so they cannot ignore the limit.
    max_ttl: MaxTtl | None = None
    no_write_off: bool = False
    grace_days: GraceDays | None = None
    paid_with: Text | None = None
    price: str | None = None
    level: str = ""
    add_up: bool = False
    order: Count = 1
    uncounted: bool = False
    named_users: NamedUsers | None = None
    reassign_after: ReassignAfter | None = None
    machine: Text | None = None
    trial_days: TrialDays | None = None

    def parse_price(self) -> Price | None:
        """Return the price of a price code, or None for any other. Raises LicenseError."""
        if self.paid_with is None or self.price is None:
            if self.paid_with or self.price is not None:
                raise LicenseError("a price code needs both `paid_with` and `price`")
            if self.level or self.add_up or self.order != 1:
                raise LicenseError("`level`, `add_up` and `order` need `paid_with` and `price`")
            if self.count is None and not (self.uncounted or self.machine or self.trial_days):
                raise LicenseError(
                    "the license code's payload is wrong: `$.count` may be null only in a code "
                    "with `paid_with` and `price`, `uncounted`, `machine` or `trial_days`"
                )
            return None
        if self.paid_with == self.feature:
            raise LicenseError(f"{shown(self.feature)} cannot be paid with itself")
        for name, remedy in SEAT_OPTIONS.items():
            if name in self.options:
                raise LicenseError(
                    f"a price code has no seats, so it cannot have the option `{name}`: {remedy}"
                )
        return build_price(
            self.paid_with, self.price, self.count, self.level, self.add_up, self.order
        )


class _LicenseCodeOrder(Struct, forbid_unknown_fields=True):
    """A request for a license code from a vendor's sales system. Most fields are optional."""

    feature: Text | None = None
    count: Count | None = None
    renews: str | None = None
    vendor: Text | None = None
    id: RequestId | None = None
    version: Text | None = None
    starts: str | int | None = None  # `day` parses both dates, for a clearer error message.
    expires: str | int | None = None
    pool: PoolName | None = None
    options: Options | None = None
    pool_key: str | None = None  # `make_code` validates it, for a clearer error message.
    replaces: list[RequestId] | None = None
    max_ttl: str | int | None = None  # Seconds, or a duration such as "5m".
    no_write_off: bool | None = None
    grace_days: GraceDays | None = None
    paid_with: Text | None = None
    price: str | int | float | None = None  # `make_code` validates it, for a clearer error message.
    level: str | list[str] | None = None
    add_up: bool | None = None
    order: Count | None = None
    uncounted: bool | None = None
    named_users: NamedUsers | None = None
    reassign_after: str | int | None = None  # Seconds, or a duration such as "30d".
    machine: str | None = None
    trial_days: str | int | None = None  # Days, or a duration such as "2w".
    any_pool: bool | None = None
    without: list[str] | None = None


class _OrderWithCustomer(_LicenseCodeOrder):
    """An order that also names the customer, for entry in the sales register."""

    customer: str | None = None
    email: str | None = None
    pool_history: list[Any] | None = None  # `validate_history` checks the items.


ORDER_FIELDS = _OrderWithCustomer.__struct_fields__


def make_code(
    key: VendorPrivateKey,
    *,
    feature: str,
    count: int | None = None,
    vendor: str | None = None,
    id: str | None = None,
    version: str | None = None,
    starts: date | None = None,
    expires: date | None = None,
    pool: str | None = None,
    options: Mapping[str, str] | None = None,
    pool_key: str | None = None,
    replaces: Iterable[str] | None = None,
    max_ttl: int | None = None,
    no_write_off: bool = False,
    grace_days: int | None = None,
    paid_with: str | None = None,
    price: int | str | None = None,
    level: str | Iterable[str] | None = None,
    add_up: bool = False,
    order: int | None = None,
    uncounted: bool = False,
    named_users: int | None = None,
    reassign_after: int | None = None,
    machine: str | None = None,
    trial_days: int | None = None,
) -> str:
    """Create a signed license code for `count` seats of `feature`, or for its price.

    The seats of several codes for the same feature add up.

    `starts` and `expires` are UTC dates, both inclusive. `version` covers that version and older
    ones. `pool` restricts the code to the pool with that name, and `pool_key` to the pool with that
    key, as printed by `licraft license request`. `vendor` defaults to the key's fingerprint, and
    `id` to 16 random letters and digits. The new code supersedes the codes whose IDs are in
    `replaces`.

    `max_ttl` limits the time to live of a seat with a license proof, in seconds. `no_write_off`
    forbids writing off site seats, and offline seats with a proof. `grace_days` is how long running
    applications that verify the license may keep their seats after `expires`. Servers before state
    version 4 reject a code that has any of the three.

    With `paid_with` and `price`, the result is a price code: each seat of `feature` costs `price`
    seats (units) of the feature `paid_with`. The price may also be a table, such as "1:5,4:8". In a
    price code, `count` is an optional cap. Programs that agree in the client attributes `level` pay
    only the highest of their prices. With `add_up`, their seats are added before the price is
    looked up. Of a feature's price codes, the one with the lowest `order` (default 1) is tried
    first.

    `uncounted` sets no limit on seats. `named_users` limits how many different people may use the
    feature, and `reassign_after` is how many seconds after its first use a place may go to someone
    else (default: one day). `machine`, a machine ID, makes a node-locked license, and `trial_days`
    a trial. Applications read those two themselves, and pools refuse them. `count` is optional with
    `named_users`, `machine` and `trial_days`.

    Raises LicenseError for anything that `read_code` would reject.
    """
    if pool_key is not None and not re.fullmatch(_POOL_KEY, str(pool_key)):
        raise LicenseError(
            f"{shown(pool_key)} is not a pool key: expected the 43 letters, digits, - and _ that "
            "`licraft license request` prints"
        )
    if pool is not None and not NAME_PATTERN.fullmatch(str(pool)):
        raise LicenseError(f"{shown(pool)} is not a valid pool name: expected {NAME_DESCRIPTION}")
    payload = {
        "vendor": key.public.fingerprint if vendor is None else vendor,
        "id": _generate_license_code_id() if id is None else id,
        "feature": feature,
        "version": version,
        "count": count,
        "starts": starts,
        "expires": expires,
        "pool": pool,
        "options": _build_code_options(options or {}, replaces or ()),
        **({} if pool_key is None else {"pool_key": pool_key}),
        **({} if max_ttl is None else {"max_ttl": max_ttl}),
        **({"no_write_off": no_write_off} if no_write_off else {}),
        **({} if grace_days is None else {"grace_days": grace_days}),
        **({} if paid_with is None else {"paid_with": paid_with}),
        **({} if price is None else {"price": normalize_price(price)}),
        **({"level": attributes} if (attributes := normalize_level(level or "")) else {}),
        **({"add_up": add_up} if add_up else {}),
        **({} if order in (None, 1) else {"order": order}),
        **build_model_fields(
            count,
            uncounted=uncounted,
            named_users=named_users,
            reassign_after=reassign_after,
            machine=machine,
            trial_days=trial_days,
        ),
    }
    try:
        body = msgspec.json.encode(payload, order="sorted")
    except UnicodeEncodeError:
        raise LicenseError("the license code would hold text that is not UTF-8") from None
    except (TypeError, OverflowError) as error:
        raise LicenseError(f"the license code cannot hold this: {one_line(str(error))}") from None
    _parse_payload(body)
    signed = f"{PREFIX}.{_encode_base64url(body)}"
    code = f"{signed}.{_encode_base64url(key.sign(signed.encode('ascii')))}"
    if len(code) > MAX_CODE_CHARS:
        raise LicenseError(
            f"the license code would have {len(code)} characters, more than {MAX_CODE_CHARS}:"
            " give it fewer or shorter options"
        )
    return code


def _build_code_options(given: Mapping[str, str], replaces: Iterable[str]) -> dict[str, str]:
    """Validate a license code's options, and add one that lists the codes it replaces."""
    ids = [replaces] if isinstance(replaces, str) else list(replaces)
    options = {REPLACES: " ".join(ids), **given}
    if ids and REPLACES in given:
        raise LicenseError(f"`{REPLACES}` is given twice: both as an option and as a list of IDs")
    if len(options[REPLACES]) > MAX_OPTION_CHARS:
        raise LicenseError(
            f"the IDs that a license code replaces may take up {MAX_OPTION_CHARS} characters, not "
            f"{len(options[REPLACES])}: split the seats and the IDs between two codes, or "
            "use a register, which leaves out expired codes and chooses short IDs"
        )
    for name, value in options.items():
        if isinstance(value, str) and (fault := check_option_value(name, value)):
            raise LicenseError(fault)
    return options


def sign_payload(key: VendorPrivateKey, payload: str | bytes) -> str:
    """Create a signed license code from a JSON object that holds the arguments of `make_code`.

    `feature` is required, and `count` unless `make_code` does without it. Dates are "YYYY-MM-DD".
    `expires` may also be a duration such as "30d", which means 30 whole days from `starts` or from
    tomorrow, or "never". It is required with `replaces`, because an ID has no terms to inherit.

    If `renews` holds an old code, the new code inherits any terms that are not given or listed in
    `without` and, for a pool, starts when the old one ends. Raises LicenseError.
    """
    return sign_unrecorded(key, read_order(payload), datetime.now(UTC).date())


def sign_unrecorded(
    key: VendorPrivateKey, order: Mapping[str, Any], today: date, old: Sequence[LicenseCode] = ()
) -> str:
    """Sign an order without a sales register. It replaces the verified `old` codes too."""
    ids = list(order.get("replaces") or ())
    if ids and not order.get("renews") and order.get("expires") is None:
        raise LicenseError(UNKNOWN_TERMS_ERROR)
    if old and not order.get("renews"):
        check_removals(old, order.get("without"))
        order = complete_replacement(select_latest(old), order, today)
    ids += (id for code in old for id in (code.id, *(code.replaces or ())))
    return sign_order(key, {**order, "replaces": list(dict.fromkeys(ids))}, today)


def select_latest(codes: Sequence[LicenseCode]) -> list[LicenseCode]:
    """Return those of the `codes` that no other one replaces."""
    replaced = {id for code in codes for id in code.replaces or () if id != code.id}
    return [code for code in codes if code.id not in replaced] or list(codes)


def read_order(payload: str | bytes, *, with_customer: bool = False) -> dict[str, Any]:
    """Parse a JSON order for a license code into a dict of its fields. Raises LicenseError."""
    form = _OrderWithCustomer if with_customer else _LicenseCodeOrder
    body = payload.encode("utf-8", "surrogatepass") if isinstance(payload, str) else payload
    try:
        order = msgspec.json.decode(body, type=form)
    except msgspec.ValidationError as error:
        raise LicenseError(
            f"the payload is wrong: {_explain_order_error(str(error), form)}"
        ) from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise LicenseError(
            f"the payload is not JSON: {_explain_json_error(body, str(error))}"
        ) from None
    _reject_duplicate_keys(body)
    return msgspec.structs.asdict(order)


def sign_order(key: VendorPrivateKey, order: Mapping[str, Any], today: date) -> str:
    """Create a signed license code from a parsed order.

    Relative dates, such as "30d", are resolved against `today`.
    """
    fields: dict[str, Any] = {"starts": None, "expires": None, **order}
    old = (
        read_code_to_renew(text, key) if (text := fields.pop("renews", None)) is not None else None
    )
    if old is None and (name := find_missing_term(fields)):
        raise LicenseError(f"the payload is wrong: Object missing required field `{name}`")
    without = list(fields.pop("without", None) or ())
    any_pool = fields.pop("any_pool", None)
    check_removals([old] if old else [], without)
    if str(fields["expires"]).strip().lower() == "never":
        fields["expires"] = None
        without.append("expires")
    for name in ("starts", "expires"):
        value = fields[name]
        if value is not None and not isinstance(value, date):
            begins = fields["starts"] or (renewal_start_date(old) if old else None)
            try:
                fields[name] = (
                    parse_date(value) if name == "starts" else parse_end_date(value, begins, today)
                )
            except ValueError as error:
                raise LicenseError(f"`{name}` is {shown(value)}; expected {error}") from None
    for name, parse in _DURATION_PARSERS.items():
        if (value := fields.get(name)) is not None:
            try:
                fields[name] = int(parse(value))
            except ValueError as error:
                raise LicenseError(f"`{name}` is {shown(value)}; expected {error}") from None
    if old:
        return make_renewal(key, old, **fields, without=without, any_pool=any_pool)
    return make_code(key, **fields)


def find_missing_term(terms: Mapping[str, Any]) -> str:
    """Return the name of an argument that `make_code` needs in addition to `terms`, or ""."""
    given = {name for name, value in terms.items() if value is not None and value is not False}
    needed = ["feature"]
    if given & {"paid_with", "price"}:
        needed += ["paid_with", "price"]
    elif "reassign_after" in given:
        needed.append("named_users")
    elif given.isdisjoint(MODEL_FIELDS):
        needed.append("count")
    return next((name for name in needed if name not in given), "")


def read_code_to_renew(text: str, key: VendorPrivateKey) -> LicenseCode:
    """Parse a license code that is to be renewed or replaced, and verify that `key` signed it.

    Raises LicenseError otherwise. The new code inherits the old license code's terms, so without
    this check a customer could get forged terms signed.
    """
    old = read_code(text, [key.public])
    if not old.trusted:
        raise LicenseError(
            f"the code {old.id} was not signed by this key, so its terms cannot be copied. If "
            "you have replaced your key, run `licraft vendor reissue` first. Otherwise, give all "
            f"terms yourself, with --replaces {old.id} and without a register"
        )
    return old


def renewal_start_date(old: LicenseCode) -> date | None:
    """Return the day after the license code `old` expires, or None if it never expires."""
    return None if old.expires in (None, date.max) else old.expires + timedelta(days=1)


def make_renewal(key: VendorPrivateKey, old: LicenseCode, **terms: Any) -> str:
    """Create the license code that renews `old`. `terms` are the fields of an order.

    Terms that are None or empty are inherited from the old code. The new code replaces the old one,
    so their seats do not add up, and starts when the old one expires. Its ID is the old ID plus the
    new expiration date, so repeating a renewal with the same terms produces the same code.

    If it starts before the old code expires, it also replaces all codes that the old one lists,
    which may still be valid. To state the complete list yourself, include `old.id` in `replaces`.

    A node-locked or trial code has no seats to add up, so its renewal is valid immediately. The
    customer can then save it over the old code. One that may allow less waits for the old code to
    expire, so that the customer keeps the terms that were paid for.

    Another `machine` moves a node-locked license. The new code then starts immediately, and expires
    with the old one unless `expires` is given.
    """
    machine = terms.get("machine")
    if not old.is_local and (machine is not None or terms.get("trial_days") is not None):
        raise LicenseError(
            "the old code is for a pool, and a renewal cannot turn it into a node-locked or trial "
            "license: create a new code"
        )
    machine = old.machine if machine is None else normalize_machine(machine)
    has_term = terms.get("expires") or "expires" in (terms.get("without") or ())
    if old.expires is not None and not has_term and machine == old.machine:
        raise LicenseError(
            f"the old code expires on {old.expires}: specify when the new code expires"
        )
    if terms.get("feature") not in (None, old.feature):
        raise LicenseError(
            f"the old code is for {old.feature}: a renewal cannot change the feature"
        )
    if old.price is None and any(terms.get(name) is not None for name in ("paid_with", "price")):
        raise LicenseError(
            "the old code grants seats, and a renewal cannot turn them into a price: create the "
            f"price code with --replaces {old.id}"
        )
    kept = {**inherited_terms(old), "starts": renewal_start_date(old)}
    is_extended = (terms.get("expires") or date.max) > (old.expires or date.max)
    if old.is_local and is_extended and not may_allow_less(merge_terms(kept, terms), old):
        kept["starts"] = old.starts
    id = ""
    if machine != old.machine:
        kept |= {"starts": None, "expires": old.expires}
        id = make_move_id(old, machine or "")
    elif terms.get("expires"):
        id = f"{RENEWAL_ID_SUFFIX.sub('', old.id)}:{terms['expires']}"
    kept["id"] = id if 0 < len(id) <= MAX_ID_CHARS else None
    new = merge_terms(kept, terms)
    ids = list(new.pop("replaces", ()))
    overlaps = (new.get("starts") or date.min) <= (old.expires or date.max)
    if overlaps and not old.is_local and old.id not in ids:
        ids += old.replaces or ()
    return make_code(key, **new, replaces=dict.fromkeys((old.id, *ids)))


def make_move_id(old: LicenseCode, place: str) -> str:
    """Return the ID of the code that moves `old` to a machine or pool key. It may be too long."""
    stem = _MOVE_ID_SUFFIX.sub("", RENEWAL_ID_SUFFIX.sub("", old.id))
    return f"{stem}:moved-{hashlib.sha256(f'{old.id} {place}'.encode()).hexdigest()[:6]}"


def _explain_order_error(message: str, form: type[_LicenseCodeOrder]) -> str:
    """Return msgspec's validation error for a license order, with a suggested fix if any."""
    unknown = re.search("unknown field `(.*)`", message)
    known = get_close_matches(unknown[1], form.__struct_fields__, 1) if unknown else []
    if known:
        return f"{one_line(message)}: did you mean `{known[0]}`?"
    if number := re.search(r"`\$\.(count|order)`$", message):
        return f"`{number[1]}` has to be a whole number from 1 to {MAX_COUNT}, without quotes"
    return one_line(message)


def _explain_json_error(body: bytes, message: str) -> str:
    """Rewrite msgspec's JSON syntax error so that it names the offending character."""
    place = _BYTE_OFFSET_SUFFIX.search(message)
    rest = body[int(place[1]) :].decode("utf-8", "replace") if place else ""
    if not rest:
        return one_line(message)
    hint = ": use straight quotes" if rest[0] in "\u2018\u2019\u201a\u201c\u201d\u201e" else ""
    # Quote only one character: the user may have passed a file with a secret by mistake.
    return f"found an unexpected {character(rest[0])}{hint}"


def read_code(text: str, keys: Iterable[VendorPublicKey]) -> LicenseCode:
    """Parse a license code. The result's `trusted` says whether one of `keys` signed it.

    Changes made by email clients and word processors are undone first, and the result's `code`
    holds the cleaned text. Raises LicenseError if the text is not a well-formed code.
    """
    if len(text) > 2 * MAX_CODE_CHARS:
        raise LicenseError(_format_too_long_error(len(text)))
    trusted_keys = tuple(keys)
    if _CLEAN_CODE.fullmatch(text):
        return _parse_and_verify(text, trusted_keys)[0]
    first, *others = readings(text)
    try:
        return _parse_and_verify(first, trusted_keys)[0]
    except LicenseError as error:
        for other in others:
            try:
                return _parse_and_verify(other, trusted_keys)[0]
            except LicenseError:
                continue
        if others:
            raise LicenseError(
                f"{long_dash(text)}. It stands for one hyphen or two, but neither gives a valid "
                "code: copy the code again from the vendor's message"
            ) from None
        raise error


def read_codes_in(text: str) -> Iterator[LicenseCode]:
    """Yield the well-formed license codes in a text, without verifying their signatures."""
    for each in split_codes(text):
        with suppress(LicenseError):
            yield read_code(each, ())


def vendor_of(code: LicenseCode, keys: Iterable[VendorPublicKey]) -> str:
    """Return the fingerprint of the vendor key in `keys` that signed a license code.

    Return "" if none did. The code's own `vendor` field cannot be relied on, because a signer can
    put any text there.
    """
    try:
        return _parse_and_verify(code.code, tuple(keys))[1]
    except LicenseError:  # The code was written by another licraft release.
        return ""


def code_view(code: LicenseCode, status: str) -> CodeView:
    """Convert a license code to its HTTP API representation."""
    if code.cancels:  # Its terms only make earlier releases ignore it.
        plain = replace(code, count=0, expires=None, options=((REPLACES, ""),))
        return msgspec.structs.replace(code_view(plain, status), cancels=code.cancels)
    model = {"count": code.count, **model_fields(code)}
    return CodeView(
        id=code.id,
        vendor=code.vendor,
        feature=code.feature,
        version=code.version,
        starts=code.starts.isoformat() if code.starts else None,
        expires=code.expires.isoformat() if code.expires else None,
        pool=code.pool,
        pool_key=code.pool_key,
        status=status,
        options=code.program_options,
        replaces=None if code.replaces is None else list(code.replaces),
        overdraft=code.overdraft,
        max_ttl=code.max_ttl,
        no_write_off=code.no_write_off,
        grace_days=code.grace_days,
        **price_fields(code),
        **model,
    )


def describe_code(code: LicenseCode) -> str:
    """Say what a license code grants, as in `5 of cad` or `sim at 25 units per seat`."""
    if code.cancels:
        return f"the cancellation of {code.cancels} ({code.feature})"
    if code.price is not None:
        return f"{code.feature} at {format_price(code)}"
    seats = f"{code.count} of {code.feature}"
    if code.is_uncounted:
        seats = code.feature if format_model(code) else f"uncounted {code.feature}"
    return f"{seats} ({model})" if (model := format_model(code)) else seats


def format_limits(code: LicenseCode | CodeView) -> str:
    """Format the vendor's limits in a license code, as in `max_ttl=5m, no_write_off`."""
    parts = [
        code.max_ttl and f"max_ttl={format_duration(code.max_ttl)}",
        code.no_write_off and "no_write_off",
        code.grace_days is not None and f"grace_days={code.grace_days}",
    ]
    return ", ".join(part for part in parts if part)


def distrust(code: LicenseCode, keys: Iterable[VendorPublicKey]) -> str:
    """Explain why none of the vendor `keys` verifies a license code, for an error message.

    The keys are compared with the code's `vendor` field, to tell whether the code was probably
    modified or was signed with another key.
    """
    known = [key.fingerprint for key in keys]
    ours = " or ".join(known[:_MAX_KEYS_IN_MESSAGE]) or "any configured key"
    if code.vendor in known:
        return (
            f"it names the vendor's key {code.vendor}, but its signature does not match: it "
            "may have been modified"
        )
    if re.fullmatch("[0-9a-f]{16}", code.vendor):
        return f"it names the vendor's key {code.vendor}, not {ours}"
    return f"it was modified, or signed by a key other than {ours}"


@lru_cache(maxsize=_PARSE_CACHE_SIZE)
def _parse_and_verify(code: str, keys: tuple[VendorPublicKey, ...]) -> tuple[LicenseCode, str]:
    """Parse a bare license code; return it and the fingerprint of the key that signed it.

    The result is cached, because servers parse the same codes repeatedly.
    """
    if len(code) > MAX_CODE_CHARS:
        raise LicenseError(_format_too_long_error(len(code)))
    payload = _parse_payload(_extract_payload(code))
    signed, _, text = code.rpartition(".")
    signature = _decode_base64url("signature", text)
    message = signed.encode("ascii")
    # The code names its vendor's key: try that first.
    likely_first = sorted(keys, key=lambda key: key.fingerprint != payload.vendor)
    signers = (key.fingerprint for key in likely_first if key.verifies(signature, message))
    signer = next(signers, "")
    price = payload.parse_price()
    read = LicenseCode(
        code=code,
        id=payload.id,
        vendor=payload.vendor,
        feature=payload.feature,
        count=0 if price else payload.count or UNCOUNTED_SEATS,
        version=payload.version,
        starts=payload.starts,
        expires=payload.expires,
        pool=payload.pool,
        pool_key=payload.pool_key,
        options=tuple(sorted(payload.options.items())),
        trusted=bool(signer),
        signer=signer,
        max_ttl=payload.max_ttl,
        no_write_off=payload.no_write_off,
        grace_days=payload.grace_days,
        price=price,
        is_uncounted=price is None and payload.count is None,
        named_users=payload.named_users or 0,
        reassign_after=payload.reassign_after,
        machine=payload.machine,
        trial_days=payload.trial_days,
    )
    return read, signer


def _extract_payload(code: str) -> bytes:
    """Decode a license code's payload.

    Raise LicenseError if a part of the code is missing or too long.
    """
    _, text, *rest = code.split(".")
    if len(rest) > 1:
        raise LicenseError(
            f"the license code has {2 + len(rest)} parts between dots; expected 3. Are there two"
            " codes in one line?"
        )
    if not text:
        raise LicenseError("the license code has nothing between its dots, where its payload is")
    if not rest or not rest[0]:
        raise LicenseError(f"the license code is cut short: {_describe_truncation(text)}")
    length = len(rest[0])
    if length < SIGNATURE_CHARS:
        raise LicenseError(
            f"the license code is cut short: its signature, after the last dot, has {length} of"
            f" {SIGNATURE_CHARS} characters"
        )
    if length > SIGNATURE_CHARS:
        raise LicenseError(
            f"the license code's signature, after the last dot, has {length} characters instead"
            f" of {SIGNATURE_CHARS}: is there more in the line than the code?"
        )
    _decode_base64url("signature", rest[0])
    return _decode_base64url("payload", text)


def _describe_truncation(text: str) -> str:
    """Describe what is missing from a license code that is cut off in or after its payload."""
    try:
        _parse_payload(_decode_base64url("payload", text))
    except LicenseError:
        return f"it ends within its payload, after {len(PREFIX) + 1 + len(text)} characters"
    return f"its signature is missing, a dot and {SIGNATURE_CHARS} characters"


def _parse_payload(body: bytes) -> _CodePayload:
    """Decode and validate the signed fields of a license code. Raises LicenseError."""
    try:
        payload = msgspec.json.decode(body, type=_CodePayload)
    except msgspec.ValidationError as error:
        said = one_line(str(error))
        raise LicenseError(f"the license code's payload is wrong: {said}") from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        said = f"{one_line(str(error))}{_describe_error_position(str(error))}"
        raise LicenseError(f"the license code's payload is not JSON: {said}") from None
    except RecursionError:
        raise LicenseError("the license code's payload is nested too deeply") from None
    if msgspec.json.encode(payload, order="sorted") != body:
        _reject_duplicate_keys(body)
    _validate_text_fields(payload)
    if any(getattr(payload, name) for name in MODEL_FIELDS) or payload.reassign_after == 0:
        check_model_fields(msgspec.structs.asdict(payload))
    payload.parse_price()
    if payload.starts and payload.expires and payload.starts > payload.expires:
        raise LicenseError(
            f"the license code starts on {payload.starts}, after it expires on {payload.expires}"
        )
    return payload


def _describe_error_position(message: str) -> str:
    """Convert the byte offset in a msgspec error to a character position in a license code."""
    byte = _BYTE_OFFSET_SUFFIX.search(message)
    if not byte:
        return ""
    return f": look near character {len(PREFIX) + 2 + int(byte[1]) * 4 // 3} of the code"


def _reject_duplicate_keys(body: bytes) -> None:
    # With duplicate keys the decoder uses the last value, but a human reader sees the first.
    def pairs(members: list[tuple[str, Any]]) -> None:
        seen: set[str] = set()
        for name, _ in members:
            if name in seen:
                raise LicenseError(f"the payload has the name {shown(name)} twice")
            seen.add(name)

    json.loads(body, object_pairs_hook=pairs)


def _validate_text_fields(payload: _CodePayload) -> None:
    # These values appear in tables, logs and URLs, where a newline or a slash would split them.
    texts = [(name, getattr(payload, name)) for name in _TEXT_FIELDS]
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


def _generate_license_code_id() -> str:
    """Return a random license code ID: 80 bits encoded as 16 letters and digits."""
    return base64.b32encode(secrets.token_bytes(10)).decode("ascii").lower()


def _encode_base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def _decode_base64url(part: str, text: str) -> bytes:
    """Decode unpadded base64url.

    Only the canonical encoding is accepted, so that a license code has exactly one valid spelling.
    """
    if len(text) % 4 == 1:
        raise LicenseError(
            f"the license code's {part} has {len(text)} characters, an impossible number: one was"
            " lost or added"
        )
    data = decode_base64url(text)
    if _encode_base64url(data) != text:
        raise LicenseError(
            f"the last character of the license code's {part} is {text[-1]!r}, which cannot be"
            " there: it was changed, or the end of the code is missing"
        )
    return data


def _format_too_long_error(length: int) -> str:
    return f"the license code has {length} characters, more than {MAX_CODE_CHARS}"
