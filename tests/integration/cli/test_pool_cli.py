"""The command line against a real pool, as a user types it, and `licraft demo`."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

import httpx
import pytest
from support.real.processes import POOL, ServerPool, free_demo_port, wait_for

from licraft.client import Client

pytestmark = pytest.mark.gate

pytest_plugins = ["support.real.pool_fixtures"]

LICRAFT = [sys.executable, "-m", "licraft"]


def as_json(pool: ServerPool, *arguments: str) -> Any:
    done = pool.licraft(*arguments, "--json")
    assert done.returncode == 0, done.stderr
    assert done.stderr == ""
    return json.loads(done.stdout)


@contextmanager
def running_command(pool: ServerPool, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Run a command in the background during the block."""
    process = subprocess.Popen(
        [*LICRAFT, *arguments],
        env={
            **pool.environ,
            "LICRAFT_SERVERS": ",".join(pool.urls.values()),
            "LICRAFT_TOKEN": pool.client,
        },
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.kill()
        process.communicate(timeout=20)


def if_no_alerts(shown: subprocess.CompletedProcess[str]) -> Any:
    return shown if "!" not in shown.stdout else False


def status_without_alerts(pool: ServerPool) -> Any:
    status = as_json(pool, "status")
    return status if not status["trouble"] else False


def test_status_features_and_servers(calm):
    # On a stalled machine a server may briefly be marked down, which raises an alert.
    shown = wait_for(lambda: if_no_alerts(calm.licraft("status")), 20, "a status without alerts")
    assert shown.returncode == 0
    assert f"pool {POOL}   leader {calm.leader()}   license 1" in shown.stdout
    assert all(word in shown.stdout for word in (*calm.names, "cad", "sim", "cam", "valid"))

    status = wait_for(lambda: status_without_alerts(calm), 20, "a status without alerts")
    assert status["pool"] == POOL
    assert [server["state"] for server in status["servers"]] == ["up"] * 3
    features = as_json(calm, "features")["features"]
    assert {f["feature"]: f["deployed"] for f in features} == {"cad": 100, "sim": 30, "cam": 7}
    one = as_json(calm, "features", "cad")
    assert {n: part["allocated"] for n, part in one["servers"].items()} == {
        "alpha": 34,
        "beta": 33,
        "gamma": 33,
    }
    servers = as_json(calm, "server", "list")
    assert servers["priority"][0] == calm.leader()
    assert {server["url"] for server in servers["servers"]} == set(calm.urls.values())


def test_checkout_authorizations_and_checkin(calm):
    with running_command(calm, "checkout", "sim", "-n", "2", "--json") as holder:
        assert holder.stdout is not None
        held = json.loads(holder.stdout.readline())
        assert (held["feature"], held["count"]) == ("sim", 2)
        (line,) = as_json(calm, "holders", "--feature", "sim")["authorizations"]
        assert (line["id"], line["server"], line["count"]) == (held["id"], held["server"], 2)
        assert line["client"]["pid"] == holder.pid
        assert held["id"] in calm.licraft("holders").stdout
        holder.send_signal(signal.SIGINT)
        assert holder.wait(20) == 0
    assert as_json(calm, "holders")["authorizations"] == []


def test_administrator_revokes_a_checkout(calm):
    with running_command(calm, "checkout", "sim", "--json") as holder:
        assert holder.stdout is not None
        id = json.loads(holder.stdout.readline())["id"]
        assert (
            calm.licraft("revoke", id, token=calm.client).returncode == 5
        )  # the client token may not
        done = calm.licraft("revoke", id)
        assert done.returncode == 0, done.stderr
        assert as_json(calm, "holders")["authorizations"] == []
        assert holder.wait(20) == 1
        assert holder.stderr is not None
        assert "an administrator revoked the checkout" in holder.stderr.read()


def test_a_license_is_shown_verified_and_installed(calm, tmp_path):
    shown = calm.licraft("license", "show", "--text")
    assert shown.stdout == calm.get("gamma", "/v1/license")["text"]
    before = as_json(calm, "license", "show")
    key = str(calm.directory / "vendor.pub")
    # The same seats, as a newer file.
    newer = tmp_path / "newer.lic"
    counts = {code["feature"]: code["count"] for code in before["codes"]}
    newer.write_text(calm.license_text(counts, sequence=before["sequence"] + 1))
    verify = ("license", "verify", str(newer), "--pub", key, "--pool")
    assert calm.licraft(*verify, POOL).returncode == 0
    assert calm.licraft(*verify, "umbrella").returncode == 4
    install = ("license", "install", str(newer))
    assert calm.licraft(*install, token=calm.client).returncode == 5
    done = calm.licraft(*install)
    assert done.returncode == 0, done.stderr
    text = newer.read_text()

    def has_it(name: str) -> bool:
        copy = calm.directory / "data" / name / "license.yaml"
        return bool(copy.read_text() == text == calm.get(name, "/v1/license")["text"])

    calm.wait_everywhere(has_it, 20, "the newer file is installed and on disk")
    # A retry, as after a lost response, succeeds. A different file with the same number is
    # rejected.
    assert calm.licraft(*install).returncode == 0
    newer.write_text(calm.license_text({"cad": 500}, sequence=before["sequence"] + 1))
    again = calm.licraft(*install)
    assert again.returncode == 4
    assert "not newer" in again.stderr
    assert calm.feature("beta")["deployed"] == 100


def test_leadership_is_handed_over(make_pool):
    pool = make_pool({"cad": 30})
    first = pool.leader()
    wish = next(name for name in ("gamma", "beta") if name != first)

    refused = pool.licraft("server", "lead", wish, token=pool.client)
    assert refused.returncode == 5
    unknown = pool.licraft("server", "lead", "delta")
    assert unknown.returncode != 0
    assert "no server delta in this pool; it has alpha, beta, gamma" in unknown.stderr

    done = pool.licraft("server", "lead", wish, "--json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["leader"] == wish
    assert pool.leader() == wish
    pool.grant("alpha", "cad")


# -- the demo -----------------------------------------------------------------------------


@contextmanager
def demo(*arguments: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start the demo, and yield its process and its output up to `pool ready`."""
    environ = {k: v for k, v in os.environ.items() if not k.startswith("LICRAFT_")}
    process = subprocess.Popen(
        [*LICRAFT, "demo", *arguments],
        env=environ,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        assert process.stdout is not None
        yield process, until_ready(process.stdout)
    finally:
        if process.poll() is None:
            process.terminate()
        process.communicate(timeout=20)


def until_ready(output: IO[str]) -> str:
    said = ""
    for line in output:
        said += line
        if line.startswith("pool ready"):
            return said
    raise AssertionError(said)


def servers_of(process: subprocess.Popen[str]) -> list[int]:
    """The process ids of the demo's servers."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    return [int(pid) for pid in children.read_text().split()]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["ctrl-c", "sigterm"])
def test_the_demo_grants_seats_once_ready_and_leaves_no_process(number):
    port = free_demo_port()
    url = f"http://127.0.0.1:{port}"
    with demo("--port", str(port)) as (process, _):
        pids = servers_of(process)
        assert len(pids) == 3
        status = subprocess.run(
            [*LICRAFT, "status", "--server", url, "--json"],
            capture_output=True,
            text=True,
            timeout=20,
        )
        assert json.loads(status.stdout)["trouble"] == [
            line for line in json.loads(status.stdout)["trouble"] if "expires on" in line
        ]
        # No tokens: curl works at once.
        body = {"feature": "cad"}
        assert httpx.post(f"{url}/v1/authorizations", json=body, trust_env=False).status_code == 201
        process.send_signal(number)
        assert process.wait(20) == 0
        assert [pid for pid in pids if Path(f"/proc/{pid}").exists()] == []


def test_demo_proves_its_license_to_clients_with_its_vendor_key(tmp_path):
    port, place = free_demo_port(), tmp_path / "pool"
    with demo("--port", str(port), "--servers", "1", "--dir", str(place)):
        urls = [f"http://127.0.0.1:{port}"]
        with Client(urls, vendor_key=place / "vendor.pub") as client:
            assert [client.checkout(name).valid for name in ("cad", "sim", "render")] == 3 * [True]
