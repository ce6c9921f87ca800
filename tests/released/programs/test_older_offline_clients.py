"""Offline seats across a license renewal, with the clients and servers of earlier releases."""

import os
import subprocess
import sys
from datetime import timedelta

import pytest
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from support.real.bound_licenses import install
from support.runner.dates import today

from licraft.client import Client
from licraft.licensing.codes import make_code
from licraft.licensing.keys import load_private_key, public_text
from released.upgrade_fixtures import PATIENCE_S, run
from released.upgrade_fixtures import pool as pool
from released.upgrade_fixtures import python as python

pytest_plugins = ["support.real.pool_fixtures"]

APPLICATION = """
import sys
from licraft.client import Client
with Client(vendor_key=sys.argv[1]) as client, client.checkout("cad"):
    pass
"""


@pytest.fixture(name="kind", autouse=True)
def kind_fixture(tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    return "memory"


def day(number):
    return today() + timedelta(days=number)


def install_renewed_license(servers):
    terms = {"feature": "cad", "count": 2, "pool_key": servers.get("alpha", "/v1/pool")["pool_key"]}
    old = make_code(servers.vendor, expires=day(2), **terms)
    new = make_code(servers.vendor, starts=day(3), expires=day(300), **terms)
    install(servers, old, new, sequence=9, at=servers.leader())


def succeeds_on(number, *command):
    later = ["faketime", "-f", f"+{number}d", *command]
    return not subprocess.run(later, env=os.environ | {"DONT_FAKE_MONOTONIC": "1"}).returncode


@pytest.mark.parametrize(
    "python",
    [
        *(pytest.param(c, marks=pytest.mark.soak) for c in ("1d774c8", "94bd2dce", "5a956fb1")),
        pytest.param("aa71ad0c", marks=pytest.mark.gate),
    ],
    indirect=True,
)
def test_a_released_application_gets_what_was_promised(python, make_pool, monkeypatch):
    servers = make_pool(servers=1)
    install_renewed_license(servers)
    monkeypatch.setenv("LICRAFT_SERVERS", servers.urls["alpha"])
    monkeypatch.setenv("LICRAFT_TOKEN", servers.client)
    take = ["-m", "licraft", "offline", "take", "cad", "--days", "21"]
    assert f"until {day(3)}" in run(python, *take)
    taken = subprocess.run([sys.executable, *take], capture_output=True, text=True, check=True)
    assert f"only until {day(3)} 00:00" in taken.stderr
    servers.kill("alpha")
    application = ["-c", APPLICATION, public_text(servers.vendor.public)]
    assert succeeds_on(2, *python, *application)
    assert succeeds_on(10, sys.executable, *application), "the release has rewritten the file"
    assert succeeds_on(10, sys.executable, "-m", "licraft", "offline", "refresh")
    assert succeeds_on(20, *python, *application)


@pytest.mark.soak
@pytest.mark.parametrize("python", ["aa71ad0c"], indirect=True)
def test_clients_correct_the_promise_of_a_released_server(python, pool, claims, tmp_path):
    pool.vendor = load_private_key(tmp_path / "vendor/vendor.key")
    pool.start(run=lambda config: [*python, "-m", "licraft", "run", "--config", str(config)])
    pool.wait_ready(within_s=PATIENCE_S)
    install_renewed_license(pool)
    urls = list(pool.urls.values())
    program = claims(urls, token=pool.client)
    report = program.take_offline(seconds=21 * 86_400)
    with Client(urls, pool.client) as client:
        seat = client.renew_offline("cad")
    assert seat.until == f"{day(3)}T00:00:00Z"
    assert report.text.endswith(
        f"{seat.until}; the period is shorter than requested: {seat.shortened}"
    )
    assert "license proof only until" in run([sys.executable], "-m", "licraft", "offline", "list")
    (marker := tmp_path / "offline" / f"{seat.id}.held").unlink()
    assert program.take().held
    assert marker.exists(), "it has renewed the seat by itself"

    pool.kill("alpha")
    pool.start("alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    with Client([pool.urls["alpha"]], pool.client) as client:
        assert client.renew_offline("cad").until >= str(day(21))
