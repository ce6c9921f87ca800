"""The server URLs, access token and trusted CAs with which a command reaches a pool.

Every `licraft exec` imports this module, so its own imports are kept to a minimum.
"""

import os
import re
import sys
from contextlib import suppress
from functools import cached_property, partial

from licraft.util.conventions import DEFAULT_API_PORT
from licraft.util.conventions import DEFAULT_URL as DEFAULT_URL

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable
    from pathlib import Path
    from typing import Any

    from licraft.cli.common.connection.pool_choice import KnownPool, PoolFinder
    from licraft.client import Client
    from licraft.client.network.configured_pools import ConfiguredPools
    from licraft.schema.pool import PoolView

CA_FILE_NAMES = ("ca.crt", "ca-both.crt")
DEPLOYED_CONFIG = "/etc/licraft/server.yaml"
_MAX_FAST_PARSED_URLS = 10
_CANONICAL_URL = re.compile(r"http://[a-z0-9.-]*[a-z0-9]:([1-9][0-9]{1,3}|[1-5][0-9]{4})")
"""The most common form of a server URL, which needs no further parsing or validation."""


class PoolOptions:
    """The connection settings for a pool and the output format.

    What the command line and the environment give wins, and a connection file or pool directory
    supplies the rest. That is looked up on first use, since some commands rarely need a pool.
    """

    def __init__(
        self, urls: tuple[str, ...] | str, as_json: bool, ca: Path | None, token: str | None = None
    ) -> None:
        self._addresses = urls if isinstance(urls, str) else ""
        """The servers as the user has written them, in the format of LICRAFT_SERVERS."""
        self.given_urls = _parse_server_urls(urls) if isinstance(urls, str) else urls
        self.given_token = token
        self.as_json = as_json
        self.ca = ca
        self.source: str | None = None
        """The connection file, pool directory or pool that an option names."""
        self.directory: Path | None = None
        """The pool directory that the command works on."""
        self.features: tuple[str, ...] = ()
        """Of several installed pools, the command prefers one with any of these features."""
        self.takes_seats = False
        self._added_cas: list[str] = []

    @cached_property
    def known(self) -> KnownPool | None:
        """The connection file or pool directory in use, if any."""
        may_exist = self.source or self.directory or _may_have_connections()
        return self.create_finder().find() if may_exist else None

    def create_finder(self) -> PoolFinder:
        """Create the search for this command's connection."""
        from licraft.cli.common.connection.pool_choice import PoolFinder

        return PoolFinder(
            self.given_urls,
            self.given_token,
            self.source,
            self.directory,
            self.features,
            self.takes_seats,
            self.as_json,
            lambda known: self.for_pool(known).create_client(),
            DEPLOYED_CONFIG,
            DEFAULT_URL,
        )

    @cached_property
    def urls(self) -> tuple[str, ...]:
        """The servers to try, in order."""
        if self.known is None:
            return self.given_urls or self._list_default_urls()
        from licraft.offline.saved_servers import list_server_urls, match_server_urls

        if self.given_urls:
            return match_server_urls(self.known.connection, self.given_urls) or self.given_urls
        return list_server_urls(self.known.connection)

    def _list_default_urls(self) -> tuple[str, ...]:
        """Return the default URL, and if a demo runs there, those of its other servers.

        A demo needs no access token, so a command that has one never sends it to further ports.
        """
        from licraft.util.portable.demo_ports import is_demo_port

        urls: list[str] = []
        while not self.given_token and is_demo_port(port := DEFAULT_API_PORT + len(urls)):
            urls.append(f"http://127.0.0.1:{port}")
        return tuple(urls) or (DEFAULT_URL,)

    @cached_property
    def is_token_unverified(self) -> bool:
        """Whether the token may be another pool's, or may go to an HTTPS port in clear text."""
        if self._addresses not in ("", ",".join(self.given_urls)) and self._unchecked_token:
            from licraft.offline.saved_servers import match_server_urls
            from licraft.util.value_parsing import is_scheme_omitted

            is_listed = self.known and match_server_urls(self.known.connection, self.given_urls)
            return not is_listed and is_scheme_omitted(self._addresses)
        is_named = self.given_urls or self.source or self.directory
        if not self.given_token or is_named or os.environ.get("LICRAFT_CONNECTION"):
            return False
        return self.known is not None and self.known.connection.token != self.given_token

    @property
    def token(self) -> str | None:
        """The access token, if there is one. Raises ClientError if it cannot be verified."""
        if self.is_token_unverified:
            with self.create_client() as client:
                client.pool()
            self.is_token_unverified = False
        return self._unchecked_token

    @property
    def _unchecked_token(self) -> str | None:
        return self.given_token or (self.known and self.known.connection.token) or None

    @property
    def connection(self) -> ConfiguredPools:
        """The argument `connection` for a client that uses `urls`."""
        from licraft.client.network.configured_pools import ConfiguredPools

        return ConfiguredPools(self.urls, self._unchecked_token, (), (), self.is_token_unverified)

    @property
    def pool_cas(self) -> list[str]:
        """The PEM certificates that are trusted beside the system's, unless --ca was given."""
        own = self.known.connection.ca if self.known else ""
        return [*self._added_cas, *filter(None, [own])]

    @cached_property
    def verify(self) -> ssl.SSLContext | Path | None:
        """The argument `verify` for a client."""
        if self.ca is not None or not self.pool_cas:
            return self.ca
        import ssl

        from licraft.util.outgoing_tls import create_outgoing_context

        context = create_outgoing_context(system_cas=True)
        for pem in self.pool_cas:
            with suppress(ValueError, TypeError, ssl.SSLError):
                context.load_verify_locations(cadata=pem)
        return context

    def with_urls(self, *urls: str) -> PoolOptions:
        """Return a copy of these options with other URLs of the same pool."""
        other = PoolOptions(urls, self.as_json, self.ca, self._unchecked_token)
        other.is_token_unverified = self.is_token_unverified
        other.urls = urls
        other.known = self.known
        other.verify = self.verify
        return other

    def for_urls(self, *urls: str) -> PoolOptions:
        """Return options for URLs that may be another pool's, which gets no installed token."""
        other = PoolOptions(urls, self.as_json, self.ca, self.given_token)
        other.source = self.source
        return other

    def for_pool(self, known: KnownPool) -> PoolOptions:
        """Return options that use this connection."""
        other = self.for_urls()
        other.known = known
        return other

    def list_pools(self) -> list[PoolOptions]:
        """Return options for each installed pool, or these options if they name a pool."""
        from licraft.cli.common.connection.pool_choice import list_distinct_pools

        known = [] if self.given_urls or self.source else self.create_finder().list_candidates()
        return [self.for_pool(each) for each in list_distinct_pools(known)] or [self]

    def for_server(self, view: PoolView, name: str) -> PoolOptions:
        """Return options that reach only the server `name` of the pool that `view` describes.

        If the pool has a public URL, the server's own may be unreachable, so requests are relayed.
        """
        from licraft.util.value_parsing import relay_url

        if view.public_url:
            return self.with_urls(*(relay_url(url, name) for url in self.urls))
        return self.with_urls(*(server.url for server in view.servers if server.name == name))

    def pinned_to_one_server(self, view: PoolView) -> PoolOptions:
        """Return options whose requests keep going to the server that sent `view`."""
        is_balanced = any(_is_load_balancer(url, view) for url in self.urls)
        return self.for_server(view, view.server) if is_balanced else self

    def with_one_url_per_server(self, view: PoolView) -> PoolOptions:
        """Return options in which a load balancer's URL is replaced by one for each server."""
        from licraft.util.value_parsing import relay_url

        names = dict.fromkeys([view.server, *(s.name for s in view.servers if s.heard)])
        urls: list[str] = []
        for url in self.urls:
            is_balanced = _is_load_balancer(url, view)
            urls += [relay_url(url, name) for name in names] if is_balanced else [url]
        return self.with_urls(*urls)

    def load_defaults_from_directory(self, directory: Path) -> None:
        """Use the servers, admin token and CA certificates in a pool directory as defaults.

        Values given on the command line take precedence.
        """
        if self.source:
            return
        self.directory = directory
        if self.given_token is None and (directory / "admin.token").exists():
            self.given_token = read_token(directory / "admin.token")
            self.is_token_unverified = bool(self.given_urls)
        for name in CA_FILE_NAMES:
            with suppress(OSError):
                self.trust_ca((directory / name).read_bytes())

    def trust_ca(self, pem: bytes) -> None:
        """Trust a CA certificate in addition to the system's, unless --ca was given."""
        self._added_cas.append(pem.decode("ascii", "ignore"))
        vars(self).pop("verify", None)

    def create_client(self, **timeouts: Any) -> Client:
        """Create a client for the pool. Use the client as a context manager."""
        from licraft.client import Client
        from licraft.client.network.configured_pools import ConfiguredPools
        from licraft.offline.connection_file import LoadedConnection

        connect: Callable[..., Client] = partial(Client, **timeouts)
        known = self.known
        if self.is_token_unverified and (self.given_urls or known is None):
            return connect(verify=self.verify, connection=self.connection)
        if known is not None and self.is_token_unverified:
            file = LoadedConnection(str(known.source), known.connection, known.check_owner)
            pools = ConfiguredPools((), self.given_token, (file,), is_token_unverified=True)
            return connect(verify=self.ca, connection=pools)
        if self.given_urls or known is None or not known.source.is_file():
            return connect(self.urls, self.token, verify=self.verify)
        # With the path, the client names the file in errors, and follows its replacement.
        verify = self.verify if self.source or self._added_cas else self.ca
        if known.check_owner:  # The client would trust any file at a path that is passed to it.
            file = LoadedConnection(str(known.source), known.connection, check_owner=True)
            return connect(verify=verify, connection=ConfiguredPools((), self.given_token, (file,)))
        return connect(None, self.given_token, verify=verify, connection=known.source)

    def create_client_for_all_pools(self) -> Client:
        """Create a client that finds a booking or an offline seat in any installed pool."""
        from licraft.client import Client

        self.takes_seats = True
        known = [each.known for each in self.list_pools() if each.known]
        if sum(not each.connection.admin for each in known) < 2:
            self.takes_seats = False
            return self.create_client()
        return Client(None, self.given_token, verify=self.ca)

    def print_result(self, response: object, text: str) -> None:
        """Print `response` as JSON if --json was given; otherwise print `text`."""
        import click

        from licraft.cli.common.terminal.output import print_json

        if self.as_json:
            print_json(response)
        else:
            click.echo(text)


