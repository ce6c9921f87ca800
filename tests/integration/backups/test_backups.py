"""`licraft pool save` and `pool restore` against one real server."""

import json
import os
import re
import shutil
import stat
import subprocess
import sys
import tarfile
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from io import BytesIO
from threading import Thread

import msgspec
import pytest
from support.real.processes import wait_for

from licraft.cli.backup.archive import (
    ArchivedFile,
    BackupArchive,
    read_archive,
    read_usage_chunks,
    write_archive,
)
from licraft.client import Client
from licraft.core.backup_parts import decode_backup, encode_backup
from licraft.core.client_identity import ClientIdentity
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import HoldPurpose, PoolHeldSeats
from licraft.errors import SettingsError
from licraft.provisioning.certificate_authority import create_ca, issue_certificate
from licraft.replication.peer_credentials import PeerCredentials

pytest_plugins = ["support.real.pool_fixtures"]


@pytest.fixture
def pool(make_pool):
    return make_pool({"cad": 5}, servers=1, ttl_s=2.0, lease_s=0.5)


@pytest.fixture
def file(tmp_path):
    return tmp_path / "acme.tgz"


def run(pool, *words, status=0):
    done = pool.licraft(*map(str, words))
    assert done.returncode == status, done.stderr
    return done


def restart_without_data(pool):
    """Kill the server, delete its data, and restart it."""
    pool.kill("alpha")
    shutil.rmtree(pool.directory / "data/alpha")
    run(pool, "pool", "allow-empty", "--yes")
    pool.start()
    pool.wait_ready()


def members(file):
    with tarfile.open(file) as tar:
        return tar.getnames()


def refused_save(pool, file):
    """Check that `pool save` fails and leaves the file unchanged, and return the error message."""
    before = file.read_bytes()
    done = run(pool, "pool", "save", file, status=2)
    assert file.read_bytes() == before
    return done.stderr


def test_a_backup_is_replaced_only_by_a_later_one_of_its_pool(pool, file):
    older = file.with_name("older.tgz")
    run(pool, "pool", "save", file.with_name("missing") / file.name, status=2)
    assert "\nlast backup: none recorded\n" in run(pool, "status").stdout
    run(pool, "pool", "save", older)
    assert re.search(r"\nlast backup: \w+ ago\n", run(pool, "status").stdout)
    second = pool.get("alpha", "/v1/saved")["time"]  # Backups are ordered by this timestamp.
    wait_for(lambda: pool.get("alpha", "/v1/saved")["time"] > second, 30, "the next second")
    run(pool, "seats", "retire", "cad", "1")
    run(pool, "pool", "save", file)
    first = file.read_bytes()
    run(pool, "pool", "save", file)
    assert file.with_name("acme.tgz.previous").read_bytes() == first

    restart_without_data(pool)
    assert "the running pool has none" in refused_save(pool, file)
    pool.install({"cad": 5})
    run(pool, "seats", "retire", "cad", "2")
    assert "set up again without restoring it" in refused_save(pool, file)
    restart_without_data(pool)
    run(pool, "pool", "restore", older, "--now")
    assert "it is newer than the running pool" in refused_save(pool, file)
    restart_without_data(pool)
    run(pool, "pool", "restore", file, "--now")
    for _ in range(2):
        run(pool, "pool", "save", file)

    (pool.directory / "ca.key").unlink()
    assert "it has ca.key, which is missing now" in refused_save(pool, file)
    (pool.directory / "ca.crt").rename(file.with_name("ca.crt"))
    assert "it has ca.crt, which is missing now" in refused_save(pool, file)
    file.write_text("somebody's notes")
    assert "not a readable backup" in refused_save(pool, file)
    run(pool, "pool", "save", file, "--force")
    assert read_archive(file).state
    assert list(file.parent.glob(".*")) == []


def test_the_backup_of_another_pool_with_the_same_name_is_kept(pool, make_pool, file):
    run(pool, "pool", "save", file)
    other = make_pool({"cad": 5}, servers=1)
    assert "with a different key" in refused_save(other, file)


def test_a_backup_has_every_named_file_and_no_earlier_backup(pool, tmp_path):
    folder, config = pool.directory, pool.directory / "alpha.yaml"
    (folder / "vendors").mkdir()
    (folder / "vendor.pub").rename(folder / "vendors/vendor.pub")
    script, password = tmp_path / "bin/page me", tmp_path / "password"
    script.parent.mkdir()
    script.write_text("#!/bin/sh\n")
    script.chmod(0o750)
    password.write_text("secret")
    mail = "to: [a@example.com], from: b@example.com, user: b, password_file: ../password"
    webhook = "url: 'https://example.com', secret_file: gone"
    config.write_text(
        config.read_text().replace("[vendor.pub]", "[vendors/vendor.pub]")
        + f"notify: {{command: '{script}', mail: {{{mail}}}, webhook: {{{webhook}}}}}\n"
    )
    run(pool, "pool", "save", "monday")
    (folder / "sunday.tgz.gpg").write_bytes(b"encrypted")
    (folder / "cut-short").write_bytes((folder / "monday").read_bytes()[:1500])
    done = run(pool, "pool", "save", "tuesday")
    assert done.stderr.count("\n") == 1
    assert "`notify.webhook.secret_file` in alpha.yaml) is not in the backup" in done.stderr
    assert members(folder / "tuesday") == members(folder / "monday")

    shutil.rmtree(script.parent)
    password.unlink()
    new = tmp_path / "new"
    done = run(pool, "pool", "restore", "tuesday", "--into", new)
    assert (new / "vendors/vendor.pub").read_text() == (folder / "vendors/vendor.pub").read_text()
    assert not script.parent.exists()
    assert not password.exists()
    for line in done.stdout.splitlines():
        if line.strip().startswith("install "):
            subprocess.run(line, shell=True, check=True)
    assert password.read_text() == "secret"
    assert stat.S_IMODE(script.stat().st_mode) == 0o700

    (folder / "vendors/vendor.pub").unlink()
    assert "would refuse the license" in run(pool, "pool", "save", "wednesday").stderr


