"""The proxy and the company's CA that setup gives the server, and the test of its downloads."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import BinaryIO
from urllib.request import getproxies

import click

from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.setup.layout import read_own_server
from licraft.cli.setup.pool_contents import read_config_key, set_config_key
from licraft.config.settings import OutboundSettings
from licraft.errors import ClientError, LicenseError
from licraft.provisioning.directory_connection import extract_certificates
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.provisioning.pool_files import PRIVATE_MODE, replace_file
from licraft.server.health.channels import build_channels, build_route
from licraft.system.certificates import parse_certificate_chain, read_ca_file
from licraft.system.notifications import MailChannel
from licraft.system.outbound import ALL_NOTIFICATIONS, parse_password
from licraft.util.outgoing_proxy import ProxyUrl
from licraft.util.text_input import MAX_TEXT_BYTES, decode_text, to_safe_line

NO_PROXY = "none"
_CA_FILE = "outbound-ca.crt"


@dataclass(frozen=True, slots=True)
class Choices:
    """Changes to the `outbound` section. None keeps a setting."""

    proxy: str | None = field(default=None, repr=False)
    password: bytes | None = field(default=None, repr=False)
    no_proxy: str | None = None
    ca_pem: str | None = None


def parse_proxy(text: str) -> str:
    """Return a proxy's URL in normal form, or "" for `NO_PROXY`. Raises ValueError."""
    if text.strip().lower() in ("", NO_PROXY):
        return ""
    proxy = ProxyUrl.parse(text)
    if proxy.scheme != "http" or proxy.has_path or not proxy.is_valid:
        raise ValueError(
            "expected http://host:port or http://user:password@host:port, with a port from 1 to "
            "65535"
        )
    return proxy.url


def read_choices(
    proxy: str | None, password_file: BinaryIO | None, no_proxy: str | None, ca_file: Path | None
) -> Choices:
    """Check the options before setup changes anything."""
    if no_proxy and not re.fullmatch("(?!-)[ -~]*", no_proxy):
        raise click.UsageError(
            "--no-proxy: expected hosts, such as chat.example.com,10.0.0.0/8. To turn the proxy "
            f"off, use --proxy {NO_PROXY}"
        )
    password = None
    if password_file:
        text = decode_text(password_file.read(MAX_TEXT_BYTES + 1), "--proxy-password-file")
        if not (password := parse_password(text)) or b"\n" in password:
            raise click.UsageError("--proxy-password-file: expected one line, with the password")
        if proxy is not None:
            proxy = _add_password(proxy, password)
    return Choices(proxy, password, no_proxy, _read_ca(ca_file) if ca_file else None)


def _add_password(url: str, password: bytes) -> str:
    if not (proxy := ProxyUrl.parse(url)).user:
        raise click.UsageError("--proxy-password-file needs --proxy http://USER@HOST:PORT")
    return replace(proxy, password=password).url


def _read_ca(path: Path) -> str:
    """Return the certificates in a file, without any key. Raises CommandError or TextError."""
    pem = extract_certificates(read_ca_file(path))
    if not parse_certificate_chain(pem):
        raise CommandError(
            f"{path} has no certificate: export the CA's as PEM, DER or PKCS #7 (.crt, .cer or "
            ".p7b), without its key"
        )
    return pem


def save_settings(own: ConfiguredServer, given: Choices) -> list[str]:
    """Give all servers these settings, and return advice."""
    if given.password and given.proxy is None:
        given = replace(
            given, proxy=_add_password(own.settings.outbound.proxy or "", given.password)
        )
    _save(own.config.parent, given)
    before, after = (
        build_route(each.settings.outbound).for_notifications().proxy
        for each in (own, read_own_server(own.config.parent))
    )
    if _has_web_channels(own) and after and not before:
        return [
            "Notifications now use the proxy too. Test them with `licraft notify`, and exempt "
            "internal hosts with --no-proxy."
        ]
    return []


def advise_on_route(own: ConfiguredServer) -> list[str]:
    """Return what remains to be done about the proxy."""
    outbound = own.settings.outbound
    password_file = outbound.proxy_password_file and own.locate_file(outbound.proxy_password_file)
    route = replace(build_route(outbound), password_file=password_file)
    advice = [f"{text[0].upper()}{text[1:]}." for text in route.list_warnings()]
    seen = ProxyUrl.parse(getproxies().get("https", ""))
    if outbound.proxy is None and seen.scheme == "http" and seen.is_valid:
        login = " --proxy-password-file FILE" if seen.user else ""
        advice.append(
            f"This machine has the proxy {seen.address}, but the server is not configured to use "
            "it. If license updates or notifications need it, repeat setup with "
            f"`--proxy {replace(seen, password=b'').url}{login}`. If not, use `--proxy {NO_PROXY}`."
        )
    elif route.proxy and not route.for_notifications().proxy and _has_web_channels(own):
        advice.append(
            "Only license updates use the proxy. Test the notifications with `licraft notify`. If "
            "they need it too, repeat setup with `--no-proxy localhost`."
        )
    return advice


def _has_web_channels(server: ConfiguredServer) -> bool:
    return not all(isinstance(each, MailChannel) for each in build_channels(server.settings.notify))


def _save(pool: Path, choices: Choices) -> None:
    """Change each server's configuration."""
    for server in read_servers(pool):
        before = read_config_key(server, "outbound")
        section = dict(before) if isinstance(before, dict) else {}
        if choices.no_proxy is not None:
            section["no_proxy"] = choices.no_proxy
        if choices.proxy is not None:
            section["proxy"] = choices.proxy
            if (proxy := ProxyUrl.parse(choices.proxy)).password or not proxy.user:
                section.pop("proxy_password_file", None)
            if proxy.user:
                server.config.chmod(PRIVATE_MODE)
        if choices.ca_pem:
            replace_file(pool / _CA_FILE, choices.ca_pem)
            section["ca_file"] = _CA_FILE
        if section:
            comment = "How updates and notifications reach the web."
            set_config_key(server, "outbound", section, comment)


@contextmanager
def hide_proxy_variables() -> Iterator[None]:
    """Keep this shell's proxy from a server that is started without a service manager."""
    names = [name for name in os.environ if name.lower().endswith("_proxy")]
    hidden = {name: os.environ.pop(name) for name in names if name != "LICRAFT_PROXY"}
    try:
        yield
    finally:
        os.environ.update(hidden)


def describe_proxy(settings: OutboundSettings) -> str:
    """Return the proxy and the CA for the summary, without a password, or "" if neither is set."""
    if settings.proxy is None and not settings.ca_file:
        return ""
    text = NO_PROXY
    if settings.proxy:
        proxy = ProxyUrl.parse(settings.proxy)
        text = f"http://{proxy.address}" if proxy.is_valid else "not valid: use --proxy"
        if ALL_NOTIFICATIONS in settings.no_proxy:
            text += ", only for license updates"
    return f"{text}, with the CAs in {settings.ca_file.name}" if settings.ca_file else text


def check_license_updates(pool: Path) -> list[str]:
    """Have the running server fetch its license updates, if they are on. Return the problems."""
    own = read_own_server(pool)
    if not own.settings.license_updates:
        return []
    options = PoolOptions((own.settings.own_server_entry.api,), False, None)
    options.load_defaults_from_directory(pool)
    problems = []
    with suppress(ClientError), options.create_client() as client:
        for vendor in client.license_updates().vendors:
            try:
                client.refresh_license_update(vendor.vendor)
            except LicenseError as error:
                place = vendor.url.rpartition("/")[0]
                problems.append(to_safe_line(f"The server gets no updates from {place}: {error}."))
    return problems
