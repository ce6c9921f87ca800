"""The addresses of a pool's servers, and the order in which a client tries them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from licraft.client.clock import Clock
from licraft.client.transport import Verify
from licraft.errors import InvalidRequest
from licraft.offline.folder import has_seats
from licraft.values import MAX_URL_CHARS as MAX_URL_CHARS
from licraft.values import url
from licraft.wire import ServerEntry, ServerList

MAX_SERVERS = 16
MAX_VERSION = 2**63 - 1
MAX_FAILED = 4 * MAX_SERVERS
SUSPECT_S = 5.0
"""How long a server that did not help is tried after the others."""

_PORT_AT_HOST = re.compile(r"(\d{1,5})@(\[[0-9A-Fa-f:.]+(?:%[^\s\]@/]+)?\]|[^\s:@\[\]/]+)")
_NAME = re.compile(r"[!-~]{1,128}")


def server_url(text: str) -> str:
    """The normal form `scheme://host[:port]` of a server's URL; raises InvalidRequest."""
    try:
        return str(url(text))
    except ValueError as fault:
        raise InvalidRequest(f"server {text[:80]!r}: expected {fault}") from None


def server_urls(text: str) -> tuple[str, ...]:
    """The servers named by LICRAFT_SERVERS, as URLs; raises InvalidRequest.

    URLs or `host:port` separated by commas, or `port@host` separated by commas, colons or
    semicolons, as FlexNet's variables have it.
    """
    urls: list[str] = []
    for part in (part.strip() for part in re.split("[,;]", text)):
        if "@" in part and "://" not in part:
            urls.extend(_port_at_host(part))
        elif part:
            urls.append(server_url(part))
    return _bounded(urls)


def given_pool(
    urls: Iterable[str] | str | None, token: str | None
) -> tuple[tuple[str, ...], str | None]:
    """The servers and the access token that a program names; raises InvalidRequest.

    If it names no servers, LICRAFT_SERVERS and LICRAFT_TOKEN count. A machine that has offline
    seats needs none.
    """
    if urls is None:
        urls = os.environ.get("LICRAFT_SERVERS", "").strip()
        token = os.environ.get("LICRAFT_TOKEN") if token is None else token
        if not urls and not has_seats():
            raise InvalidRequest("no server named: give its URL, or set LICRAFT_SERVERS")
    return given_urls(urls) if urls or not has_seats() else (), token


def given_ca(urls: Iterable[str] | str | None, verify: Verify) -> Verify:
    """The CA certificates to use; like LICRAFT_TOKEN, LICRAFT_CA goes with LICRAFT_SERVERS."""
    if urls is None and verify is None:
        return os.environ.get("LICRAFT_CA") or None
    return verify


def given_urls(urls: Iterable[str] | str) -> tuple[str, ...]:
    """The normal forms of a program's server URLs, without repetitions; raises InvalidRequest.

    A text is read as LICRAFT_SERVERS is.
    """
    if isinstance(urls, str):
        return server_urls(urls)
    return _bounded([server_url(url) for url in urls])


def _bounded(urls: list[str]) -> tuple[str, ...]:
    unique = tuple(dict.fromkeys(urls))
    if not unique:
        raise InvalidRequest("no server named: give at least one URL like http://host:7700")
    if len(unique) > MAX_SERVERS:
        raise InvalidRequest(f"{len(unique)} servers named: at most {MAX_SERVERS} are possible")
    return unique


def _port_at_host(text: str) -> list[str]:
    """`7700@alpha:7701@beta` as URLs."""
    found = list(_PORT_AT_HOST.finditer(text))
    if ":".join(match.group(0) for match in found) != text:
        raise InvalidRequest(f"server {text[:80]!r}: expected http://host:port or port@host")
    return [server_url(f"http://{match.group(2)}:{match.group(1)}") for match in found]


class Listed(Struct, frozen=True):
    """The servers of one pool, as its own list has them; `named` has their URLs by name."""

    version: int = 0
    urls: tuple[str, ...] = ()
    named: dict[str, str] = {}
    drained: frozenset[str | None] = frozenset()