def test_restore_drops_the_files_of_a_surviving_directory_only_if_told_to(pool, file):
    run(pool, "admin", "add", "erika", "--role", "reads")
    run(pool, "pool", "save", file)
    assert "pool save" in run(pool, "token", "new", "client").stdout
    old, new = pool.directory, file.with_name("new")
    done = run(pool, "pool", "restore", file, "--into", new, status=1)
    assert not new.exists()
    assert f"{old} still exists, and these files differ from the backup: " in done.stderr
    assert "client.token" in done.stderr
    assert "named administrators (erika)" in done.stderr
    run(pool, "pool", "restore", file, "--into", new, "--yes")
    assert (new / "client.token").read_text() != (old / "client.token").read_text()
    shutil.rmtree(new)
    run(pool, "pool", "restore", file, "--into", new, "--dir", old)
    assert (new / "client.token").read_text() == (old / "client.token").read_text()
    run(pool, "pool", "restore", file, "--into", new / "x", "--dir", file.parent, status=2)


def test_the_backups_token_is_not_sent_to_a_server_that_does_not_know_it(pool, file, tmp_path):
    run(pool, "pool", "save", file)
    received = []

    class Stranger(BaseHTTPRequestHandler):
        def do_GET(self):
            received.append(self.headers["authorization"])
            self.send_error(401)

    with HTTPServer(("127.0.0.1", 0), Stranger) as server:
        Thread(target=server.serve_forever).start()
        environ = {k: v for k, v in pool.environ.items() if not k.startswith("LICRAFT_")}
        environ["LICRAFT_SERVERS"] = f"http://127.0.0.1:{server.server_port}"
        command = [sys.executable, "-m", "licraft", "pool", "restore", file]
        try:
            with subprocess.Popen(command, env=environ, cwd=tmp_path) as restore:
                try:
                    wait_for(lambda: received, 60, "a request")
                finally:
                    restore.kill()
        finally:
            server.shutdown()
    assert not any(pool.admin in header for header in received)


def test_a_damaged_key_is_named_by_the_backup_and_by_the_restore(pool, file):
    (pool.directory / "alpha.key").write_text("damaged")
    assert "alpha.key" in run(pool, "pool", "save", file).stderr
    assert "alpha.key" in run(pool, "pool", "restore", file, "--into", file.parent / "new").stderr


@pytest.mark.parametrize("has_key", [True, False])
def test_a_restore_renews_an_expired_ca_and_its_certificates(pool, file, has_key):
    long_ago = datetime.now(UTC) - timedelta(days=4000)
    ca = create_ca("acme", long_ago)
    for name, each in (("ca", ca), ("alpha", issue_certificate(ca, "alpha", "::1", long_ago))):
        (pool.directory / f"{name}.crt").write_text(each.cert)
        (pool.directory / f"{name}.key").write_text(each.key)
    if not has_key:
        (pool.directory / "ca.key").unlink()
    run(pool, "pool", "save", file)
    new = file.with_name("new")
    done = run(pool, "pool", "restore", file, "--into", new)
    assert ("cannot be renewed without ca.key" in done.stderr) != has_key
    if has_key:
        assert "Replace the connection files" in done.stdout
        assert f"--dir {new}" in done.stdout
        PeerCredentials(
            new / "ca.crt", new / "alpha.crt", new / "alpha.key"
        ).load().verify_certificate()


@pytest.mark.parametrize("source", ["the backup", "--ttl"])
def test_no_seat_is_granted_while_a_client_of_the_lost_pool_may_use_it(pool, file, source):
    if source == "--ttl":
        run(pool, "pool", "save", file)
    assert "pool save" in run(pool, "pool", "set", "--ttl", "5s").stderr
    if source == "the backup":
        run(pool, "pool", "save", file)
    sent_s = time.monotonic()
    held = pool.grant("alpha", count=5)
    assert (held.status, held["ttl"]) == (201, 5.0)
    restart_without_data(pool)
    done = run(pool, "pool", "restore", file, *(["--ttl", "5s"] if source == "--ttl" else []))
    assert f"a ttl of 5s (from {source})" in done.stderr
    pool.grant("alpha", count=5)
    assert time.monotonic() > sent_s + held["ttl"], "10 of 5 seats were in use"


