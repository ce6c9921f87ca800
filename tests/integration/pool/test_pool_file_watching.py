"""A server loads changed files without a signal, and keeps the old ones while they are written."""

import os
import re
import ssl
from contextlib import contextmanager

import pytest
from support.network.company_ca import CompanyCa
from support.network.loopback import free_ports, is_free
from support.real.processes import ServerPool, wait_for

from licraft.daemon.child_processes import build_run_command
from licraft.licensing.keys import generate, public_text

NEW = "c3" * 24
WITHIN_S = 60


@contextmanager
def run_server(directory, patch):
    pool = ServerPool(directory / "pool", 1)
    try:
        pool.start(changed=patch)
        pool.wait_ready()
        pool.install({"cad": 3, "sim": 3})
        yield pool
    finally:
        print(pool.logs())
        pool.close()


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    with run_server(
        tmp_path_factory.mktemp("watching"), "support.patches.endless_grace"
    ) as running:
        yield running


@contextmanager
def logging_again(pool, text):
    """Wait after the block until the server has logged `text` once more."""
    log = pool.directory / "alpha.log"
    before = log.read_text().count(text)
    yield
    wait_for(lambda: log.read_text().count(text) > before, WITHIN_S, text)


def write_incomplete(pool, name, text):
    """Write or delete a file, and check that the server raises no alert about it."""
    with logging_again(pool, "may be incomplete"):
        if text is None:
            (pool.directory / name).unlink()
        else:
            (pool.directory / "next").touch(0o600)
            (pool.directory / "next").write_text(text)
            (pool.directory / "next").replace(pool.directory / name)
    assert alerts(pool) == []


def alerts(pool):
    found = pool.get("alpha", "/v1/pool")["concerns"]
    return [each["code"] for each in found if each["topic"] == "files"]


def accepts(pool, token):
    return pool.ask("alpha", "GET", "/v1/features", token=token).status == 200


def sequence(pool):
    return pool.get("alpha", "/v1/license")["sequence"]


def wait_for_audit_record(pool, who):
    def find():
        return [r for r in pool.get("alpha", "/v1/audit")["records"] if r["who"] == who]

    return wait_for(find, WITHIN_S, who)


def test_tokens_are_loaded_once_they_are_complete(pool):
    old = pool.client
    for text in ("", None, old[:20], NEW[:20], f"{NEW}\n{old[:20]}"):
        write_incomplete(pool, "client.token", text)
        assert (accepts(pool, old), accepts(pool, old[:20])) == (True, False)
    (pool.directory / "client.token").write_text(NEW)
    wait_for(lambda: accepts(pool, NEW), WITHIN_S, "the new token")
    assert not accepts(pool, old)
    pool.client = NEW
    (record,) = wait_for_audit_record(pool, "changed files of tokens")
    assert "reload" in record["what"]
    assert pool.get("alpha", "/v1/credentials")["reloads"] == 0, "deploy waits for its own reload"


def test_a_certificate_waits_for_its_ca_and_its_key(pool, tmp_path):
    def in_use():
        return pool.get("alpha", "/v1/credentials")["certificates"]["peer_tls.cert"]

    new, before = CompanyCa(tmp_path).issue("alpha", "127.0.0.1"), in_use()
    write_incomplete(pool, "alpha.crt", new.cert.read_text())
    write_incomplete(pool, "alpha.key", new.key.read_text())
    write_incomplete(pool, "ca.crt", new.ca.read_text() + new.ca.read_text()[:200])
    assert in_use() == before
    (pool.directory / "ca.crt").write_text(new.ca.read_text())
    wait_for_audit_record(pool, "changed files of peer_tls")
    assert in_use() != before


def test_a_license_file_that_is_cut_off_between_codes_is_not_installed(pool):
    text = pool.license_text({"cad": 4, "sim": 4}, sequence=sequence(pool) + 1)
    before = sequence(pool)
    with logging_again(pool, "has fewer seats"):
        write_incomplete(pool, "alpha.lic", text[: text.rindex("\n", 0, text.rindex("- "))] + "\n")
    write_incomplete(pool, "alpha.lic", text[:-30])
    assert sequence(pool) == before
    (pool.directory / "alpha.lic").write_text(text)
    wait_for(lambda: sequence(pool) > before, WITHIN_S, "the license")
    assert pool.feature("alpha", "sim")["deployed"] == 4


