"""`licraft demo` starts, monitors and stops server processes, even if they misbehave.

The servers here are a small script that implements just enough HTTP and can be configured to
misbehave; `tests/integration` runs the demo with real servers.
"""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO

import httpx
import pytest
from click.testing import CliRunner, Result
from support.polling import wait_for

import licraft.cli.demo.command as demo_module
from licraft.cli.main import cli
from licraft.provisioning.pool_files import PEER_PORT_OFFSET

pytestmark = pytest.mark.gate

WAIT_S = 60.0

POOL_KEY = 43 * "A"

STAND_IN = """
import json, os, signal, sys, time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from licraft.config.loading import load_settings

settings = load_settings(Path(sys.argv[1]), os.environ)
behaviour = os.environ.get("BEHAVIOUR", "")
print("server", settings.server, "starts with ttl", settings.ttl_s, flush=True)
if behaviour == "dies":
    sys.exit("no such luck")
if behaviour == "stubborn":
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
else:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
license = {"sequence": 0, "text": "", "codes": []}
pool = {
    **dict.fromkeys(("pool", "server", "state", "version"), "demo"),
    **dict.fromkeys(("term", "applied_index"), 1),
    **dict.fromkeys(("priority", "servers", "trouble"), []),
    "leader": None,
    "license": {"sequence": 0, "sha256": ""},
    "pool_key": 43 * "A",
}

class Handler(BaseHTTPRequestHandler):
    def answer(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_GET(self):
        if self.path == "/readyz":
            self.answer(503 if behaviour == "unready" else 200, {})
        elif self.path == "/pid":
            self.answer(200, os.getpid())
        elif self.path == "/v1/pool":
            self.answer(200, pool)
        else:
            self.answer(200, license)

    def do_PUT(self):
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if behaviour == "refuses":
            problem = {"status": 422, "code": "invalid_license", "detail": "not like this"}
            return self.answer(422, problem)
        license.update(sequence=1, text=text)
        self.answer(200, {"sequence": 1, "index": 1})

    def log_message(self, *_):
        pass

HTTPServer(settings.api.listen, Handler).serve_forever()
"""

RUN_DEMO = """
import os, sys
import licraft.cli.demo.command as demo
demo.READY_WITHIN_S = 10.0 if os.environ["BEHAVIOUR"] == "unready" else 40.0
demo.STOP_WITHIN_S = 0.5
demo.build_run_command = lambda config: [sys.executable, sys.argv[1], str(config)]
from licraft.cli.main import main
main(["demo", *sys.argv[2:]])
"""


@pytest.fixture
def port() -> int:
    """The first of a few ports that are free, with the peer ports above them."""
    for base in range(20_000 + os.getpid() % 10_000, 60_000, 7):
        probes = [socket.socket() for _ in range(6)]
        try:
            for number in range(3):
                probes[number].bind(("127.0.0.1", base + number))
                probes[3 + number].bind(("127.0.0.1", base + PEER_PORT_OFFSET + number))
        except OSError:
            continue
        finally:
            for probe in probes:
                probe.close()
        return base
    raise AssertionError("no free ports")


Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start a demo whose servers are stand-ins; whatever is left is killed at the end."""
    script = tmp_path / "stand_in.py"
    script.write_text(STAND_IN)
    (tmp_path / "tmp").mkdir()
    started: list[subprocess.Popen[str]] = []

    def start(*arguments: str, behaviour: str = "", **environ: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, "-c", RUN_DEMO, str(script), *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            # A demo that is killed leaves its temporary directory: here it is ours.
            env={**os.environ, "TMPDIR": f"{tmp_path}/tmp", "BEHAVIOUR": behaviour, **environ},
        )
        started.append(process)
        return process

    yield start
    for process in started:
        process.kill()
        process.communicate()


def read_until(stream: IO[str] | None, text: str) -> list[str]:
    """Lines up to the one that has `text`; a test's own time limit is the deadline."""
    assert stream is not None
    lines: list[str] = []
    for line in stream:
        lines.append(line.rstrip("\n"))
        if text in line:
            return lines
    raise AssertionError(f"{text!r} is not in {lines}")


