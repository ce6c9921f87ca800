"""The administrator commands need nothing but a pool's public URL.

The pool is below a path prefix of a real round-robin nginx, and its servers advertise addresses at
which nothing listens.
"""

import json
import shutil
import signal
import ssl
from collections.abc import Iterator
from dataclasses import dataclass

import httpx
import pytest
from support.external.proxies import PREFIX, LoadBalancer
from support.network.loopback import free_ports
from support.real.processes import READY_S, ServerPool, wait_for

pytestmark = pytest.mark.gate


@dataclass
class Site:
    pool: ServerPool
    balancer: LoadBalancer
    http: httpx.Client

    def run(self, command: str, status: int = 0) -> str:
        """Run a command that knows only the public URL, and return its output."""
        known = {"LICRAFT_SERVERS": self.balancer.url, "LICRAFT_CA": str(self.balancer.ca)}
        done = self.pool.licraft(*command.split(), timeout_s=120.0, **known)
        assert done.returncode == status, (command, done.stdout, done.stderr, self.pool.logs())
        return done.stdout

    def wait_until_well(self) -> None:
        self.pool.wait_ready()
        self.pool.wait_everywhere(
            lambda name: not self.pool.get(name, "/v1/pool")["trouble"], READY_S, "no alerts"
        )


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("one-address")
    pool = ServerPool(directory / "pool", lease_s=2.0, ttl_s=600.0)
    balancer = LoadBalancer("nginx", pool, directory / "nginx", prefix=PREFIX)
    balancer.configure_servers()
    notify = directory / "notify"
    notify.write_text(f'#!/bin/sh\necho "$LICRAFT_NOTICE_URL" > {pool.directory}/notified\n')
    notify.chmod(0o755)
    for name in pool.names:
        path = pool.directory / f"{name}.yaml"
        text = path.read_text().replace("api: http://127.0.0.1:", "api: http://127.0.0.9:")
        path.write_text(f"{text}notify: {{command: {notify}}}\n")
    http = httpx.Client(
        base_url=balancer.url,
        verify=ssl.create_default_context(cafile=balancer.ca),
        headers={"authorization": f"Bearer {pool.admin}"},
        trust_env=False,
        timeout=60.0,
    )
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 12})
        for name in pool.names:
            pool.grant(name, client={"user": "ann", "host": name})
        with balancer, http:
            yield Site(pool, balancer, http)
    finally:
        pool.close()


def test_the_prefix_is_optional_and_a_path_can_name_a_server(site: Site):
    pool = site.pool
    assert {site.http.get("/v1/pool").json()["server"] for _ in range(6)} == set(pool.names)
    assert {site.http.get("/server-beta/v1/pool").json()["server"] for _ in range(3)} == {"beta"}
    assert "licraft_" in site.http.get("/server-gamma/metrics").text
    assert site.http.get("/v1/openapi.json").json()["servers"] == [{"url": PREFIX}]
    for path in ("/v1/pool", f"{PREFIX}/v1/pool"):
        assert pool.get("alpha", path)["public_url"] == site.balancer.url
    assert pool.get("alpha", PREFIX).headers["location"] == f".{PREFIX}/"


def test_commands_that_read_and_change_the_pool(site: Site):
    directory = site.pool.directory
    (directory / "next.lic").write_text(site.pool.license_text({"cad": 15}, sequence=2))
    (directory / "policy.txt").write_text("number: 1\nrules: []\n")
    for command, expected in [
        ("license install next.lic", ""),
        ("status", site.balancer.url),
        ("license diff next.lic", ""),
        ("license request", "acme"),
        ("policy install policy.txt", ""),
        ("holders", "ann"),
        ("why cad", "cad"),
        ("queue", ""),
        ("free cad", ""),
        ("lmstat -a", "Total of 15 licenses issued"),
        ("admin add bob --role reads", ""),
        ("server reload gamma", "configuration"),
        ("server drain gamma --no-wait", "draining"),
        ("server undrain gamma", "up"),
        ("audit show", "127.0.0.1"),
        ("audit verify", ""),
        ("report checkouts", "ann"),
        ("notify --config beta.yaml", "sent"),
    ]:
        assert expected in site.run(command), command
    assert (directory / "notified").read_text() == f"{site.balancer.url}/\n"


def test_token_rotation_reaches_each_server(site: Site):
    site.run("token new client")
    site.run("deploy")
    site.pool.grant("gamma", client={"host": "forgotten"})
    assert "forgotten" in site.run("token users")


def test_check_is_quiet_until_a_server_hangs(site: Site):
    site.wait_until_well()
    assert site.run("check --seen seen") == ""
    site.pool.pause("gamma")
    try:
        assert "gamma" in site.run("check --seen seen", status=1)
    finally:
        site.pool.resume("gamma")
    site.wait_until_well()


def test_a_reload_applies_a_new_public_url(site: Site):
    pool, path = site.pool, site.pool.directory / "beta.yaml"
    before = path.read_text()
    for text, status in ((before.replace(PREFIX + "\n", "/other\n"), 200), (before, 404)):
        path.write_text(text)
        pool.processes["beta"].process.send_signal(signal.SIGHUP)
        wait_for(
            lambda status=status: pool.get("beta", "/other/v1/pool").status == status,
            READY_S,
            "beta has reloaded",
        )


def test_a_backup_is_restored_to_every_server(site: Site):
    pool = site.pool
    site.run("pool save ../acme.tgz")
    pool.kill(*pool.names)
    for name in pool.names:
        shutil.rmtree(pool.directory / "data" / name)
    assert pool.licraft("pool", "allow-empty", "--yes").returncode == 0
    pool.start()
    pool.wait_ready()
    site.run("pool restore ../acme.tgz --now")
    for name in pool.names:
        events = map(json.loads, site.http.get(f"/server-{name}/v1/usage").text.splitlines())
        hosts = {event["client"]["host"] for event in events if event["kind"] == "granted"}
        assert hosts >= set(pool.names)


def test_a_server_is_added_and_removed(site: Site):
    api, peer = free_ports(2)
    assert "joining" in site.run(f"server add delta 127.0.0.1:{api}:{peer}")
    assert site.balancer.url in (site.pool.directory / "delta.yaml").read_text()
    assert "delta is remov" in site.run("server remove delta --no-wait --yes")


def test_all_servers_may_have_the_same_api_url(tmp_path):
    pool = ServerPool(tmp_path / "pool", 2, lease_s=2.0, ttl_s=600.0)
    shared = pool.urls["alpha"]
    for name in pool.names:
        path = pool.directory / f"{name}.yaml"
        path.write_text(path.read_text().replace(f"api: {pool.urls['beta']}", f"api: {shared}"))
    api, peer = free_ports(2)
    try:
        pool.start()
        pool.wait_ready()
        wait_for(lambda: pool.get("alpha", "/server-beta/readyz").status == 200, READY_S, "relay")
        added = pool.licraft("server", "add", "delta", f"127.0.0.1:{api}:{peer}", at="alpha")
        assert added.returncode == 0, added.stderr
        pool.start("delta")
        wait_for(lambda: pool.get("alpha", "/server-delta/readyz").status == 200, READY_S, "delta")
        view = pool.get("alpha", "/server-delta/v1/pool")
        assert (view["server"], view["public_url"]) == ("delta", shared)
        assert [server["url"] for server in view["servers"]] == [shared] * 3
    finally:
        pool.close()
