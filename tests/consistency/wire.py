"""Translation between the model's vocabulary and licraft's files, requests and responses."""

import json
from datetime import UTC, datetime, timedelta
from functools import cache
from hashlib import sha256
from math import inf, isinf

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import UNSET

from consistency import vocabulary as v
from licraft.licensing.codes import make_code
from licraft.licensing.keys import VendorPrivateKey, public_key_from_hex
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingChange, BookingRequest, BookingView
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.offline import OfflineRequest, OfflineSeat
from licraft.testing.clock import WALL_S

DAY_ZERO = datetime.fromtimestamp(WALL_S, UTC) - timedelta(hours=v.START_HOUR)
WAIT_S = 3600.0


@cache
def signing_key(signer):
    key = Ed25519PrivateKey.from_private_bytes(sha256(signer.encode()).digest())
    return VendorPrivateKey(public_key_from_hex(key.public_key().public_bytes_raw().hex()), key)


def trusted_keys():
    return [signing_key(signer).public for signer in (v.VENDOR, v.RESELLER)]


def _finite(number, convert=int):
    return None if isinf(number) else convert(number)


def _to_date(day):
    return (DAY_ZERO + timedelta(days=day)).date()


def write_time(hour):
    return f"{DAY_ZERO + timedelta(hours=hour):%Y-%m-%dT%H:%M:%SZ}"


def _to_hour(timestamp):
    """Round away the few minutes for which a test's servers run."""
    return round((datetime.fromisoformat(timestamp) - DAY_ZERO) / timedelta(hours=1))


def sign_code(code, pool_key):
    options = {
        "edition": code.edition,
        "support": code.support,
        "overdraft": code.overdraft,
        "share": ",".join(code.share),
        "share_limit": _finite(code.share_limit),
        "linger": code.linger_s and f"{code.linger_s}s",
        "min_idle": code.min_idle_s and f"{code.min_idle_s}s",
        "offline": code.offline_hours != v.Code.offline_hours and f"{code.offline_hours}h",
    }
    more = {"uncounted": code.count == inf}
    if code.paid_with:
        is_table = isinstance(code.price, tuple)
        price = ",".join(f"{n}:{units}" for n, units in code.price) if is_table else code.price
        more = {"paid_with": code.paid_with, "price": price, "order": code.order}
        more |= {"level": code.level or None, "add_up": code.add_up}
    if code.named_users:
        more |= {"named_users": code.named_users, "reassign_after": code.reassign_hours * 3600}
    return make_code(
        signing_key(code.signer),
        id=code.id,
        feature=code.feature,
        count=_finite(code.count),
        version=_finite(code.version, str),
        starts=_finite(code.starts, _to_date),
        expires=_finite(code.expires, _to_date),
        replaces=code.replaces,
        pool_key=pool_key if code.is_bound else None,
        options={name: str(given) for name, given in options.items() if given},
        max_ttl=_finite(code.max_ttl_s),
        no_write_off=code.no_write_off,
        **more,
    )


def write_license(sequence, signed_codes):
    return f"sequence: {sequence}\ncodes:\n" + "".join(f"- code: {c}\n" for c in signed_codes)


def write_policy(number, rules, on_one_line=False):
    policy = {"number": number, "rules": [_write_rule(rule) for rule in rules]}
    return json.dumps(policy, indent=None if on_one_line else 1)


def _write_rule(rule):
    names = [f"host {name}" if name.startswith("ws") else name for name in rule.names]
    plain = ("each", "each_host", "together", "keep", "seats", "version", "lend", "place")
    keys = {
        rule.kind: rule.feature,
        "for": ", ".join(names) or "everyone",
        "except": rule.exempt or None,
        "hours": rule.hours and "{}:00-{}:00".format(*rule.hours),
        "from": rule.dates and str(_to_date(rule.dates[0])),
        "until": rule.dates and str(_to_date(rule.dates[1])),
        "time": rule.time_s and f"{rule.time_s}s",
        **{key: getattr(rule, key) for key in plain},
    }
    return {key: given for key, given in keys.items() if given is not None}


