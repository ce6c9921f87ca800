"""Names the holders of checkouts in a warning."""

from __future__ import annotations

from collections.abc import Iterable

from licraft.schema.checkouts import AuthorizationView, ClientInfo

_MAX_NAMED = 20


def name_holder(client: ClientInfo) -> str:
    """Return `ann@ws12`, or as much of it as is known."""
    return "@".join(filter(None, (client.user, client.host))) or "an unnamed client"


def name_holders(checkouts: Iterable[AuthorizationView]) -> str:
    """Return the distinct holders in one line, with their sites."""
    found = ((client, each.site) for each in checkouts for client in each.clients)
    names = sorted(
        {name_holder(client) + (f" at {site}" if site else "") for client, site in found}
    )
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return ", ".join(names[:_MAX_NAMED]) + more