def test_open_checkouts_keep_their_duration_and_an_interrupted_restore_resumes(pool, file):
    def use():
        (cad,) = json.loads(run(pool, "report", "usage", "--json").stdout)["features"]
        return cad["peak"], cad["requests"]

    with Client([pool.urls["alpha"]], pool.client) as client:
        for _ in range(3):
            with client.checkout("cad"):
                pass
        with client.checkout("cad", count=2):
            time.sleep(0.2)  # Longer than the usual checkout.
            with client.checkout("cad", count=3):
                run(pool, "pool", "save", file)
                license = pool.get("alpha", "/v1/license")
    restart_without_data(pool)
    # Perform the steps of a restore that precede the upload of the usage log.
    state = read_archive(file).state["state.json"]
    assert pool.ask("alpha", "PUT", "/v1/saved", content=state).status == 204
    pool.ask("alpha", "PUT", "/v1/license", content=license["text"].encode())
    assert "has not finished" in refused_save(pool, file)
    run(pool, "pool", "restore", file)
    assert use() == (5, 5)
    events = [json.loads(line) for part in read_usage_chunks(file) for line in part.splitlines()]
    ends = {event["count"]: event for event in events if event["kind"] == "expired"}
    assert ends.keys() == {2, 3}
    assert ends[2]["seconds"] > 0.2
    assert "already has a license" in run(pool, "pool", "restore", file, status=2).stderr


@pytest.mark.soak
@pytest.mark.gate
def test_a_state_larger_than_any_other_request_or_response_is_saved_and_restored(make_pool, file):
    pool = make_pool(servers=1, lease_s=5.0, ttl_s=20.0)
    with Client([pool.urls["alpha"]], pool.admin) as client:
        saved = client.saved()
        state = decode_backup(saved.state)
        state.table.features["cad"] = FeatureSeats("cad")
        until_s, who = state.time_s + 86_400, ClientIdentity("c" * 32, "ann", "lap7", 1, "cad")
        pad = "x" * 25_000  # Few large entries cost less time than 100,000 real ones.
        for number in range(700):
            state.pool_held[f"k{number}"] = PoolHeldSeats(
                HoldPurpose.OFFLINE, "cad", 1, who, until_s, until_s, pad
            )
        client.restore(msgspec.structs.replace(saved, state=encode_backup(state)))
        pool.install({"cad": 701})
        run(pool, "pool", "save", file)
        assert len(read_archive(file).state["state.json"]) > 16 * 1024 * 1024
        restart_without_data(pool)
        run(pool, "pool", "restore", file, "--now")
        assert len(client.offline()) == 700
    assert [pool.checkout("alpha").status == 201 for _ in range(2)] == [True, False]


def test_with_https_the_certificate_authority_of_the_directory_and_backup_is_trusted(pool, file):
    run(pool, "server", "certificate", "alpha")
    config = pool.directory / "alpha.yaml"
    tls = "api: {tls: {cert: alpha-https.crt, key: alpha-https.key}, "
    config.write_text(config.read_text().replace("http://", "https://").replace("api: {", tls, 1))
    url = pool.urls["alpha"] = pool.urls["alpha"].replace("http:", "https:")

    def start():
        pool.start()
        ready = partial(pool.licraft, "server", "list", "--ca", "ca.crt")
        wait_for(lambda: f"{url}\n" in ready().stdout, 30, "it serves https")

    pool.kill("alpha")
    start()
    run(pool, "pool", "save", file)
    pool.kill("alpha")
    shutil.rmtree(pool.directory / "data/alpha")
    run(pool, "pool", "allow-empty", "--yes")
    start()
    run(pool, "pool", "restore", file, "--now")


def test_a_damaged_archive_or_one_with_an_unsafe_path_is_refused(file):
    archive = BackupArchive({"alpha.yaml": ArchivedFile(b"x")}, {"state.json": b"{}"})
    write_archive(file, archive, [])
    whole = file.read_bytes()
    for damaged in (whole[:-4], whole[:-8] + bytes(4) + whole[-4:]):  # Truncated; bad checksum.
        file.write_bytes(damaged)
        with pytest.raises(SettingsError, match="cannot be read"):
            read_archive(file)
    with tarfile.open(file, "w:gz") as tar:
        tar.addfile(tarfile.TarInfo("pool/../../outside"), BytesIO())
    with pytest.raises(SettingsError, match="unsafe path"):
        read_archive(file)


def test_a_save_that_fails_or_reads_back_wrong_leaves_the_old_backup(file, monkeypatch):
    archive = BackupArchive({"alpha.yaml": ArchivedFile(b"x")}, {"state.json": b"{}"})
    write_archive(file, archive, [])
    before = file.read_bytes()

    def cut_off():
        yield "usage-1", b"{}\n"
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        write_archive(file, archive, cut_off())
    monkeypatch.setattr("os.fsync", lambda descriptor: os.pwrite(descriptor, b"rot", 80))
    with pytest.raises(SettingsError):
        write_archive(file, archive, [])
    assert [path.read_bytes() for path in file.parent.iterdir()] == [before]
