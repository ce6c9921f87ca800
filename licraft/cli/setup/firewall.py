"""Opening and closing the server's port in firewalld, ufw or Windows Firewall.

A restriction can be written in too many ways to interpret them all, and opening the port could
override it. Setup therefore opens the port only if nothing in the firewall mentions its number.
"""

import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_network
from itertools import product
from pathlib import Path
from typing import NamedTuple

import click

from licraft.cli.common.terminal.output import join_names
from licraft.cli.deploy.own_files import read_file
from licraft.cli.setup.layout import Layout, SetupRecord, read_own_server, read_record
from licraft.cli.setup.network import list_interfaces, list_networks
from licraft.cli.setup.pool_contents import list_client_hosts
from licraft.cli.setup.programs import run_program
from licraft.config.addresses import is_loopback
from licraft.util.portable.shells import SUDO_PREFIX, find_system_program

_FIREWALLD = "firewall-cmd"
_UFW = "ufw"
_NETSH = "netsh"
_EXISTING_RULE = ("ALREADY_ENABLED", "Skipping adding existing rule")
_SETTINGS_DIR = Path("/etc")
_SETTINGS_FILES = {
    _FIREWALLD: ("firewalld/**/*.xml",),
    _UFW: ("ufw/*.rules", "ufw/applications.d/*"),
}
"""These have what the listings omit: permanent and raw rules, and unused services and profiles."""
_IPV6_OR_MAC_ADDRESS = re.compile(r"[\da-f]*(?::[\da-f]*){2,}", re.IGNORECASE)


class _Zone(NamedTuple):
    """What a zone's rules say about a port. ufw and Windows Firewall have one zone, named ""."""

    is_open: bool
    mentions_port: bool
    sources: Sequence[str] = ()
    may_be_ban: bool = False


def find_firewall() -> str:
    """Return the command of the active firewall, or ""."""
    if sys.platform == "win32":
        return _NETSH
    if not run_program(_FIREWALLD, "--state").returncode:
        return _FIREWALLD
    return _UFW if "Status: active" in run_program(_UFW, "status").stdout else ""


def open_port(layout: Layout, *, is_requested: bool = False) -> list[str]:
    """Open the port where the desktops' traffic arrives, or return what remains to be done.

    Unless it `is_requested`, a port is opened only once, and only if the firewall does not mention
    it yet. A new port is opened only as far as the old one was open to everyone.
    """
    record = read_record(layout.pool)
    server = read_own_server(layout.pool)
    port = server.settings.api.listen.port
    if is_loopback(server.host):
        return []
    firewall = find_firewall() if layout.is_system and record.firewall else ""
    # What was opened in one firewall says nothing about another.
    is_repeated = any(bool(zone) == (firewall == _FIREWALLD) for zone in record.firewall_zones)
    old_port = record.opened_port if is_repeated else 0
    closed: set[str] = set()
    if record.opened_port != port:
        before = _read_zones(firewall, old_port) if old_port and firewall != _NETSH else {}
        closed = {name for name, zone in before.items() if not zone.is_open}
        close_port(record)
        record.save(layout.pool)
    if not firewall:
        return [f"If a firewall protects this machine, let the desktops reach TCP port {port}."]
    if firewall == _NETSH and old_port == port:
        return []  # Its listing is localized, so it does not show whether a port is open.
    zones = _read_zones(firewall, port)
    wanted = _choose_zones(firewall, zones, [server.host, *list_client_hosts(server)])
    remaining = []
    missing = []
    if is_requested:
        missing = wanted
    elif old_port != port:
        if taken := next((x for x in (port, old_port) if x and is_mentioned(firewall, x)), None):
            if not all(name in zones and zones[name].is_open for name in wanted):
                remaining.append(
                    f"Setup has not opened TCP port {port}, because the firewall's settings "
                    f"already mention port {taken}."
                )
        else:
            missing = [name for name in wanted if name not in closed]
    remaining += (
        _describe_closed_zone(name, zone, port)
        for name, zone in zones.items()
        if not zone.is_open and name not in missing and (zone.sources or name in wanted)
    )
    opened = _recall_zones(firewall, record)
    for name in missing:
        where = f" in the zone {name}" if name else ""
        results = [run_program(*command) for command in _list_commands(name, port, opens=True)]
        if any(result.returncode for result in results):
            remaining.append(f"Open TCP port {port}{where} of the firewall. {firewall} has failed.")
            continue
        output = results[-1].stdout + results[-1].stderr
        opened[name] = not any(text in output for text in _EXISTING_RULE)
        click.echo(f"opened TCP port {port}{where} with {firewall}")
    if opened := {name: False for name in wanted if name not in missing} | opened:
        record.opened_port = port
        record.firewall_zones = opened
        record.save(layout.pool)
    return remaining


