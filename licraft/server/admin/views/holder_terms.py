"""What lists of holders say about versions and options, and whom they leave out."""

from collections.abc import Awaitable, Callable
from functools import cache, cached_property

from msgspec import UNSET
from msgspec.structs import replace

from licraft.core.counting.competition import Competition
from licraft.core.licenses.editions import edition_of
from licraft.core.licenses.license import LicenseCode
from licraft.core.pool.state import PoolState
from licraft.core.product_version import covers_version
from licraft.schema.checkouts import AuthorizationView
from licraft.server.license.terms import LicensedTerms
from licraft.server.seats.ledger_messages import LIST_LIMIT, CheckoutQuery, CheckoutQueryResult


class HolderTerms:
    """Completes the views of one listing, where a feature has several versions or editions."""

    def __init__(self, state: PoolState, terms: LicensedTerms) -> None:
        self._state = state
        self._terms = terms
        self._name_options = cache(self._index_options)

    def add_to(self, view: AuthorizationView) -> AuthorizationView:
        """Set a view's `version` and `options`, and return it."""
        state, feature = self._state, view.feature
        claims = state.quotas.claims
        own = claims.get(view.id)
        if len(self._terms.by_version.get(feature, ())) > 1 and feature in state.table.features:
            given, _ = self._terms.of_checkout(state, view.id, feature)
            is_newer = own is not None and not covers_version(given, own.version or None)
            view.version = (own.version if own and is_newer else given) or UNSET
        if feature in self._terms.different_options:
            # A job step without a claim has the terms of its booking.
            claim = own if own and own.list_holders() else None
            claim = claim or claims.get(state.find_lending_entry(view.id))
            holders = claim.list_holders() if claim else ()
            runs = {
                o for holder, _ in holders for t in holder for o in state.editions.of(t.options)
            }
            view.options = [text for key, text in self._name_options(feature) if key in runs]
        return view

    def _index_options(self, feature: str) -> list[tuple[str, str]]:
        """Return the application options that not all valid codes have: digest and `NAME=VALUE`."""
        first, *others = (code.program_options.items() for code in self._terms.valid_codes(feature))
        common = set(first).intersection(*others)
        options = dict.fromkeys(
            o for code in self._codes[feature] for o in code.program_options.items()
        )
        own = (each for each in options if each not in common)
        return [(key, f"{name}={text}") for name, text in own for key in edition_of({name: text})]

    @cached_property
    def _codes(self) -> dict[str, list[LicenseCode]]:
        found: dict[str, list[LicenseCode]] = {}
        for code in self._state.license.codes:
            found.setdefault(code.feature, []).append(code)
        return found


async def select_checkouts(
    fetch: Callable[[CheckoutQuery], Awaitable[list[CheckoutQueryResult]]],
    query: CheckoutQuery,
    competition: Competition | None,
) -> list[CheckoutQueryResult]:
    """Query the servers for checkouts that compete. Look beyond the oldest only if some do not."""
    listings = await fetch(query)
    if competition is None:
        return listings
    ids = competition.select_competitors(c.id for each in listings for c in each.checkouts)
    if any(each.truncated and any(c.id not in ids for c in each.checkouts) for each in listings):
        listings = await fetch(replace(query, limit=LIST_LIMIT))
        ids = competition.select_competitors(c.id for each in listings for c in each.checkouts)
    return [
        replace(each, checkouts=[c for c in each.checkouts if c.id in ids][: query.limit])
        for each in listings
    ]
