"""The proxy and the company's CA that setup gives the server, and the test of its downloads.

Those of the environment are adopted only if license updates need them, and existing notifications
keep their route.
"""

import os
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import BinaryIO, NamedTuple

import click

from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.deploy.targets import LocalTarget, ProcessState
from licraft.cli.setup.layout import read_own_server
from licraft.cli.setup.pool_contents import read_config_key, set_config_key
from licraft.client import Client
from licraft.config.settings import OutboundSettings
from licraft.errors import ClientError, LicenseError, TextError
from licraft.licensing.update_files import MAX_UPDATE_BYTES
from licraft.provisioning.directory_connection import extract_certificates
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.provisioning.pool_files import PRIVATE_MODE, replace_file
from licraft.replication.data_directory import LOCK_NAME
from licraft.server.health.channels import build_channels, build_route
from licraft.system.certificates import parse_certificate_chain, read_ca_file
from licraft.system.notifications import MailChannel
from licraft.system.outbound import ALL_NOTIFICATIONS, Route, parse_password
from licraft.system.update_download import download_update
from licraft.util.outgoing_proxy import ProxyUrl
from licraft.util.outgoing_tls import is_system_ca_file
from licraft.util.text_input import MAX_TEXT_BYTES, decode_text, read_text, to_safe_line

NO_PROXY = "none"
_CA_FILE = "outbound-ca.crt"
_CA_VARIABLES = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")
_ROUTE_VARIABLE = re.compile(f"(?i)(https?|all|no)_proxy|SSL_CERT_DIR|{'|'.join(_CA_VARIABLES)}")
_MACHINE_VARIABLES = Path("/etc/environment")
"""Where a machine's proxy usually is. sudo and systemd both leave these variables out."""
_ASSIGNMENT = re.compile(
    r"""(?m)^[ \t]*(?:export +)?(\w+)=(?:"([^"\n]*)|'([^'\n]*)|(.*?)(?: +#.*)?$)"""
)


class CaFile(NamedTuple):
    """A file and its certificates. It may be a pipe, which can be read only once."""

    path: Path
    pem: str


@dataclass(frozen=True, slots=True)
class Choices:
    """Changes to the `outbound` section. None keeps a setting."""

    proxy: str | None = field(default=None, repr=False)
    password: bytes | None = field(default=None, repr=False)
    no_proxy: str | None = None
    ca: CaFile | None = None


def parse_proxy(text: str) -> str:
    """Return a proxy's URL in normal form, or "" for `NO_PROXY`. Raises ValueError."""
    if text.strip().lower() in ("", NO_PROXY):
        return ""
    proxy = ProxyUrl.parse(text)
    if proxy.scheme != "http" or not proxy.is_valid:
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


def _read_ca(path: Path) -> CaFile:
    """Return the certificates in a file, without any key. Raises CommandError or TextError."""
    pem = extract_certificates(read_ca_file(path))
    if not parse_certificate_chain(pem):
        raise CommandError(
            f"{path} has no certificate: export the CA's as PEM, DER or PKCS #7 (.crt, .cer or "
            ".p7b), without its key"
        )
    return CaFile(path, pem)


def save_settings(own: ConfiguredServer, given: Choices) -> list[str]:
    """Give all servers these settings, and return advice."""
    advice: list[str] = []
    found = _find_missing_settings(own, advice if given.proxy is None else [])
    if given.password and given.proxy is None:
        given = replace(
            given, proxy=_add_password(own.settings.outbound.proxy or "", given.password)
        )
    if given.proxy:
        no_proxy = found.no_proxy if given.no_proxy is None else given.no_proxy
        given = replace(given, no_proxy=no_proxy, ca=given.ca or found.ca)
    _save(own.config.parent, given)
    before, after = (
        build_route(each.settings.outbound).for_notifications().proxy
        for each in (own, read_own_server(own.config.parent))
    )
    if _has_web_channels(own) and after and not before:
        advice.append(
            "Notifications now use the proxy too. Test them with `licraft notify`, and exempt "
            "internal hosts with --no-proxy."
        )
    return advice


