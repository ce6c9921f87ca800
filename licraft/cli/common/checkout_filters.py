"""The selection of checkouts by host, user and feature, which `holders` and `revoke` share."""

from collections.abc import Iterable
from itertools import product
from typing import TYPE_CHECKING, NamedTuple

from licraft.cli.common.terminal.output import print_message
from licraft.cli.common.views.site_listings import warn_of_unreached_sites
from licraft.util.user_host_matching import host_prefixes, matches_user_and_host

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.checkouts import AuthorizationList, AuthorizationView


class CheckoutFilter(NamedTuple):
    """The host, user and feature that a checkout must have. None matches any."""

    host: str | None
    user: str | None
    feature: str | None

    def fetch(self, client: Client, server: str | None = None) -> AuthorizationList:
        """Fetch the matching checkouts of the pool and its sites, or of one server or site."""
        found = self._fetch_candidates(client, server)
        found.authorizations = [each for each in found.authorizations if self._matches(each)]
        return found

    def _matches(self, checkout: AuthorizationView) -> bool:
        names = self.user or "", self.host or ""
        return any(matches_user_and_host(*names, each) for each in checkout.clients)

    def _fetch_candidates(self, client: Client, server: str | None) -> AuthorizationList:
        """Fetch the checkouts that may match. The server's search for a host is not exact."""
        if not self.host:
            return client.authorizations(self.feature, self.user, server, sites=True)
        search = next(host_prefixes(self.host), self.host)
        return client.authorizations(self.feature, None, server, search=search, sites=True)


def list_names(given: Iterable[str]) -> tuple[str, ...]:
    """Drop empty and repeated values, and the line endings of a list from Windows."""
    return tuple(dict.fromkeys(name.strip("\r\n\ufeff") or name for name in given if name))


def combine_filters(
    hosts: tuple[str, ...], users: tuple[str, ...], features: tuple[str, ...]
) -> list[CheckoutFilter]:
    """Return a filter for each combination of the values of --host, --user and --feature."""
    combinations = product(hosts or [None], users or [None], features or [None])
    return [CheckoutFilter(*each) for each in combinations]


def least_complete(lists: Iterable[AuthorizationList]) -> AuthorizationList:
    """Return the list whose missing sites and servers the user should hear about."""
    return max(lists, key=lambda each: (bool(each.unreached), None in each.as_of.values()))


def warn_if_incomplete(listing: AuthorizationList) -> None:
    """Print a warning if a checkout list is truncated or omits a server or a site."""
    warn_of_unreached_sites(listing.unreached)
    silent = sorted(name for name, as_of in listing.as_of.items() if as_of is None)
    if silent:
        print_message(
            f"the list is incomplete: no checkout data was received from {', '.join(silent)}"
        )
    if listing.truncated:
        print_message("the list was truncated: narrow it with --feature, --user, --host or --at")
