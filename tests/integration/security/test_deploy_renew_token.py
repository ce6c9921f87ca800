"""`licraft deploy`, `renew` and `token`, with real servers that run from the pool directory."""

import json
import os
import re
import signal
import ssl
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import httpx
import pytest
from support.network.loopback import free_ports
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

from licraft.client import Client
from licraft.errors import NotAuthorized, PoolUnavailable
from licraft.offline.connection_file import parse_connection
from licraft.provisioning.certificate_authority import (
    HTTPS_VALIDITY,
    VALIDITY,
    CertificateWithKey,
    create_ca,
    issue_certificate,
)

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate


def run(pool, *words, status=0):
    """Run a command in the pool directory, using only the tokens there, and return its output."""
    done = pool.licraft(*words, token="", timeout_s=150)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def text(pool, name):
    return (pool.directory / name).read_text()


def downloaded_ca(pool):
    return parse_connection(pool.ask("beta", "GET", "/v1/connection")["text"].encode(), "it").ca


def wait_for_log(pool, name, pattern):
    log = pool.directory / f"{name}.log"
    wait_for(lambda: log.exists() and re.search(pattern, log.read_text()), 30, pattern)


def write(pool, stem, certificate):
    (pool.directory / f"{stem}.crt").write_text(certificate.cert)
    (pool.directory / f"{stem}.key").write_text(certificate.key)


def ago(validity, days_left):
    return datetime.now(UTC) - validity + timedelta(days=days_left)


def day(days_left):
    return (datetime.now(UTC) + timedelta(days=days_left)).date().isoformat()


def alert_texts(pool):
    return [line for name in pool.names for line in pool.get(name, "/v1/pool")["trouble"]]


def alert_codes(pool):
    return {c["code"] for name in pool.names for c in pool.get(name, "/v1/pool")["concerns"]}


@contextmanager
def holding_seats(pool, **options):
    """Hold a seat at each server during the block, and assert that none is lost."""
    lost, urls = [], list(pool.urls.values())
    clients = [Client(urls[n:] + urls[:n], pool.client, **options) for n in range(len(urls))]
    try:
        seats = [client.checkout("cad", wait=20, on_lost=lost.append) for client in clients]
        yield
        assert lost == []
        assert [seat.valid for seat in seats] == [True] * len(seats)
    finally:
        for client in clients:
            client.close()


@pytest.fixture
def old_pool(tmp_path):
    """A factory for a stopped HTTPS pool whose certificates all expire in `days_left` days."""
    made = []

    def make(days_left, servers=3):
        pool = ServerPool(tmp_path / "pool", servers, ttl_s=20.0, lease_s=SHORT_LEASE_S)
        made.append(pool)
        authority = create_ca("acme", ago(VALIDITY, days_left))
        write(pool, "ca", authority)
        for name in pool.names:
            write(
                pool,
                name,
                issue_certificate(authority, name, "127.0.0.1", ago(VALIDITY, days_left)),
            )
            began = ago(HTTPS_VALIDITY, days_left)
            write(
                pool,
                f"{name}-https",
                issue_certificate(authority, name, "127.0.0.1", began, https=True),
            )
            tls = f"tls: {{cert: {name}-https.crt, key: {name}-https.key}}"
            config = re.sub(r"(?m)^(api: .*)}", rf"\1, {tls}}}", text(pool, f"{name}.yaml"))
            (pool.directory / f"{name}.yaml").write_text(config.replace("http:", "https:"))
            (pool.directory / f"{name}-https.key").chmod(0o600)
            pool.urls[name] = pool.urls[name].replace("http:", "https:")
        trust(pool, "ca.crt")
        return pool

    yield make
    for pool in made:
        print(pool.logs())
        pool.close()


def trust(pool, name):
    """Make the test's own requests trust the CA certificates that the file `name` now contains."""
    context = ssl.create_default_context(cadata=text(pool, name))
    for url in pool.urls.values():
        if url in pool._http:
            pool._http[url].close()
        pool._http[url] = httpx.Client(base_url=url, verify=context, trust_env=False)