def gone(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    # A process that nobody has waited for yet has ended, too.
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"


def pids(port: int, count: int) -> list[int]:
    return [httpx.get(f"http://127.0.0.1:{port + n}/pid").json() for n in range(count)]


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM])
def test_demo_is_serving_when_it_reports_ready_and_cleans_up_on_exit(start, port, tmp_path, ending):
    process = start("--port", str(port))
    read_until(process.stdout, "pool ready")
    lines = read_until(process.stdout, "Ctrl-C")
    servers = [httpx.get(f"http://127.0.0.1:{port + n}/v1/license").json() for n in range(3)]
    assert servers[0]["sequence"] == 1
    assert "demo" in servers[0]["text"]
    for number in range(3):
        assert any(f"http://127.0.0.1:{port + number}" in line for line in lines)
    to_try = [line for line in lines if line.startswith("  ") and "licraft" in line]
    assert len(to_try) == 2
    children = pids(port, 3)
    process.send_signal(ending)
    _, errors = process.communicate(timeout=WAIT_S)
    assert (process.returncode, errors) == (0, "")
    assert all(gone(pid) for pid in children)
    assert list((tmp_path / "tmp").iterdir()) == []


def test_servers_die_with_a_demo_that_is_killed(start, port):
    process = start("--port", str(port), "--servers", "2", behaviour="stubborn")
    read_until(process.stdout, "pool ready")
    children = pids(port, 2)
    process.kill()
    wait_for(lambda: all(gone(pid) for pid in children), WAIT_S)


def test_servers_that_do_not_stop_in_time_are_killed(start, port):
    process = start("--port", str(port), "--servers", "2", behaviour="stubborn")
    read_until(process.stdout, "Ctrl-C")
    children = pids(port, 2)
    process.terminate()
    output, _ = process.communicate(timeout=WAIT_S)
    assert process.returncode == 0
    assert "killed servers that did not stop in time: alpha, beta" in output
    assert all(gone(pid) for pid in children)


def test_a_server_exit_is_reported_and_the_others_keep_running(start, port):
    process = start("--port", str(port))
    read_until(process.stdout, "Ctrl-C")
    alpha, beta, gamma = pids(port, 3)
    os.kill(beta, signal.SIGKILL)
    (line,) = read_until(process.stdout, "exited")
    assert "server beta exited: killed by SIGKILL" in line
    assert not gone(alpha)
    for pid in (alpha, gamma):
        os.kill(pid, signal.SIGTERM)
    output, errors = process.communicate(timeout=WAIT_S)
    assert "server alpha exited: exit status 0" in output
    assert "all servers have exited" in errors
    assert process.returncode == 3


@pytest.mark.parametrize(
    ("behaviour", "message"),
    [("dies", "exit status 1"), ("unready", "not ready within")],
)
def test_failed_startup_shows_the_log_tails(start, port, tmp_path, behaviour, message):
    arguments = ("--port", str(port), "--servers", "1", "--dir", str(tmp_path / "pool"))
    process = start(*arguments, behaviour=behaviour, LICRAFT_TTL="77s", LICRAFT_SERVER_NAME="beta")
    output, errors = process.communicate(timeout=WAIT_S)
    assert process.returncode == 3
    assert "pool ready" not in output
    assert f"server alpha: {message}" in errors
    assert "server alpha starts with ttl 77.0" in errors


def test_a_refused_license_ends_the_demo(start, port):
    process = start("--port", str(port), "--servers", "1", behaviour="refuses")
    _, errors = process.communicate(timeout=WAIT_S)
    assert (process.returncode, errors) == (4, "licraft: not like this\n")


