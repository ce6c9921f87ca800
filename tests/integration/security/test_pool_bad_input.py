"""Every kind of bad input is rejected with its error code, and does not affect other clients."""

import json
import os
import random
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest
from support.network.loopback import free_ports
from support.real.processes import ServerPool, untrusted_vendor_key, wait_for

from licraft.licensing.codes import make_code
from licraft.licensing.license_file import MAX_CODES

pytestmark = pytest.mark.gate

pytest_plugins = ["support.real.pool_fixtures"]

START_S = 60.0
REFUSED_S = 60.0


@pytest.fixture(autouse=True)
def _unharmed(request):
    """After each test, assert that the shared pool still grants and has lost no checkout."""
    if "calm" not in request.fixturenames:
        yield
        return
    pool = request.getfixturevalue("calm")
    kept = pool.grant("alpha")["token"]
    text = pool.get("alpha", "/v1/license")["text"]
    yield
    assert pool.status_of("alpha", kept) == "renewed"
    assert [h["feature"] for h in pool.holders("beta")] == ["cad"]
    assert len(pool.checkin("alpha", kept)["released"]) == 1
    assert pool.get("gamma", "/v1/license")["text"] == text
    assert pool.unbalanced() == []
    assert all(pool.ready(name) for name in pool.names)


# -- requests -----------------------------------------------------------------------------


def test_an_unknown_feature_is_not_found(calm):
    answer = calm.checkout("alpha", "nonesuch")
    assert (answer.status, answer.code) == (404, "unknown_feature")
    assert "cad" in answer["detail"]
    assert calm.get("alpha", "/v1/features/nonesuch").status == 404


@pytest.mark.parametrize(
    "body",
    [
        {"feature": "cad", "count": 0},
        {"feature": "cad", "count": -1},
        {"feature": "cad", "count": 10**30},
        {"feature": "cad", "count": 1_000_001},
        {"feature": "cad", "count": "two"},
        {"feature": "cad", "count": 1.5},
        {"feature": "cad", "count": None},
        {"feature": "cad", "wait": -1},
        {"feature": "cad", "wait": 10**9},
        {"feature": "cad", "colour": "red"},
        {"feature": "cad", "client": {"pid": -1}},
        {"feature": "cad", "id": "not an id"},
        {"feature": ""},
        {"feature": 7},
        {"count": 1},
        [],
        None,
    ],
    ids=lambda body: json.dumps(body)[:40],
)
def test_a_bad_checkout_is_invalid(calm, body):
    content = json.dumps(body).encode()
    answer = calm.ask("beta", "POST", "/v1/authorizations", content=content)
    assert (answer.status, answer.code) == (400, "invalid_request")


def test_more_than_the_license_has_is_denied(calm):
    answer = calm.checkout("alpha", count=1_000_000, wait=30)
    assert (answer.status, answer.code) == (409, "no_seats")
    assert answer["deployed"] == 100


@pytest.mark.parametrize(
    ("content", "status", "code"),
    [
        (b"", 400, "invalid_request"),
        (b"feature=cad", 400, "invalid_request"),
        (b'{"feature": "cad"', 400, "invalid_request"),
        (b'{"feature": "c\xff"}', 400, "invalid_request"),
        (b'{"feature": "cad", "client": ' + b"[" * 50_000, 400, "invalid_request"),
        (b'{"feature": "cad", "nonce": "' + b"x" * 300_000 + b'"}', 413, "too_large"),
    ],
    ids=["empty", "form", "cut", "latin", "deep", "large"],
)
@pytest.mark.parametrize("path", ["/v1/authorizations", "/v1/heartbeats", "/v1/checkins"])
def test_a_bad_body_is_refused(calm, path, content, status, code):
    answer = calm.ask("alpha", "POST", path, content=content)
    assert (answer.status, answer.code) == (status, code)


def test_a_request_that_is_half_sent_grants_nothing(calm):
    place = urlsplit(calm.urls["alpha"])
    with socket.create_connection((place.hostname, place.port)) as half:
        half.sendall(
            b"POST /v1/authorizations HTTP/1.1\r\nhost: x\r\n"
            b"authorization: Bearer %s\r\ncontent-length: 100\r\n\r\n"
            b'{"feature": "sim"' % calm.client.encode()
        )
        half.shutdown(socket.SHUT_WR)
        half.settimeout(20)
        assert not half.recv(65536).startswith(b"HTTP/1.1 2")
    assert calm.holders("alpha", "?feature=sim") == []


@pytest.mark.parametrize("token", ["", "wrong"])
def test_a_wrong_access_token_is_refused(calm, token):
    for method, path, body in (
        ("POST", "/v1/authorizations", {"feature": "cad"}),
        ("POST", "/v1/heartbeats", {"tokens": []}),
        ("POST", "/v1/checkins", {"tokens": []}),
        ("GET", "/v1/authorizations", None),
        ("PUT", "/v1/license", None),
        ("DELETE", "/v1/authorizations/x", None),
    ):
        answer = calm.ask("alpha", method, path, body, token=token)
        assert (answer.status, answer.code) == (401, "not_authorized"), path