def advise_on_route(own: ConfiguredServer) -> list[str]:
    """Return what remains to be done about the proxy, once setup has adopted what it may."""
    outbound = own.settings.outbound
    password_file = outbound.proxy_password_file and own.locate_file(outbound.proxy_password_file)
    route = replace(build_route(outbound), password_file=password_file)
    advice = [f"{text[0].upper()}{text[1:]}." for text in route.list_warnings()]
    if not _has_web_channels(own):
        return advice
    if found := _find_missing_settings(own, []).proxy:
        proxy = replace(ProxyUrl.parse(found), password=b"")
        login = " --proxy-password-file FILE" if proxy.user else ""
        advice.append(
            f"This machine has the proxy {proxy.address}, but the server is not configured to use "
            "it. Test the notifications with `licraft notify`. If they need the proxy, repeat "
            f"setup with `--proxy {proxy.url}{login}`."
        )
    elif route.proxy and not route.for_notifications().proxy:
        advice.append(
            "Only license updates use the proxy. Test the notifications with `licraft notify`. If "
            "they need it too, repeat setup with `--no-proxy localhost`."
        )
    return advice


def _has_web_channels(server: ConfiguredServer) -> bool:
    return not all(isinstance(each, MailChannel) for each in build_channels(server.settings.notify))


def _save(pool: Path, choices: Choices, *, is_adopted: bool = False) -> None:
    """Change each server's configuration. What is adopted only fills its gaps."""
    for server in read_servers(pool):
        before = read_config_key(server, "outbound")
        section = dict(before) if isinstance(before, dict) else {}
        old = server.settings.outbound
        if choices.no_proxy is not None and not is_adopted:
            section["no_proxy"] = choices.no_proxy
        if choices.proxy is not None and not (is_adopted and old.proxy is not None):
            section["proxy"] = choices.proxy
            if (proxy := ProxyUrl.parse(choices.proxy)).password or not proxy.user:
                section.pop("proxy_password_file", None)
            if proxy.user:
                server.config.chmod(PRIVATE_MODE)
            kept = ALL_NOTIFICATIONS if _has_web_channels(server) else ""
            if is_adopted and (
                no_proxy := f"{old.no_proxy or choices.no_proxy or ''},{kept}".strip(",")
            ):
                section["no_proxy"] = no_proxy
        if choices.ca and not (is_adopted and server.settings.notify_with_defaults.ca_file):
            replace_file(pool / _CA_FILE, choices.ca.pem)
            section["ca_file"] = _CA_FILE
        if section:
            comment = "How updates and notifications reach the web."
            set_config_key(server, "outbound", section, comment)


def _find_missing_settings(own: ConfiguredServer, advice: list[str]) -> Choices:
    """Return what the environment has and the server does not. Add to `advice` what is unusable."""
    environ = _read_environment()
    proxy = no_proxy = None
    found = environ.get("https_proxy") or environ.get("HTTPS_PROXY")
    if found and own.settings.outbound.proxy is None:
        try:
            proxy = parse_proxy(found)
        except ValueError as error:
            advice.append(f"The server cannot use `https_proxy` ({error}). Use --proxy.")
    exceptions = environ.get("no_proxy") or environ.get("NO_PROXY")
    if exceptions and not own.settings.outbound.no_proxy:
        no_proxy = ",".join(re.findall(r"[!-+\--~]+", exceptions))
    ca = None if own.settings.notify_with_defaults.ca_file else _find_ca(environ)
    return Choices(proxy, None, no_proxy, ca)


def _read_environment() -> dict[str, str]:
    if sys.platform != "win32":  # There, any user could create the file.
        with suppress(TextError):
            assignments = _ASSIGNMENT.findall(read_text(_MACHINE_VARIABLES))
            return {**{name: "".join(value) for name, *value in assignments}, **os.environ}
    return dict(os.environ)


