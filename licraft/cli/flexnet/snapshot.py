"""Fetching of a pool's state, and its conversion to the FlexNet report model.

Parsers add up the features of a report, so it lists a product's checkouts only under the counted
feature, in units. A product that has no seats of its own gets a section if it is asked for by name.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from licraft import __version__
from licraft.cli.common.checkout_paging import fetch_checkouts
from licraft.cli.common.views.site_seats import count_seats_in_other_pools, count_total_seats
from licraft.cli.flexnet import formatting
from licraft.cli.flexnet.report import (
    REFUSED,
    FeatureSection,
    FlexnetHolder,
    FlexnetQueuedRequest,
    FlexnetReservation,
    FlexnetServer,
    LicenseLine,
    LicenseServerSystem,
)
from licraft.errors import Denied, NotAuthorized
from licraft.errors import UnknownFeature as NoSuchFeature
from licraft.schema.checkouts import AuthorizationView, ClientInfo
from licraft.schema.features import FeatureView
from licraft.schema.licenses import CodeView, LicenseDocument
from licraft.schema.pool import PoolView
from licraft.schema.queue import QueuedView
from licraft.util.value_parsing import parse_server_url

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.bookings import BookedFeature, BookingView
    from licraft.schema.offline import OfflineView
    from licraft.schema.policies import RuleView

LICENSE_FILE = "/v1/license"
"""Printed as the license file's location, because the API does not expose a file system path."""
UNLISTED = "unlisted"
"""The placeholder group for holders that cannot be listed because their server is not
responding.
"""

_SERVING_STATES = ("up", "draining", "removing")
_REPORTED_CODE_STATUSES = ("valid", "expired", "not_started")
"""The statuses of the license codes to report. Other codes can never be valid in this pool."""


@dataclass(frozen=True)
class OfflineAndReservedSeats:
    """Offline, reserved and booked seats, all of which FlexNet counts as in use."""

    offline: list[OfflineView]
    rules: dict[str, list[RuleView]]
    """The policy rules of each feature that has reserved seats."""
    bookings: list[BookingView]
    is_hidden: bool = False
    """Whether the caller may see no names, so that these seats can only be counted."""

    @classmethod
    def fetch(cls, client: Client, features: list[FeatureView]) -> OfflineAndReservedSeats:
        """Fetch the pool's offline checkouts, seat reservations and job bookings.

        Each kind is fetched only if one of `features` may have such seats.
        """
        is_product_in_use = any(_has_only_prices(f) and f.in_use for f in features)
        try:
            return cls(
                client.offline()
                if is_product_in_use or any(f.seat_counts.offline for f in features)
                else [],
                _fetch_rules(client, [f.feature for f in features if f.reserved]),
                client.bookings()
                if is_product_in_use or any(f.seat_counts.booked for f in features)
                else [],
            )
        except NotAuthorized:
            return cls([], {}, [], is_hidden=True)

    def build_report_entries(
        self, feature: FeatureView, server: FlexnetServer, now: datetime
    ) -> Iterator[FlexnetHolder | FlexnetReservation]:
        """Yield the `lmstat` entries for a feature's offline, reserved and booked seats.

        Offline checkouts appear as borrowed licenses, and idle reserved or booked seats as
        reservations. These seats belong to no particular server, so they are listed under `server`.
        """
        counts = feature.seat_counts
        if self.is_hidden and (hidden := counts.offline + counts.booked + feature.reserved):
            yield FlexnetReservation(hidden, "GROUP", "hidden", server)
        for seats in self.offline:
            if _count_in_section(seats, feature) and not seats.written_off:
                yield _build_offline_holder(seats, feature, server, now)
        rules = self.rules.get(feature.feature, [])
        for rule in rules:
            if rule.idle:
                yield FlexnetReservation(rule.idle, *_format_reservation_owner(rule.people), server)
        # Only the first rules are listed, and one that reserves a product is not among them.
        rest = feature.reserved - sum(rule.idle for rule in rules)
        if rest > 0 and not self.is_hidden:
            owner = "products" if feature.products else "other_rules"
            yield FlexnetReservation(rest, "GROUP", owner, server)
        for booking in self.bookings:
            idle = sum(_count_idle_booked(each, feature) for each in booking.features)
            if booking.state == "booked" and idle:
                yield FlexnetReservation(
                    idle, "GROUP", formatting.format_group(f"job {booking.id}"), server
                )
        if elsewhere := count_seats_in_other_pools(feature):
            owner = "other_sites" if feature.leasable else "sites"
            yield FlexnetReservation(elsewhere, "GROUP", owner, server)