def test_the_client_token_may_not_change_the_pool(calm):
    for method, path in (("PUT", "/v1/license"), ("DELETE", "/v1/authorizations/x")):
        answer = calm.ask("alpha", method, path, token=calm.client, content=b"")
        assert (answer.status, answer.code) == (403, "not_authorized"), path


def test_forged_checkout_token_is_rejected(calm):
    genuine = calm.grant("beta", "sim")["token"]
    middle = len(genuine) // 2
    other = "A" if genuine[middle] != "A" else "B"
    forged = genuine[:middle] + other + genuine[middle + 1 :]
    for token in (forged, genuine[:-4], "x", "ü", "A" * 2048):
        (result,) = calm.heartbeat("beta", token)["results"]
        assert (result["status"], result["code"]) == ("lost", "not_authorized")
        assert calm.checkin("beta", token)["released"] == []
    assert calm.feature("beta", "sim")["in_use"] == 1
    assert len(calm.checkin("beta", genuine)["released"]) == 1


def test_one_id_for_two_requests_is_refused(calm):
    client = {"id": "its own secret"}
    first = calm.checkout("alpha", "sim", id="once", client=client)
    again = calm.checkout("alpha", "sim", id="once", client=client)
    assert (first.status, again.status) == (201, 200)
    assert again["token"] == first["token"]
    other = calm.checkout("alpha", "sim", count=2, id="once", client=client)
    assert (other.status, other.code) == (400, "invalid_request")
    assert len(calm.checkin("alpha", first["token"])["released"]) == 1


# -- license files ------------------------------------------------------------------------


def _bad_licenses(pool: ServerPool) -> dict[str, tuple[str, int, str]]:
    good = pool.license_text({"cad": 500}, sequence=50)
    code = re.search(r"LIC1\.\S+", good)
    assert code is not None
    signed = code[0].rpartition(".")[0]
    return {
        "truncated": (good[:-30], 422, "invalid_license"),
        "changed": (good.replace(signed[20:24], "AAAA", 1), 422, "invalid_license"),
        "by someone else": (
            pool.license_text({"cad": 500}, sequence=50, key=untrusted_vendor_key()),
            422,
            "invalid_license",
        ),
        "for another pool": (
            pool.license_text({"cad": 500}, sequence=50, pool="umbrella"),
            422,
            "invalid_license",
        ),
        "not newer": (pool.license_text({"cad": 500}, sequence=1), 409, "stale_sequence"),
    }


@pytest.mark.parametrize(
    "kind",
    [
        "truncated",
        "changed",
        "by someone else",
        "for another pool",
        "not newer",
    ],
)
def test_a_bad_license_file_is_not_installed(calm, kind, tmp_path):
    text, status, code = _bad_licenses(calm)[kind]
    answer = calm.ask("beta", "PUT", "/v1/license", content=text.encode())
    assert (answer.status, answer.code) == (status, code)
    assert answer["detail"]
    file = tmp_path / "bad.lic"
    file.write_text(text)
    done = calm.licraft("license", "install", str(file), at="gamma")
    assert done.returncode == 4
    assert len(done.stderr.splitlines()) == 1
    assert calm.feature("alpha")["deployed"] == 100


def test_server_with_a_bad_license_file_alerts_and_keeps_serving(make_pool):
    pool = make_pool({"cad": 5}, servers=1)
    for kind in ("truncated", "by someone else", "for another pool"):
        text, _, _ = _bad_licenses(pool)[kind]
        pool.stop("alpha")
        (pool.directory / "alpha.lic").write_text(text)
        pool.start("alpha")
        pool.wait_ready()
        assert pool.feature("alpha")["deployed"] == 5
        token = pool.grant("alpha", count=5)["token"]
        wait_for(
            lambda: any("alpha.lic" in line for line in pool.get("alpha", "/v1/pool")["trouble"]),
            20,
            f"an alert for the license file that is {kind}",
        )
        assert len(pool.checkin("alpha", token)["released"]) == 1