def _find_ca(environ: dict[str, str]) -> CaFile | None:
    for path in filter(None, map(environ.get, _CA_VARIABLES)):
        if not is_system_ca_file(path):  # The server reads that one itself, with its updates.
            with suppress(CommandError, TextError):
                return _read_ca(Path(path))
    return None


def start_on_same_route(pool: Path, start: Callable[[], None]) -> None:
    """Call `start` with the proxy and CA variables of a server that runs without systemd.

    Its successor inherits this process's environment, which may be that of another shell.
    """
    own = read_own_server(pool)
    before = dict(os.environ)
    with suppress(OSError, ValueError):
        if sys.platform == "linux" and LocalTarget(own).state is ProcessState.RUNNING:
            pid = int((own.settings.data_dir / LOCK_NAME).read_text("ascii"))
            lines = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
            _copy_route_variables(dict(line.partition("=")[::2] for line in lines))
    try:
        start()
    finally:
        _copy_route_variables(before)


def _copy_route_variables(environ: dict[str, str]) -> None:
    for name in filter(_ROUTE_VARIABLE.fullmatch, list(os.environ)):
        del os.environ[name]
    os.environ.update({name: environ[name] for name in filter(_ROUTE_VARIABLE.fullmatch, environ)})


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


def try_downloads(pool: Path, start: Callable[[], None], *, had_updates: bool) -> list[str]:
    """Have the running server fetch its license updates, if they are on. Return the problems.

    If they need the environment's proxy or CA, adopt it, and call `start` to apply it.
    """
    own = read_own_server(pool)
    if not own.settings.license_updates:
        return []
    options = PoolOptions((own.settings.own_server_entry.api,), False, None)
    options.load_defaults_from_directory(pool)
    found = _find_missing_settings(own, [])
    has_found = bool(found.proxy or found.ca)
    failures: dict[str, str] = {}
    with suppress(ClientError), options.create_client() as client:  # It may run an older release.
        if has_found and not had_updates and not _works_without(own, client):
            needed: Choices | None = found  # There is no route to lose, so this needs no proof.
        else:
            failures = _refresh_updates(client)
            needed = _find_remedy(own, found, failures) if has_found else None
        if needed:
            _save(pool, needed, is_adopted=True)
            start_on_same_route(pool, start)
            with options.create_client() as restarted:
                failures = _refresh_updates(restarted)
    return [
        to_safe_line(f"The server gets no updates from {url.rpartition('/')[0]}: {reason}.")
        for url, reason in failures.items()
    ]


def _works_without(own: ConfiguredServer, client: Client) -> bool:
    vendors = client.license_updates().vendors
    return bool(vendors) and all(_can_download(own, Choices(), each.url) for each in vendors)


def _find_remedy(own: ConfiguredServer, found: Choices, failures: dict[str, str]) -> Choices | None:
    """Return the part of `found` that makes a failed download work."""
    ca = Choices(ca=found.ca)
    for url, reason in failures.items():
        if found.ca and "certificate" in reason and _can_download(own, ca, url):
            return ca
        if _can_download(own, found, url) and not _can_download(own, Choices(), url):
            return found
    return None


def _can_download(own: ConfiguredServer, added: Choices, url: str) -> bool:
    outbound = own.settings.outbound
    proxy = added.proxy or outbound.proxy or ""
    route = Route(proxy, outbound.no_proxy or added.no_proxy or "", outbound.proxy_password_file)
    ca_file = added.ca.path if added.ca else outbound.ca_file or own.settings.notify.ca_file
    try:
        download_update(url, MAX_UPDATE_BYTES, ca_file and own.locate_file(ca_file), route=route)
    except LicenseError:
        return False
    return True


def _refresh_updates(client: Client) -> dict[str, str]:
    """Return the reason for each URL that the server cannot fetch."""
    failures = {}
    for vendor in client.license_updates().vendors:
        try:
            client.refresh_license_update(vendor.vendor)
        except LicenseError as error:
            failures[vendor.url] = str(error)
    return failures