def test_with_a_directory_the_second_start_finds_the_same_pool(start, port, tmp_path):
    place = tmp_path / "pool"
    for arguments in (["--port", str(port), "--servers", "2"], []):
        process = start("--dir", str(place), *arguments)
        lines = read_until(process.stdout, "Ctrl-C")
        assert any(f"http://127.0.0.1:{port + 1}" in line for line in lines)
        process.terminate()
        process.communicate(timeout=WAIT_S)
        assert process.returncode == 0
    assert (place / "beta.log").read_text().count("server beta starts") == 2
    for arguments in (["--servers", "3"], ["--port", str(port + 1)]):
        process = start("--dir", str(place), *arguments)
        _, errors = process.communicate(timeout=WAIT_S)
        assert process.returncode == 2
        assert f"a demo pool of 2 servers on port {port}" in errors


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(cli, ["demo", *map(str, arguments)])


@pytest.mark.parametrize("offset", [1, PEER_PORT_OFFSET])
def test_a_port_in_use_is_named_before_anything_starts(port, monkeypatch, offset):
    monkeypatch.setattr(demo_module, "start_child_server", None)
    with socket.create_server(("127.0.0.1", port + offset)):
        result = run("--port", str(port))
    assert result.exit_code == 2
    assert f"port {port + offset} is in use" in result.output
    assert "--port" in result.output


def test_a_directory_of_something_else_is_left_alone(tmp_path):
    (tmp_path / "thesis.txt").write_text("x")
    result = run("--dir", tmp_path)
    assert result.exit_code == 2
    assert "expected an empty directory" in result.output
    other = tmp_path / "pool"
    assert CliRunner().invoke(cli, ["init", str(other), "--pool", "real"]).exit_code == 0
    result = run("--dir", other)
    assert result.exit_code == 2
    assert "does not belong to a demo pool" in result.output


def test_sample_license_is_bound_to_the_pool_and_one_feature_expires_soon(start, port, tmp_path):
    place = str(tmp_path / "pool")
    process = start("--port", str(port), "--servers", "1", "--dir", place)
    read_until(process.stdout, "Ctrl-C")
    verify = ["license", "verify", f"{place}/demo.lic", "--pub", f"{place}/vendor.pub", "--json"]
    result = CliRunner().invoke(cli, [*verify, "--pool", "demo", "--pool-key", POOL_KEY])
    assert result.exit_code == 0, result.output
    codes = {code["feature"]: code for code in json.loads(result.output)["codes"]}
    assert {feature: code["count"] for feature, code in codes.items()} == {
        "cad": 100,
        "sim": 50,
        "render": 20,
    }
    assert {code["pool_key"] for code in codes.values()} == {POOL_KEY}
    assert [code["expires"] is not None for code in codes.values()].count(True) == 1


def test_products_are_paid_with_the_first_feature(start, port, tmp_path):
    place = tmp_path / "pool"
    sold = ("--feature", "units=100", "--feature", "cad=1", "--product", "solve=1:5,4:8")
    process = start("--port", str(port), "--servers", "1", "--dir", str(place), *sold)
    read_until(process.stdout, "Ctrl-C")
    verify = ["license", "verify", f"{place}/demo.lic", "--pub", f"{place}/vendor.pub", "--json"]
    result = CliRunner().invoke(cli, [*verify, "--pool", "demo", "--pool-key", POOL_KEY])
    code = json.loads(result.output)["codes"][-1]
    assert (code["feature"], code["paid_with"], code["price"]) == ("solve", "units", "1:5,4:8")


@pytest.mark.parametrize(
    ("product", "said"),
    [("mesh", "expected a name and a price"), ("cad=2", "cad pays for"), ("a=4:8,1:5", "order")],
)
def test_a_bad_product_is_refused_before_anything_starts(product, said):
    result = CliRunner().invoke(cli, ["demo", "--product", product])
    assert result.exit_code == 2
    assert said in result.output
