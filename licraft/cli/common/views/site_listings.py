"""How the commands at a parent pool include its sites, or say that they leave them out."""

from typing import TYPE_CHECKING

from msgspec import UnsetType

from licraft.cli.common.terminal.output import join_names, print_message
from licraft.errors import ClientError
from licraft.schema.checkouts import AuthorizationView
from licraft.schema.release_requests import Ask
from licraft.schema.unreached_sites import UnreachedSite

if TYPE_CHECKING:
    from licraft.client import Client


_MAX_SITES_NAMED = 30


def has_sites(client: Client) -> bool:
    """Return whether the pool is known to have sites."""
    try:
        return bool(client.pool().sites)
    except ClientError:
        return False  # This only adds to a result that the command already has.


def note_omitted_sites(client: Client, description: str) -> None:
    """Say that a list leaves out the sites, if there are any."""
    if has_sites(client):
        print_message(f"{description} at sites are not included: run the command against the site")


def warn_of_unreached_sites(unreached: list[UnreachedSite] | UnsetType) -> None:
    """Name the sites that are missing from a list, in one line for each reason."""
    by_reason: dict[str, list[str]] = {}
    for each in unreached or ():
        by_reason.setdefault(each.explanation, []).append(each.site)
    for reason, names in by_reason.items():
        which = "the sites" if len(names) > 1 else "the site"
        which = f"{which} {join_names(names, _MAX_SITES_NAMED)}" if all(names) else "some sites"
        print_message(f"the result is incomplete: cannot reach {which} ({reason})")


def format_site_suffix(row: AuthorizationView | Ask) -> str:
    """Return ` at the site lyon`, or "" for the pool's own checkout."""
    return f" at the site {row.site}" if row.site else ""
