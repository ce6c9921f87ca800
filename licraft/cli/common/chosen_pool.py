"""The pool that a command asks: its servers, and the access token.

Every `licraft exec` loads this, so it loads little itself.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress

TYPE_CHECKING = False  # As in `messages`.
if TYPE_CHECKING:
    import ssl
    from pathlib import Path

    from licraft.client import Client

DEFAULT_URL = "http://127.0.0.1:7700"
AUTHORITIES = ("ca.crt", "ca-both.crt")
_FEW = 10
_USUAL = re.compile(r"http://[a-z0-9.-]*[a-z0-9]:([1-9][0-9]{1,3}|[1-5][0-9]{4})")
"""A server as most sites write it, which needs no further look."""


class PoolOptions:
    """The pool that a command asks, and the form in which it prints the answer."""

    def __init__(
        self, urls: tuple[str, ...], as_json: bool, ca: Path | None, token: str | None = None
    ) -> None:
        self.urls = urls
        self.as_json = as_json
        self.ca = ca
        self.token = token
        self.verify: ssl.SSLContext | Path | None = ca

    def at(self, *urls: str) -> PoolOptions:
        """The same options for other servers."""
        other = PoolOptions(urls, self.as_json, self.ca, self.token)
        other.verify = self.verify
        return other

    def use_directory(self, directory: Path) -> None:
        """Default to the admin token and the certificate authorities in a pool's directory."""
        if self.token is None and (directory / "admin.token").exists():
            self.token = read_token(directory / "admin.token")
        for name in AUTHORITIES:
            with suppress(OSError):
                self.trust((directory / name).read_bytes())

    def trust(self, pem: bytes) -> None:
        """Trust a certificate authority besides those of the system, unless --ca was given."""
        import ssl

        if self.ca is not None:
            return
        if not isinstance(self.verify, ssl.SSLContext):
            self.verify = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            self.verify.load_default_certs()
        with suppress(ValueError, ssl.SSLError):
            self.verify.load_verify_locations(cadata=pem.decode("ascii", "ignore"))

    def client(self) -> Client:
        """A client of the pool; use it with `with`."""
        from licraft.client import Client

        return Client(self.urls, self.token, verify=self.verify)

    def print(self, answer: object, text: str) -> None:
        """Print the pool's answer as JSON if that was asked for, or else `text`."""
        import click

        from licraft.cli.common.output import print_json

        if self.as_json:
            print_json(answer)
        else:
            click.echo(text)


def urls_of(servers: tuple[str, ...]) -> tuple[str, ...]:
    """The servers that are named here or in LICRAFT_SERVERS, as URLs."""
    text = ",".join(servers) or os.environ.get("LICRAFT_SERVERS", "") or DEFAULT_URL
    parts = text.split(",")
    if all(map(_USUAL.fullmatch, parts)):
        return tuple(dict.fromkeys(parts))
    if len(parts) <= _FEW:
        from licraft.values import url

        with suppress(ValueError):
            return tuple(dict.fromkeys(str(url(part)) for part in parts))
    # The client knows other forms too, and explains a faulty address. To load it takes long.
    from licraft.client import server_urls

    return server_urls(text)


def token_of(file: Path | None) -> str | None:
    """The access token in a file or in LICRAFT_TOKEN; None if there is none."""
    if file is not None:
        return read_token(file)
    given = os.environ.get("LICRAFT_TOKEN", "").strip()
    if given.isascii() and given.isprintable():
        return given or None
    return _first(given, "LICRAFT_TOKEN")


def read_token(path: Path) -> str:
    """The first access token in a file, which is the newest; NotPossible if there is none."""
    from licraft.texts import read_text

    return _first(read_text(path), str(path))


def _first(text: str, name: str) -> str:
    from licraft.cli.common.failures import NotPossible
    from licraft.texts import tokens

    found = tokens(text, name)
    if not found:
        raise NotPossible(f"{name} is empty: expected an access token")
    return found[0]
