"""What `licraft setup` does with a machine's disks, clock and other users."""

import shutil
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest import mock

import pytest

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.deploy.root_shell import DeployError
from licraft.cli.setup import checks, daily, units
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.pool_contents import create_pool, set_config_key
from licraft.cli.setup.takeover import distrust_pool_directory
from licraft.provisioning import certificate_authority
from licraft.provisioning.pool_files import PlannedServer, write_https_certificate


@pytest.fixture
def layout(tmp_path):
    created = Layout.in_home(tmp_path)
    created.pool.mkdir(parents=True)
    server = PlannedServer("alpha", "10.0.0.11", 7700, 7800, https=True)
    create_pool(created.pool, "office", server, 600)
    return created


def change_record(layout, **fields):
    record = read_record(layout.pool)
    for name, value in fields.items():
        setattr(record, name, value)
    record.save(layout.pool)


def test_a_backup_needs_the_disk_that_it_had(layout, tmp_path):
    change_record(layout, backup_dir="/dev/shm")
    assert daily.check_backup_disk(layout) == ""
    assert read_record(layout.pool).backup_mount == "/dev/shm"
    change_record(layout, backup_dir=str(tmp_path), backup_mount=str(tmp_path))
    with pytest.raises(CommandError, match=f"no disk is mounted at {tmp_path}"):
        daily.back_up(layout, quiet=True)


def test_a_full_disk_and_a_future_certificate_are_named(layout, monkeypatch):
    checks.require_disk_space([layout.pool])
    checks.require_valid_certificates(layout)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    with pytest.raises(CommandError, match="is full"):
        checks.require_disk_space([layout.pool])
    write_https_certificate(layout.pool, "alpha", datetime.now(UTC) + timedelta(days=30))
    with pytest.raises(CommandError, match=r"alpha-https.crt is not valid until .*licraft renew"):
        checks.require_valid_certificates(layout)


def test_an_expired_certificate_is_renewed_only_if_it_is_the_pools_own(layout):
    ca = (layout.pool / "ca.crt").read_bytes()
    long_ago = datetime.now(UTC) - timedelta(days=900)
    write_https_certificate(layout.pool, "alpha", long_ago)
    assert daily.renew_expired(layout.pool) == []
    checks.require_valid_certificates(layout)
    assert (layout.pool / "ca.crt").read_bytes() == ca

    with mock.patch.object(certificate_authority, "POOL_CA_PREFIX", "Company "):
        company = certificate_authority.create_ca("IT", long_ago)
    issued = certificate_authority.issue_certificate(company, "a", "a", long_ago, https=True)
    (layout.pool / "alpha-https.crt").write_text(issued.cert)
    daily.renew_expired(layout.pool)
    with pytest.raises(CommandError, match=r"alpha-https\.crt expired on .* from its issuer"):
        checks.require_valid_certificates(layout)


def test_an_expired_ca_is_renewed_even_if_its_certificates_are_new(layout):
    ca = certificate_authority.create_ca("office", datetime.now(UTC) - timedelta(days=4000))
    (layout.pool / "ca.crt").write_text(ca.cert)
    (layout.pool / "ca.key").write_text(ca.key)
    (advice,) = daily.renew_expired(layout.pool)
    assert "new connection file" in advice
    assert daily.renew_expired(layout.pool) == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('{"message": "alpha is waiting for its data: x has none"}', "--user --restore"),
        (
            '{"message": "port 7700 is taken; retrying until this is fixed"}',
            ": port 7700 is taken.",
        ),
        ("licraft: alpha.yaml: unknown key", "does not start: alpha.yaml: unknown key"),
    ],
)
def test_a_logged_problem_ends_the_wait(layout, line, message):
    started = '{"message": "starting"}\n'
    checks.raise_logged_problem(layout, started)
    with pytest.raises(DeployError, match=message):
        checks.raise_logged_problem(layout, started + line)


def test_root_takes_no_unit_or_program_from_a_user_and_says_so(layout, capsys):
    planted = [layout.pool / name for name in ("alpha.service", "licraft.service", "ssh.txt")]
    for path in planted:
        path.write_text("bob's")
    change_record(layout, program=["/home/bob/program"])
    notify = {"command": "/home/bob/program", "webhook": {"url": "http://127.0.0.1/alerts"}}
    set_config_key(read_own_server(layout.pool), "notify", notify, "")
    set_config_key(read_own_server(layout.pool), "data_dir", "/etc/cron.d", "")
    distrust_pool_directory(layout.pool, "bob's directory")
    assert not any(path.exists() for path in planted)
    assert [path.read_text() for path in layout.pool.glob("*.before-*")] == ["bob's"] * 3
    assert read_record(layout.pool).program == []
    settings = read_own_server(layout.pool).settings
    assert (settings.notify.command, settings.data_dir) == (None, layout.pool / "data/alpha")
    assert settings.notify.webhook
    said = capsys.readouterr().err
    for text in ("notify.command: /home/bob/program", "data_dir: /etc/cron.d", "alpha.service"):
        assert text in said


def test_root_hands_no_outside_file_to_the_desktops(layout):
    tokens = {"admin": "admin.token", "client": "/etc/shadow"}
    set_config_key(read_own_server(layout.pool), "tokens", tokens, "")
    with pytest.raises(CommandError, match=r"root does not take `tokens\.client"):
        distrust_pool_directory(layout.pool, "bob's directory")


def test_a_program_with_a_quote_in_its_path_can_be_a_unit():
    unit = units.render_user_server(["/home/o'brien/licraft", "run"])
    assert 'ExecStart="/usr/bin/env" "/home/o\'brien/licraft" "run"' in unit


def test_an_edited_unit_gets_the_new_program_unless_it_wraps_it():
    old, new = (units.render_user_server([f"/{name}/licraft", "run"]) for name in ("old", "new"))
    assert units.update_paths(f"{old}# mine\n", new) == f"{new}# mine\n"
    wrapped = new.replace("ExecStart=", 'ExecStart="/usr/bin/nice" ')
    assert units.update_paths(wrapped, new) == wrapped


def test_a_damaged_unit_is_no_edit():
    unit = units.render_user_server(["/opt/licraft", "run"])
    found = [units.is_damaged(old, unit) for old in ("\0" * 99, unit[:99], "", f"{unit}# mine\n")]
    assert found == [True, True, False, False]