def _may_have_connections() -> bool:
    """Rule out installed connections on Linux, without the imports that reading them takes."""
    user = os.environ.get("XDG_CONFIG_HOME", "")
    user = user if os.path.isabs(user) else os.path.expanduser("~/.config")
    places = ("/etc/licraft/licenses", f"{user}/licraft")
    return (
        sys.platform != "linux"
        or "LICRAFT_CONNECTION" in os.environ
        or any(map(os.path.exists, places))
        or os.access(DEPLOYED_CONFIG, os.R_OK)
    )


def _is_load_balancer(url: str, view: PoolView) -> bool:
    """Return whether `url` may reach any server of a pool that has a public URL."""
    return bool(view.public_url) and [server.url for server in view.servers].count(url) != 1


def _parse_server_urls(text: str) -> tuple[str, ...]:
    if not text:
        return ()
    parts = text.split(",")
    if all(map(_CANONICAL_URL.fullmatch, parts)):
        return tuple(dict.fromkeys(parts))
    if len(parts) <= _MAX_FAST_PARSED_URLS:
        from licraft.util.value_parsing import parse_pool_url

        with suppress(ValueError):
            return tuple(dict.fromkeys(str(parse_pool_url(part)) for part in parts))
    # The client accepts more address forms and explains invalid ones, but it is slow to import.
    from licraft.client import server_urls

    return server_urls(text)


