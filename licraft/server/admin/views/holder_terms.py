"""The version and options that the pool counts a holder under, for lists of holders."""

from __future__ import annotations

from functools import cache

from msgspec import UNSET

from licraft.core.licenses.editions import edition_of
from licraft.core.pool.state import PoolState
from licraft.core.product_version import covers_version
from licraft.schema.checkouts import AuthorizationView
from licraft.server.license.terms import LicensedTerms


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
        """Return each application option in the license file: its digest and `NAME=VALUE`."""
        codes = (code for code in self._state.license.codes if code.feature == feature)
        options = dict.fromkeys(each for code in codes for each in code.program_options.items())
        return [(key, f"{n}={text}") for n, text in options for key in edition_of({n: text})]
