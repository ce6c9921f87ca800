"""When setup opens its port. integration/cli/test_setup_firewalls.py has the real firewalls."""

from subprocess import CompletedProcess

import pytest

from licraft.cli.setup import firewall
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.pool_contents import create_pool, set_config_key
from licraft.provisioning.pool_files import PlannedServer

FROM = 'rule family="ipv4" source address="10.0.0.0/28"'
RICH_RULE = FROM + ' port port="{}" protocol="tcp" accept'
SERVICES = {"ssh": "22/tcp", "license": "7700/tcp"}


@pytest.fixture
def layout(tmp_path, monkeypatch):
    created = Layout.in_home(tmp_path)
    created.pool.mkdir(parents=True)
    create_pool(created.pool, "office", PlannedServer("alpha", "10.0.0.11", 7700, 7800), 600)
    monkeypatch.setattr(Layout, "is_system", True)
    monkeypatch.setattr(firewall, "_SETTINGS_DIR", tmp_path)
    monkeypatch.setattr(firewall, "list_interfaces", lambda hosts: ["eth0"] if hosts else [])
    monkeypatch.setattr(firewall, "list_networks", lambda _: ["10.0.0.11/24"])
    return created


class Firewalld:
    """eth0 is in the zone `internal`, and the default zone is `public`."""

    def __init__(self):
        self.rules = set()
        self.zones = {"public": {}, "internal": {"interfaces": "eth0", "services": "ssh"}}
        self.printed = {"--get-zone-of-interface": "internal", "--get-default-zone": "public"}

    def run(self, *words):
        options = dict(word.partition("=")[::2] for word in words[1:])
        rule = options.get("--zone"), "--permanent" in options
        printed = self.printed.get(next(iter(options)), "")
        if "--list-all-zones" in options:
            printed = "".join(map(self._list_zone, self.zones))
        if name := options.get("--info-service"):
            printed = f"{name}\n  ports: {SERVICES[name]}\n"
        if port := options.get("--add-port"):
            printed = "Warning: ALREADY_ENABLED" if (*rule, port) in self.rules else "success"
            self.rules.add((*rule, port))
        self.rules.discard((*rule, options.get("--remove-port")))
        return CompletedProcess(words, 0, printed, "")

    def _list_zone(self, name):
        ports = " ".join({port for zone, _, port in self.rules if zone == name})
        fields = {"target": "default", "ports": ports} | self.zones[name]
        return f"{name}\n" + "".join(f"  {key}: {text}\n" for key, text in fields.items()) + "\n"


@pytest.fixture
def firewalld(layout, monkeypatch):
    created = Firewalld()
    monkeypatch.setattr(firewall, "run_program", created.run)
    return created


def rules(zone, port=7700):
    return {(zone, is_permanent, f"{port}/tcp") for is_permanent in (False, True)}


def change_record(layout, **fields):
    record = read_record(layout.pool)
    for name, value in fields.items():
        setattr(record, name, value)
    record.save(layout.pool)


@pytest.mark.parametrize("own", [set(), rules("internal")])
def test_the_port_opens_in_the_zone_of_the_interface(layout, firewalld, capsys, own):
    firewalld.rules |= own
    for _ in range(2):
        assert firewall.open_port(layout) == []
    assert firewalld.rules == rules("internal")
    assert capsys.readouterr().out.count("opened TCP port 7700 in the zone internal") == (not own)
    firewall.close_port(read_record(layout.pool))
    assert firewalld.rules == own


def test_a_record_without_zones_stands_for_the_default_zone(layout, firewalld):
    firewalld.rules |= rules("public")
    change_record(layout, opened_port=7700)
    assert "--zone=internal --add-port=7700/tcp" in "".join(firewall.open_port(layout))
    firewall.close_port(read_record(layout.pool))
    assert not firewalld.rules


@pytest.mark.parametrize(
    ("target", "sources", "outcome"),
    [
        ("default", "10.0.0.0/24", "opened"),
        ("default", "00:11:22:33:44:55 fd00:7700::/32 10.0.0.0/8", "opened"),
        ("default", "10.8.0.0/24", "named"),
        ("default", "ipset:desktops", "named"),
        ("DROP", "10.0.0.66", "named"),
        ("%%REJECT%%", "10.0.0.0/24", "named"),
        ("ACCEPT", "10.0.0.0/24", ""),
        ("default", "", ""),
    ],
)
def test_a_zone_with_sources_is_opened_or_named(layout, firewalld, target, sources, outcome):
    firewalld.zones["work"] = {"target": target, "sources": sources}
    remaining = "".join(firewall.open_port(layout))
    assert (rules("work") <= firewalld.rules) == (outcome == "opened")
    assert ("--zone=work --add-port=7700/tcp --permanent" in remaining) == (outcome == "named")
    firewall.close_port(read_record(layout.pool))
    assert not firewalld.rules