def is_mentioned(firewall: str, port: int) -> bool:
    """Return whether any rule, zone, service or profile has a port, alone or in a range."""
    files = (
        x for pattern in _SETTINGS_FILES.get(firewall, ()) for x in _SETTINGS_DIR.glob(pattern)
    )
    texts = [(read_file(path) or b"").decode(errors="replace") for path in files]
    if firewall == _FIREWALLD:
        policies = run_program(_FIREWALLD, "--list-all-policies").stdout
        texts += [policies, *_read_services(policies).values()]
        texts.append(run_program(_FIREWALLD, "--direct", "--get-all-rules").stdout)
    zones = _read_zones(firewall, port).values()
    is_unreadable = not zones
    return is_unreadable or any(z.mentions_port for z in zones) or _has_port("\n".join(texts), port)


def _describe_closed_zone(name: str, zone: _Zone, port: int) -> str:
    state = "restricted by your own rule" if zone.mentions_port else "closed"
    where = f"the firewall's zone {name}" if name else "the firewall"
    sources = f", which has {join_names(zone.sources, 4)}" if zone.sources else ""
    commands = (SUDO_PREFIX + " ".join(words) for words in _list_commands(name, port, opens=True))
    advice = f"TCP port {port} is {state} in {where}{sources}. If that keeps desktops out, run:"
    return "\n".join([advice, *commands])


def close_port(record: SetupRecord) -> None:
    """Remove the rules that setup has added, and forget them in `record`."""
    port = record.opened_port
    firewall = find_firewall() if port else ""
    for zone, is_own in _recall_zones(firewall, record).items() if firewall else ():
        commands = _list_commands(zone, port, opens=False)
        if is_own and not sum(run_program(*command).returncode for command in commands):
            click.echo(f"closed TCP port {port}{zone and ' in the zone '}{zone} with {firewall}")
    record.opened_port = 0
    record.firewall_zones = {}


def _recall_zones(firewall: str, record: SetupRecord) -> dict[str, bool]:
    """0.6 recorded only the port, which it opened in the default zone."""
    if not record.opened_port:
        return {}
    return dict(record.firewall_zones) or dict.fromkeys(_list_zones(firewall, []), True)


def _list_zones(firewall: str, hosts: Sequence[str]) -> list[str]:
    """Return the zones of the interfaces that have these addresses, or else the default zone."""
    if firewall != _FIREWALLD:
        return [""]
    default = run_program(_FIREWALLD, "--get-default-zone").stdout.strip()
    results = [
        run_program(_FIREWALLD, f"--get-zone-of-interface={name}")
        for name in list_interfaces(hosts)
    ]
    zones = [default if result.returncode else result.stdout.strip() for result in results]
    return list(dict.fromkeys(zones or [default]))


def _choose_zones(firewall: str, zones: dict[str, _Zone], hosts: Sequence[str]) -> list[str]:
    """Return the zones that packets from these hosts' networks enter.

    A packet enters only one zone, and its source decides before its interface.
    """
    by_source = [
        name
        for name, zone in zones.items()
        if zone.sources
        and not (zone.may_be_ban or zone.is_open)
        and _overlaps(zone.sources, list_networks(hosts))
    ]
    return list(dict.fromkeys([*_list_zones(firewall, hosts), *by_source]))


