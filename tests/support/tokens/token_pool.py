"""A real pool with products of every kind in use, for tests of what administrators see."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from licraft.testing import PriceCode
from support.real.processes import ServerPool, ServerResponse

FEATURES = {"units": 100, "lite": 1}
PRICES = (
    PriceCode("sim", "units", 25),
    PriceCode("solve", "units", "1:5,4:8,9:12"),
    PriceCode("gui", "units", 21, level="user,host"),
    PriceCode("mesh", "units", 21, count=2, level="user,host"),
    PriceCode("view", "units", 0),
    PriceCode("lite", "units", 2),
)


def check_out(
    pool: ServerPool, user: str, feature: str, count: int = 1, **more: Any
) -> ServerResponse:
    """Request seats for `user` on the host `ws-USER`. Users are spread over the servers."""
    client = {"id": f"{user}.{feature}", "user": user, "host": f"ws-{user}", "app": "studio"}
    server = pool.names[ord(user[0]) % len(pool.names)]
    return pool.checkout(server, feature, count, client=client, **more)


@contextmanager
def run_token_pool(directory: Path, servers: int = 1) -> Iterator[ServerPool]:
    """Run a pool in which 77 of 100 units are taken.

    ann has sim (25), bob has gui and mesh (21 together), cy has view (0), and dan and eve have lite
    (its own seat, and 2). fay has 3 units directly, gus has 2 seats of solve offline (8), and a job
    has booked 9 seats of solve (12), of which hal uses one (5). ivy has 3 seats of lite (6).
    """
    pool = ServerPool(directory, servers, lease_s=2.0, ttl_s=600.0)
    try:
        pool.start()
        pool.wait_ready()
        pool.install(FEATURES, prices=PRICES)
        first = pool.names[0]
        offline = {"feature": "solve", "count": 2, "seconds": 86_400, "id": "lap7"}
        offline |= {"machine": ["id.1234"], "client": {"id": "gus", "user": "gus"}}
        booking = {"id": "4711", "features": {"solve": 9}, "client": {"user": "hal"}}
        answers = [
            pool.ask(first, "POST", "/v1/offline", offline),
            pool.ask(first, "POST", "/v1/bookings", booking),
            check_out(pool, "ann", "sim"),
            check_out(pool, "bob", "gui"),
            check_out(pool, "bob", "mesh"),
            check_out(pool, "cy", "view"),
            check_out(pool, "dan", "lite"),
            check_out(pool, "eve", "lite"),
            check_out(pool, "fay", "units", 3),
            check_out(pool, "hal", "solve", booking="4711"),
            check_out(pool, "ivy", "lite", 3),
        ]
        assert [answer for answer in answers if answer.status != 201] == []
        yield pool
    finally:
        pool.close()
