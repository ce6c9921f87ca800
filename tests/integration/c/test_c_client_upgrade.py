"""The C client against real servers of 1.2 and of today, and the C client of 1.2."""

import subprocess
from contextlib import closing
from datetime import timedelta

import pytest
from integration.helpers.c_event_driver import GRANTED, NOT_LICENSED, NOT_PROVED, NOTHING
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_programs import ROOT, CProgram
from released.upgrade_fixtures import PATIENCE_S, PREVIOUS
from released.upgrade_fixtures import pool as pool
from released.upgrade_fixtures import python as python
from support.polling import wait_for
from support.real.bound_licenses import install
from support.real.processes import SHORT_LEASE_S
from support.runner.dates import today

from licraft.licensing.codes import make_code
from licraft.licensing.keys import load_private_key, public_text

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.soak

NEXT_YEAR = today() + timedelta(days=365)


@pytest.fixture(name="kind")
def kind_fixture():
    return "memory"


def install_only_seat(servers, sequence, expires):
    """Install a license for one seat, so that a second checkout could not succeed."""
    key = servers.get("alpha", "/v1/pool")["pool_key"]
    terms = {"expires": expires, "version": "2026", "options": {"edition": "pro"}}
    code = make_code(servers.vendor, feature="cad", count=1, pool_key=key, **terms)
    install(servers, code, sequence=sequence, at=servers.leader())


def hold_through_a_renewal(servers, claims, days_later):
    install_only_seat(servers, 10, today() + timedelta(days=1))
    key = public_text(servers.vendor.public)
    program = claims(list(servers.urls.values()), token=servers.client, vendor_key=key)
    refused = program.take(options="edition=basic", wait_ms=10_000)
    assert refused.code in (NOT_LICENSED, NOT_PROVED), refused.text
    program.do("release", 0)
    assert program.take(version="2026", options="edition=pro", wait_ms=30_000).held
    assert program.until(GRANTED)[-1] == GRANTED
    install_only_seat(servers, 11, NEXT_YEAR)
    program.do("days", days_later)
    wait_for(lambda: program.text("expires") == str(NEXT_YEAR), PATIENCE_S)
    left_ms = [program.held().left_ms]

    def was_renewed():
        left_ms.append(program.held().left_ms)
        return left_ms[-1] > left_ms[-2]

    wait_for(was_renewed, PATIENCE_S)
    assert program.next(0).event == NOTHING
    assert len(servers.holders("alpha")) == 1
    return program


def test_a_released_server_delivers_a_renewal(python, pool, claims, tmp_path):
    pool.vendor = load_private_key(tmp_path / "vendor/vendor.key")
    pool.start(run=lambda config: [*python, "-m", "licraft", "run", "--config", str(config)])
    pool.wait_ready(within_s=PATIENCE_S)
    program = hold_through_a_renewal(pool, claims, days_later=30)
    program.request_any("pro", "cad,lite", seat=1, wait_ms=-1)
    assert not program.held(seat=1, wait_ms=1000).code, "it waits for the only seat"
    program.do("checkin", 0)
    assert (program.held(seat=1).held, program.text("feature", seat=1)) == (1, "cad")
    program.do("checkin", 1)
    wait_for(lambda: program.take_offline(options="edition=pro").code == 0)
    assert program.return_offline().code == 0


def test_a_current_server_delivers_a_renewal_with_a_heartbeat(enduring, claims):
    hold_through_a_renewal(enduring, claims, days_later=0)


def install_price(servers, sequence):
    """Install 25 units, which pay for one seat of sim."""
    bound = {"pool_key": servers.get("alpha", "/v1/pool")["pool_key"]}
    units = make_code(servers.vendor, feature="units", count=25, **bound)
    sim = make_code(servers.vendor, feature="sim", paid_with="units", price=25, **bound)
    install(servers, units, sim, sequence=sequence, at=servers.leader())


def test_a_priced_alternative_keeps_its_price_in_a_failover(make_pool, claims):
    servers = make_pool(lease_s=SHORT_LEASE_S)
    install_price(servers, 1)
    key = public_text(servers.vendor.public)
    program = claims(list(servers.urls.values()), token=servers.client, vendor_key=key)
    first = program.take_any("pro", "sim", wait_ms=30_000).server
    servers.kill(first)
    wait_for(lambda: program.held().server != first, PATIENCE_S)
    assert (program.held().held, program.text("feature")) == (1, "sim")
    assert program.paid() == ("units", 25)


def test_a_released_c_client_verifies_a_price_code(make_pool, tmp_path):
    build = f"""git -C '{ROOT}' archive {PREVIOUS} clients/c | tar -x
        cc -DLICRAFT_OPENSSL clients/c/tests/commands.c clients/c/licraft.c -o commands \
            -lcurl -lcrypto -lpthread"""
    subprocess.run(["bash", "-ec", build], cwd=tmp_path, check=True)
    servers = make_pool(servers=1)
    install_price(servers, 1)
    (key := tmp_path / "key.pub").write_text(public_text(servers.vendor.public))
    urls = list(servers.urls.values())
    with closing(CProgram(tmp_path / "commands", urls, servers.client, key=key)) as program:
        assert program.do("checkout 0 sim 1 30") == "checkout 0"
        assert servers.feature("alpha", "units")["in_use"] == 25
        left_s = [float(program.do("valid 0").split()[2])]

        def was_renewed():
            left_s.append(float(program.do("valid 0").split()[2]))
            return left_s[-1] > left_s[-2]

        wait_for(was_renewed, PATIENCE_S)