def start_licensed(pool):
    pool.start()
    pool.wait_ready()
    pool.install({"cad": 30})
    return pool


def client_copy(pool, name, tmp_path):
    """Copy a file from the pool directory, as when it is distributed to a client."""
    copy = tmp_path / "carried.crt"
    copy.write_text(text(pool, name))
    return copy


# --- Certificates ---


def test_all_certificates_are_renewed_while_clients_hold_seats(old_pool, tmp_path):
    pool = start_licensed(old_pool(20))
    for what in (
        "peer certificate (",
        "CA certificate in `peer_tls.ca` (",
        "certificate in `api.tls`",
    ):
        wait_for_log(pool, "beta", rf"{re.escape(what)}.* expires on {day(20)}")
    assert "expires on" in str(alert_texts(pool))
    old = client_copy(pool, "ca.crt", tmp_path)
    with holding_seats(pool, verify=old):
        said = run(pool, "renew")
        assert f"the new ca.crt to all clients: their old copy expires on {day(20)}" in said
        assert said.count("reloaded") == 3
        trust(pool, "ca.crt")
        wait_for(
            lambda: alert_codes(pool) == {"client_ca_expiry"}, 20, "only the clients' copy is left"
        )
        for name in pool.names:
            wait_for_log(pool, name, r"(?s)SIGHUP.*connected to")
        with Client(list(pool.urls.values()), pool.client, verify=old) as late:
            assert late.checkout("cad", wait=10).valid
    authority = text(pool, "ca.crt")
    assert "their old copy" in run(pool, "renew"), "the second run repeats the warning"
    assert text(pool, "ca.crt") == authority
    for ca, is_warned in ((old, True), (pool.directory / "ca.crt", False)):
        done = pool.licraft("exec", "--ca", str(ca), "cad", "--", "true")
        assert done.returncode == 0, done.stderr
        assert (f"{ca} expires on {day(20)}" in done.stderr) == is_warned
    run(pool, "renew", "--dismiss-old-ca")
    assert "their old copy" not in run(pool, "renew")
    wait_for(lambda: not alert_texts(pool), 20, "no warning is left")


def test_pool_with_expired_certificates_recovers_after_renewal(old_pool, tmp_path):
    pool = old_pool(-2, servers=2)
    pool.start()
    for name in pool.names:
        wait_for_log(pool, name, rf"peer certificate \(.*{name}.crt\) expired on {day(-2)}")
    old = client_copy(pool, "ca.crt", tmp_path)
    assert "certificate has expired" in run(pool, "deploy", status=2)
    run(pool, "renew")
    trust(pool, "ca.crt")
    pool.wait_ready()
    with Client(pool.urls["alpha"], pool.client, verify=old) as program:
        with pytest.raises(PoolUnavailable, match=f"in {old} expired on {day(-2)}"):
            program.pool()
        client_copy(pool, "ca.crt", tmp_path)
        assert program.pool().pool == "acme"


def test_lost_ca_is_replaced_while_clients_hold_seats(old_pool, tmp_path):
    pool = start_licensed(old_pool(400))
    old = {name: text(pool, name) for name in ("ca.crt", "gamma.crt", "gamma.key")}
    (pool.directory / "ca.key").unlink()
    assert "--new-authority" in run(pool, "renew", status=2)
    run(pool, "site", "add", "lyon", "--ca", "ca.crt", "--token-file", "admin.token")
    with holding_seats(pool, verify=client_copy(pool, "ca.crt", tmp_path)):
        said = run(pool, "renew", "--new-authority")
        assert "the sites (lyon) also need" in said
        assert "Replace ca.crt on all clients with ca-both.crt" in said
        assert f"before {day(400)}" in said
        assert old["ca.crt"] not in text(pool, "ca.crt")
        assert "clients without ca-both.crt will lose their seats" in run(pool, "renew", status=1)
        trust(pool, "ca-both.crt")
        assert downloaded_ca(pool) == text(pool, "ca-both.crt")
        client_copy(pool, "ca-both.crt", tmp_path)
        run(pool, "renew", "--yes")
        trust(pool, "ca.crt")
        pool.wait_ready()
    assert not (pool.directory / "ca-both.crt").exists()
    assert downloaded_ca(pool) == text(pool, "ca.crt")

    pool.stop("gamma")
    for name, content in old.items():
        (pool.directory / name).write_text(content + text(pool, name) * (name == "ca.crt"))
    pool.start("gamma")
    wait_for_log(pool, "alpha", "refused the certificate")


