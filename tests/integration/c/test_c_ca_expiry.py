"""The C client warns before its CA certificate expires, by the same rule as the Python client."""

import os
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from integration.helpers.c_event_driver import CA_EXPIRING, GRANTED, NOTHING, REFUSED
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_event_driver import kind_fixture as kind_fixture
from integration.helpers.c_event_driver import wine_fixture as wine_fixture
from integration.helpers.c_programs import CAPTURE_TEXT, SOURCES
from integration.helpers.c_programs import reader_fixture as reader_fixture
from support.real.expiring_ca import ca_expiring, https_server

from licraft.client import Client
from licraft.provisioning.certificate_authority import VALIDITY, create_ca, issue_certificate

pytestmark = pytest.mark.gate

WAIT_MS = 90_000  # Wine's first handshake is slow.


@pytest.fixture(scope="module", name="server")
def server_fixture(tmp_path_factory):
    with https_server(tmp_path_factory.mktemp("https")) as server:
        yield server


def run(reader, *words, **variables):
    done = subprocess.run([reader, *words], env=os.environ | variables, **CAPTURE_TEXT)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.mark.sweep(1)
def test_c_client_warns_when_the_python_client_does(claims, server, tmp_path, caplog):
    ours, other = server.ca_copy, create_ca("other", server.now)
    other_soon = ca_expiring(other, server.now + timedelta(days=5))
    cases = {
        "soon": (ours(29.9), 29.9),
        "later": (ours(30.1), None),
        "renewed": (ours(10) + ours(3000), None),
        "two-old-copies": (ours(20) + ours(10), 20),
        "another-lasts": (other.cert + ours(10), 10),
        "another-expires": (other_soon + ours(3000), None),
        "crlf": (f"# ours\n{ours(10)}# theirs\n{other.cert}".replace("\n", "\r\n"), 10),
    }
    for name, (pem, days_left) in cases.items():
        file = tmp_path / f"{name}.crt"
        file.write_bytes(pem.encode())
        expected = days_left and server.warning(file, days_left)

        caplog.clear()
        with Client([server.url], verify=file) as client:
            client.checkout("cad")
        assert caplog.messages == ([expected] if expected else []), name

        program = claims([server.url], ca_file=str(file))
        program.request(wait_ms=WAIT_MS)
        assert program.next(-1).event == GRANTED, name
        report = program.next(0)
        assert (report.event, report.text) == (CA_EXPIRING if expected else NOTHING, expected or "")
        assert program.text("ca_warning") == expected, name
        program.close()


def test_expiry_event_fires_once_after_a_grant_and_does_not_affect_the_seat(
    claims, server, tmp_path
):
    (file := tmp_path / "ca.crt").write_text(server.ca_copy(10))
    program = claims([server.url], ca_file=str(file))
    program.request("unlicensed", seat=0, wait_ms=WAIT_MS)
    assert [program.next(-1).event, program.next(0).event] == [REFUSED, NOTHING]
    program.request(seat=1, wait_ms=WAIT_MS)
    assert program.next(-1).event == GRANTED
    assert program.next(0)[:4] == (CA_EXPIRING, 0, 1, 1)
    state = program.held(1)
    assert (state.event, state.held, state.text) == (GRANTED, 1, "")
    program.request(seat=2, wait_ms=WAIT_MS)
    assert [program.next(-1).event, program.next(0).event] == [GRANTED, NOTHING]


def test_a_running_program_checks_daily_and_notices_a_new_file(reader, server, tmp_path):
    """With a CA bundle, the second day's check needs the server's certificate even though a
    connection is already open.
    """
    file, other = tmp_path / "ca.crt", create_ca("other", server.now)
    file.write_text(other.cert + server.ca_copy(30.5))
    (renewed := tmp_path / "renewed.crt").write_text(server.ca.cert)
    said = run(reader, "ca_days", renewed, LICRAFT_SERVERS=server.url, LICRAFT_CA=str(file))
    warning = server.warning(file, 30.5)
    assert said == ["0 ", f"1 {warning}", f"0 {warning}", f"1 {warning}", "0 "]


@pytest.mark.parametrize(
    "moment",
    # UTCTime has the years 1950 to 2049, and GeneralizedTime the later ones.
    [
        "1999-12-31T23:59:59",
        "2028-02-29T01:02:03",
        "2049-12-31T23:59:59",
        "2050-01-01",
        "9999-12-31",
    ],
)
def test_both_time_formats_are_read(reader, tmp_path, moment):
    at = datetime.fromisoformat(moment).replace(tzinfo=UTC)
    (file := tmp_path / "ca.crt").write_text(create_ca("acme", at - VALIDITY).cert)
    assert run(reader, "ca_summary", file) == [f"1 {at.timestamp():.0f}"]


def test_without_a_known_issuer_the_latest_intact_ca_applies(reader, tmp_path):
    at = datetime(2030, 1, 1, tzinfo=UTC)
    early, late, ignored = (
        create_ca(str(days), at + timedelta(days=days) - VALIDITY) for days in (-9, 0, 9)
    )
    leaf = issue_certificate(early, "alpha", "localhost", at)
    lines = ignored.cert.splitlines(keepends=True)
    truncated = "".join(lines[:-3] + lines[-1:])
    trusted = late.cert.replace(" CERTIFICATE", " TRUSTED CERTIFICATE")
    (file := tmp_path / "ca.crt").write_text(
        leaf.key + leaf.cert + truncated + trusted + early.cert
    )
    assert run(reader, "ca_summary", file) == [f"2 {at.timestamp():.0f}"]


def test_damaged_certificates_are_read_within_bounds(reader):
    (said,) = run(reader, "ca_fuzz", SOURCES / "tests/ca_bundle.pem")
    accepted, rejected = map(int, said.split())
    assert min(accepted, rejected) > 1000