def make_nonce(request):
    return (
        f"3.{request.id}.{signing_key(request.proof).public.fingerprint}" if request.proof else None
    )


def write_request(request, old_token=UNSET, retry=UNSET):
    """Return the body of a request. `old_token` belongs to the checkout in its `instead_of`."""
    who = request.client
    optional = {"display": who.display or UNSET, "project": who.project or UNSET}
    client = ClientInfo(f"client-{request.id}", who.user, who.host, app=who.app, **optional)
    common = {"id": request.id, "client": client}
    wait, seconds = WAIT_S * request.waits, request.hours * 3600.0
    if isinstance(request, v.Book):
        return BookingRequest(features=request.parts, seconds=seconds, wait=wait, **common)
    common["version"] = str(request.version) if request.version else None
    common["options"] = [f"edition={request.edition}"] if request.edition else UNSET
    (feature, count), *others = request.parts.items()
    if isinstance(request, v.TakeOffline):
        machine = [f"id.{who.host}"]
        common["accepts_renewals"] = request.accepts_renewals
        return OfflineRequest(feature, machine=machine, count=count, seconds=seconds, **common)
    common |= {"wait": wait, "nonce": make_nonce(request), "booking": request.job or UNSET}
    if others:
        return CheckoutsRequest(request.parts, retry=retry, **common)
    common["alternatives"] = list(request.alternatives) or UNSET
    return CheckoutRequest(feature, count, instead_of=old_token, retry=retry, **common)


def write_resize(request, booking, changes):
    """Return the body that changes the seats of `booking` by the given amounts."""
    seats = {each.name: each.count for each in booking.features}
    features = {name: seats.get(name, 0) + change for name, change in changes.items()}
    return BookingChange(features, client=write_request(request).client)


def read_enlargement(request, before, after):
    """Return the grant of the seats that a booking has gained."""
    paid = {each.feature: each.units for each in read_grant(request, before, {}).seats}
    seats = [
        v.replace(each, units=each.units - paid.get(each.feature, 0))
        for each in read_grant(request, after, {}).seats
        if each.feature in request.parts
    ]
    return v.Granted(request.id, tuple(seats))


def list_checkouts(response):
    return getattr(response, "authorizations", [response])


def read_proof(request, code):
    """Return the code in a proof, if the application would accept it."""
    is_trusted = code and code.prover == request.proof
    is_covered = is_trusted and request.version <= code.version
    return code if is_covered and request.edition in ("", code.edition) else None


def read_grant(request, response, codes):
    """Return what a successful response says. `codes` maps signed texts to their codes."""
    if isinstance(response, BookingView):
        until = _to_hour(response.until)
        features = sorted(response.features, key=lambda each: each.name)
        seats = [v.Seats(each.name, until=until, **_read_paid(each)) for each in features]
    elif isinstance(response, OfflineSeat):
        ticket = parse_ticket(response.ticket)[0]
        more = {"proof": codes.get(ticket.code), "until": _to_hour(response.until)}
        seats = [_read_seats(ticket, **more, **_read_paid(response))]
    else:
        seats = []
        for each in list_checkouts(response):
            proof = read_proof(request, codes.get(each.proof.code) if each.proof else None)
            seats.append(_read_seats(each, proof=proof, ttl_s=each.ttl, **_read_paid(each)))
    return v.Granted(request.id, tuple(seats))


def _read_seats(body, **more):
    version = int(body.version) if body.version else inf
    options = {name: (body.options or {}).get(name, "") for name in v.APPLICATION_OPTIONS}
    return v.Seats(body.feature, version, **options, **more)


def _read_paid(body):
    return {"paid_with": body.paid.feature, "units": body.paid.count} if body.paid else {}
