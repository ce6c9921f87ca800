"""The server URLs, access token and trusted CAs with which a command reaches a pool.

Every `licraft exec` imports this module, so its own imports are kept to a minimum.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    import ssl
    from pathlib import Path

    from licraft.client import Client
    from licraft.schema.pool import PoolView

DEFAULT_URL = "http://127.0.0.1:7700"
CA_FILE_NAMES = ("ca.crt", "ca-both.crt")
_MAX_FAST_PARSED_URLS = 10
_CANONICAL_URL = re.compile(r"http://[a-z0-9.-]*[a-z0-9]:([1-9][0-9]{1,3}|[1-5][0-9]{4})")
"""The most common form of a server URL, which needs no further parsing or validation."""


class PoolOptions:
    """The connection settings for a pool and the output format, as given on the command line."""

    def __init__(
        self, urls: tuple[str, ...], as_json: bool, ca: Path | None, token: str | None = None
    ) -> None:
        self.urls = urls
        self.as_json = as_json
        self.ca = ca
        self.token = token
        self.verify: ssl.SSLContext | Path | None = ca

    def with_urls(self, *urls: str) -> PoolOptions:
        """Return a copy of these options with different server URLs."""
        other = PoolOptions(urls, self.as_json, self.ca, self.token)
        other.verify = self.verify
        return other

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
        """Use the admin token and CA certificates in a pool directory as defaults.

        Values given on the command line take precedence.
        """
        if self.token is None and (directory / "admin.token").exists():
            self.token = read_token(directory / "admin.token")
        for name in CA_FILE_NAMES:
            with suppress(OSError):
                self.trust_ca((directory / name).read_bytes())

    def trust_ca(self, pem: bytes) -> None:
        """Trust a CA certificate in addition to the system's, unless --ca was given."""
        import ssl

        from licraft.util.outgoing_tls import create_outgoing_context

        if self.ca is not None:
            return
        if not isinstance(self.verify, ssl.SSLContext):
            self.verify = create_outgoing_context(system_cas=True)
        with suppress(ValueError, ssl.SSLError):
            self.verify.load_verify_locations(cadata=pem.decode("ascii", "ignore"))

    def create_client(self) -> Client:
        """Create a client for the pool. Use the client as a context manager."""
        from licraft.client import Client

        return Client(self.urls, self.token, verify=self.verify)

    def print_result(self, response: object, text: str) -> None:
        """Print `response` as JSON if --json was given; otherwise print `text`."""
        import click

        from licraft.cli.common.terminal.output import print_json

        if self.as_json:
            print_json(response)
        else:
            click.echo(text)


def _is_load_balancer(url: str, view: PoolView) -> bool:
    """Return whether `url` may reach any server of a pool that has a public URL."""
    return bool(view.public_url) and [server.url for server in view.servers].count(url) != 1


def resolve_server_urls(servers: tuple[str, ...]) -> tuple[str, ...]:
    """Return the URLs of `servers`, or else of LICRAFT_SERVERS, or else the default URL."""
    text = ",".join(servers) or os.environ.get("LICRAFT_SERVERS", "") or DEFAULT_URL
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
    from licraft.util.text_input import read_text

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
