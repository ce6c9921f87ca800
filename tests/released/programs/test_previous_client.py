"""A program that was built with the previous release holds a product at today's server."""

import subprocess

import pytest
from support.real.processes import POOL, ServerPool, wait_for

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from released.upgrade_fixtures import PATIENCE_S
from released.upgrade_fixtures import python as python

pytestmark = pytest.mark.gate

PROGRAM = """
import sys, time
from licraft.client import Client

url, token, vendor_key = sys.argv[1:]
clients = [Client([url], token), Client([url], token, vendor_key=vendor_key)]


def report(step, seats):
    print(step, *(f"{seat.feature}={seat.count}" for seat in seats if seat.valid), flush=True)
    sys.stdin.readline()


def wait_for_heartbeat(seat):
    least = seat.remaining
    while seat.valid and (left := seat.remaining) <= least:
        least = left
        time.sleep(0.02)


seats = [client.checkout(name, 2, wait=30) for client in clients for name in ("sim", "gui")]
for seat in seats[::2]:
    wait_for_heartbeat(seat)
report("renewed", seats)
assert all([seat.checkin() for seat in seats])
for client in clients:
    client.take_offline("sim", count=2)
    client.renew_offline("sim")
    with client.checkout("sim", 2) as seat:
        report("offline" if seat.offline else "online", [seat])
    client.return_offline("sim")
for client in clients:
    client.close()
"""


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("products") / "pool", servers=1, ttl_s=6.0)
    try:
        pool.start()
        pool.wait_ready(within_s=PATIENCE_S)
        bound = {"pool_key": pool.get("alpha", "/v1/pool")["pool_key"]}
        codes = [
            make_code(pool.vendor, **terms, **bound)
            for terms in (
                {"feature": "units", "count": 200},
                {"feature": "sim", "paid_with": "units", "price": 25},
                {"feature": "gui", "paid_with": "units", "price": "2:7", "level": "user"},
            )
        ]
        text = write_license_file(POOL, 1, [read_code(c, [pool.vendor.public]) for c in codes])
        assert pool.ask("alpha", "PUT", "/v1/license", content=text.encode()).status == 200
        yield pool
        print(pool.logs())
    finally:
        pool.close()


def test_released_client_holds_a_product(python, pool, tmp_path, monkeypatch):
    def has_units_in_use(expected):
        units = pool.get("alpha", "/v1/features/units").body
        return units["servers"]["alpha"]["in_use"] + units["commuters"] == expected

    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    steps = [("renewed sim=2 gui=2 sim=2 gui=2", 107), *[("offline sim=2", 50)] * 2]
    arguments = [pool.urls["alpha"], pool.client, pool.directory / "vendor.pub"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([*python, "-c", PROGRAM, *arguments], **pipes) as program:
        for said, units in steps:
            assert program.stdout.readline().strip() == said
            wait_for(lambda units=units: has_units_in_use(units), PATIENCE_S, f"{units} units")
            print(file=program.stdin, flush=True)
    assert program.returncode == 0
    wait_for(lambda: has_units_in_use(0), PATIENCE_S, "all units are back")
