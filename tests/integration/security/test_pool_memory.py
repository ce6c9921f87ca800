"""With 1,000 careless clients, a server stays within the memory that the Helm chart requests."""

import asyncio
import re
import resource
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
import yaml
from integration.helpers.api_fakes import request
from support.real.processes import wait_for

pytestmark = [pytest.mark.gate, pytest.mark.real_time]
pytest_plugins = ["support.real.pool_fixtures"]

CLIENTS = 1000
VALUES = Path(__file__).parents[3] / "packaging/helm/licraft/values.yaml"
GZIP = ("Accept-Encoding: gzip",)


@pytest.fixture(autouse=True)
def enough_descriptors():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * CLIENTS), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def list_careless_requests(token):
    return [
        request("GET", "/v1/openapi.json") * 200,
        request("GET", "/v1/openapi.json", headers=GZIP) * 5,
        request("GET", "/server-beta/v1/openapi.json") * 5,
        request("GET", "/v1/authorizations", token=token) * 5,
        request("GET", "/v1/events?last=1000", token=token),
        request("GET", "/nothing") * 2000,
        request("POST", "/v1/site/usage", b" " * 1_000_000)[:-1],
        request("POST", "/v1/heartbeats", b" " * 250_000, token=token)[:-1],
    ]


def read_peak_mib(pool, name):
    status = Path(f"/proc/{pool.processes[name].process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) // 1024


async def connect(port, trust):
    wire = socket.socket()
    wire.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    wire.setblocking(False)
    await asyncio.get_running_loop().sock_connect(wire, ("127.0.0.1", port))
    name = "127.0.0.1" if trust else None
    _, writer = await asyncio.open_connection(sock=wire, ssl=trust, server_hostname=name)
    writer.transport.pause_reading()
    return writer


@pytest.mark.sweep(1)
@pytest.mark.parametrize("https", [False, True], ids=["http", "https"])
async def test_memory_stays_within_the_charts_request_and_holders_keep_their_seats(
    make_pool, https
):
    pool = make_pool({"cad": 1000}, servers=2, lease_s=20.0, ttl_s=120.0, https=https)
    trust = ssl.create_default_context(cafile=pool.directory / "ca.crt")
    trust.set_ecdh_curve("prime256v1")  # Some machines default to a much slower curve.
    seats = [pool.grant("alpha", wait=30)["token"] for _ in range(500)]
    port = int(pool.urls["alpha"].rpartition(":")[2])
    writers = [await connect(port, trust if https else None) for _ in range(CLIENTS)]
    kinds = list_careless_requests(pool.client)
    try:
        for number, writer in enumerate(writers):
            with suppress(ConnectionError):
                writer.write(kinds[number % len(kinds)])
        for seat in seats[:30]:
            assert await asyncio.to_thread(pool.status_of, "alpha", seat) == "renewed"
            await asyncio.sleep(0.1)
        peaks = {name: read_peak_mib(pool, name) for name in pool.names}
    finally:
        for writer in writers:
            writer.transport.abort()
        await asyncio.gather(*(writer.wait_closed() for writer in writers), return_exceptions=True)
    print(f"peak memory in MiB: {peaks}")
    requested = yaml.safe_load(VALUES.read_text())["resources"]["requests"]["memory"]
    assert max(peaks.values()) < int(requested.removesuffix("Mi"))
    assert {result["status"] for result in pool.heartbeat("alpha", *seats)["results"]} == {
        "renewed"
    }
    log = pool.processes["alpha"].log
    wait_for(lambda: "look for clients that do not read" in log.read_text(), 60, "the warning")
    assert "Traceback" not in pool.logs()
    assert "alpha" not in pool.ask("beta", "GET", "/server-x/healthz", token="")["detail"]
