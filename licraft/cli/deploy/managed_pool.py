"""Requests to the individual servers that are configured in a pool directory.

The requests use the access tokens in that directory.
"""

import os
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any

import click
import msgspec

from licraft.cli.common.connection.plain_http import PlainHttp
from licraft.cli.common.parameters.options import (
    find_pool_directory,
)
from licraft.client.network.faults import describe_connection_error
from licraft.config.settings import MAX_SERVERS
from licraft.errors import PoolUnavailable, TextError
from licraft.provisioning.certificate_renewal import CA_FILE, COMBINED_CA_FILE
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.schema.credentials import Credentials
from licraft.schema.pool import PoolView
from licraft.system.server_process_names import parse_machine_name
from licraft.util.outgoing_tls import create_outgoing_context
from licraft.util.text_input import read_pem

_RESPONSE_TIMEOUT_S = 5.0
_MAX_BYTES = 64 * 1024 * 1024
_SHARED_PORT_ATTEMPTS = 60
"""Server processes on one machine share a port, so reaching a specific one takes repeated
attempts.
"""


def pool_directory_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the --dir and --ca options, which `ManagedPool` needs, to a click command."""
    command = click.option(
        "--ca",
        type=click.Path(path_type=Path, exists=True, dir_okay=False),
        envvar="LICRAFT_CA",
        show_envvar=True,
        help="Additional CA certificates (PEM) to verify https servers with.",
    )(command)
    return click.option(
        "--dir",
        "directory",
        type=click.Path(path_type=Path, file_okay=False),
        default=find_pool_directory,
        help="The pool directory; default: the current or the connected one.",
    )(command)


class ManagedPool:
    """The servers configured in a pool directory, with a snapshot of the running pool's state."""

    def __init__(self, directory: Path, ca: Path | None) -> None:
        """Read the pool directory and query its servers.

        Raise SettingsError if the files are invalid.
        """
        self.directory = directory
        self._ca = ca
        found = read_servers(directory)
        self._first_server = found[0]
        self._tls_context: ssl.SSLContext | None = None
        self._working_urls: dict[str, str] = {}
        """By server: the URL at which it last responded, its own or one below the public URL."""
        with ThreadPoolExecutor(MAX_SERVERS) as threads:
            views = [
                view for view in threads.map(self.fetch_pool_status, found) if view is not None
            ]
        self.states = {parse_machine_name(view.server): view.state for view in views}
        """The state of each server that responded, by name."""
        self.view = max(views, key=lambda v: (bool(v.leader), v.applied_index), default=None)
        members = {s.name for s in self.view.servers} if self.view else set()
        self.servers = [server for server in found if server.name in members or not members]
        self.non_members = [server for server in found if server not in self.servers]
        """The servers that are configured in the directory but are not members of the pool."""
        self.unconfigured = sorted(
            {*map(parse_machine_name, members)} - {parse_machine_name(s.name) for s in found}
        )
        """The names of pool members that have no configuration file in the directory."""

    def reload_ca_certificates(self) -> None:
        """Discard the cached TLS context, so that later requests use the current CA files."""
        self._tls_context = None

    def fetch_pool_status(self, server: ConfiguredServer) -> PoolView | None:
        """Fetch the pool's status from `server`.

        Return None if no member of this pool responds at that address.
        """
        with suppress(PoolUnavailable):
            view = self._get_from_server(
                server.name, server.settings.own_server_entry.api, "/v1/pool", PoolView
            )
            if view.pool == server.settings.pool:
                return view
        return None

    def process_urls(self, server: ConfiguredServer) -> dict[str, str]:
        """Return the URLs of `server` and of the other processes on its machine, by name."""
        others = self.view.servers if self.view else []
        further = {
            s.name: s.url for s in others if parse_machine_name(s.name) == server.name != s.name
        }
        return {server.name: server.settings.own_server_entry.api, **further}

    def fetch_credential_fingerprints(self, name: str, url: str) -> Credentials:
        """Fetch the fingerprints of the tokens and certificates that server `name` is using.

        Raise PoolUnavailable if it cannot be reached.
        """
        for _ in range(_SHARED_PORT_ATTEMPTS):
            found = self._get_from_server(name, url, "/v1/credentials", Credentials)
            if found.server == name:
                return found
        raise PoolUnavailable(f"{url}: a different server is responding at this address")

    def _get_from_server[T](self, name: str, own_url: str, path: str, kind: type[T]) -> T:
        """Send a GET request to a server at its own URL, or else through the pool's public URL."""
        urls = self._first_server.settings.list_urls_of(name, own_url)
        reasons = []
        for url in sorted(urls, key=lambda url: url != self._working_urls.get(name)):
            try:
                found = self._get_with_any_token(url, path, kind)
            except PoolUnavailable as error:
                reasons.append(str(error))
                continue
            self._working_urls[name] = url
            return found
        raise PoolUnavailable("; ".join(reasons))

    def _get_with_any_token[T](self, url: str, path: str, kind: type[T]) -> T:
        """Send a GET request for `path`, trying each admin token until the server accepts one.

        An older token may be needed, because the newest may not have been deployed to the server
        yet. LICRAFT_TOKEN may be another pool's, so it is sent only if the directory has no token.
        """
        given = os.environ.get("LICRAFT_TOKEN", "").split()[:1]
        tokens = self._first_server.read_tokens("admin") or [*filter(str.isascii, given)] or [""]
        try:
            for token in dict.fromkeys(tokens):
                status, body = self._send_get(url, path, token)
                if status == 200:
                    return msgspec.json.decode(body, type=kind)
        except (OSError, HTTPException, msgspec.MsgspecError) as error:
            raise PoolUnavailable(
                f"{url}: {describe_connection_error(error) or 'no response'}"
            ) from error
        refused = "the server rejected the admin token" if status in (401, 403) else ""
        raise PoolUnavailable(f"{url}: {refused or f'HTTP status {status}'}")

    def _send_get(self, url: str, path: str, token: str) -> tuple[int, bytes]:
        http = PlainHttp(self.tls_context, _RESPONSE_TIMEOUT_S, _RESPONSE_TIMEOUT_S)
        with http.open("GET", url, path, token) as response:
            return response.status, response.read(_MAX_BYTES)

    def tls_context(self) -> ssl.SSLContext:
        """Return a TLS context that trusts the system's CAs, the pool directory's CAs and
        `--ca`.
        """
        if self._tls_context is None:
            context = create_outgoing_context(system_cas=True)
            for path in filter(
                None, (self.directory / CA_FILE, self.directory / COMBINED_CA_FILE, self._ca)
            ):
                with suppress(TextError, ValueError, ssl.SSLError):
                    context.load_verify_locations(cadata=read_pem(path))
            self._tls_context = context
        return self._tls_context