@dataclass(frozen=True)
class LmstatSnapshot:
    """The pool data for one FlexNet report, fetched as close to one instant as possible."""

    view: PoolView
    license: LicenseDocument
    features: list[FeatureView]
    checkouts: dict[str, list[AuthorizationView]]
    """The checkouts of each feature. Those of a product are under its counted feature too."""
    unlisted: frozenset[str]
    """The servers whose checkouts could not all be listed."""
    waiting: list[QueuedView] = field(default_factory=list)
    """The waiting requests, in the order in which they are served."""
    set_aside: OfflineAndReservedSeats = field(
        default_factory=lambda: OfflineAndReservedSeats([], {}, [])
    )

    @classmethod
    def fetch(cls, client: Client, view: PoolView, feature: str | None = None) -> LmstatSnapshot:
        """Fetch the report data for all features, or only for `feature` if it is given.

        If the pool does not know `feature`, the snapshot's list of features is empty.
        """
        index = view.applied_index
        document = client.license(index)
        try:
            features = (
                client.features(index) if feature is None else [client.feature(feature, index)]
            )
        except NoSuchFeature:
            return cls(view, document, [], {}, frozenset())
        listed, unlisted = _list_checkouts(client, features, feature)
        down = {server.name for server in view.servers if server.state == "down"}
        held = _group_checkouts_by_feature(listed, down)
        unlisted |= down  # A down server's last listing may be older than its last count.
        waiting = _fetch_waiting_requests(client, feature)
        kept = OfflineAndReservedSeats.fetch(client, features)
        return cls(view, document, features, held, unlisted, waiting, kept)

    def feature_sections(self) -> Iterator[FeatureSection]:
        """Yield each feature's report section, with its holders, reservations and queue."""
        servers = dict(
            zip((s.name for s in self.view.servers), build_server_list(self.view), strict=True)
        )
        speaker = servers.get(self.view.leader or "") or next(iter(servers.values()))
        now = datetime.fromisoformat(self.view.clock) if self.view.clock else datetime.now(UTC)
        vendors = {each.feature: each.vendor for each in build_license_lines(self.license)}
        for seats in self.features:
            holders = self.checkouts.get(seats.feature, [])
            uses: list[FlexnetHolder | FlexnetReservation | FlexnetQueuedRequest] = [
                _build_holder(checkout, seats, servers[checkout.server], handle)
                for checkout, handle in assign_handles(holders)
                if checkout.server in servers and _count_in_section(checkout, seats)
            ]
            set_aside = list(self.set_aside.build_report_entries(seats, speaker, now))
            uses += [
                FlexnetReservation(missing, "GROUP", UNLISTED, servers[name])
                for name, missing in self._count_unlisted(seats, set_aside).items()
                if missing > 0 and name in servers
            ]
            if held := _count_held_for_down(seats, sum(each.count for each in uses)):
                uses.append(
                    FlexnetReservation(held, "GROUP", self._name_holding_servers(seats), speaker)
                )
            if held := seats.seat_counts.held_for_displaced:
                uses.append(FlexnetReservation(held, "GROUP", "earlier_license", speaker))
            uses += set_aside
            uses += [
                _build_queued_request(request, seats, servers[request.server])
                for request in self._list_waiting(seats)
                if request.server in servers
            ]
            # Scripts subtract the seats in use to get those that they can still have.
            issued = seats.deployed if _has_only_prices(seats) else count_total_seats(seats)
            yield FeatureSection(
                seats.feature,
                formatting.format_version(seats.version),
                vendors.get(seats.feature, "licraft"),
                formatting.parse_api_date(seats.expires),
                issued if seats.seat_counts.is_counted else None,
                uses,
            )

    def _name_holding_servers(self, seats: FeatureView) -> str:
        """Return the group name for the seats that are held for the clients of servers."""
        down = (each.name for each in self.view.servers if each.state == "down")
        is_down = any(name in seats.servers and seats.servers[name].allocated for name in down)
        return "down_server" if is_down else "recovering_server"

    def _count_unlisted(
        self, seats: FeatureView, set_aside: list[FlexnetHolder | FlexnetReservation]
    ) -> Mapping[str, int]:
        """Count a feature's seats in use whose holders could not be listed, by server."""
        if not (self.unlisted or (self.set_aside.is_hidden and _has_only_prices(seats))):
            return {}
        listed = Counter[str]()
        for checkout in self.checkouts.get(seats.feature, []):
            listed[checkout.server] += _count_in_section(checkout, seats)
        # The seats of a product and leveled units are known only for the pool as a whole.
        if _has_only_prices(seats):
            known = listed.total() + sum(entry.count for entry in set_aside)
            return {min(self.unlisted, default=self.view.server): seats.seat_counts.in_use - known}
        if seats.leveled:
            return {min(self.unlisted): seats.in_use - listed.total()}
        return {
            name: seats.servers[name].in_use - listed[name]
            for name in sorted(self.unlisted & seats.servers.keys())
        }

    def _list_waiting(self, seats: FeatureView) -> list[QueuedView]:
        """List the requests that are waiting for a feature."""
        waiting = [request for request in self.waiting if _count_in_section(request, seats)]
        if not _has_only_prices(seats):
            return waiting
        # A request stands in the queue of each feature that can pay for it.
        first_queue: dict[ClientInfo, str] = {}
        return [
            request
            for request in waiting
            if first_queue.setdefault(request.client, request.feature) == request.feature
        ]


