"""A pool in daily use: many features, holders, reservations and named users, behind HTTPS."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from benchmarks.support.systems import (
    POOL,
    Cluster,
    PoolSetup,
    install_policy,
    run_licraft_pool,
    wait_until_deployed,
)
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

LARGE = 10
"""The scale of a large pool. The usual one has the following numbers."""
FEATURES = 20
HOLDERS = 300
RULES = 200
NAMED_USERS = 300
NAMED_FEATURE = "named"
_SEATS = 100
_TTL_S = 86_400
"""Holders send no heartbeats, so their seats must outlast the benchmark."""


def select_installation(python: Path) -> dict[str, str]:
    """Return the variables that keep another installation from importing this one's code."""
    return {} if python == Path(sys.executable) else {"PYTHONPATH": ""}


def run_plain_pool(
    python: Path, seats: Mapping[str, int], servers: int = 1
) -> AbstractContextManager[Cluster]:
    """Run a pool with HTTPS, from the installation that `python` belongs to."""
    setup = PoolSetup(https=True, program=(str(python.with_name("licraft")),))
    return run_licraft_pool(servers, seats, select_installation(python), setup=setup)


@contextmanager
def run_busy_pool(python: Path, scale: int = LARGE, servers: int = 1) -> Iterator[Cluster]:
    """Run a pool with the installation that `python` belongs to. Every feature has reservations."""
    seats = {f"feature{n}": _SEATS for n in range(FEATURES * scale)}
    with run_plain_pool(python, seats, servers) as pool:
        _add_named_users(pool, seats, NAMED_USERS * scale)
        install_policy(pool, write_policy(1, scale))
        _check_out(pool, list(seats), HOLDERS * scale)
        yield pool


def write_policy(number: int, scale: int) -> str:
    """Return a policy with a limit and several reservations for each feature."""
    features = FEATURES * scale
    rules = [f"{{limit: feature{n}, for: everyone, each: 2}}" for n in range(features)]
    rules += [
        f"{{reserve: feature{n % features}, for: owner{n + number}, seats: 1}}"
        for n in range(RULES * scale - features)
    ]
    return f"number: {number}\nrules:\n" + "".join(f"- {rule}\n" for rule in rules)


def _add_named_users(pool: Cluster, seats: dict[str, int], count: int) -> None:
    assert pool.vendor is not None
    codes = [make_code(pool.vendor, feature=name, count=each) for name, each in seats.items()]
    codes.append(make_code(pool.vendor, feature=NAMED_FEATURE, count=count, named_users=count))
    text = write_license_file(POOL, 2, [read_code(code, [pool.vendor.public]) for code in codes])
    with pool.open_http_client(pool.admin_token) as client:
        client.base_url, client.timeout = next(iter(pool.urls.values())), 60
        client.put("/v1/pool", json={"ttl": _TTL_S}).raise_for_status()
        client.put("/v1/license", json={"text": text}).raise_for_status()
        wait_until_deployed(pool, seats | {NAMED_FEATURE: count})
        for n in range(count):
            path = f"/v1/features/{NAMED_FEATURE}/named-users"
            client.post(path, json={"user": f"user{n}"}).raise_for_status()


def _check_out(pool: Cluster, features: list[str], count: int) -> None:
    urls = list(pool.urls.values())
    with pool.open_http_client() as client:
        for n in range(count):
            holder = {"user": f"user{n}", "host": f"ws{n}.example.com", "pid": n + 1, "app": "cad"}
            request = {"feature": features[n % len(features)], "client": holder}
            url = f"{urls[n % len(urls)]}/v1/authorizations"
            client.post(url, json=request, timeout=60).raise_for_status()
