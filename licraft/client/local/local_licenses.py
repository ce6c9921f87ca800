"""Checkouts under a node-locked or trial license, which need no server.

The client's `CheckoutManager` calls this module, instead of a license server, to renew them. Only a
client with a vendor key imports it.
"""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Awaitable, Callable, Collection, Sequence
from uuid import uuid4

from msgspec import Struct
from msgspec.structs import replace

from licraft.client.checkouts.checkout_requests import (
    Wish,
    acceptable_seat_counts,
    requested_seat_counts,
    required_terms,
)
from licraft.client.checkouts.heartbeats import HeartbeatSchedule
from licraft.client.checkouts.held_seats import LOCAL
from licraft.client.checkouts.pool_router import CAN_USE_TRIAL
from licraft.client.checkouts.seats import MAX_TTL_S, HeldCheckout
from licraft.client.clock import Clock
from licraft.client.local.local_codes import TRIAL, LicenseSearch, LocalGrant, to_utc
from licraft.client.local.local_errors import LicenseProblem, add_local_problems, build_not_licensed
from licraft.client.proofs.license_terms import RequiredTerms
from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.client.tasks import run_in_thread
from licraft.errors import ClientError, PoolUnavailable
from licraft.offline import trial_clock
from licraft.offline.license_files import LicenseSource, list_sources
from licraft.offline.storage_directory import has_offline_seats
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.servers import ServerList

log = logging.getLogger(__name__)

REFRESH_S = 600.0
"""The interval at which a running application saves its trial record and looks for new files."""
WARNING_S = 3600.0
"""How long before the end `on_suspended` is called."""
_MIN_REFRESH_S = 1.0
_SAME_END_S = 60.0
"""How much two measurements of the same end may differ."""


class _LicenseInUse(Struct):
    """The code behind a checkout, and when the checkout ends by the client's clock."""

    grant: LocalGrant
    required: RequiredTerms
    ends_at: float


