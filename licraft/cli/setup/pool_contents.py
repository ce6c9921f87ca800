"""Creating the pool directory, and the changes that a repeated setup makes to it."""

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import join_names
from licraft.cli.setup.layout import read_own_server
from licraft.cli.setup.network import list_own_addresses, list_own_names, require_free_ports
from licraft.config.addresses import parse_address
from licraft.config.loading import parse_settings
from licraft.licensing.keys import VendorPublicKey, load_trusted_keys, merge_keys, public_text
from licraft.provisioning.certificate_authority import issue_certificate, make_subject_alt_name
from licraft.provisioning.external_certificates import has_external_certificate, read_certificates
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.provisioning.pool_files import (
    PEER_PORT_OFFSET,
    PRIVATE_MODE,
    PlannedPool,
    PlannedServer,
    load_pool_ca,
    replace_file,
    rewrite_config_for_new_pool,
    write_new_pool_files,
)
from licraft.system.certificate_names import read_certificate_names
from licraft.system.own_addresses import is_own_host
from licraft.util.strict_yaml import read_yaml
from licraft.util.text_input import read_text
from licraft.util.value_parsing import parse_server_url


def create_pool(directory: Path, name: str, planned: PlannedServer, ttl_s: float) -> None:
    """Write the files of a pool of one server."""
    require_free_ports(planned, {planned.api_port, planned.peer_port})
    write_new_pool_files(directory, PlannedPool(name, (planned,)), datetime.now(UTC))
    server = read_own_server(directory)
    _write_config(server, re.sub(r"(?m)^ttl: .*", f"ttl: {ttl_s:g}s", read_text(server.config)))
    _issue_certificate(server, "api.tls", planned.host)


def move_server(server: ConfiguredServer, host: str | None, port: int | None) -> None:
    """Give a single server another address or port."""
    settings = server.settings
    peer_port = parse_address(settings.own_server_entry.peer).port
    old = PlannedServer(
        server.name, server.host, settings.api.listen.port, peer_port, bool(settings.api.tls)
    )
    new = replace(old, host=host or old.host)
    if port and port != old.api_port:
        new = replace(new, api_port=port, peer_port=port + PEER_PORT_OFFSET)
    if new == old:
        return
    if len(settings.servers) > 1:
        raise CommandError(
            f"the pool has several servers: change the address in {server.config.parent}/*.yaml, "
            "and run `licraft renew`"
        )
    require_free_ports(new, {new.api_port, new.peer_port} - {old.api_port, old.peer_port})
    text = rewrite_config_for_new_pool(read_text(server.config), [new.server_list_entry])
    for key, number in (("listen", new.api_port), ("peer_listen", new.peer_port)):
        text = re.sub(rf"\b{key}: *[^\s,}}]+", f'{key}: "{new.listen_address(number)}"', text)
    for setting in ("peer_tls", "api.tls"):
        _issue_certificate(server, setting, new.host)
    _write_config(server, text)


def _write_config(server: ConfiguredServer, text: str) -> None:
    parse_settings(text, source=server.config.name, directory=server.config.parent, environ={})
    replace_file(server.config, text)


def _issue_certificate(
    server: ConfiguredServer, setting: str, host: str, others: Sequence[str] = ()
) -> None:
    """Replace a certificate of the pool's CA. One for HTTPS covers all names and addresses."""
    files = server.referenced_files()
    if f"{setting}.key" not in files or has_external_certificate(server, setting):
        return
    https = setting == "api.tls"
    names = [
        server.host,
        *others,
        *list_own_names(),
        *list_own_addresses(),
        "localhost",
        "127.0.0.1",
    ]
    extra = [*map(make_subject_alt_name, names)] if https else []
    with load_pool_ca(server.config.parent) as ca:
        now = datetime.now(UTC)
        issued = issue_certificate(ca, server.name, host, now, https=https, extra_names=extra)
    replace_file(files[f"{setting}.key"], issued.key, PRIVATE_MODE)
    replace_file(files[f"{setting}.cert"], issued.cert)


def read_vendor_keys(server: ConfiguredServer) -> tuple[VendorPublicKey, ...]:
    """Return the vendor keys that the pool directory has for a server."""
    return load_trusted_keys(map(server.locate_file, server.settings.vendor_keys))[0]


def add_vendor_keys(server: ConfiguredServer, keys: Sequence[VendorPublicKey]) -> None:
    """Append the new `keys` to the first key file, and give known keys their new addresses."""
    known = read_vendor_keys(server)
    new = [key for key in keys if key not in known]
    files = server.referenced_files()
    if new and "vendor_keys.0" not in files:
        raise CommandError(f"{server.config}: put vendor.pub first in `vendor_keys`")
    for setting, path in files.items():
        if setting.startswith("vendor_keys."):
            old = load_trusted_keys([path])[0]
            given = [key for key in keys if key in old or (key in new and setting.endswith(".0"))]
            texts = list(map(public_text, merge_keys([*old, *given])))
            if texts != list(map(public_text, old)):
                replace_file(path, "\n".join(texts))


def set_license_updates(directory: Path, is_on: bool) -> None:
    """Set `license_updates` for all of the pool's servers."""
    comment = "Whether to fetch the codes that vendors publish."
    for server in read_servers(directory):
        if server.settings.license_updates != is_on:
            set_config_key(server, "license_updates", is_on, comment)


def list_client_hosts(server: ConfiguredServer) -> list[str]:
    """Return the addresses at which desktops reach a server."""
    return [parse_server_url(url).host for url in server.settings.client_urls] or [server.host]


def confirm_lost_addresses(
    server: ConfiguredServer, hosts: Sequence[str], port: int | None
) -> None:
    """Ask before giving up an address that desktops use, unless the machine has lost it anyway."""
    old_port = server.settings.api.listen.port
    kept = hosts if port in (None, old_port) else ()
    lost = [f"{host}:{old_port}" for host in list_client_hosts(server) if host not in kept]
    if lost and is_own_host(server.host):
        advice = ". To keep an address, give it with another --address" if kept else ""
        require_confirmation(
            f"desktops that use {join_names(lost)} will need the new connection file{advice}"
        )


def set_client_hosts(server: ConfiguredServer, hosts: Sequence[str]) -> None:
    """Put a server's addresses into its certificate, and with its port into `client_urls`."""
    own = parse_server_url(server.settings.own_server_entry.api)
    urls = [] if list(hosts) == [server.host] else [str(own._replace(host=host)) for host in hosts]
    path = server.referenced_files().get("api.tls.cert")
    for certificate in read_certificates(path)[:1] if path and urls else ():
        if not all(map(read_certificate_names(certificate).matches_host, hosts)):
            _issue_certificate(server, "api.tls", server.host, hosts)
    if urls != server.settings.client_urls:
        set_config_key(server, "client_urls", urls, "The URLs that connection files list.")


def read_config_key(server: ConfiguredServer, key: str) -> object:
    """Return a top-level value as the server's configuration file has it, or None."""
    return cast("dict[str, object]", read_yaml(read_text(server.config))).get(key)


def set_config_key(server: ConfiguredServer, key: str, value: object, comment: str) -> None:
    """Change a top-level value in a server's configuration file, and keep all other lines."""
    if read_config_key(server, key) == value:
        return  # A newer file would restart the server.
    line = f"{key}: {json.dumps(value)}\n"
    before = read_text(server.config).rstrip() + "\n"
    text, found = re.subn(rf"(?m)^{key} *:.*\n(?:\n*[ \t-].*\n)*", lambda _: line, before)
    _write_config(server, text if found else f"{text}\n# {comment}\n{line}")