def test_a_reload_keeps_the_certificate_if_the_new_one_would_be_refused(make_pool):
    pool = make_pool({"cad": 3}, servers=1)
    authority = CertificateWithKey(text(pool, "ca.crt"), text(pool, "ca.key"))
    write(pool, "alpha", issue_certificate(authority, "alpha", "127.0.0.1", ago(VALIDITY, -1)))
    pool.processes["alpha"].process.send_signal(signal.SIGHUP)
    (line,) = wait_for(lambda: alert_texts(pool), 20, "the alert is raised")
    assert re.search(
        "keeping the previous peer certificates: .*alpha.crt: certificate has expired", line
    )
    run(pool, "renew")
    assert alert_texts(pool) == []


def test_added_server_uses_https_and_receives_the_next_token(old_pool):
    pool = start_licensed(old_pool(400, servers=1))
    api, peer = free_ports(2)
    run(pool, "server", "add", "beta", f"127.0.0.1:{api}:{peer}", "--ca", "ca.crt")
    pool.urls["beta"] = f"https://127.0.0.1:{api}"
    trust(pool, "ca.crt")
    assert "beta: not running on this machine" in run(pool, "deploy", "beta")
    # alpha's file lists beta now, and a restart has to wait for beta.
    assert "beta not running: to restart the other servers anyway, run" in run(
        pool, "deploy", status=3
    )
    pool.start("beta")
    pool.wait_ready("beta")
    run(pool, "token", "new", "client")
    assert (
        pool.ask("beta", "GET", "/v1/pool", token=text(pool, "client.token").split()[0]).status
        == 200
    )
    run(pool, "server", "remove", "beta", "--yes", "--no-wait", "--dir", ".", "--ca", "ca.crt")
    assert list(pool.directory.glob("beta*.*")) == [pool.directory / "beta.log"]
    assert len(list(pool.directory.glob("removed/beta*"))) == 5


# --- Tokens ---


def test_token_is_rotated_and_users_of_the_old_token_are_listed(make_pool):
    pool = make_pool({"cad": 30}, ttl_s=6.0)
    assert "no old token" in run(pool, "token", "users")
    assert "run `licraft token new client` first" in run(
        pool, "token", "forget", "client", status=2
    )
    old = pool.client
    seat = pool.grant("beta", client={"host": "ws1"})["token"]
    assert pool.status_of("beta", seat) == "renewed"  # The server has now cached this header block.
    said = run(pool, "token", "new", "client")
    new = text(pool, "client.token").split()[0]
    assert text(pool, "client.token").split() == [new, old]
    assert new not in said
    assert "nobody has used" in run(pool, "token", "users")

    def users():
        found = json.loads(run(pool, "token", "users", "--json"))["users"]
        return {user["address"]: (user["role"], user["host"], user["server"]) for user in found}

    def checkout(address, token):
        transport = httpx.HTTPTransport(local_address=address)
        with httpx.Client(transport=transport, trust_env=False) as http:
            body = {"feature": "cad", "client": {"host": f"ws{address[-1]}"}}
            headers = {"authorization": f"Bearer {token}"}
            url = f"{pool.urls['gamma']}/v1/authorizations"
            assert http.post(url, json=body, headers=headers).status_code == 201

    pool.heartbeat("beta", seat)
    for address, token in (("127.0.0.2", old), ("127.0.0.3", old), ("127.0.0.4", new)):
        checkout(address, token)  # The first two send identical headers.
    assert users() == {
        "127.0.0.1": ("client", "ws1", "beta"),
        "127.0.0.2": ("client", "ws2", "gamma"),
        "127.0.0.3": ("client", "ws3", "gamma"),
    }
    said = run(pool, "token", "forget", "client", status=1)
    assert re.search(r"client +127.0.0.3 +ws3 .* ago +gamma", said)
    assert "still in use" in said
    pool.grant("alpha")

    pool.client = new
    with holding_seats(pool):
        run(pool, "token", "forget", "client", "--yes")
        for url in pool.urls.values():
            with Client(url, old) as late, pytest.raises(NotAuthorized):
                late.pool()


