"""A real server with an identity provider whose certificate is from a company's CA."""

import sys
import time
from contextlib import closing

import httpx
import pytest
from joserfc.jwk import ECKey
from support.external.oidc import configure_servers, list_documents, sign_token
from support.external.static_site import run_static_site
from support.polling import wait_for
from support.real.processes import READY_S, ServerPool

pytestmark = pytest.mark.gate

KEY = ECKey.generate_key("P-256", {"kid": "first"})


@pytest.fixture
def site(tmp_path):
    with run_static_site(tmp_path / "site") as running:
        (running.root / ".well-known").mkdir()
        for name, body in list_documents(running.url, KEY).items():
            (running.root / name).write_bytes(body)
        yield running


@pytest.fixture
def pool(tmp_path, site):
    with closing(ServerPool(tmp_path / "pool", 1)) as servers:
        configure_servers(servers, site.url)
        yield servers


def test_an_unusable_provider_is_explained_and_costs_no_seat(pool, site):
    check = pool.licraft("run", "--config", "alpha.yaml", "--check")
    assert check.returncode == 0
    assert "set `outbound.ca_file`" in " ".join(check.stderr.split())
    pool.start()
    pool.wait_ready()
    pool.install({"cad": 1})
    pool.grant("alpha", "cad")

    def find_alert(token=None):
        return "oidc_provider_failing" in str(pool.ask("alpha", "GET", "/v1/pool", token=token))

    wait_for(find_alert, READY_S, "the alert is raised")
    assert not find_alert(pool.client)
    token = sign_token(KEY, site.url)
    assert pool.ask("alpha", "GET", "/v1/me", token=token).status == 503
    # After a 503 from a route for seats, a load balancer would avoid this server.
    assert pool.ask("alpha", "POST", "/v1/heartbeats", {}, token=token).status == 401


def test_an_expired_token_ends_its_stream_and_passes_no_cache(pool, site):
    with (pool.directory / "alpha.yaml").open("a") as config:
        config.write(f"outbound: {{ca_file: {site.ca}}}\n")
    pool.start()
    pool.wait_ready()
    lasting = sign_token(KEY, site.url)
    wait_for(
        lambda: pool.ask("alpha", "GET", "/v1/me", token=lasting).status == 200, READY_S, "key"
    )
    end = int(time.time()) + 5
    headers = {"authorization": f"Bearer {sign_token(KEY, site.url, exp=end)}"}
    with httpx.Client(base_url=pool.urls["alpha"], headers=headers, trust_env=False) as http:
        body = {"checkouts": []}
        assert http.post("/v1/checkins", json=body).status_code not in (401, 403)
        assert http.get("/v1/events", timeout=READY_S).status_code == 200
        assert time.time() >= end
        assert http.post("/v1/checkins", json=body).json()["cause"] == "token_expired"


def test_a_server_without_the_section_does_not_import_the_library(tmp_path):
    with closing(ServerPool(tmp_path / "pool", 1)) as pool:
        command = [sys.executable, "-X", "importtime", "-m", "licraft", "run", "--config"]
        pool.start(run=lambda config: [*command, str(config)])
        pool.wait_ready()
        imports = (pool.directory / "alpha.log").read_text()
    assert "licraft.api.access" in imports
    assert "joserfc" not in imports
