"""What `licraft setup` does with a machine's proxy, firewall, disks, clock and other users."""

import shutil
from datetime import UTC, datetime, timedelta
from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.deploy.root_shell import DeployError
from licraft.cli.setup import checks, daily, firewall, units
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.pool_contents import create_pool, set_config_key
from licraft.cli.setup.takeover import distrust_pool_directory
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


class Firewalld:
    """eth0 is in the zone `internal`, and the default zone is `public`."""

    def __init__(self):
        self.rules = set()
        self.zones = ""

    def run(self, *words):
        options = dict(word.partition("=")[::2] for word in words[1:])
        rule = options.get("--zone", "public"), "--permanent" in options
        printed = "internal" if options.get("--get-zone-of-interface") == "eth0" else "public"
        printed = self.zones if "--list-all-zones" in options else printed
        if port := options.get("--add-port"):
            printed = "Warning: ALREADY_ENABLED" if (*rule, port) in self.rules else "success"
            self.rules.add((*rule, port))
        self.rules.discard((*rule, options.get("--remove-port")))
        return CompletedProcess(words, 0, printed, "")


@pytest.mark.parametrize("before", ["nothing", "the administrator's rule", "0.6"])
def test_the_port_opens_in_the_zone_of_the_interface(layout, monkeypatch, capsys, before):
    def rules(zone):
        return {(zone, is_permanent, "7700/tcp") for is_permanent in (False, True)}

    firewalld = Firewalld()
    monkeypatch.setattr(firewall, "run_program", firewalld.run)
    monkeypatch.setattr(firewall, "list_interfaces", lambda hosts: ["eth0"] if hosts else [])
    monkeypatch.setattr(Layout, "is_system", True)
    own = rules("internal") if before == "the administrator's rule" else set()
    firewalld.rules |= own
    if before == "0.6":
        firewalld.rules |= rules("public")
        change_record(layout, opened_port=7700)
    for _ in range(2):
        assert firewall.open_port(layout) == []
    assert rules("internal") <= firewalld.rules
    assert capsys.readouterr().out.count("opened TCP port 7700 in the zone internal") == 1
    firewall.close_port(read_record(layout.pool))
    assert firewalld.rules == own


@pytest.mark.parametrize(
    ("target", "sources", "ports", "outcome"),
    [
        ("default", "10.0.0.0/24", "", "opened"),
        ("default", "00:11:22:33:44:55 fd00::/8 10.0.0.0/8", "22/tcp", "opened"),
        ("default", "10.8.0.0/24", "", "named"),
        ("default", "ipset:desktops", "", "named"),
        ("DROP", "10.0.0.66", "", "named"),
        ("%%REJECT%%", "10.0.0.0/24", "", "named"),
        ("ACCEPT", "10.0.0.0/24", "", ""),
        ("default", "10.8.0.0/24", "22/tcp 7700/tcp", ""),
        ("default", "", "", ""),
    ],
)
def test_a_zone_with_sources_is_opened_or_named(
    layout, monkeypatch, target, sources, ports, outcome
):
    firewalld = Firewalld()
    zone = (
        "{} (active)\n  target: {}\n  interfaces: \n  sources: {}\n  ports: {}\n  rich rules: \n\n"
    )
    firewalld.zones = zone.format("home", "default", "", "")
    firewalld.zones += zone.format("work", target, sources, ports)
    monkeypatch.setattr(firewall, "run_program", firewalld.run)
    monkeypatch.setattr(firewall, "list_interfaces", lambda hosts: ["eth0"] if hosts else [])
    monkeypatch.setattr(firewall, "list_networks", lambda _: ["10.0.0.11/24"])
    monkeypatch.setattr(Layout, "is_system", True)
    remaining = "".join(firewall.open_port(layout))
    assert (("work", True, "7700/tcp") in firewalld.rules) == (outcome == "opened")
    assert ("--zone=work --add-port=7700/tcp --permanent" in remaining) == (outcome == "named")
    firewall.close_port(read_record(layout.pool))
    assert not firewalld.rules