def build_server_system(view: PoolView, license: LicenseDocument) -> LicenseServerSystem:
    """Build the report's description of a pool's servers and vendors."""
    vendors = dict.fromkeys(code.vendor for code in build_license_lines(license))
    release = formatting.format_version(__version__)
    return LicenseServerSystem(
        build_server_list(view), release, LICENSE_FILE, [*vendors] or ["licraft"]
    )


def build_server_list(view: PoolView) -> list[FlexnetServer]:
    """Convert a pool's servers to report entries, in the pool's order."""
    urls = [parse_server_url(server.url) for server in view.servers]
    hosts = formatting.choose_server_names(
        [url.host for url in urls], [server.name for server in view.servers]
    )
    return [
        FlexnetServer(
            host,
            url.port or (443 if url.scheme == "https" else 80),
            server.name == view.leader,
            "" if server.state in _SERVING_STATES else REFUSED,
        )
        for server, url, host in zip(view.servers, urls, hosts, strict=True)
    ]


def build_license_lines(license: LicenseDocument) -> list[LicenseLine]:
    """Convert the codes in a pool's license file to report entries.

    A price code has a count of 0. It is left out if that could hide the feature's own seats.
    """
    codes = [code for code in license.codes if code.status in _REPORTED_CODE_STATUSES]
    with_seats = {code.feature for code in codes if not code.paid_with}
    return [
        _build_license_line(code)
        for code in codes
        if not code.paid_with or code.feature not in with_seats
    ]


def assign_handles(
    checkouts: list[AuthorizationView],
) -> Iterator[tuple[AuthorizationView, int]]:
    """Yield the checkouts of one feature, oldest first, each with its FlexNet handle."""
    times = Counter(formatting.derive_handles(checkout.id)[0] for checkout in checkouts)
    for checkout in sorted(checkouts, key=lambda each: (each.granted_at, each.id)):
        first, second = formatting.derive_handles(checkout.id)
        yield checkout, first if times[first] == 1 else second


def _fetch_rules(client: Client, features: list[str]) -> dict[str, list[RuleView]]:
    """Fetch the rules that reserve seats of `features`, in one request if the server can."""
    if len(features) > 1:
        try:
            return client.reservations()
        except Denied as error:
            if error.code != "not_found":  # The server runs licraft 1.2.
                raise
    return {name: client.rules(name).rules for name in features}


def _list_checkouts(
    client: Client, features: list[FeatureView], feature: str | None
) -> tuple[list[AuthorizationView], frozenset[str]]:
    """Fetch the current checkouts for an `lmstat` report.

    Also return the names of the servers whose checkouts could not all be listed.
    """
    pager = fetch_checkouts(client, features, feature)
    unlisted = {name for name, as_of in pager.as_of.items() if as_of is None}
    unlisted.update(query.server for query in pager.truncated if query.server)
    return pager.checkouts, frozenset(unlisted)


def _group_checkouts_by_feature(
    listed: list[AuthorizationView], down: set[str]
) -> dict[str, list[AuthorizationView]]:
    """Group checkouts by feature, removing duplicates.

    A checkout that is moving from one server to another may be listed by both.
    """
    found: dict[str, dict[str, AuthorizationView]] = {}
    for checkout in sorted(listed, key=lambda each: each.server not in down):
        found.setdefault(checkout.feature, {})[checkout.id] = checkout
        if checkout.product:
            found.setdefault(checkout.product.feature, {})[checkout.id] = checkout
    return {feature: [*checkouts.values()] for feature, checkouts in found.items()}


