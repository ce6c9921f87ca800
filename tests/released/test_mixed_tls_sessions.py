"""TLS session resumption between released and current clients and servers."""

import pytest
from support.processes import wait_for
from support.tls_sessions import resumes

from licraft.client import Client
from released.test_upgrade import PATIENCE_S, pool, python, run

__all__ = ["pool", "python"]
pytestmark = pytest.mark.soak

RELEASED_CLIENT = """
import ssl, sys
from licraft.client import Client

url, token, ca = sys.argv[1:]
trust = ssl.create_default_context(cafile=ca)
for _ in range(2):
    with Client([url], token, verify=trust) as client:
        seat = client.checkout("cad", wait=30)
        print(seat.valid, trust.session_stats()["hits"])
"""


@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_sessions_are_shared_once_all_servers_are_upgraded(python, pool, monkeypatch):
    def upgrade(name):
        pool.stop(name)
        pool.start(name)
        pool.wait_ready(within_s=PATIENCE_S)

    trust = pool.enable_https()
    alpha, beta, gamma = (server.api_port for server in pool.planned.values())
    pool.start(run=lambda config: [*python, "-m", "licraft", "run", "--config", str(config)])
    pool.wait_ready(within_s=PATIENCE_S)
    wait_for(lambda: pool.get("alpha", "/v1/features/cad").status == 200, PATIENCE_S, "cad")
    with Client([pool.urls["alpha"]], pool.client, verify=trust) as client:
        seat = client.checkout("cad", wait=30)
        with monkeypatch.context() as patch:
            patch.setattr("licraft.client.transport.KEEPALIVE_S", 0.0)
            client.checkout("cad", wait=30).checkin()
        assert trust.session_stats()["hits"] > 0

        upgrade("alpha")  # The other servers reject its tickets, and take over its seats.
        assert not resumes(trust, alpha, beta)
        assert not resumes(trust, beta, alpha)
        ca = pool.directory / "ca.crt"
        printed = run(python, "-c", RELEASED_CLIENT, pool.urls["alpha"], pool.client, ca)
        assert printed.splitlines() == ["True 0", "True 0"]

        upgrade("beta")
        upgrade("gamma")
        wait_for(
            lambda: resumes(trust, alpha, beta) and resumes(trust, beta, gamma),
            PATIENCE_S,
            "a shared key",
        )
        assert seat.valid