class LocalLicenseManager:
    """One client's checkouts under node-locked and trial licenses."""

    def __init__(
        self,
        license: str | os.PathLike[str] | None,
        verifier: LicenseProofVerifier,
        clock: Clock,
        *,
        has_pool: bool,
        connection_problems: Sequence[str] = (),
    ) -> None:
        self._license = license
        self._verifier = verifier
        self._clock = clock
        self._has_pool = has_pool
        self._connection_problems = connection_problems
        self._in_use: dict[str, _LicenseInUse] = {}

    async def check_out(
        self, request: Wish, fall_back: Callable[[Wish], Awaitable[list[HeldCheckout]]]
    ) -> list[HeldCheckout]:
        """Check out the features that are licensed locally, and the rest with `fall_back`.

        A trial is used only if `fall_back` has no seats to grant at once.
        """
        sources = list_sources(self._license)
        may_have_bought = sources and (self._has_pool or has_offline_seats())
        if may_have_bought and await run_in_thread(self._needs_trial, sources, request):
            before = CAN_USE_TRIAL.set(True)
            try:
                return await self._check_out(replace(request, wait=0.0), fall_back, sources, False)
            except ClientError as error:
                log.warning("using the trial license: %s", error)
            finally:
                CAN_USE_TRIAL.reset(before)
        return await self._check_out(request, fall_back, sources, True)

    def _needs_trial(self, sources: Sequence[LicenseSource], request: Wish) -> bool:
        search = LicenseSearch(sources, self._verifier, required_terms(request), is_dry_run=True)
        return any(grant.model == TRIAL for grant in _find_grants(search, request, True).values())

    async def _check_out(
        self,
        request: Wish,
        fall_back: Callable[[Wish], Awaitable[list[HeldCheckout]]],
        sources: Sequence[LicenseSource],
        trials: bool,
    ) -> list[HeldCheckout]:
        search: LicenseSearch | None = None
        grants: dict[str, LocalGrant] = {}
        counts = acceptable_seat_counts(request)
        now = self._clock()
        if sources:
            search, grants = await run_in_thread(self._search, sources, request, trials)
        checkouts: list[HeldCheckout] = []
        if len(grants) < len(requested_seat_counts(request)):
            rest = {name: count for name, count in counts.items() if name not in grants}
            try:
                checkouts = await fall_back(replace(request, features=rest) if grants else request)
            except ClientError as error:
                problems = list(search.list_problems(list(rest))) if search else []
                raise self._explain(error, rest, request, problems) from None
        required = required_terms(request)
        return [
            self._create_checkout(_LicenseInUse(grant, required, now + grant.left_s), counts[name])
            for name, grant in grants.items()
        ] + checkouts

    def _search(
        self, sources: Sequence[LicenseSource], request: Wish, trials: bool
    ) -> tuple[LicenseSearch, dict[str, LocalGrant]]:
        search = LicenseSearch(sources, self._verifier, required_terms(request))
        return search, _find_grants(search, request, trials)

    def _explain(
        self,
        error: ClientError,
        missing: dict[str, int],
        request: Wish,
        problems: list[LicenseProblem],
    ) -> ClientError:
        """Return the error to raise after the offline seats and the pool have failed too."""
        is_about_offline_seats = _has_offline_seats_of(missing) and not any(
            problem.is_relevant for problem in problems
        )
        if self._has_pool or not isinstance(error, PoolUnavailable) or is_about_offline_seats:
            add_local_problems(error, problems)
            return error
        denial = build_not_licensed(list(missing), problems, self._connection_problems)
        if isinstance(request, CheckoutRequest):
            denial.feature = request.feature
            denial.count = request.count
        return denial

    def _create_checkout(self, license_in_use: _LicenseInUse, count: int) -> HeldCheckout:
        terms = license_in_use.grant.terms
        now = self._clock()
        granted = Authorization(
            terms.id,
            str(uuid4()),
            terms.feature,
            count,
            "",
            min(license_in_use.ends_at - now, MAX_TTL_S),
            REFRESH_S,
            "",
            ServerList(0, []),
        )
        checkout = HeldCheckout(granted, LOCAL, now, self._clock)
        _show_terms(checkout, license_in_use.grant)
        # Then the first renewal, which warns, is due at once.
        is_ending = checkout.ttl_s <= WARNING_S
        checkout.heartbeat_ratio = (
            0.0 if is_ending else _refresh_interval_s(checkout.ttl_s) / checkout.ttl_s
        )
        self._in_use[checkout.token] = license_in_use
        return checkout

    def release_locks(self, tokens: Sequence[str]) -> None:
        """Forget the checkouts with these tokens. Local licenses are not counted."""
        for token in tokens:
            self._in_use.pop(token, None)

    async def renew(self, home: str, batch: list[HeartbeatSchedule]) -> None:
        """Save the trial records, switch to newer licenses, and warn before the end."""
        for renewal in batch:
            checkout = renewal.hold
            now = self._clock()
            if (license_in_use := self._in_use.get(checkout.token)) is None:
                continue
            renewal.due_at = now + REFRESH_S
            if await run_in_thread(self._refresh, license_in_use, checkout.count, now):
                _show_terms(checkout, license_in_use.grant)
            left_s = max(0.0, license_in_use.ends_at - now)
            checkout.heartbeat_ratio = 0.0
            checkout.mark_renewed(now, min(left_s, MAX_TTL_S))
            if left_s <= WARNING_S:
                checkout.mark_suspended()
            renewal.due_at = now + _refresh_interval_s(left_s)

    def _refresh(self, license_in_use: _LicenseInUse, count: int, now: float) -> bool:
        """Update `license_in_use`, and return whether its code or last day has changed."""
        clocks = trial_clock.read_clocks()
        if license_in_use.grant.record_paths:
            trial_clock.advance_trial(license_in_use.grant.record_paths, clocks)
        if license_in_use.grant.grace_ends_s <= clocks.wall_s:
            license_in_use.ends_at = min(license_in_use.ends_at, now)
        search = LicenseSearch(list_sources(self._license), self._verifier, license_in_use.required)
        found = search.find(
            license_in_use.grant.terms.feature, count, trials=license_in_use.grant.model == TRIAL
        )
        if found is None or now + found.left_s < license_in_use.ends_at - _SAME_END_S:
            return False
        if (found.terms, found.last_day) == (
            license_in_use.grant.terms,
            license_in_use.grant.last_day,
        ):
            return False
        license_in_use.grant = found
        license_in_use.ends_at = now + found.left_s
        return True


def _has_offline_seats_of(features: Collection[str]) -> bool:
    """Return whether a seat file may be for one of the features. A damaged one may be for any."""
    if not has_offline_seats():
        return False
    from licraft.offline.saved_seats import SavedSeats

    seats = SavedSeats().all()
    return any(not each.saved or each.saved.ticket.feature in features for each in seats)


def _find_grants(search: LicenseSearch, request: Wish, trials: bool) -> dict[str, LocalGrant]:
    grants = {}
    for feature, count in acceptable_seat_counts(request).items():
        if grant := search.find(feature, count, trials=trials):
            grants[feature] = grant
            if isinstance(request, CheckoutRequest):
                break  # The other features are alternatives.
    return grants


def _refresh_interval_s(left_s: float) -> float:
    """Return the time until the next renewal. A new license may arrive in the last minute."""
    due_s = left_s - WARNING_S if left_s > WARNING_S else left_s / 4
    return max(_MIN_REFRESH_S, min(REFRESH_S, due_s))


def _show_terms(checkout: HeldCheckout, grant: LocalGrant) -> None:
    """Set the properties of a checkout that come from its code."""
    terms = grant.terms
    last_day = grant.last_day
    checkout.id = terms.id
    checkout.local_model = grant.model
    checkout.version = terms.version or None
    checkout.options = terms.application_options
    checkout.expires = None if last_day is None else str(last_day)
    checkout.expires_in_days = grant.days_left
    end = to_utc(grant.checked_at_s + grant.left_s)
    checkout.until = None if grant.left_s == math.inf else f"{end:%Y-%m-%dT%H:%M:%SZ}"
