"""Serves the event stream to callers that have an access token.

The details of audit events are hidden from callers that have only a client token.
"""

from collections.abc import AsyncIterator, Mapping

from msgspec.structs import replace

from licraft.api.roles import CURRENT_CALLER
from licraft.schema.administrators import ADMINISTERS, READS, Me
from licraft.schema.events import EventKind, PoolEvent
from licraft.schema.problems import Problem
from licraft.server.admin.views.event_subscriptions import SubscriberCategory
from licraft.server.license_server import LicenseServer

_REDACTED_TEXTS = {
    EventKind.ADMINISTRATION: "an administrator made a change",
    EventKind.DISTRIBUTION: "an administrator changed the distribution of seats",
}
"""Replacement texts. The events are still sent, because clients refresh their views on them."""


def watch_events(
    server: LicenseServer, _: None, parameters: Mapping[str, str]
) -> AsyncIterator[bytes] | Problem:
    """Subscribe the caller to the event stream, redacted according to the caller's role."""
    caller = CURRENT_CALLER.get()
    if isinstance(caller, Me) and caller.role in (ADMINISTERS, READS):
        return server.admin.subscriptions.subscribe(parameters)
    return server.admin.subscriptions.subscribe(
        parameters, _redact_audit_details, SubscriberCategory.CLIENTS
    )


def _redact_audit_details(event: PoolEvent) -> PoolEvent:
    text = _REDACTED_TEXTS.get(event.kind)
    return event if text is None else replace(event, text=text, change=None)