def test_a_license_file_is_installed_when_its_vendor_key_arrives(pool):
    keys, vendor, before = (pool.directory / "vendor.pub").read_text(), generate(), sequence(pool)
    for text in (None, keys + keys[:-30], public_text(vendor.public)):
        write_incomplete(pool, "vendor.pub", text)
        assert pool.checkin("alpha", pool.grant("alpha")["token"]).status < 300
    write_incomplete(pool, "alpha.lic", pool.license_text({"cam": 1}, sequence=9, key=vendor))
    (pool.directory / "vendor.pub").write_text(keys + public_text(vendor.public))
    wait_for(lambda: sequence(pool) > before, WITHIN_S, "the license")


def test_a_change_that_stays_incomplete_is_applied_or_reported(tmp_path):
    with run_server(tmp_path, "support.patches.short_grace") as pool:
        token = pool.directory / "client.token"
        (pool.directory / "alpha.lic").write_text(pool.license_text({"cad": 2}, sequence=2))
        token.write_text(pool.client[:20])
        wait_for(lambda: sequence(pool) == 2, WITHIN_S, "the smaller license")
        wait_for(lambda: alerts(pool) == ["reload_failed"], WITHIN_S, "the alert")
        assert accepts(pool, pool.client)
        token.write_text(NEW[:20])
        wait_for(lambda: accepts(pool, NEW[:20]), WITHIN_S, "the short token")
        wait_for(lambda: not alerts(pool), WITHIN_S, "no alert")

        # Reading from a FIFO hangs while its writer is silent, like a dead network file system.
        os.mkfifo(pool.directory / "fifo")
        (pool.directory / "fifo").replace(token)

        def open_once_it_is_read():
            try:
                return os.open(token, os.O_WRONLY | os.O_NONBLOCK)
            except OSError:
                return False

        with open(wait_for(open_once_it_is_read, WITHIN_S, "the read"), "wb"):
            assert accepts(pool, NEW[:20])
            pool.stop("alpha")


@pytest.mark.gate
def test_every_server_process_follows_a_swapped_symlink(tmp_path):
    """Kubernetes updates a secret by pointing the symlink `..data` at a new directory."""
    pool, secret = ServerPool(tmp_path / "pool", 1), tmp_path / "secret"
    for version in ("..1", "..2"):
        (secret / version).mkdir(parents=True)
        CompanyCa(secret / version).issue("tls", "127.0.0.1")
    (secret / "..data").symlink_to("..1")
    for kind in ("crt", "key"):
        (secret / f"tls.{kind}").symlink_to(f"..data/tls.{kind}")
    port = next(p for p in free_ports(200) if all(map(is_free, range(p, p + 6))))
    config, planned = pool.directory / "alpha.yaml", pool.planned["alpha"]
    text = config.read_text().replace("api: http:", "api: https:")
    config.write_text(
        re.sub(
            rf":({planned.api_port}|{planned.peer_port})\b",
            lambda found: f":{port if found[1] == str(planned.api_port) else port + 3}",
            text,
        )
    )
    pool.environ["LICRAFT_API_TLS_CERT"] = str(secret / "tls.crt")
    pool.environ["LICRAFT_API_TLS_KEY"] = str(secret / "tls.key")

    def both_present(version):
        expected = (secret / version / "tls.crt").read_text()
        try:
            found = [
                ssl.get_server_certificate(("127.0.0.1", port + n), timeout=30) for n in (1, 2)
            ]
        except OSError:
            return False
        return all(map(expected.startswith, found))

    try:
        pool.start(run=lambda config: [*build_run_command(config), "--processes", "2"])
        # Both waits poll slowly, because each attempt makes TLS connections to the server.
        wait_for(lambda: both_present("..1"), WITHIN_S, "both processes", poll_s=0.2)
        (secret / "..next").symlink_to("..2")
        (secret / "..next").replace(secret / "..data")
        wait_for(lambda: both_present("..2"), WITHIN_S, "the new certificate", poll_s=0.2)
        pool.stop("alpha")
    finally:
        print(pool.logs())
        pool.close()
