"""What `licraft setup` refuses before it creates a pool, and access to /etc/licraft."""

import os
import socket
import stat
from dataclasses import replace
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner
from support.network.loopback import free_ports

from licraft.cli.main import cli
from licraft.cli.setup import command
from licraft.cli.setup.installers import is_newer
from licraft.cli.setup.layout import Layout, read_own_server
from licraft.cli.setup.pool_contents import create_pool, read_vendor_keys
from licraft.licensing.keys import generate, write_keys
from licraft.provisioning import machine_directory
from licraft.provisioning.pool_files import PlannedServer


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
        ("--proxy socks5://ann:secret@proxy", "expected http://host:port"),
        ("--proxy proxy:99999", "a port from 1 to 65535"),
        ("--proxy proxy:3128 --proxy-password-file /dev/null", "expected one line"),
        ("--no-proxy --yes", "use --proxy none"),
        ("--ca-file vendor.pub", "has no certificate"),
        ("--uninstall --port 7701", "--uninstall takes only"),
        ("--uninstall", "nothing to uninstall"),
        ("--delete-backups", "needs --uninstall"),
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


@pytest.fixture
def add_vendors(tmp_path):
    """Return a function that applies vendor keys to a pool, and returns its setting and address."""
    layout = Layout.in_home(tmp_path)
    layout.pool.mkdir(parents=True)
    server = PlannedServer("alpha", "127.0.0.1", *free_ports(2), https=True)
    create_pool(layout.pool, "office", server, 600)
    key = generate().public

    def add(*, archive=None, given=None, flag=None, yes=False):
        keys = [[] if url is None else [replace(key, updates_url=url)] for url in (archive, given)]
        command._add_vendors(layout, SimpleNamespace(license_updates=flag, yes=yes), *keys)
        server = read_own_server(layout.pool)
        (known,) = read_vendor_keys(server)
        return server.settings.license_updates, known.updates_url

    return add


def test_a_known_key_gets_its_latest_address(add_vendors):
    assert add_vendors(archive="") == (False, "")
    assert add_vendors(archive="https://a.example") == (False, "https://a.example")
    assert add_vendors(given="https://b.example", flag=True) == (True, "https://b.example")
    assert add_vendors(archive="https://a.example", given="") == (True, "https://b.example")
    assert add_vendors(archive="https://c.example", flag=False) == (False, "https://c.example")


def test_setup_asks_about_updates_once_for_each_new_address(add_vendors, monkeypatch):
    answers = [False, True]
    monkeypatch.setattr(command, "is_interactive", lambda: True)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: answers.pop(0))
    assert not add_vendors(given="")[0]
    assert not add_vendors(given="https://a.example", yes=True)[0]
    for _ in range(2):
        assert not add_vendors(given="https://b.example")[0]
    assert add_vendors(given="https://c.example")[0]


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
