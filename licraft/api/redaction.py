"""Redacted variants of routes, for callers who may not see everything in their responses.

There are three views. Readers and administrators get the routes themselves. The client token, the
helpdesk and guests with names see who holds or waits for seats now, but not who did. Other guests
see no names at all, and neither does the client token if the pool says so.

Guests are only ever served by the variants defined here, so a new route is closed to guests until
it is added to these lists. An anonymized response is rebuilt from only those fields that identify
nobody.
"""

import hmac
import re
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from inspect import isawaitable
from typing import Any

import msgspec
from msgspec import UnsetType

from licraft.alerts.alerts import needs_attention
from licraft.alerts.verdict import judge_pool
from licraft.api.access import NAMES_HIDDEN
from licraft.api.roles import Audience
from licraft.api.route_declaration import Route, RouteHandler
from licraft.api.routes.checkouts import list_checkouts
from licraft.api.routes.common import filter_by_client, is_guest
from licraft.api.routes.queue import list_waiting
from licraft.core.command_outcomes import DenialCode
from licraft.schema.administrators import CLIENT, GUEST, HELPDESK
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import AuthorizationList, AuthorizationView, ClientInfo
from licraft.schema.events import BOOKING_PREFIX, LINGERING, EventKind, EventList, PoolEvent
from licraft.schema.failovers import FailoverList
from licraft.schema.pool import PoolView
from licraft.schema.problems import SEATS_MOVING, Problem
from licraft.schema.queue import QueuedView, QueueList
from licraft.schema.unreached_sites import UnreachedSite
from licraft.server.admin.queue.pool_queue import DEFAULT_LIMIT
from licraft.server.admin.views.event_subscriptions import EventRedactor, SubscriberCategory
from licraft.server.health.failover_records import add_text, remove_names
from licraft.server.license_server import LicenseServer
from licraft.server.usage.anonymize import KINDS_WITH_SAFE_TEXT
from licraft.util.clock import format_timestamp

_GUESTS = Audience(frozenset([GUEST]))
_GUESTS_WITH_NAMES = replace(_GUESTS, needs_names=True)
_PRESENT_ONLY = Audience(frozenset([GUEST, CLIENT, HELPDESK]), needs_names=True)
_NAMELESS = Audience(frozenset([GUEST, CLIENT, HELPDESK]))
_UNREDACTED_ROUTES = ("features", "feature", "feature_changes", "history", "transfers")
_ROUTES_WITH_NAMES = (
    *("list_authorizations", "queue", "check", "rules", "reservations"),
    *("offline", "bookings", "asks", "ask", "named_users"),
)
_RECENT_DENIALS_S = 15 * 60
"""How long a denial keeps its names for everyone, so that its user can look up the reason."""
_ANONYMOUS_PARAMETERS = {
    *("name", "feature", "server", "count", "version", "limit", "index"),
    *("kind", "last", "Last-Event-ID", "sites"),
}
"""Any other parameter would let a guest find out whether a particular person holds seats."""
_CLIENT_PARAMETERS = {
    "list_authorizations": {"from", "silent"},
    "queue": {"id"},  # A waiting application knows only its own ID.
    "check": {
        "user",
        "host",
        "project",
        "app",
        "display",
        "id",
        "options",
        "booking",
        "alternatives",
    },
}
"""What the client token may also ask for when it sees no names. A dry run takes the same
names as a checkout."""
_REDACTED_TEXTS = {
    EventKind.ADMINISTRATION: "an administrator made a change",
    EventKind.DISTRIBUTION: "an administrator changed the distribution of seats",
}
"""Replacement texts. The events are still sent, because clients refresh their views on them."""
_SEAT_EVENT_KINDS = {
    *(EventKind.GRANTED, EventKind.RETURNED, EventKind.EXPIRED, EventKind.REVOKED),
    *(EventKind.WAITING, EventKind.REFUSED, EventKind.DENIED, EventKind.OFFLINE),
    EventKind.REPRICED,
}
_QUOTED_RULE = re.compile(r"`\w+ [^`]* for [^`]*`|(?<=allows )`[^`]*`")
_MAX_CHECKOUTS = 1000
_PSEUDONYM_KEY = secrets.token_bytes(32)
_ANONYMOUS_CLIENT = ClientInfo()
_NAME_FILTER_PROBLEM = Problem(
    401, DenialCode.NOT_AUTHORIZED, "filtering by name or id needs an access token"
)


def build_redacted_variants(route: Route) -> Iterator[Route]:
    """Yield the variants of a route for callers who may not use it, the least redacted first."""
    if route.name in _UNREDACTED_ROUTES:
        yield replace(route, restricted_to=_GUESTS)
    if route.name in _ROUTES_WITH_NAMES:
        yield replace(route, restricted_to=_GUESTS_WITH_NAMES)
    if route.name == "events":
        yield replace(route, handler=_watch_present, restricted_to=_PRESENT_ONLY)
    if route.name == "denials":
        yield replace(route, handler=_list_recent_denials, restricted_to=_PRESENT_ONLY)
    if (nameless := _anonymized_handler(route)) is not None:
        handler = _forbid_filtering_by_name(nameless, _CLIENT_PARAMETERS.get(route.name, set()))
        yield replace(route, handler=handler, restricted_to=_NAMELESS)


