"""The addresses of a pool's servers, and the order in which a client tries them.

A URL is *direct* if the pool's server list names it for exactly one server. Any other URL may be a
load balancer, where consecutive requests reach different servers.
"""

from __future__ import annotations

import math
import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import takewhile

from msgspec import Struct

from licraft.client.clock import Clock
from licraft.client.network.transport import Verify
from licraft.errors import InvalidRequest
from licraft.offline.connection_file import describe_installation
from licraft.offline.license_files import license_directories
from licraft.schema.servers import ServerEntry, ServerList
from licraft.util.value_parsing import parse_pool_url

MAX_SERVERS = 16
MAX_VERSION = 2**63 - 1
MAX_FAILED = 4 * MAX_SERVERS
MAX_REPEATS = 7
"""How often a failed request is repeated at a possible load balancer.

Other clients' requests make round robin look random. If one of three servers fails, eight requests
all reach it in one of 6,561 cases.
"""
SUSPECT_S = 5.0
"""How long a server that failed stays at the end of the failover order."""
RETURN_S = 60.0
"""When a server that failed comes first again, if it may be in an earlier pool of the list."""

_RELOAD_S = 1.0

_PORT_AT_HOST = re.compile(r"(\d{1,5})@(\[[0-9A-Fa-f:.]+(?:%[^\s\]@/]+)?\]|[^\s:@\[\]/]+)")
_SERVER_NAME_PATTERN = re.compile(r"[!-~]{1,128}")


def normalize_server_url(text: str) -> str:
    """Normalize a server URL to `scheme://host[:port][/prefix]`.

    Raises InvalidRequest if the URL is malformed.
    """
    try:
        return str(parse_pool_url(text))
    except ValueError as error:
        raise InvalidRequest(f"server {text[:80]!r}: expected {error}") from None


def server_urls(text: str) -> tuple[str, ...]:
    """Parse a server list in the format of LICRAFT_SERVERS into URLs. Raises InvalidRequest.

    The list contains URLs or `host:port` entries separated by commas. It may also use the FlexNet
    syntax: `port@host` entries separated by commas, colons or semicolons.
    """
    urls: list[str] = []
    for part in (part.strip() for part in re.split("[,;]", text)):
        if "@" in part and "://" not in part:
            urls.extend(_parse_flexnet_servers(part))
        elif part:
            urls.append(normalize_server_url(part))
    return _deduplicate_urls_and_check_count(urls)


def describe_setup(*, has_vendor_key: bool) -> str:
    """Return the advice for the user of a client that has no servers."""
    text = describe_installation(license_directories()[0])
    if os.environ.get("LICRAFT_LICENSE") and not has_vendor_key:
        text += ". LICRAFT_LICENSE is used only by a program that passes `vendor_key`"
    return text


def resolve_ca(verify: Verify) -> Verify:
    """Return the CA certificates to trust: `verify`, or else the file that LICRAFT_CA names."""
    return (os.environ.get("LICRAFT_CA") or None) if verify is None else verify


def normalize_server_urls(urls: Iterable[str] | str) -> tuple[str, ...]:
    """Normalize and deduplicate the application's server URLs. Raises InvalidRequest.

    A single string is parsed in the format of LICRAFT_SERVERS.
    """
    if isinstance(urls, str):
        return server_urls(urls)
    return _deduplicate_urls_and_check_count([normalize_server_url(url) for url in urls])


def _deduplicate_urls_and_check_count(urls: list[str]) -> tuple[str, ...]:
    unique = tuple(dict.fromkeys(urls))
    if not unique:
        raise InvalidRequest("no server specified: pass at least one URL, such as http://host:7700")
    if len(unique) > MAX_SERVERS:
        raise InvalidRequest(f"{len(unique)} servers specified: the maximum is {MAX_SERVERS}")
    return unique


def _parse_flexnet_servers(text: str) -> list[str]:
    """Convert a FlexNet-style list such as `7700@alpha:7701@beta` to URLs."""
    found = list(_PORT_AT_HOST.finditer(text))
    if ":".join(match.group(0) for match in found) != text:
        raise InvalidRequest(f"server {text[:80]!r}: expected http://host:port or port@host")
    return [normalize_server_url(f"http://{match.group(2)}:{match.group(1)}") for match in found]


class KnownServerList(Struct, frozen=True):
    """A pool's list of its own servers, as received and validated by the client.

    `named` maps server names to URLs. `direct` holds the URLs that belong to only one server, and
    `down` the names of the servers that the pool has marked as down.
    """

    version: int = 0
    urls: tuple[str, ...] = ()
    named: dict[str, str] = {}
    direct: frozenset[str] = frozenset()
    down: frozenset[str] = frozenset()