def test_largest_file_with_one_foreign_code_is_rejected_without_blocking(make_pool):
    pool = make_pool({"sim": 30}, ttl_s=60.0)
    codes = [make_code(pool.vendor, feature=f"f{n % 1000}", count=1) for n in range(MAX_CODES)]
    codes[-1] = make_code(untrusted_vendor_key(), feature="f999", count=1)
    lines = "".join(f"- code: {code}\n" for code in codes)
    content = f"pool: acme\nsequence: 50\ncodes:\n{lines}".encode()
    follower = pool.followers()[0]
    incarnation = pool.incarnation(follower, follower)
    with ThreadPoolExecutor(1) as askers:
        refused = askers.submit(
            pool.ask, follower, "PUT", "/v1/license", content=content, timeout_s=REFUSED_S
        )
        granted = []
        while not refused.done():
            granted.append(pool.checkout(follower, "sim", id=f"while-{len(granted)}"))
    answer = refused.result()
    # A server that blocks on the file loses its lease, and comes back as a new incarnation.
    pool.wait_ready(follower)
    assert pool.incarnation(follower, follower) == incarnation
    assert (answer.status, answer.code) == (422, "invalid_license"), answer.body
    assert f"line {3 + MAX_CODES}: code {MAX_CODES}: 1 of f999" in answer["detail"]
    # While it was being read, the same server went on granting.
    held = [grant["token"] for grant in granted if grant.status == 201]
    assert held
    pool.checkin(follower, *held)


# -- starting -----------------------------------------------------------------------------


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """The files of a pool of three; nothing runs."""
    pool = ServerPool(tmp_path_factory.mktemp("stopped") / "pool")
    yield pool
    pool.close()


def run_failing_server(pool: ServerPool, name: str = "alpha", **environ: str) -> tuple[int, str]:
    """Run a server that cannot start, and return its exit status and last line of output."""
    done = pool.licraft("run", "--config", f"{name}.yaml", timeout_s=START_S, **environ)
    assert "Traceback" not in done.stderr
    return done.returncode, done.stderr.splitlines()[-1]


@pytest.mark.parametrize("which", ["api_port", "peer_port"])
def test_a_port_in_use_is_named(stopped, which):
    port = getattr(stopped.planned["alpha"], which)
    with socket.create_server(("127.0.0.1", port)):
        status, said = run_failing_server(stopped)
    assert status == 2
    assert str(port) in said
    assert "in use" in said


def test_a_data_directory_that_cannot_be_used_is_named(stopped, tmp_path):
    file = tmp_path / "file"
    file.touch()
    for path in (file, file / "below"):
        status, said = run_failing_server(stopped, LICRAFT_DATA_DIR=str(path))
        assert status == 2
        assert str(path) in said


def test_a_data_directory_that_may_not_be_read_is_named(stopped, tmp_path):
    locked = tmp_path / "locked"
    locked.mkdir(mode=0o000)
    command = [sys.executable, "-m", "licraft", "run", "--config", stopped.directory / "alpha.yaml"]
    if os.geteuid() == 0:  # Without these capabilities, file permissions apply to root too.
        dropped = "-dac_override,-dac_read_search,-fowner"
        command = ["setpriv", f"--bounding-set={dropped}", f"--inh-caps={dropped}", *command]
    environ = stopped.environ | {"LICRAFT_DATA_DIR": str(locked)}
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=START_S)
    assert done.returncode == 2
    assert "Traceback" not in done.stderr
    assert str(locked) in done.stderr.splitlines()[-1]


@pytest.mark.parametrize("file", ["journal", "snapshot", "record.log", "lock"])
def test_a_directory_in_place_of_a_file_is_named(stopped, tmp_path, file):
    (tmp_path / file).mkdir()
    status, said = run_failing_server(stopped, LICRAFT_DATA_DIR=str(tmp_path))
    assert status == 2
    assert str(tmp_path / file) in said


def test_a_second_server_on_the_same_data_directory_does_not_start(calm):
    api, peer = free_ports(2)
    status, said = run_failing_server(
        calm,
        LICRAFT_API_LISTEN=f"127.0.0.1:{api}",
        LICRAFT_PEER_LISTEN=f"127.0.0.1:{peer}",
    )
    assert status == 2
    assert str(calm.directory / "data" / "alpha") in said
    calm.grant("alpha", "sim")
    for line in calm.holders("alpha", "?feature=sim"):
        assert calm.ask("alpha", "DELETE", f"/v1/authorizations/{line['id']}").status == 204


def test_missing_access_tokens_and_certificates_are_named(stopped, tmp_path):
    """Runs the servers concurrently, because each first waits for its file to appear."""
    command = [sys.executable, "-m", "licraft", "run", "--config", stopped.directory / "alpha.yaml"]

    def start(variable):
        environ = {**stopped.environ, variable: str(tmp_path / variable)}
        done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=90)
        return done.returncode, done.stderr.splitlines()[-1]

    variables = ["LICRAFT_TOKENS_ADMIN", "LICRAFT_PEER_TLS_KEY", "LICRAFT_PEER_TLS_CA"]
    with ThreadPoolExecutor() as at_once:
        for variable, (status, said) in zip(variables, at_once.map(start, variables), strict=True):
            assert status == 2, said
            assert str(tmp_path / variable) in said


def test_a_damaged_journal_is_named(stopped, tmp_path):
    (tmp_path / "journal").write_bytes(random.Random(1).randbytes(4096))
    status, said = run_failing_server(stopped, LICRAFT_DATA_DIR=str(tmp_path))
    assert status == 2
    assert str(tmp_path / "journal") in said