def hide_quoted_rules(denial: Problem) -> Problem:
    """Remove the policy rules that a denial quotes, because they can list users and hosts."""
    detail = _QUOTED_RULE.sub("`...`", denial.detail)
    summary = denial.summary and _QUOTED_RULE.sub("`...`", denial.summary)
    return msgspec.structs.replace(denial, detail=detail, summary=summary)


def _anonymized_handler(route: Route) -> RouteHandler | None:
    """Return a variant of a route's handler that omits user and host names.

    Return None if the route has no such variant.
    """
    if route.name == "events":
        return lambda server, _, given: _subscribe(server, given, _anonymize_event)
    if route.name == "list_authorizations":
        return _wrap_handler_with_redaction(_list_checkouts, _anonymize_checkouts)
    if route.name == "queue":
        return _wrap_handler_with_redaction(_list_queue, _anonymize_queue)
    changes: dict[str, Callable[[Any], Any]] = {
        "pool": _redact_pool_view,
        "failovers": _anonymize_failovers,
        "check": _anonymize_dry_run,
        "denials": lambda found: EventList(list(filter(None, map(_anonymize_event, found.events)))),
    }
    return (
        _wrap_handler_with_redaction(route.handler, changes[route.name])
        if route.name in changes
        else None
    )


def _subscribe(server: LicenseServer, params: Mapping[str, str], redact: EventRedactor) -> Any:
    category = SubscriberCategory.GUESTS if is_guest() else SubscriberCategory.CLIENTS
    return server.admin.subscriptions.subscribe(params, redact, category, _hide_past(server))


def _watch_present(server: LicenseServer, _: None, params: Mapping[str, str]) -> Any:
    return _subscribe(server, params, _filter_public_event if is_guest() else _redact_audit_details)


def _list_recent_denials(server: LicenseServer, _: None, params: Mapping[str, str]) -> EventList:
    found = server.activity.denials.list_recent(params.get("feature", ""), "").events
    # The filter comes last, or its matches would show whose the older denials are.
    return EventList(list(filter_by_client(filter(None, map(_hide_past(server), found)), params)))


def _hide_past(server: LicenseServer) -> EventRedactor:
    """Return a function that removes the names from a past event, except from a recent denial."""
    since = format_timestamp(server.clock.wall() - _RECENT_DENIALS_S)

    def redact(event: PoolEvent) -> PoolEvent | None:
        is_recent_denial = event.kind is EventKind.DENIED and event.time >= since
        is_redacted = event.text == _REDACTED_TEXTS.get(event.kind)
        return event if is_recent_denial or is_redacted else _anonymize_event(event)

    return redact


def _forbid_filtering_by_name(handler: RouteHandler, for_clients: set[str]) -> RouteHandler:
    def handle(server: LicenseServer, body: Any, params: Mapping[str, str]) -> Any:
        if not (others := params.keys() - _ANONYMOUS_PARAMETERS):
            return handler(server, body, params)
        if is_guest():
            return _NAME_FILTER_PROBLEM
        return handler(server, body, params) if others <= for_clients else NAMES_HIDDEN

    return handle


def _wrap_handler_with_redaction(
    handler: RouteHandler, redact: Callable[[Any], Any]
) -> RouteHandler:
    async def handle(server: LicenseServer, body: Any, params: Mapping[str, str]) -> Any:
        found = handler(server, body, params)
        found = await found if isawaitable(found) else found
        return found if isinstance(found, Problem) else redact(found)

    return handle


def _redact_pool_view(pool: PoolView) -> PoolView:
    """Remove peer addresses and alerts from the pool status shown to callers with no token.

    Alerts may mention people, files and weak secrets.
    """
    has_alert = any(map(needs_attention, pool.concerns))
    return msgspec.structs.replace(
        pool,
        servers=[msgspec.structs.replace(server, peer="") for server in pool.servers],
        instances=[],
        trouble=["there is a warning for administrators"] if has_alert else [],
        advice=[],
        concerns=[],
        next_steps=msgspec.UNSET,
        last_backup=msgspec.UNSET,
        license_updates=msgspec.UNSET,
        backup_interval=msgspec.UNSET,
        health=judge_pool(pool, name_sites=False),
    )


def _list_checkouts(server: LicenseServer, _: None, params: Mapping[str, str]) -> Awaitable[Any]:
    if is_guest():
        limit = min(int(params.get("limit", _MAX_CHECKOUTS)), _MAX_CHECKOUTS)
        params = {**params, "limit": str(limit)}
    # With sites, the `server` filter would reveal which names are those of sites.
    sites = {"sites": "false"} if "server" in params else {}
    return list_checkouts(server, {**params, **sites})


def _hide_site(server: str) -> str:
    """Return the name of a server of this pool, or "" for a site's server, `SITE/NAME`."""
    return "" if "/" in server else server


