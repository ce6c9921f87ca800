"""Certificates and access tokens of real servers: alerts, renewal and rotation."""

import json
import signal
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from support.network.company_ca import CompanyCa
from support.network.loopback import free_ports
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

from licraft.provisioning.certificate_authority import (
    VALIDITY,
    CertificateWithKey,
    create_ca,
    issue_certificate,
)

pytest_plugins = ["support.real.pool_fixtures"]


def issue_expiring_certificate(pool: ServerPool, name: str, days_left: float):
    """Give a server a peer certificate that expires in `days_left` days."""
    files = pool.directory
    authority = CertificateWithKey((files / "ca.crt").read_text(), (files / "ca.key").read_text())
    began = datetime.now(UTC) - VALIDITY + timedelta(days=days_left)
    certificate = issue_certificate(authority, name, "127.0.0.1", began)
    (files / f"{name}.crt").write_text(certificate.cert)
    (files / f"{name}.key").write_text(certificate.key)


@pytest.mark.parametrize(("days_left", "shown"), [(29.5, True), (31.0, False)])
def test_expiring_certificate_raises_an_alert(make_pool, days_left, shown):
    pool = make_pool({"cad": 3})
    pool.stop("gamma")
    issue_expiring_certificate(pool, "gamma", days_left)
    pool.start("gamma")
    pool.wait_ready()
    wait_for(lambda: not pool.get("alpha", "/v1/pool")["trouble"] or shown, 20, "gamma is back")
    day = (datetime.now(UTC) + timedelta(days=days_left)).date().isoformat()
    for by in ("alpha", "gamma"):
        line = f"server gamma: its peer certificate expires on {day}: run `licraft renew`"
        assert (line in pool.get(by, "/v1/pool")["trouble"]) is shown


def reload(pool: ServerPool, *names: str):
    """`systemctl reload licraft` on these servers, or all."""
    for name in names or pool.names:
        pool.processes[name].process.send_signal(signal.SIGHUP)


def test_renewed_peer_certificate_is_loaded_without_a_restart(make_pool):
    pool = make_pool({"cad": 3})
    pool.stop("gamma")
    issue_expiring_certificate(pool, "gamma", 29.5)
    pool.start("gamma")
    pool.wait_ready()
    assert "its peer certificate expires" in str(pool.get("gamma", "/v1/pool")["trouble"])
    issue_expiring_certificate(pool, "gamma", 1000)
    reload(pool, "gamma")
    wait_for(lambda: not pool.get("gamma", "/v1/pool")["trouble"], 20, "gamma has the new one")
    wait_for(lambda: not pool.get("beta", "/v1/pool")["trouble"], 20, "beta has heard of it")


def test_expiring_ca_raises_an_alert(make_pool):
    pool = make_pool(servers=1)
    pool.stop("alpha")
    authority = create_ca("acme", datetime.now(UTC) - VALIDITY + timedelta(days=20))
    (pool.directory / "ca.crt").write_text(authority.cert)
    (pool.directory / "ca.key").write_text(authority.key)
    issue_expiring_certificate(pool, "alpha", 1000)
    pool.start("alpha")
    pool.wait_ready()
    (found,) = pool.get("alpha", "/v1/pool")["concerns"][1:]
    assert (found["code"], found["fix"]) == ("ca_expiry", "licraft renew")


@pytest.mark.gate
def test_encrypted_key_is_reported_without_a_passphrase_prompt(make_pool):
    pool = make_pool(servers=1)
    pool.stop("alpha")
    key = pool.directory / "alpha.key"
    encrypt = ["openssl", "pkey", "-in", str(key), "-aes256", "-passout", "pass:x", "-out"]
    subprocess.run([*encrypt, str(key) + ".new"], check=True, timeout=60)
    (pool.directory / "alpha.key.new").replace(key)
    done = pool.licraft("run", "--config", "alpha.yaml", timeout_s=15)
    assert done.returncode == 2
    assert f"key {key} is encrypted" in done.stderr.splitlines()[-1]


def test_tokens_are_rotated_while_clients_hold_seats(make_pool):
    pool = make_pool({"cad": 3}, lease_s=SHORT_LEASE_S)
    old = pool.client
    seat = pool.grant("alpha")["token"]
    # Both tokens are valid until every client has the new one.
    file = pool.directory / "client.token"
    file.write_text(f"the-new-one-4f9c21\r\n{old}\r\n")
    reload(pool)
    for name in pool.names:
        wait_for(
            lambda at=name: (
                pool.ask(at, "GET", "/v1/pool", token="the-new-one-4f9c21").status == 200
            ),
            20,
            "new",
        )
        assert pool.ask(name, "GET", "/v1/pool", token=old).status == 200
    assert pool.status_of("alpha", seat) == "renewed"
    file.write_text("the-new-one-4f9c21\n")
    reload(pool)
    wait_for(
        lambda: pool.status_of("alpha", seat) == "not_authorized", 20, "the old one is refused"
    )
    pool.client = "the-new-one-4f9c21"
    assert pool.status_of("alpha", seat) == "renewed"


def test_invalid_token_file_keeps_the_previous_tokens(make_pool):
    pool = make_pool(servers=1)
    (pool.directory / "client.token").write_text(pool.admin)
    reload(pool)
    log = pool.directory / "alpha.log"
    wait_for(lambda: "keeping the previous access tokens" in log.read_text(), 20, "it says so")
    assert "hold the same token" in log.read_text()
    assert pool.checkout("alpha").code == "unknown_feature"


def test_a_pool_with_company_certificates_is_renewed_and_extended(tmp_path):
    pool = ServerPool(tmp_path / "pool", 2)
    company = CompanyCa(pool.directory)
    (pool.directory / "ca.key").unlink()
    for name in pool.names:
        company.issue(name, "127.0.0.1")
    before = (pool.directory / "alpha.crt").read_text()
    try:
        pool.start()
        pool.wait_ready()
        done = pool.licraft("renew")
        assert done.returncode == 0, done.stderr
        assert "alpha's peer certificate was not issued by the pool's CA" in done.stderr
        assert pool.licraft("renew", "--new-authority").returncode == 2
        assert (pool.directory / "alpha.crt").read_text() == before

        done = pool.licraft("server", "add", "gamma", "127.0.0.1:{}:{}".format(*free_ports(2)))
        assert "Get a certificate for 127.0.0.1" in done.stdout, done.stderr
        company.issue("gamma", "127.0.0.1")
        pool.start("gamma")
        wait_for(lambda: pool.state_of("gamma", "alpha") == "up", 60, "gamma has joined")
        confirmed = (pool.directory / "data/alpha/confirmed-hosts").read_text()
        assert json.loads(confirmed) == {"alpha": "127.0.0.1", "beta": "127.0.0.1"}
    finally:
        print(pool.logs())
        pool.close()
