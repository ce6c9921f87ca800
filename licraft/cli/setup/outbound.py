"""The proxy and the company's CA that setup gives the server, and the test of its downloads."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.setup.pool_contents import read_config_key, set_config_key
from licraft.config.settings import OutboundSettings
from licraft.errors import ClientError, LicenseError, TextError
from licraft.provisioning.directory_connection import extract_certificates
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.provisioning.pool_files import replace_file
from licraft.system.certificates import parse_certificate_chain
from licraft.util.outgoing_tls import is_system_ca_file
from licraft.util.text_input import read_pem, read_text, to_safe_line

NO_PROXY = "none"
_CA_FILE = "outbound-ca.crt"
_CA_VARIABLES = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")
_MACHINE_VARIABLES = Path("/etc/environment")
"""Where a machine's proxy usually is. sudo and systemd both leave these variables out."""
_ASSIGNMENT = re.compile(r"""(?m)^[ \t]*(?:export +)?(\w+)=["']?([^"'\n]*)""")


def parse_proxy(text: str) -> str:
    """Return a proxy's URL with its scheme, or "" for `NO_PROXY`. Raises ValueError."""
    url = "" if text.strip().lower() == NO_PROXY else text.strip()
    try:
        return (
            OutboundSettings(proxy=url if "://" in url or not url else f"http://{url}").proxy or ""
        )
    except ValueError:  # Its text would show the password.
        raise ValueError("expected http://host:port or http://user:password@host:port") from None


def read_ca(path: Path) -> str:
    """Return the certificates in a file, without any key. Raises CommandError or TextError."""
    pem = extract_certificates(read_pem(path))
    if not parse_certificate_chain(pem):
        raise CommandError(f"{path} has no certificate in PEM format")
    return pem


def save_settings(own: ConfiguredServer, proxy: str | None, ca: str) -> list[str]:
    """Give all servers these settings, or the environment's if they have none. Return advice."""
    environ = _read_environment()
    advice = []
    changes: dict[str, str] = {}
    found = environ.get("https_proxy") or environ.get("HTTPS_PROXY")
    if proxy is None and found and own.settings.outbound.proxy is None:
        try:
            proxy = parse_proxy(found)
        except ValueError as error:
            advice.append(f"The server cannot use `https_proxy` ({error}). Use --proxy.")
    if proxy is not None:
        changes["proxy"] = proxy
        exceptions = environ.get("no_proxy") or environ.get("NO_PROXY")
        if proxy and exceptions and not own.settings.outbound.no_proxy:
            changes["no_proxy"] = ",".join(re.findall(r"[!-+\--~]+", exceptions))
    if not (ca or own.settings.outbound.ca_file or own.settings.notify.ca_file):
        ca = _read_ca_of_environment(environ)
    if ca:
        replace_file(own.config.with_name(_CA_FILE), ca)
        changes["ca_file"] = _CA_FILE
    for server in read_servers(own.config.parent) if changes else ():
        before = read_config_key(server, "outbound")
        section = {**before, **changes} if isinstance(before, dict) else changes
        if "@" in changes.get("proxy", ""):
            server.config.chmod(0o600)
        set_config_key(server, "outbound", section, "How updates and notifications reach the web.")
    return advice


def _read_environment() -> dict[str, str]:
    with suppress(TextError):
        return {**dict(_ASSIGNMENT.findall(read_text(_MACHINE_VARIABLES))), **os.environ}
    return dict(os.environ)


def _read_ca_of_environment(environ: dict[str, str]) -> str:
    for path in filter(None, map(environ.get, _CA_VARIABLES)):
        if not is_system_ca_file(path):  # The server reads that one itself, with its updates.
            with suppress(CommandError, TextError):
                return read_ca(Path(path))
    return ""


def describe_proxy(settings: OutboundSettings) -> str:
    """Return the proxy and the CA for the summary, without a password, or "" if neither is set."""
    if settings.proxy is None and not settings.ca_file:
        return ""
    proxy = re.sub(r"//.*@", "//", settings.proxy or "") or NO_PROXY
    return f"{proxy}, with the CAs in {settings.ca_file.name}" if settings.ca_file else proxy


def try_downloads(own: ConfiguredServer) -> list[str]:
    """Have the running server fetch its license updates, if they are on. Return the problems."""
    if not own.settings.license_updates:
        return []
    options = PoolOptions((own.settings.own_server_entry.api,), False, None)
    options.load_defaults_from_directory(own.config.parent)
    problems = []
    with suppress(ClientError), options.create_client() as client:  # It may run an older release.
        for vendor in client.license_updates().vendors:
            try:
                client.refresh_license_update(vendor.vendor)
            except LicenseError as error:
                source = vendor.url.rpartition("/")[0]
                problems.append(to_safe_line(f"The server gets no updates from {source}: {error}."))
    return problems
