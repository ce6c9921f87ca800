"""What `licraft setup` refuses before it creates a pool, and access to /etc/licraft."""

import os
import socket
import stat
import textwrap
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.network.loopback import free_ports

from licraft.cli.main import cli
from licraft.cli.setup.layout import Layout
from licraft.cli.setup.services import is_newer
from licraft.licensing.keys import write_keys
from licraft.provisioning import machine_directory


@pytest.fixture(autouse=True)
def strict_umask():
    before = os.umask(0o077)
    yield
    os.umask(before)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--address 0.0.0.0", "not a host name or an IP address"),
        ("--address office:7700", "not a host name or an IP address"),
        ("--address 127.1", "not a host name or an IP address"),
        ("--pool a/b", "--pool: use"),
        ("--now", "needs --restore"),
        ("--daily", "no finished pool"),
        ("--daily --keep-days 3", "uses the saved choices"),
        ("--vendor-key vendor.key", "is a private key"),
        ("--restore .", "no usable backup"),
        ("--backup-dir vendor.pub/backups", "Not a directory"),
        ("--backup-dir .local/share/licraft/pool/backups", "the server's own files"),
        ("--address 127.0.0.1 --port {busy}", "choose another --port"),
    ],
)
def test_bad_input_creates_no_pool(arguments, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)})
    write_keys(tmp_path)
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        result = CliRunner().invoke(cli, f"setup --user {arguments.format(busy=port)}")
    assert result.exit_code
    assert message in result.output
    assert not Layout.in_home(tmp_path).pool.exists()


def test_versions_are_ordered():
    versions = ["0.5.1", "0.6.0.dev0", "0.6.0rc1", "0.6.0", "0.10.0", "1.0.0"]
    for index, version in enumerate(versions):
        assert [other for other in versions if is_newer(version, other)] == versions[:index]


def test_users_reach_the_machines_licenses_but_no_secret(tmp_path, monkeypatch):
    licenses = tmp_path / "licenses"
    monkeypatch.setattr(machine_directory, "license_directories", lambda: ["", str(licenses)])
    secret = tmp_path / "admin.token"
    secret.touch()
    secret.chmod(0o644)
    tmp_path.chmod(0o750)
    file = machine_directory.write_for_all_users("cad.lic", b"")
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (tmp_path, licenses, file, secret)]
    assert modes == [0o751, 0o755, 0o644, 0o640]


def test_the_debian_package_opens_the_directory_in_the_same_way():
    postinst = (Path(__file__).parents[4] / "debian/licraft.postinst").read_text()
    assert textwrap.indent(machine_directory.OPEN_DIRECTORY_SCRIPT, "    ") in postinst