def test_a_backup_needs_the_disk_that_it_had(layout, tmp_path):
    change_record(layout, backup_dir="/dev/shm")
    assert daily.check_backup_disk(layout) == ""
    assert read_record(layout.pool).backup_mount == "/dev/shm"
    change_record(layout, backup_dir=str(tmp_path), backup_mount=str(tmp_path))
    with pytest.raises(CommandError, match=f"no disk is mounted at {tmp_path}"):
        daily.back_up(layout, quiet=True)


def test_a_full_disk_and_a_future_certificate_are_named(layout, monkeypatch):
    checks.require_disk_space([layout.pool])
    checks.require_started_certificates(layout)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    with pytest.raises(CommandError, match="is full"):
        checks.require_disk_space([layout.pool])
    write_https_certificate(layout.pool, "alpha", datetime.now(UTC) + timedelta(days=30))
    with pytest.raises(CommandError, match=r"alpha-https.crt is not valid until .*licraft renew"):
        checks.require_started_certificates(layout)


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


RICH_RULE = 'rule family="ipv4" source address="10.0.0.0/28" port port="{}" protocol="tcp" accept'


@pytest.mark.parametrize(
    ("history", "rule", "is_opened"),
    [
        ("new", "", True),
        ("new", RICH_RULE.format(77000), True),
        ("new", RICH_RULE.format("7000-8000"), False),
        ("repeated", "", False),
        ("another port", "", False),
        ("another network", "", True),
        ("--firewall", RICH_RULE.format(7700), True),
    ],
)
def test_a_zone_that_the_administrator_may_have_closed_is_only_named(
    layout, monkeypatch, history, rule, is_opened
):
    firewalld = Firewalld()
    firewalld.zones = f"work\n  target: default\n  sources: 10.0.0.0/16\n  rich rules: \n\t{rule}\n"
    monkeypatch.setattr(firewall, "run_program", firewalld.run)
    monkeypatch.setattr(firewall, "list_interfaces", lambda _: ["eth0"])
    monkeypatch.setattr(firewall, "list_networks", lambda hosts: [f"{hosts[0]}/24"])
    monkeypatch.setattr(Layout, "is_system", True)
    if history not in ("new", "--firewall"):
        port = 7600 if history == "another port" else 7700
        change_record(layout, opened_port=port, firewall_zones={"internal": True})
    earlier = ["192.168.0.5" if history == "another network" else "10.0.0.11"]
    remaining = firewall.open_port(layout, earlier, is_requested=history == "--firewall")
    assert (("work", True, "7700/tcp") in firewalld.rules) == is_opened
    assert ("--zone=work --add-port=7700/tcp" in "".join(remaining)) != is_opened


def test_an_edited_unit_gets_the_new_program_unless_it_wraps_it():
    old, new = (units.render_user_server([f"/{name}/licraft", "run"]) for name in ("old", "new"))
    assert units.update_paths(f"{old}# mine\n", new) == f"{new}# mine\n"
    wrapped = new.replace("ExecStart=", 'ExecStart="/usr/bin/nice" ')
    assert units.update_paths(wrapped, new) == wrapped


def test_a_damaged_unit_is_no_edit():
    unit = units.render_user_server(["/opt/licraft", "run"])
    found = [units.is_damaged(old, unit) for old in ("\0" * 99, unit[:99], "", f"{unit}# mine\n")]
    assert found == [True, True, False, False]


def test_what_was_opened_in_ufw_does_not_keep_firewalld_closed(layout, monkeypatch):
    firewalld = Firewalld()
    firewalld.zones = "internal\n  target: default\n  interfaces: eth0\n  ports: \n"
    monkeypatch.setattr(firewall, "run_program", firewalld.run)
    monkeypatch.setattr(firewall, "list_interfaces", lambda _: ["eth0"])
    monkeypatch.setattr(Layout, "is_system", True)
    change_record(layout, opened_port=7700, firewall_zones={"": True})
    firewall.open_port(layout)
    assert ("internal", True, "7700/tcp") in firewalld.rules
