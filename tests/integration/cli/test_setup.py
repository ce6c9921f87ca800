"""`licraft setup` in a home directory without systemd. docs/test_one_server.py has the rest."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest
from support.network.loopback import free_ports, is_free
from support.polling import wait_for
from support.real.desktop import Vendor, environment_with_home, run_application
from support.real.foreign_files import add_foreign_files, list_files, list_missing

from licraft.cli.setup.installers import stop_local_server
from licraft.cli.setup.layout import Layout, read_own_server
from licraft.daemon.child_processes import build_run_command
from licraft.offline.connection_file import read_connection
from licraft.provisioning.external_certificates import read_certificates
from licraft.provisioning.pool_files import PEER_PORT_OFFSET, write_https_certificate
from licraft.system.certificate_names import read_certificate_names


class Office:
    def __init__(self, home):
        self.home = home
        self.layout = Layout.in_home(home)
        self.environ = environment_with_home(home) | {"XDG_RUNTIME_DIR": str(home)}
        self.port = next(port for port in free_ports(20) if is_free(port + PEER_PORT_OFFSET))

    def run(self, *words, status=0, **streams):
        result = subprocess.run(
            [sys.executable, "-m", "licraft", *map(str, words)],
            cwd=self.home,
            env=self.environ,
            stdout=subprocess.PIPE,
            text=True,
            **{"stdin": subprocess.DEVNULL, "stderr": subprocess.STDOUT, **streams},
        )
        assert result.returncode == status, result.stdout
        return result.stdout

    def setup(self, *words, **options):
        return self.run("setup", "--user", *words, **options)

    def create(self, vendor, desktop):
        address = ["--address", "127.0.77.1", "--port", self.port]
        printed = self.setup("--pool", "office", "--vendor-key", vendor.key, *address)
        self.buy(vendor)
        (desktop / ".config/licraft/licenses").mkdir(parents=True)
        shutil.copy(self.home / "office.licraft", desktop / ".config/licraft/licenses")
        return printed

    def buy(self, vendor):
        self.run("license", "install", vendor.sell(self.home / "office-request.txt", 1))


@pytest.fixture
def office(tmp_path):
    created = Office(tmp_path / "my home")
    yield created
    stop_local_server(created.layout.pool)


@pytest.fixture
def vendor(tmp_path):
    return Vendor(tmp_path / "vendor", "cad")


@pytest.mark.gate
def test_setup_can_be_repeated_while_a_seat_is_held(office, vendor, tmp_path):
    interrupted = office.layout.pool.with_suffix(".licraft.new")
    interrupted.mkdir(parents=True)
    (interrupted / "ca.crt").touch()
    printed = office.create(vendor, tmp_path)
    for text in ("does not start at boot", "@reboot", "Only this machine", "at least 6m"):
        assert text in printed

    (first,) = office.layout.backups.iterdir()
    old = [first.with_name(f"office-2001-01-0{day}-000000.tgz") for day in (1, 2, 3)]
    old[0].write_text("not a backup")
    shutil.copy(first, old[1])
    first.rename(old[2])
    other = Vendor(tmp_path / "other", "mesh")
    with run_application(tmp_path, vendor):
        office.setup("--vendor-key", other.key, "--keep-days", 2)
        assert [path.exists() for path in old] == [True, False, True]
        office.buy(other)

        now = datetime.now(UTC)
        path, _ = write_https_certificate(office.layout.pool, "alpha", now - timedelta(days=740))
        assert "backup_interval" not in json.loads(office.run("status", "--json"))  # No timer.
        assert "backed up the pool" in office.setup("--daily")
        assert json.loads(office.run("status", "--json"))["backup_interval"] == 86_400
        assert read_certificates(path)[0].not_valid_after_utc > now + timedelta(days=800)
        with run_application(tmp_path, other):
            assert "2 of 2 seats" in office.run("status")


@pytest.mark.gate
def test_setup_first_says_that_the_cpu_is_too_old_for_reports(office, tmp_path):
    (tmp_path / "numpy.py").write_text("import os, signal; os.kill(os.getpid(), signal.SIGILL)")
    office.environ["PYTHONPATH"] = str(tmp_path)
    first, *rest = office.setup("--address", "127.0.77.1", "--port", office.port).splitlines()
    assert "CPU type to host" in first
    assert any(office.layout.backups.iterdir()), rest


@pytest.mark.soak
def test_lost_data_is_reported_and_an_uninstalled_server_can_be_restored(office, vendor, tmp_path):
    assert "office-request.txt to your vendor" in office.create(vendor, tmp_path)
    printed = office.setup("--address", "127.0.77.1", "--address", "203.0.113.5")
    assert "router forwards the port" in printed
    assert "Vendor keys" not in printed
    connection = read_connection(str(office.home / "office.licraft"))
    assert [url.rpartition(":")[0][8:] for url in connection.servers] == [
        "127.0.77.1",
        "203.0.113.5",
    ]
    (certificate, *_) = read_certificates(office.layout.pool / "alpha-https.crt")
    assert read_certificate_names(certificate).matches_host("203.0.113.5")
    assert f"use 203.0.113.5:{office.port}" in office.setup("--address", "127.0.77.1", status=1)
    assert "nothing was changed" in office.setup("--port", office.port + 1, status=1)
    assert len(office.setup("--address", "127.0.77.1", "--yes").splitlines()) < 20

    stop_local_server(office.layout.pool)
    shutil.rmtree(read_own_server(office.layout.pool).settings.data_dir)
    assert "--restore" in office.setup(status=3)
    assert "nothing was changed" in office.setup("--uninstall", status=1)
    assert "are kept" in office.setup("--uninstall", "--yes")
    left = {path.parent for path in office.home.glob(".*/**/*") if not path.is_dir()}
    (cold,) = office.layout.backups.glob("*.cold-backup")
    left = {each for each in left if ".local/state" not in str(each)}
    assert left == {office.layout.backups, cold, cold / "pool"}
    printed = office.setup("--restore", office.layout.backups, "--now", "--yes")
    assert "none of the server's data" in printed
    assert "Next steps" not in printed  # The vendor and the desktops need nothing.
    with run_application(tmp_path, vendor):
        office.setup("--uninstall", "--delete-backups", "--yes")
    assert not office.layout.backups.exists()
    assert is_free(office.port)


@pytest.mark.gate
def test_a_stopped_server_is_kept_with_all_that_no_backup_has(office, vendor, tmp_path):
    layout = office.layout
    for name in ("office.licraft", "office-request.txt"):
        (office.home / name).write_text("another pool's")
    office.create(vendor, tmp_path)
    assert [path.read_text() for path in office.home.glob("office*.before-*")] == [
        "another pool's"
    ] * 2
    token = json.loads(office.run("admin", "add", "ann", "--role=reads", "--json"))["token"]
    stop_local_server(layout.pool)
    data = read_own_server(layout.pool).settings.data_dir
    config = office.home / ".config"
    foreign = add_foreign_files(
        *(layout.pool, layout.pool.parent, layout.pool.with_suffix(".new"), layout.backups),
        *(data, data / "usage", config / "licraft/admin", config / "licraft/licenses"),
    )

    printed = office.setup("--uninstall", "--yes")
    (cold,) = layout.backups.glob("*.cold-backup")
    assert f"copied the pool and its data to {cold}, because the server is not running" in printed
    assert f"  {data / 'my scripts/sensor'}\n" in printed
    assert list_missing(foreign) == []
    assert list_files(layout.pool, config) <= foreign.keys()
    assert not cold.stat().st_mode & 0o077

    # Shorten the wait: this file and the ordinary backup both have a ttl of ten minutes.
    config_file = cold / "pool/alpha.yaml"
    config_file.write_text(config_file.read_text().replace("ttl: 600s", "ttl: 12s"))
    shutil.move(next(layout.backups.glob("*.tgz")), tmp_path)
    printed = office.setup("--restore", layout.backups, "--yes")
    assert "no seats are granted for 13s" in printed
    assert "Next steps" not in printed
    with run_application(tmp_path, vendor):
        assert "Healthy" in office.run("status", "--token", token)
        assert "because an ordinary backup omits" in office.setup("--uninstall", "--yes")
    names = {path.name for path in foreign}
    kept = {path.read_text() for path in list_files(office.home) if path.name in names}
    assert kept == {*foreign.values()}


@pytest.mark.gate
def test_only_this_pools_backups_are_deleted(office, vendor, tmp_path):
    layout = office.layout
    create = "--pool", "office", "--address", "127.0.77.1", "--port", office.port
    office.setup(*create)
    stop_local_server(layout.pool)
    office.setup("--uninstall", "--yes")
    (layout.backups / "office-2001-01-01-000000.tgz").write_text("not a backup")
    add_foreign_files(layout.backups, layout.pool.with_suffix(".before-the-move"))
    others = list_files(layout.pool.parent)
    licenses = office.home / ".config/licraft/licenses"
    licenses.mkdir(parents=True)
    connection = shutil.copy(office.home / "office.licraft", tmp_path)
    shutil.copy(connection, licenses)
    assert any(path.name == "journal" for path in others)

    office.setup(*create, "--keep-days", 1)
    stop_local_server(layout.pool)
    office.setup("--restore", max(layout.backups.glob("*.tgz")), "--now", "--yes")
    shutil.copy(connection, licenses / "earlier.licraft")
    printed = office.setup("--uninstall", "--delete-backups", "--yes")
    assert list_files(layout.pool.parent) == others
    assert sorted(path.suffix[:8] for path in licenses.iterdir()) == [".before-", ".licraft"]
    assert "office-2001-01-01-000000.tgz\n" in printed
    assert "are kept" not in printed


@pytest.mark.gate
def test_a_pool_that_cannot_be_copied_stays(office, vendor, tmp_path):
    office.create(vendor, tmp_path)
    shutil.rmtree(office.layout.backups)
    office.layout.backups.touch()
    assert "The pool stays in" in office.setup("--uninstall", "--yes")
    assert is_free(office.port)
    office.layout.backups.unlink()
    office.setup()
    with run_application(tmp_path, vendor):
        assert "Healthy" in office.run("status")


@pytest.mark.soak
def test_a_restore_replaces_only_a_stopped_server(office, vendor, tmp_path):
    office.create(vendor, tmp_path)
    assert "at least 12s (ttl: 20s)" in office.setup("--ttl", "20s")
    restore = ["--restore", office.layout.backups, "--now"]
    assert "running with a license" in office.setup(*restore, "--yes", status=2)
    assert "is named office" in office.setup("--pool", "other", status=2)
    stop_local_server(office.layout.pool)
    assert "nothing was changed" in office.setup(*restore, status=1)

    # The administrator runs a plain setup first, whose empty backup is the newest.
    shutil.rmtree(office.layout.pool)
    office.setup("--pool", "office", "--address", "127.0.77.1", "--port", office.port)
    assert "at least 12s (ttl: 20s)" in office.setup(*restore, "--yes")
    with run_application(tmp_path, vendor):
        assert "Healthy" in office.run("status")

    stop_local_server(office.layout.pool)
    assert "address has changed" in office.setup(*restore, "--yes", "--address", "127.0.77.2")
    assert len(list(office.home.glob(".config/licraft/licenses/*.licraft"))) == 1
    with run_application(office.home, vendor):
        assert "https://127.0.77.2" in office.run("server", "list")


@pytest.mark.soak
def test_a_wrong_answer_is_asked_for_again(office, vendor):
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", 0) as keys, open(terminal, "rb"):
        keys.write(f"https://office\n127.0.77.1\nmissing.pub\n{vendor.key}\n".encode())
        printed = office.setup("--port", office.port, stdin=terminal, stderr=terminal)
    assert "running at https://127.0.77.1" in printed
    assert "Vendor keys  none" not in printed


@pytest.mark.soak
def test_the_pool_grows_to_three_without_a_change_on_the_desktop(office, vendor, tmp_path):
    office.create(vendor, tmp_path)
    with ExitStack() as stack:
        for number, name in enumerate(("beta", "gamma"), 2):
            address = f"127.0.77.{number}:{office.port}:{office.port + PEER_PORT_OFFSET}"
            office.run("server", "add", name, address)
            command = build_run_command(office.layout.pool / f"{name}.yaml")
            stack.callback(stack.enter_context(subprocess.Popen(command, env=office.environ)).kill)
        wait_for(lambda: office.run("server", "list").count(" up ") == 3, 120, poll_s=2)
        with run_application(tmp_path, vendor):
            assert "shortened the ttl from 10m to 1m" in office.setup()
        assert len(read_connection(str(office.home / "office.licraft")).servers) == 3
        stop_local_server(office.layout.pool)
        with run_application(tmp_path, vendor):
            assert "several servers" in office.setup("--restore", office.layout.backups, status=2)
