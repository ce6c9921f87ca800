"""Opening and closing the server's port in firewalld, ufw or Windows Firewall."""

import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_network
from itertools import product
from typing import NamedTuple

import click

from licraft.cli.common.terminal.output import join_names
from licraft.cli.setup.layout import Layout, SetupRecord, read_own_server, read_record
from licraft.cli.setup.network import list_interfaces, list_networks
from licraft.cli.setup.pool_contents import list_client_hosts
from licraft.cli.setup.programs import run_program
from licraft.config.addresses import is_loopback
from licraft.util.portable.shells import find_system_program

_FIREWALLD = "firewall-cmd"
_UFW = "ufw"
_NETSH = "netsh"
_EXISTING_RULE = ("ALREADY_ENABLED", "Skipping adding existing rule")


class _Zone(NamedTuple):
    """What a zone's rules say about the server's port. ufw has one zone, named ""."""

    is_open: bool
    is_narrowed: bool
    """Whether the administrator has a rule for the port, which opening it would override."""
    sources: Sequence[str] = ()
    may_be_ban: bool = False


def find_firewall() -> str:
    """Return the command of the active firewall, or ""."""
    if sys.platform == "win32":
        return _NETSH
    if not run_program(_FIREWALLD, "--state").returncode:
        return _FIREWALLD
    return _UFW if "Status: active" in run_program(_UFW, "status").stdout else ""


def open_port(
    layout: Layout, earlier_hosts: Sequence[str] = (), *, is_requested: bool = False
) -> list[str]:
    """Open the port where the desktops' traffic arrives, or return what remains to be done.

    Unless it `is_requested`, a port is opened only once, and later only for the networks that the
    server's `earlier_hosts` were not in. What is closed after that is the administrator's choice.
    """
    record = read_record(layout.pool)
    server = read_own_server(layout.pool)
    port = server.settings.api.listen.port
    if is_loopback(server.host):
        return []
    firewall = find_firewall() if layout.is_system and record.firewall else ""
    hosts = [server.host, *list_client_hosts(server)]
    off_limits: set[str] = set()
    # ufw's zone has no name. What was opened in one firewall says nothing about another.
    if record.firewall_zones and ("" in record.firewall_zones) == (firewall != _FIREWALLD):
        before = _read_zones(firewall, record.opened_port)
        known = {*record.firewall_zones, *_choose_zones(firewall, before, earlier_hosts or hosts)}
        was_open = {name for name in known if name not in before or before[name].is_open}
        off_limits = known if record.opened_port == port else known - was_open
    if record.opened_port != port:
        close_port(record)
        record.save(layout.pool)
    if not firewall:
        return [f"If a firewall protects this machine, let the desktops reach TCP port {port}."]
    opened = _recall_zones(firewall, record)
    zones = _read_zones(firewall, port)
    off_limits |= {name for name, zone in zones.items() if zone.is_narrowed and not is_requested}
    wanted = _choose_zones(firewall, zones, hosts)
    missing = [name for name in wanted if name not in {*opened, *off_limits}]
    remaining = [
        _describe_closed_zone(name, zone, port)
        for name, zone in zones.items()
        if not zone.is_open and name not in missing and (zone.sources or name in wanted)
    ]
    for name in wanted:
        where = f" in the zone {name}" if name else ""
        if name in missing:
            results = [run_program(*command) for command in _list_commands(name, port, opens=True)]
            if any(result.returncode for result in results):
                remaining.append(
                    f"Open TCP port {port}{where} of the firewall. {firewall} has failed."
                )
                continue
            output = results[-1].stdout + results[-1].stderr
            opened[name] = not any(text in output for text in _EXISTING_RULE)
            click.echo(f"opened TCP port {port}{where} with {firewall}")
        opened.setdefault(name, False)
        record.opened_port = port
        record.firewall_zones = opened
        record.save(layout.pool)
    return remaining


def _describe_closed_zone(name: str, zone: _Zone, port: int) -> str:
    state = "restricted by your own rule" if zone.is_narrowed else "closed"
    where = f"the firewall's zone {name}" if name else "the firewall"
    sources = f", which has {join_names(zone.sources, 4)}" if zone.sources else ""
    return (
        f"TCP port {port} is {state} in {where}{sources}. If that keeps desktops out, run:"
        + "".join(f"\nsudo {' '.join(words)}" for words in _list_commands(name, port, opens=True))
    )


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
    if firewall == _UFW:
        rules = re.findall(r"(?m)^([\d,:]+)(?:/tcp)? +(.*)", run_program(_UFW, "status").stdout)
        own = [rule.split("#")[0].split() for ports, rule in rules if _has_port(ports, port)]
        is_open = ["ALLOW", "Anywhere"] in own
        return {"": _Zone(is_open, bool(own) and not is_open)}
    zones = {}
    text = run_program(_FIREWALLD, "--list-all-zones").stdout if firewall == _FIREWALLD else ""
    for block in filter(str.strip, re.split(r"\n(?=\S)", text)):
        fields = {key: text.split() for key, text in re.findall(r"(?m)^ +(\w+):(.*)", block)}
        target = "".join(fields.get("target", ()))
        ports = ",".join(each for each in fields.get("ports", ()) if each.endswith("/tcp"))
        is_open = target == "ACCEPT" or _has_port(ports, port)
        accepted = re.findall(r' port port="([\d-]+)" protocol="tcp".* accept', block)
        is_narrowed = not is_open and _has_port(",".join(accepted), port)
        sources = fields.get("sources", ())
        zones[block.split()[0]] = _Zone(is_open, is_narrowed, sources, target != "default")
    return zones


def _has_port(ports: str, port: int) -> bool:
    """Return whether a list of ports and ranges, such as `22,7700-7800`, includes a port."""
    ranges = re.findall(r"(\d+)(?:[-:](\d+))?", ports)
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