def _read_zones(firewall: str, port: int) -> dict[str, _Zone]:
    """Return the firewall's zones by name, or nothing if its rules cannot be read."""
    if firewall == _NETSH:
        command = "advfirewall", "firewall", "show", "rule", "name=all", "dir=in"
        text = run_program(find_system_program(_NETSH), *command).stdout
        ports = re.findall(r"(?m): +([\d,-]+) *$", text)
        return {"": _Zone(False, _has_port(",".join(ports), port))}
    if firewall == _UFW:
        text = run_program(_UFW, "status", "verbose").stdout  # It has the ports of profiles.
        rule = r"(?m)^([\d,:]+)(?:/tcp)?(?: \(.*\))? +ALLOW IN +Anywhere *(?:#.*)?$"
        is_open = _has_port(",".join(re.findall(rule, text)), port)
        return {"": _Zone(is_open, _has_port(text, port))} if text else {}
    zones = {}
    text = run_program(_FIREWALLD, "--list-all-zones").stdout if firewall == _FIREWALLD else ""
    for block in filter(str.strip, re.split(r"\n(?=\S)", text)):
        fields = {key: text.split() for key, text in re.findall(r"(?m)^ +(\w+):(.*)", block)}
        target = "".join(fields.get("target", ()))
        sources = fields.get("sources", ())
        heading, _, settings = block.partition("\n")
        services = {}
        if sources or fields.get("interfaces") or "(" in heading:
            services = _read_services(settings)
        else:  # An unused zone. Fedora comes with one that has all high ports.
            settings = re.sub(r"\d+-\d+", "", settings)
        allowed = (services.get(name, "") for name in fields.get("services", ()))
        ports = re.findall(r"\S+/tcp", " ".join([*fields.get("ports", ()), *allowed]))
        is_open = target == "ACCEPT" or _has_port(",".join(ports), port)
        mentions_port = _has_port("\n".join([settings, *services.values()]), port)
        zones[heading.split()[0]] = _Zone(is_open, mentions_port, sources, target != "default")
    return zones


def _read_services(listing: str) -> dict[str, str]:
    """Return the definition of each service in firewalld's listing of a zone or of policies."""
    lists = re.findall(r'(?m)(?:^ +services:|service name=")([^"\n]*)', listing)
    names = set(" ".join(lists).split())
    return {name: run_program(_FIREWALLD, f"--info-service={name}").stdout for name in names}


def _has_port(text: str, port: int) -> bool:
    """Return whether a text has a port's number, or a range such as `7700-7800` around it."""
    ranges = re.findall(r"\b(\d+)(?:[-:](\d+))?\b", _IPV6_OR_MAC_ADDRESS.sub(" ", text))
    return any(int(first) <= port <= int(last or first) for first, last in ranges)


def _overlaps(sources: Sequence[str], networks: list[str]) -> bool:
    for source, network in product(sources, networks):
        with suppress(ValueError):  # A source can also be a MAC address or an IP set.
            if ip_network(source, strict=False).overlaps(ip_network(network, strict=False)):
                return True
    return False


def _list_commands(zone: str, port: int, *, opens: bool) -> list[list[str]]:
    if sys.platform == "win32":
        command = [find_system_program(_NETSH), "advfirewall", "firewall"]
        rule = ["rule", "name=licraft", "dir=in", "protocol=TCP", f"localport={port}"]
        return [[*command, "add", *rule, "action=allow"] if opens else [*command, "delete", *rule]]
    if not zone:
        return [[_UFW, *([] if opens else ["delete"]), "allow", f"{port}/tcp"]]
    # Reloading the permanent rules instead would drop other programs' temporary ones.
    command = [_FIREWALLD, f"--zone={zone}", f"--{'add' if opens else 'remove'}-port={port}/tcp"]
    return [command, [*command, "--permanent"]]