@pytest.mark.parametrize(
    ("zone", "is_opened"),
    [
        ({"sources": "10.8.0.0/24", "ports": "22/tcp 7700/tcp"}, False),
        ({"sources": "10.8.0.0/24", "ports": "7000-8000/tcp"}, False),
        ({"sources": "10.8.0.0/24", "services": "ssh license"}, False),
        ({"interfaces": "eth1", "rich rules": f"\n\t{RICH_RULE.format('7000-8000')}"}, False),
        ({"interfaces": "eth1", "rich rules": f'\n\t{FROM} service name="license" drop'}, False),
        ({"interfaces": "eth1", "forward-ports": "\n\tport=80:proto=tcp:toport=7700:to"}, False),
        ({"ports": "7700/tcp"}, False),
        ({"ports": "1025-65535/tcp"}, True),
        ({"interfaces": "eth1", "rich rules": f"\n\t{RICH_RULE.format(17700)}"}, True),
    ],
)
def test_a_mention_in_any_zone_keeps_the_port_closed(layout, firewalld, zone, is_opened):
    firewalld.zones["work"] = zone
    remaining = "".join(firewall.open_port(layout))
    assert bool(firewalld.rules) == is_opened
    assert ("already mention port 7700" in remaining) != is_opened
    assert ("--zone=internal --add-port=7700/tcp" in remaining) != is_opened
    change_record(layout, opened_port=0, firewall_zones={})
    firewall.open_port(layout, is_requested=True)
    assert firewalld.rules == rules("internal")


@pytest.mark.parametrize(
    ("place", "text", "is_opened"),
    [
        ("--list-all-policies", "office (active)\n  services: license\n", False),
        ("--direct", "ipv4 filter INPUT 0 -p tcp -s 10.0.0.0/28 --dport 7700 -j ACCEPT", False),
        ("services/license.xml", '<port protocol="tcp" port="7700"/>', False),
        ("zones/internal.xml.old", '<port protocol="tcp" port="7700"/>', True),
    ],
)
def test_a_mention_outside_the_zones_counts(layout, firewalld, tmp_path, place, text, is_opened):
    if place.startswith("--"):
        firewalld.printed[place] = text
    else:
        (path := tmp_path / "firewalld" / place).parent.mkdir(parents=True)
        path.write_text(text)
    firewall.open_port(layout)
    assert bool(firewalld.rules) == is_opened


def test_rules_that_cannot_be_read_keep_the_port_closed(layout, firewalld):
    firewalld.zones = {}
    assert "has not opened" in "".join(firewall.open_port(layout))
    assert not firewalld.rules


@pytest.mark.parametrize("port", [7700, 8700])
@pytest.mark.parametrize("change", ["none", "closed", "narrowed"])
def test_a_repeated_setup_opens_no_more_than_was_open(layout, firewalld, change, port):
    firewall.open_port(layout)
    if change != "none":
        firewalld.rules.clear()
    if change == "narrowed":
        firewalld.zones["internal"]["rich rules"] = f"\n\t{RICH_RULE.format(7700)}"
    set_config_key(read_own_server(layout.pool), "api", {"listen": f"10.0.0.11:{port}"}, "")
    remaining = "".join(firewall.open_port(layout))
    assert firewalld.rules == (rules("internal", port) if change == "none" else set())
    assert (f"--zone=internal --add-port={port}/tcp" in remaining) == (change != "none")


def test_what_was_opened_in_ufw_does_not_keep_firewalld_closed(layout, firewalld):
    change_record(layout, opened_port=7700, firewall_zones={"": True})
    firewall.open_port(layout)
    assert firewalld.rules == rules("internal")


@pytest.mark.parametrize(("ports", "found"), [("22,7000-8000", True), ("Any", False)])
def test_windows_firewall_mentions_a_port_in_any_language(monkeypatch, ports, found):
    listing = f"Regelname:    App 1000-9000 Pro\nLokaler Port:      {ports}\nRemoteport:  Any\n"
    monkeypatch.setattr(firewall, "find_system_program", str)
    monkeypatch.setattr(firewall, "run_program", lambda *x: CompletedProcess(x, 0, listing, ""))
    assert firewall.is_mentioned("netsh", 7700) == found
