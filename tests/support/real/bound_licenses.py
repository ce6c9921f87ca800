"""Installs license codes that are bound to the key of a pool of real servers."""

import json

import pytest

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import public_text
from licraft.licensing.license_file import write_license_file
from support.real.processes import SHORT_LEASE_S, ServerPool


def license_request(pool: ServerPool, at: str) -> dict[str, str]:
    """What `licraft license request` prints for the vendor."""
    return json.loads(pool.licraft("license", "request", "--json", at=at).stdout)


def bound_code(pool: ServerPool, key: str | None, feature: str = "cad", count: int = 30) -> str:
    """One code of the pool's vendor, bound to a key."""
    return make_code(pool.vendor, feature=feature, count=count, pool_key=key)


def install(pool: ServerPool, *codes: str, sequence: int, at: str):
    read = [read_code(code, [pool.vendor.public]) for code in codes]
    text = write_license_file(None, sequence, read)
    answer = pool.ask(at, "PUT", "/v1/license", content=text.encode())
    assert answer.status == 200, answer
    pool.wait_everywhere(
        lambda name: pool.get(name, "/v1/license").body["sequence"] == sequence, 20, "installed"
    )


@pytest.fixture(name="pool")
def pool_fixture(make_pool):
    """A pool of three with 30 seats of cad that are bound to its key, 10 of cam that are not."""
    pool = make_pool(lease_s=SHORT_LEASE_S)
    follower, _ = pool.followers()
    key = license_request(pool, follower)["pool_key"]
    install(pool, bound_code(pool, key), bound_code(pool, None, "cam", 10), sequence=1, at=follower)
    return pool


def vendor_key(pool: ServerPool) -> str:
    return public_text(pool.vendor.public)