def format_display_field(row: AuthorizationView | OfflineView | QueuedView, feature: str) -> str:
    """Return the display field of a row under `feature`, or "" to repeat the host name.

    Under the counted feature it names the product, and under the product it names the units.
    """
    if not row.product:
        return ""
    other = row.product if row.feature == feature else row
    return formatting.format_display(other.feature, other.count)


def _count_held_for_down(seats: FeatureView, listed: int) -> int:
    """Return the seats that are held for down servers, beyond the `listed` checkouts.

    The listing may have checkouts that a down server granted after its last report.
    """
    return max(0, seats.seat_counts.held_for_down - max(0, listed - seats.in_use))


def _has_only_prices(seats: FeatureView) -> bool:
    """Return whether a feature is a product without seats of its own."""
    return bool(seats.prices) and not seats.servers


def _count_in_section(row: AuthorizationView | OfflineView | QueuedView, seats: FeatureView) -> int:
    """Return how many licenses a row has in a feature's section.

    Rows with 0 are left out, because some parsers count every line as at least one license.
    """
    held = row.product if _has_only_prices(seats) else row
    return held.count if held and held.feature == seats.feature else 0


def _count_idle_booked(booked: BookedFeature, seats: FeatureView) -> int:
    """Return how many licenses a booking holds idle in a feature's section."""
    if not booked.paid or _has_only_prices(seats):
        return booked.count - booked.used if booked.name == seats.feature else 0
    idle = booked.paid.count - (booked.units_used or 0)
    return idle if booked.paid.feature == seats.feature else 0


def _build_holder(
    checkout: AuthorizationView, section: FeatureView, server: FlexnetServer, handle: int
) -> FlexnetHolder:
    return FlexnetHolder(
        formatting.format_user(checkout.client.user),
        formatting.format_host(checkout.client.host),
        server,
        handle,
        datetime.fromisoformat(checkout.granted_at).astimezone(),
        _count_in_section(checkout, section),
        format_display_field(checkout, section.feature),
    )


def _build_offline_holder(
    seats: OfflineView, section: FeatureView, server: FlexnetServer, now: datetime
) -> FlexnetHolder:
    since = datetime.fromisoformat(seats.since)
    until = datetime.fromisoformat(seats.until)
    left_s = max(0, round((until - now).total_seconds()))
    return FlexnetHolder(
        formatting.format_user(seats.client.user),
        formatting.format_host(seats.client.host),
        server,
        formatting.derive_handles(seats.id)[0],
        since.astimezone(),
        _count_in_section(seats, section),
        format_display_field(seats, section.feature),
        linger=(left_s, round((until - since).total_seconds())),
    )


def _format_reservation_owner(people: str) -> tuple[str, str]:
    """Return the FlexNet type and name for the users that a reservation is for.

    The type is HOST or GROUP, because parsers of `lmstat` output know no others.
    """
    kind, _, name = people.rpartition(" ")
    # `=` only makes the comparison of names exact.
    kind = kind.removeprefix("=") or "user"
    name = name.removeprefix("=")
    if kind == "host" and formatting.format_host(name) == name:
        return "HOST", name
    return "GROUP", formatting.format_group(name if kind in ("user", "group") else people)


def _fetch_waiting_requests(client: Client, feature: str | None) -> list[QueuedView]:
    found = client.queue(feature)
    if found.total > len(found.waiting):
        found = client.queue(feature, limit=2 * found.total)
    return found.waiting


def _build_queued_request(
    request: QueuedView, section: FeatureView, server: FlexnetServer
) -> FlexnetQueuedRequest:
    return FlexnetQueuedRequest(
        formatting.format_user(request.client.user),
        formatting.format_host(request.client.host),
        server,
        formatting.derive_handles(request.id)[0],
        _count_in_section(request, section),
        format_display_field(request, section.feature),
    )


def _build_license_line(code: CodeView) -> LicenseLine:
    return LicenseLine(
        code.feature,
        formatting.format_version(code.version),
        None if code.uncounted else code.count,
        formatting.format_vendor(code.vendor),
        formatting.parse_api_date(code.expires),
    )
