"""TLS session resumption between released and current clients and servers."""

import time
from contextlib import ExitStack

import pytest
from support.network.tls_sessions import resumes
from support.real.processes import wait_for

from licraft.client import Client
from released.upgrade_fixtures import PATIENCE_S, pool, python, run

__all__ = ["pool", "python"]
pytestmark = pytest.mark.soak

POLL_S = 12.0
RELEASED_CLIENT = """
import ssl, sys
from licraft.client import Client

url, token, ca = sys.argv[1:]
trust = ssl.create_default_context(cafile=ca)
for _ in range(2):
    with Client([url], token, verify=trust) as client:
        seat = client.checkout("cad", wait=30)
        print(seat.valid)
"""


@pytest.mark.parametrize("python", ["5a956fb1"], indirect=True)
def test_servers_that_share_a_ticket_key_work_with_those_that_do_not(python, pool):
    def released(config):
        return [*python, "-m", "licraft", "run", "--config", str(config)]

    def restart(name, run=None):
        pool.stop(name)
        pool.start(name, run=run)
        pool.wait_ready(within_s=PATIENCE_S)

    def check_pool():
        time.sleep(POLL_S)  # Each released follower asks its leader for the key.
        assert all(resumes(trust, port, port) for port in ports.values())
        assert not resumes(trust, ports[first], ports[last])
        assert not resumes(trust, ports[last], ports[first])
        assert all(seat.valid for seat in seats)
        logs = "".join((pool.directory / f"{name}.log").read_text() for name in pool.names)
        assert "could not handle a request" not in logs

    trust = pool.enable_https()
    ports = {name: server.api_port for name, server in pool.planned.items()}
    pool.start(run=released)
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    (first, second), last = pool.followers(), pool.leader()
    wait_for(lambda: resumes(trust, ports[first], ports[last]), PATIENCE_S, "a shared key")
    with ExitStack() as stack:
        urls = pool.urls.values()
        clients = [stack.enter_context(Client([url], pool.client, verify=trust)) for url in urls]
        seats = [client.checkout("cad", wait=30) for client in clients]

        restart(first)
        check_pool()
        ca = pool.directory / "ca.crt"
        printed = run(python, "-c", RELEASED_CLIENT, pool.urls[first], pool.client, ca)
        assert printed.split() == ["True", "True"]

        restart(second)
        while pool.leader() == last:
            restart(last, released)
        check_pool()