class Routes:
    """The servers that a client knows, and which of them did not help lately.

    The first to try is the server that has the checkout, or else the one that answered last: its
    connection is open, and clients stay spread over the pool. Then comes the pool's own list,
    then the URLs that the program gave.

    A program may name servers of several pools. A checkout stays with the pool that granted it.

    A server that did not answer, or could not help, is tried last for a while, so that its
    timeout is not waited for in every round. If this is so of all servers, the one that failed
    first comes first, and each has its turn.
    """

    def __init__(self, given: Sequence[str]) -> None:
        self.given = given_urls(given) if given else ()
        self._newest = Listed()
        self._pools: dict[str, Listed] = {}  # by the URL of each server
        self._preferred: str | None = None
        self._failed_at: dict[str, float] = {}
        self._secure_only = all(url.startswith("https://") for url in self.given)

    @property
    def version(self) -> int:
        """The version of the newest list; 0 if none is known."""
        return self._newest.version

    @property
    def listed(self) -> tuple[str, ...]:
        """The servers in the newest list."""
        return self._newest.urls

    def pool(self, url: str | None) -> Listed:
        """The servers of the pool that the server at `url` is of; the newest list if unknown."""
        return self._newest if url is None else self._pools.get(url, self._newest)

    def are_one_pool(self, url: str, home: str) -> bool:
        """Whether the server at `url` is known to be of the pool that the one at `home` is of."""
        return url in (home, *self.pool(home).urls)

    def drains(self, url: str) -> bool:
        """Whether an administrator drains the server at `url`."""
        return url in self.pool(url).drained

    def adopt(self, servers: ServerList | None, teller: str) -> bool:
        """Take the list that the server at `teller` has sent; return whether it is the newest now.

        Entries that are not server URLs are left out. If the program gave HTTPS URLs only,
        entries with plain HTTP are left out too: the access token must not be sent unencrypted.
        """
        if servers is None or not self._known(teller) < servers.version <= MAX_VERSION:
            return False
        if len(servers.list) > MAX_SERVERS:
            return False
        named = {entry.name: self._checked(entry) for entry in servers.list}
        usable = {name: url for name, url in named.items() if url is not None}
        if not usable:
            return False
        drained = frozenset(usable.get(e.name) for e in servers.list if e.state == "draining")
        urls = tuple(dict.fromkeys(usable.values()))
        listed = Listed(servers.version, urls, usable, drained)
        for server in (teller, *urls):
            if self._known(server) < listed.version:
                self._pools.pop(server, None)
                self._pools[server] = listed
        while len(self._pools) > MAX_FAILED:
            del self._pools[next(iter(self._pools))]
        if listed.version <= self._newest.version:
            return False
        self._newest = listed
        if self._preferred not in (*self.listed, *self.given):
            self._preferred = None
        return True

    def _known(self, url: str) -> int:
        """The version of the newest list that the server at `url` has sent or is in."""
        return self._pools[url].version if url in self._pools else 0

    def _checked(self, entry: ServerEntry) -> str | None:
        try:
            url = server_url(entry.url)
        except InvalidRequest:
            return None
        if not _NAME.fullmatch(entry.name) or (self._secure_only and url.startswith("http://")):
            return None
        return url

    def prefer(self, url: str) -> None:
        """Ask `url` first next time: it has served a request."""
        self._preferred = url
        self.answered(url)

    def answered(self, url: str) -> None:
        """Take note that `url` gave a useful answer."""
        self._failed_at.pop(url, None)

    def failed(self, url: str, now: float) -> None:
        """Take note that `url` did not answer at `now`, or could not help."""
        self._failed_at.pop(url, None)
        self._failed_at[url] = now
        if len(self._failed_at) > MAX_FAILED:
            del self._failed_at[next(iter(self._failed_at))]

    def order(
        self,
        now: float,
        home: str | None = None,
        *,
        trust_home: bool = False,
        suspect_s: float = SUSPECT_S,
    ) -> tuple[str, ...]:
        """Every known server once, in the order in which to try them at `now`.

        `home`, the server that has the checkout, comes first. With `trust_home` it does so even
        if it failed lately: a checkout must not move because another request failed there.
        """
        first = home or self._preferred
        own = self.pool(home).urls
        known = dict.fromkeys([*([first] if first else []), *own, *self.listed, *self.given])
        trusted = home if trust_home else None

        def rank(url: str) -> tuple[bool, bool, float]:
            at = self._failed_at.get(url)
            suspected = at is not None and now < at + suspect_s
            return url != trusted, suspected, at if at is not None and suspected else 0.0

        return tuple(sorted(known, key=rank))

    def walk(
        self,
        clock: Clock,
        home: str | None = None,
        *,
        trust_home: bool = False,
        suspect_s: float = SUSPECT_S,
        but: Iterable[str] = (),
    ) -> Iterator[str]:
        """Yield one server after another, each once, in the order that holds at that moment.

        A refusal may bring a newer list of servers: its new ones are tried as well. The servers in
        `but` are left out.
        """
        tried = set(but)
        while len(tried) < 2 * MAX_SERVERS:
            order = self.order(clock(), home, trust_home=trust_home, suspect_s=suspect_s)
            url = next((url for url in order if url not in tried), None)
            if url is None:
                return
            tried.add(url)
            yield url