def resolve_token(file: Path | None) -> str | None:
    """Return the access token from `file`, or else from LICRAFT_TOKEN; None if neither is set."""
    if file is not None:
        return read_token(file)
    given = os.environ.get("LICRAFT_TOKEN", "").strip()
    if given.isascii() and given.isprintable():
        return given or None
    return _parse_first_token(given, "LICRAFT_TOKEN")


def read_token(path: Path) -> str:
    """Return the first access token in a token file, which lists the newest token first.

    Raise CommandError if the file contains no token.
    """
    from licraft.errors import TextError
    from licraft.util.file_kinds import FileKind, explain_wrong_file
    from licraft.util.text_input import read_text

    # Otherwise a line of another file, such as a private key, would be sent to the servers.
    if reason := explain_wrong_file(path, FileKind.TOKEN):
        raise TextError(reason, str(path))
    text = read_text(path)
    if text.startswith("{"):  # The output of `licraft admin add --json`
        from licraft.util.delivered_text import unwrap_json

        text = unwrap_json(text, "token")
    return _parse_first_token(text, str(path))


def _parse_first_token(text: str, name: str) -> str:
    from licraft.cli.common.terminal.errors import CommandError
    from licraft.util.text_input import parse_access_tokens

    found = parse_access_tokens(text, name)
    if not found:
        raise CommandError(f"{name} is empty: expected an access token")
    return found[0]