def test_old_token_is_revoked_without_a_prompt_if_no_server_saw_it_used(make_pool):
    pool = make_pool({"cad": 3}, ttl_s=30.0, lease_s=SHORT_LEASE_S)
    run(pool, "token", "new", "admin")
    for name in pool.names:
        config = pool.directory / f"{name}.yaml"
        short = config.read_text().replace("lease: 3s\nttl: 30s", "lease: 50ms\nttl: 200ms")
        before = config.stat()
        config.write_text(short)
        os.utime(config, ns=(before.st_atime_ns, before.st_mtime_ns))
    # The pool's ttl applies, not that in the files.
    assert "so some clients may be missing" in run(pool, "token", "forget", "admin", status=1)
    pool.kill("gamma")
    assert "gamma did not respond" in run(pool, "token", "forget", "admin", status=1)
    assert "gamma did not respond" in run(pool, "token", "users", status=3)
    pool.start("gamma")
    pool.wait_ready()
    time.sleep(25)  # The command prompts until the pool's ttl has passed in real time.
    wait_for(lambda: not pool.licraft("token", "forget", "admin", token="").returncode, 90, "done")
    assert [pool.get(name, "/v1/pool").status for name in pool.names] == [401] * 3


# --- Configurations ---


def edit_config(pool, name, old, new):
    (pool.directory / f"{name}.yaml").write_text(text(pool, f"{name}.yaml").replace(old, new))


def test_servers_are_restarted_one_by_one_and_the_leader_last(make_pool):
    pool = make_pool({"cad": 30}, ttl_s=20.0)
    assert run(pool, "deploy").count("reloaded") == 3
    assert pool.ask("alpha", "POST", "/v1/leader", {"server": "gamma"}).status == 200
    wait_for(lambda: pool.leader() == "gamma", 20, "gamma leads")
    for name in pool.names:
        edit_config(pool, name, "log: {", "log: {format: text, ")
    assert run(pool, "deploy", "--dry-run").count("restarted (dry run)") == 3
    with holding_seats(pool):
        said = run(pool, "deploy")
    assert re.findall(r"(\w+): updated \w+.yaml; restarted", said) == ["beta", "alpha", "gamma"]
    for name in pool.names:
        assert f"INFO licraft: {name} serves on" in text(pool, f"{name}.log")
    assert run(pool, "deploy").count("reloaded") == 3


def test_rolling_restart_stops_at_the_first_server_that_fails(make_pool):
    pool = make_pool({"cad": 30}, ttl_s=20.0)
    for name in pool.names:
        edit_config(pool, name, "pool: acme", "pool: acne")
    assert re.search("gamma refused to restart: .*pool has changed", run(pool, "deploy", status=3))
    for name in pool.names:
        edit_config(pool, name, "pool: acne", "pool: acme\nusage_keep: 30d")
    # The check before a restart reads the configuration and its files, but not the data.
    (pool.directory / "data" / "gamma" / "snapshot").write_text("damaged")
    with holding_seats(pool):
        assert "gamma is not serving: the process exited" in run(pool, "deploy", status=3)
        assert "gamma not running: to restart the other servers anyway, run" in run(
            pool, "deploy", status=3
        )
    assert [text(pool, f"{name}.log").count("has stopped") for name in pool.names] == [0, 0, 1]
