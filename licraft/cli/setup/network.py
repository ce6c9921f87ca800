"""This machine's names, addresses and ports. Only a DNS lookup sends any packet."""

import ipaddress
import re
import socket
import struct
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.setup.programs import run_program
from licraft.config.addresses import is_loopback, is_wildcard, parse_address
from licraft.provisioning.pool_files import PlannedServer
from licraft.system.own_addresses import is_own_host
from licraft.util.portable.sockets import set_port_sharing

_DOCUMENTATION_ADDRESS = "192.0.2.1"
_SIOCGIFADDR = 0x8915
_UNSTABLE_IPV6_FLAGS = 0x01 | 0x20 | 0x40
"""Temporary, deprecated or tentative (linux/if_addr.h)."""
_VIRTUAL_INTERFACES = ("docker", "virbr", "br-", "podman", "cni", "lxc", "lxd", "tun", "wg")
_HOST_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}(\.[a-z0-9_-]{1,63})*")


def list_own_addresses() -> list[str]:
    """Return the addresses that other machines may reach, with the most likely one first.

    They come from the interfaces, because the host name often resolves to 127.0.1.1.
    """
    return [*_find_interfaces_by_address()]


def list_interfaces(hosts: Sequence[str]) -> list[str]:
    """Return the interface of each address or name. If it has none, that is the likeliest one."""
    interfaces = _find_interfaces_by_address()
    for name, address in _list_assigned_addresses():  # An interface may have several.
        interfaces.setdefault(address.partition("/")[0], name)
    names = []
    for host in hosts:
        found = [
            interfaces[ip] for ip in _resolve(host) if ip in interfaces and not is_loopback(ip)
        ]
        names += found or [*interfaces.values()][:1]
    return list(dict.fromkeys(names))


def list_networks(hosts: Sequence[str]) -> list[str]:
    """Return the addresses of these hosts' interfaces, each with its prefix length."""
    names = list_interfaces(hosts)
    return [address for name, address in _list_assigned_addresses() if name in names]


def _list_assigned_addresses() -> list[tuple[str, str]]:
    rows = map(str.split, run_program("ip", "-o", "address", "show").stdout.splitlines())
    return [(row[1], row[3]) for row in rows]


def _find_interfaces_by_address() -> dict[str, str]:
    if sys.platform == "win32":
        return dict.fromkeys(_list_windows_addresses(), "")
    import fcntl

    routes = [row for row in _read_table("route") if row[1] == row[7] == "00000000"]
    metrics = {row[0]: int(row[6]) for row in reversed(routes)}
    found = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with suppress(OSError):
                reply = fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("256s", name.encode()))
                found.append((name, ipaddress.ip_address(reply[20:24])))
    for digits, _index, _prefix, _scope, flags, name in _read_table("if_inet6"):
        if not int(flags, 16) & _UNSTABLE_IPV6_FLAGS:
            found.append((name, ipaddress.ip_address(bytes.fromhex(digits))))
    ranked = sorted(
        (name.startswith(_VIRTUAL_INTERFACES), ip.version, metrics.get(name, 2**32), index)
        for index, (name, ip) in enumerate(found)
        if not (ip.is_loopback or ip.is_link_local)
    )
    return {str(found[index][1]): found[index][0] for *_, index in ranked}


def _list_windows_addresses() -> list[str]:
    """There, the host name resolves to all addresses, including those of Hyper-V and VPNs."""
    found = _resolve(socket.gethostname())
    found.sort(key=lambda address: ":" in address)
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((_DOCUMENTATION_ADDRESS, 1))  # This only looks up the default route.
        found.insert(0, probe.getsockname()[0])
    addresses = map(ipaddress.ip_address, found)
    return [str(ip) for ip in addresses if not (ip.is_loopback or ip.is_link_local)]


def _is_assigned_by_dhcp(host: str) -> bool:
    if sys.platform == "win32":
        from licraft.util.portable.windows_machine import list_dhcp_addresses

        return host in list_dhcp_addresses()
    return f" {host}/" in run_program("ip", "-o", "address", "show", "dynamic").stdout


def _read_table(name: str) -> list[list[str]]:
    with suppress(OSError):
        return [line.split() for line in Path("/proc/net", name).read_text("utf-8").splitlines()]
    return []


def list_own_names() -> list[str]:
    """Return the short and the full host name, if a certificate can have them."""
    name = socket.gethostname().lower()
    return list(filter(_HOST_NAME.fullmatch, dict.fromkeys([name.partition(".")[0], name])))


def parse_host(text: str) -> str:
    """Return a name or an address in its usual form. Raises ValueError."""
    host = text.strip().lower().strip("[]").removesuffix(".")
    try:
        is_valid = "%" not in host and not is_wildcard(str(ipaddress.ip_address(host)))
    except ValueError:
        is_valid = bool(_HOST_NAME.fullmatch(host)) and not host.replace(".", "").isdigit()
    if not is_valid:
        raise ValueError(f"{text!r} is not a host name or an IP address that desktops can use")
    return host


def choose_own_host(hosts: Sequence[str], current: str = "") -> str:
    """Return the address on which the server is based: one of `hosts` if this machine has any.

    It decides whether the server listens on loopback, on IPv4, or on all addresses.
    """
    own = [host for host in hosts if is_own_host(host)]
    needs_ipv6 = any(":" in host for host in own)
    own.sort(key=lambda host: (is_loopback(host), needs_ipv6 and ":" not in host))
    kept = [current] if current and not is_loopback(current) and is_own_host(current) else []
    return [*own, *kept, *list_own_addresses(), "127.0.0.1"][0]


def describe_foreign_host(host: str) -> str:
    """Say that an address is not this machine's, and which are."""
    own = ", ".join(list_own_addresses()) or "no network"
    return f"{host} is not an address of this machine, which has {own}"


def _resolve(host: str) -> list[str]:
    with suppress(OSError):
        return [str(each[4][0]) for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    return []


def _find_bind_error(host: str, port: int) -> str:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            set_port_sharing(probe, False)
            probe.bind((host, port))
    except OSError as error:
        return error.strerror or str(error)
    return ""


def require_free_ports(server: PlannedServer, ports: set[int]) -> None:
    """Raise CommandError if `server` could not listen on one of `ports`."""
    for port in sorted(ports):
        host = parse_address(server.listen_address(port)).host
        if reason := _find_bind_error("0.0.0.0" if is_wildcard(host) else host, port):
            problem = f"port {port} is not available ({reason}): choose another --port"
            if sys.platform != "win32":
                problem += (
                    ". If another user has run `licraft setup` here, take that server over as "
                    "root with --from-user NAME"
                )
            raise CommandError(problem)


def advise_on_address(host: str) -> list[str]:
    """Return what may keep desktops from reaching the server at `host`."""
    if not is_own_host(host):
        return [
            f"{describe_foreign_host(host)}. Check that your router forwards the port from there."
        ]
    if is_loopback(host):
        return [f"Only this machine can reach {host}. For desktops, repeat setup with --address."]
    if all(map(is_loopback, _resolve(host))):
        return [
            f"This machine resolves {host} only to itself. Check that desktops know that name, or "
            "repeat setup with --address and an IP address."
        ]
    if _is_assigned_by_dhcp(host):
        return [f"{host} was assigned automatically. Reserve it in your router or DHCP server."]
    return []