def _hide_unreached(sites: list[UnreachedSite] | UnsetType) -> list[UnreachedSite] | UnsetType:
    return [UnreachedSite("", each.reason) for each in sites] if sites else sites


def _anonymize_checkouts(listing: AuthorizationList) -> AuthorizationList:
    holders = [
        AuthorizationView(
            _redact_checkout_id(a.id) + ("" if is_guest() else _make_pseudonym(a.id)),
            a.feature,
            a.count,
            _ANONYMOUS_CLIENT,
            _hide_site(a.server),
            a.granted_at,
            a.last_heartbeat,
            a.product,
            version=a.version,
            options=a.options,
        )
        for a in listing.authorizations
    ]
    as_of = {name: time for name, time in listing.as_of.items() if _hide_site(name)}
    unreached = _hide_unreached(listing.unreached)
    return msgspec.structs.replace(
        listing, authorizations=holders, as_of=as_of, unreached=unreached
    )


def _redact_checkout_id(checkout: str) -> str:
    """Return the part of a checkout ID that callers without a token may see.

    Normally this is "", because clients can choose their own IDs, which may reveal private details.
    Only the prefix that marks a lingering seat or a booking is kept.
    """
    return next(filter(checkout.startswith, (LINGERING, BOOKING_PREFIX)), "")


def _make_pseudonym(checkout: str) -> str:
    """Return a stand-in for a checkout's ID, because `lmstat` counts equal IDs as one checkout."""
    return "hidden-" + hmac.digest(_PSEUDONYM_KEY, checkout.encode(), "sha256")[:8].hex()


def _list_queue(server: LicenseServer, _: None, params: Mapping[str, str]) -> Awaitable[Any]:
    limit = min(int(params.get("limit", DEFAULT_LIMIT)), DEFAULT_LIMIT)
    return list_waiting(server, {**params, "limit": str(limit)} if is_guest() else params)


def _anonymize_queue(listing: QueueList) -> QueueList:
    waiting = [
        QueuedView(
            w.place,
            "",
            w.feature,
            w.count,
            _ANONYMOUS_CLIENT,
            _hide_site(w.server),
            w.since,
            reason=w.reason,
            ahead=w.ahead,
            product=w.product,
        )
        for w in listing.waiting
    ]
    silent = list(filter(_hide_site, listing.silent))
    unreached = _hide_unreached(listing.unreached)
    return QueueList(
        waiting,
        listing.total,
        listing.usual,
        silent,
        listing.pace,
        listing.held,
        unreached=unreached,
    )


def _anonymize_failovers(listing: FailoverList) -> FailoverList:
    return FailoverList([add_text(remove_names(record)) for record in listing.failovers])


def _anonymize_dry_run(check: Check) -> Check:
    """Remove the holders from a dry-run result, and any reason that quotes a rule or a name."""
    if check.warning:
        warning = f"{check.feature}: applications are refused for lack of a license proof"
        check = msgspec.structs.replace(check, warning=warning)
    if check.alternatives:
        quotes = [msgspec.structs.replace(each, detail="") for each in check.alternatives]
        check = msgspec.structs.replace(check, alternatives=quotes)
    if check.granted or check.reason in (DenialCode.NOT_LICENSED, DenialCode.UNKNOWN_FEATURE):
        return msgspec.structs.replace(check, holders=[], say="")
    if check.cause == SEATS_MOVING:
        summary = "its seats are moving between servers"
    elif check.reason == DenialCode.NO_SEATS:
        summary = f"too few are free, {check.taken or check.in_use} of {check.in_service} in use"
    else:
        summary = "a rule of the pool refuses it"
    detail = f"{check.feature}: {summary}"
    return msgspec.structs.replace(check, detail=detail, summary=summary, holders=[], say="")


def _redact_audit_details(event: PoolEvent) -> PoolEvent:
    text = _REDACTED_TEXTS.get(event.kind)
    return event if text is None else msgspec.structs.replace(event, text=text, change=None)


def _filter_public_event(event: PoolEvent) -> PoolEvent | None:
    """Return the event, or None if it is meant only for administrators."""
    public = (
        event.kind in _SEAT_EVENT_KINDS
        or event.kind in KINDS_WITH_SAFE_TEXT
        or event.kind is EventKind.ASKED
    )
    return event if public else None


def _anonymize_event(event: PoolEvent) -> PoolEvent | None:
    if event.kind not in _SEAT_EVENT_KINDS and event.kind not in KINDS_WITH_SAFE_TEXT:
        return None
    return PoolEvent(
        event.id,
        event.time,
        event.kind,
        event.server,
        event.text if event.kind in KINDS_WITH_SAFE_TEXT else "",
        ""
        if event.reason == DenialCode.UNKNOWN_FEATURE
        else event.feature,  # A client can request any string.
        event.count,
        _redact_checkout_id(event.checkout),
        reason=event.reason,
        other=event.other,
        seconds=event.seconds,
        place=event.place,
        times=event.times,
        licensed=event.licensed,
        product=event.product,
        transfer=event.transfer,
    )
