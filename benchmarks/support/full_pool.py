"""Give a running pool every license model and every kind of policy rule, and hold such seats.

No rule or option applies to `FEATURE`, which stays a plain floating feature.
"""

import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial

import httpx

from benchmarks.support.seat_holders import PythonHolders, watch_python_seats
from benchmarks.support.systems import (
    FEATURE,
    FIXED_PRICE_PRODUCT,
    LEVELED_PRODUCT,
    LIMITED_FEATURE,
    POOL,
    READY_WITHIN_S,
    UNITS,
    USER_LIMIT,
    Cluster,
    install_policy,
    make_price_codes,
    read_pool_key,
)
from licraft.client import Client
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

SHARED_FEATURE = "viewer"
_RULED = "mill"
_NAMED = "cam"
_UNCOUNTED = "docs"
_TRIES = 10
_POLICY = f"""\
number: 1
groups:
  design: ann, bob, user*
  lab: host lab*
rules:
- {{limit: {LIMITED_FEATURE}, for: everyone, each: {USER_LIMIT}}}
- {{allow: {_RULED}, for: group design}}
- {{deny: {_RULED}, for: group lab, hours: "20:00-6:00"}}
- {{limit: {_RULED}, for: everyone, each_host: 5}}
- {{limit: {_RULED}, for: group design, together: 50}}
- {{reserve: {_RULED}, for: ann, seats: 5}}
- {{priority: {_RULED}, for: ann, place: 5}}
- {{overtake: {_RULED}, for: everyone, seats: 1}}
- {{offline: {_RULED}, for: everyone, time: 7d}}
- {{idle: {_RULED}, for: everyone, time: 1h}}
- {{max_time: {_RULED}, for: everyone, time: 8h}}
- {{self_release: {_RULED}, for: everyone}}
- {{linger: {_RULED}, for: everyone, time: 1h}}
- {{overdraft: {_RULED}, for: everyone, seats: 2}}
"""


def install_everything(pool: Cluster, seats: Mapping[str, int]) -> None:
    """Install the license and the policy.

    `seats` has the counts of `FEATURE`, `LIMITED_FEATURE`, `SHARED_FEATURE` and `UNITS`.
    """
    assert pool.vendor is not None
    pool_key = read_pool_key(pool.folder)
    sell = partial(make_code, pool.vendor, pool_key=pool_key)
    codes = [
        *(sell(feature=name, count=seats[name]) for name in (FEATURE, LIMITED_FEATURE, UNITS)),
        *make_price_codes(pool.vendor, pool_key),
        sell(feature=SHARED_FEATURE, count=seats[SHARED_FEATURE], options={"share": "user,host"}),
        sell(feature=_RULED, count=100, options={"overdraft": "5"}),
        sell(feature=_NAMED, named_users=10),
        sell(feature=_UNCOUNTED, uncounted=True),
    ]
    text = write_license_file(POOL, 2, [read_code(code, [pool.vendor.public]) for code in codes])
    with pool.open_http_client(pool.admin_token) as client:
        url = f"{next(iter(pool.urls.values()))}/v1/license"
        client.put(url, content=text, timeout=READY_WITHIN_S).raise_for_status()
    install_policy(pool, _POLICY)


@contextmanager
def hold_every_kind_of_seat(pool: Cluster, url: str) -> Iterator[PythonHolders]:
    """Hold a seat of every feature with real clients, which verify the proofs and start at `url`.

    The pool also gets a booked, an offline and a lingering seat.
    """
    features = [FEATURE, LIMITED_FEATURE, FIXED_PRICE_PRODUCT, _RULED, _NAMED, _UNCOUNTED]
    in_groups = [SHARED_FEATURE, LEVELED_PRODUCT]
    with ExitStack() as running:

        def connect(user: str) -> Client:
            vendor_key = pool.folder / "vendor.pub"
            token = pool.client_token
            return running.enter_context(
                Client([url], token, user=user, verify=pool.ca, vendor_key=vendor_key)
            )

        first = connect("ann")
        second = connect("ann")
        bob = connect("bob")
        seats = [first.checkout(name, wait=30) for name in (*features, *in_groups)]
        seats += [second.checkout(name, wait=30) for name in in_groups]
        bob.book("job", {_RULED: 1}, wait=30)
        with pool.open_http_client() as client:
            check_out_offline(client, url, _RULED, "user-away")
        bob.checkout(_RULED, wait=30).checkin()
        yield running.enter_context(watch_python_seats(seats))


def check_out_offline(client: httpx.Client, url: str, feature: str, user: str) -> str:
    """Check out a seat for a day of offline use, and return the checkout's ID."""
    who = {"user": user, "host": f"{user}-laptop"}
    request = {"feature": feature, "id": f"trip-{user}", "machine": [f"m:{user}"], "client": who}
    for _ in range(_TRIES):  # The request is idempotent.
        response = client.post(f"{url}/v1/offline", json=request | {"seconds": 86_400}, timeout=30)
        if response.status_code != httpx.codes.SERVICE_UNAVAILABLE:
            break
        print(f"retrying an offline checkout: {response.json()['detail']}", file=sys.stderr)
        # A 503 is temporary, so pause before the retry.
        time.sleep(1.0)
    return str(response.raise_for_status().json()["id"])