class ServerSelector:
    """The servers that a client knows, their recent failures, and the order to try them in.

    The first choice is the server that owns the checkout, or else the last server that responded:
    its connection is already open, and clients stay spread across the pool. Next comes the pool's
    own server list, and then the URLs that the application configured.

    An application may configure servers of several pools. A checkout stays with the pool that
    granted it. Once some servers are known to be a site's, new requests start there. Otherwise,
    they return from a later pool to an earlier one after `RETURN_S`.

    A server that failed is tried last for a while, so that its timeout does not delay every round.
    If all servers have failed, the oldest failure comes first, so that each server gets tried.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self.configured_urls = normalize_server_urls(urls) if urls else ()
        self.on_new_list: Callable[[tuple[str, ...]], None] | None = None
        self.reload_urls: Callable[[], tuple[str, ...]] | None = None
        """Returns new URLs for `configured_urls`, if there are any, before a failover."""
        self._reload_due_s = -math.inf
        self._newest_list = KnownServerList()
        self._list_by_url: dict[str, KnownServerList] = {}  # by the URL of each server
        self._preferred: str | None = None
        self._failed_at: dict[str, float] = {}
        self._return_at: dict[str, float] = {}  # for the configured URLs that have ever failed
        self._site_urls: set[str] = set()
        self._secure_only = all(url.startswith("https://") for url in self.configured_urls)

    @property
    def server_list_version(self) -> int:
        """The version of the newest server list, or 0 if none has been received."""
        return self._newest_list.version

    @property
    def listed_urls(self) -> tuple[str, ...]:
        """The URLs in the newest list of its servers that the pool has sent."""
        return self._newest_list.urls

    def server_list_for(self, url: str | None) -> KnownServerList:
        """Return the list of servers in the same pool as the server at `url`.

        If the client does not know which pool that is, return the newest list that it has from any
        pool.
        """
        return self._newest_list if url is None else self._list_by_url.get(url, self._newest_list)

    def is_same_pool(self, url: str, owner_url: str) -> bool:
        """Return whether `url` and `owner_url` are known to belong to the same pool."""
        return url in (owner_url, *self.server_list_for(owner_url).urls)

    def may_list_other_pool(self, url: str) -> bool:
        """Return whether a configured server may be in another pool than the one at `url`."""
        own = self._list_by_url.get(url, KnownServerList()).urls
        listed = self.configured_urls
        return len(listed) > 1 and any(each != url and each not in own for each in listed)

    def mark_site(self, url: str) -> None:
        """Record that the server at `url`, and thus its whole pool, is a site."""
        self._site_urls &= {*self._list_by_url, *self.configured_urls}
        self._site_urls |= {url, *self._list_by_url.get(url, KnownServerList()).urls}

    @property
    def site_urls(self) -> frozenset[str]:
        """The URLs that are known to be a site's."""
        return frozenset(self._site_urls)

    @property
    def may_list_parent(self) -> bool:
        """Whether the application has configured a site, and also servers that may not be in it."""
        return bool(self._site_urls) and not self._site_urls.issuperset(self.configured_urls)

    def has_server_list(self, url: str) -> bool:
        """Return whether a server list has come from `url`, or includes it."""
        return url in self._list_by_url

    def is_direct(self, url: str) -> bool:
        """Return whether all requests to `url` are known to reach the same server."""
        return url in self._list_by_url and url in self._list_by_url[url].direct

    def is_indirect(self, url: str) -> bool:
        """Return whether the server list from `url` is known, and does not show it to be direct."""
        return url in self._list_by_url and not self.is_direct(url)

    def update_server_list(self, servers: ServerList | None, sender: str) -> bool:
        """Store the server list received from `sender`, and return whether it is the newest.

        Entries with invalid URLs are ignored. If the application configured only HTTPS URLs, plain
        HTTP entries are ignored too, so that the access token is never sent unencrypted.
        """
        if servers is None or not self._known_list_version(sender) < servers.version <= MAX_VERSION:
            return False
        if len(servers.list) > MAX_SERVERS:
            return False
        named = {entry.name: self._validate_server_entry(entry) for entry in servers.list}
        usable = {name: url for name, url in named.items() if url is not None}
        if not usable:
            return False
        counts = Counter(usable.values())
        urls = tuple(counts)
        direct = frozenset(url for url in counts if counts[url] == 1)
        down = frozenset(e.name for e in servers.list if e.state == "down" and e.name in usable)
        listed = KnownServerList(servers.version, urls, usable, direct, down)
        for server in (sender, *urls):
            if self._known_list_version(server) < listed.version:
                self._list_by_url.pop(server, None)
                self._list_by_url[server] = listed
        while len(self._list_by_url) > MAX_FAILED:
            del self._list_by_url[next(iter(self._list_by_url))]
        if not self._site_urls.isdisjoint((sender, *urls)):
            self.mark_site(sender)
        if listed.version <= self._newest_list.version:
            return False
        if self.on_new_list is not None and urls != self._newest_list.urls:
            self.on_new_list(urls)
        self._newest_list = listed
        if self._preferred not in (*self.listed_urls, *self.configured_urls):
            self._preferred = None
        return True

    def _known_list_version(self, url: str) -> int:
        """Return the version of the newest server list that came from, or includes, `url`."""
        return self._list_by_url[url].version if url in self._list_by_url else 0

    def _validate_server_entry(self, entry: ServerEntry) -> str | None:
        try:
            url = normalize_server_url(entry.url)
        except InvalidRequest:
            return None
        if not _SERVER_NAME_PATTERN.fullmatch(entry.name) or (
            self._secure_only and url.startswith("http://")
        ):
            return None
        return url

    def prefer_server(self, url: str) -> None:
        """Try the server at `url` first next time, because it has just handled a request."""
        self._preferred = url
        self.record_success(url)

    def record_success(self, url: str) -> None:
        """Record that the server at `url` returned a usable response."""
        self._failed_at.pop(url, None)

    def record_failure(self, url: str, now: float) -> None:
        """Record that the server at `url` did not respond or could not handle a request."""
        self._failed_at.pop(url, None)
        self._failed_at[url] = now
        if url in self.configured_urls:
            self._return_at[url] = now + RETURN_S
        if len(self._failed_at) > MAX_FAILED:
            del self._failed_at[next(iter(self._failed_at))]

    def _reload_if_due(self, now: float) -> None:
        if self.reload_urls is not None and now >= self._reload_due_s:
            self._reload_due_s = now + _RELOAD_S
            new = self.reload_urls()
            if new and not (self._secure_only and any(u.startswith("http://") for u in new)):
                self.configured_urls = new

    def failover_order(
        self,
        now: float,
        owner_url: str | None = None,
        *,
        trust_home: bool = False,
        suspect_s: float = SUSPECT_S,
    ) -> tuple[str, ...]:
        """Return all known servers in the order in which to try them at time `now`.

        `owner_url`, the server that owns the checkout, comes first unless it failed recently. With
        `trust_home`, it comes first regardless, so that a checkout does not move to another server
        just because an unrelated request failed.
        """
        first = owner_url or self._preferred
        own = self.server_list_for(owner_url).urls
        earlier = self._list_earlier_pools(now) if self._return_at and not owner_url else ()
        known = dict.fromkeys(
            [*earlier, *([first] if first else []), *own, *self.listed_urls, *self.configured_urls]
        )
        urls = self._order_by_pool(known, owner_url) if self._site_urls else known
        trusted = owner_url if trust_home else None

        def rank(url: str) -> tuple[bool, bool, float]:
            at = self._failed_at.get(url)
            suspected = at is not None and now < at + suspect_s
            return url != trusted, suspected, at if at is not None and suspected else 0.0

        return tuple(sorted(urls, key=rank))

    def _list_earlier_pools(self, now: float) -> list[str]:
        """Return the failed servers to try again that are configured before the preferred pool."""
        if (preferred := self._list_by_url.get(self._preferred or "")) is None:
            return []

        def may_be_other_pool(url: str) -> bool:
            its = self._list_by_url.get(url, KnownServerList()).urls
            return {url, *its}.isdisjoint(preferred.urls)

        earlier = takewhile(may_be_other_pool, self.configured_urls)
        return [url for url in earlier if now >= self._return_at.get(url, math.inf)]

    def _order_by_pool(self, urls: Iterable[str], owner_url: str | None) -> list[str]:
        """Put a site before its parent. For a checkout, leave out the other pool."""
        sites = self._site_urls
        lists = self._list_by_url
        if owner_url is None:
            listed = (
                url for each in self.configured_urls for url in self.server_list_for(each).urls
            )
            return sorted(dict.fromkeys([*urls, *listed]), key=lambda url: url not in sites)
        if owner_url in sites:
            return [url for url in urls if url in sites or url not in lists]
        return [url for url in urls if url not in sites or owner_url not in lists]

    def iter_servers(
        self,
        clock: Clock,
        owner_url: str | None = None,
        *,
        trust_home: bool = False,
        suspect_s: float = SUSPECT_S,
        exclude: Iterable[str] = (),
    ) -> Iterator[str]:
        """Yield each server once, recomputing the failover order before each step.

        An error response may carry a newer server list, whose new servers are then yielded too.
        Servers in `exclude` are skipped.
        """
        tried = set(exclude)
        while len(tried) < 2 * MAX_SERVERS:
            if tried:
                self._reload_if_due(clock())
            order = self.failover_order(
                clock(), owner_url, trust_home=trust_home, suspect_s=suspect_s
            )
            url = next((url for url in order if url not in tried), None)
            if url is None:
                return
            tried.add(url)
            yield url
