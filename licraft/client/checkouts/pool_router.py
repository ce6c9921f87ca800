"""The choice of a pool for each request of a client that has several connection files.

Each pool has its own `PoolLink`, so no token, CA or server list is ever used for another pool.
"""

from __future__ import annotations

import asyncio
import math
import random
import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from typing import TypeVar
from urllib.parse import unquote

from msgspec import Struct
from msgspec.structs import replace

from licraft.client.checkouts.absence import IS_RECONNECTING
from licraft.client.checkouts.checkout import FIRST_PAUSE_S, MAX_PAUSE_S, CheckoutRequester
from licraft.client.checkouts.checkout_requests import Wish, acceptable_seat_counts
from licraft.client.checkouts.crash_recovery import CrashRecovery
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.network.hedging import HedgedSender
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import Transport
from licraft.errors import (
    ClientError,
    InvalidRequest,
    LicraftError,
    NotAuthorized,
    NotLicensed,
    NotProved,
    PoolUnavailable,
    UnknownFeature,
)
from licraft.offline.connection_file import LoadedConnection
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import CheckoutRequest

T = TypeVar("T")

_ABSENT_CODES = ("unknown_feature", "not_found")
_USER_CHANGES = ("/v1/asks", "/v1/bookings", "/v1/offline", "/v1/releases")
"""Changes below these paths name something that only the right pool has."""
_FEATURE_IN_PATH = re.compile(r"(?:^/v1/features/|[?&]feature=)([^/?&]+)")
_SELECTED: ContextVar[PoolLink | None] = ContextVar("licraft_pool", default=None)
_SLOW_FAILURE_S = 0.5
_SKIP_S = 60.0

CAN_USE_TRIAL = ContextVar("licraft_can_use_trial", default=False)
"""Whether the current checkout has a trial to fall back on, and so may skip a silent pool."""


class PoolLink(Struct, eq=False):
    """The parts of a client that belong to one pool."""

    file: LoadedConnection | None
    selector: ServerSelector
    transport: Transport
    sender: HedgedSender
    manager: CheckoutManager
    requester: CheckoutRequester
    crash_recovery: CrashRecovery | None = None
    skip_until_s: float = -math.inf
    """Set when the pool has kept a checkout waiting in vain, although a trial was available."""

    async def check_out(
        self, request: Wish, unreached: list[LicraftError] | None = None
    ) -> list[HeldCheckout]:
        """Check out seats from this pool. See `CheckoutRequester.check_out_all`."""
        now = asyncio.get_running_loop().time
        began_s = now()
        if CAN_USE_TRIAL.get() and began_s < self.skip_until_s:
            error = PoolUnavailable("no license server answered a moment ago", "unreachable")
            if unreached is not None:
                unreached.append(error)
            raise error
        self.skip_until_s = -math.inf
        await self.manager.wait_for_confirmations(may_reuse_id=request.id is not None)
        try:
            if self.crash_recovery is not None:
                return await self.crash_recovery.check_out(request, unreached)
            return await self.requester.check_out_all(request, unreached)
        except PoolUnavailable:
            if CAN_USE_TRIAL.get() and now() - began_s >= _SLOW_FAILURE_S:
                self.skip_until_s = now() + _SKIP_S
            raise

    def record_success(self, url: str, path: str, response: object) -> None:
        """Prefer the server that has responded, and remember whether it belongs to a site."""
        self.selector.prefer_server(url)
        if path == "/v1/pool" and getattr(response, "site", None):
            self.selector.mark_site(url)


class PoolRouter:
    """Tries a client's pools in order, and remembers which one has each feature."""

    def __init__(self, links: Sequence[PoolLink], problems: Sequence[str]) -> None:
        self._links = links
        self._problems = problems
        self._link_by_feature: dict[str, PoolLink] = {}

    @property
    def selected(self) -> PoolLink | None:
        """The pool that the current task must use, or None if it has yet to be chosen."""
        link = self._links[0] if len(self._links) == 1 else _SELECTED.get()
        return link if link in self._links else None

    def link_of(self, checkout: HeldCheckout) -> PoolLink:
        """Return the pool whose manager renews `checkout`."""
        for link in self._links:
            if link.manager is checkout.manager:
                return link
        return self._links[0]

    def group_tokens(
        self, checkouts: Iterable[HeldCheckout]
    ) -> dict[tuple[CheckoutManager, str], list[str]]:
        """Group the tokens of checkouts by their manager and the URL of their server."""
        tokens: dict[tuple[CheckoutManager, str], list[str]] = {}
        for each in checkouts:
            tokens.setdefault((self.link_of(each).manager, each.url), []).append(each.token)
        return tokens

    async def reacquire(
        self, expired: HeldCheckout, request: CheckoutRequest, token: str
    ) -> HeldCheckout:
        """Replace an expired checkout at its own pool, or an offline seat at any pool."""
        if token or len(self._links) == 1:
            return await self.link_of(expired).requester.reacquire(request, token)
        (checkout,) = await self.check_out(request)
        return checkout

    async def check_out(self, request: Wish) -> list[HeldCheckout]:
        """Check out seats from the first pool that has the features.

        An unreachable pool must not use up the request's wait, so the pools are retried in rounds.
        """
        if len(self._links) == 1:
            try:
                return await self._links[0].check_out(request)
            except ClientError as error:
                if self._problems and _may_try_next_pool(error):
                    self._combine({self._links[0]: error})
                raise
        loop = asyncio.get_running_loop()
        until_s = loop.time() + request.wait
        pause_s = FIRST_PAUSE_S
        unreached: list[LicraftError] = []

        def attempt(link: PoolLink) -> Awaitable[list[HeldCheckout]]:
            return link.check_out(replace(request, wait=max(0.0, until_s - loop.time())), unreached)

        def may_continue(error: ClientError) -> bool:
            if isinstance(error, PoolUnavailable):
                return error in unreached
            return _may_try_next_pool(error)

        while True:
            unreached.clear()
            try:
                return await self._try_each(attempt, acceptable_seat_counts(request), may_continue)
            except ClientError as error:
                delay_s = pause_s * random.uniform(0.75, 1.25)
                has_time = loop.time() + delay_s <= until_s or IS_RECONNECTING.get()()
                if not (unreached and may_continue(error) and has_time):
                    raise
            await asyncio.sleep(delay_s)  # Back off before the next round.
            pause_s = min(pause_s * 1.5, MAX_PAUSE_S)

    async def run(self, call: Callable[[], Awaitable[T]], features: Collection[str] = ()) -> T:
        """Run `call` with each pool `selected` in turn, until one serves it."""

        async def attempt(link: PoolLink) -> T:
            before = _SELECTED.set(link)
            try:
                return await call()
            finally:
                _SELECTED.reset(before)

        return await self._try_each(attempt, features, _may_try_next_pool)

    async def send(
        self,
        request: Callable[[], Awaitable[T]],
        path: str,
        changes: bool,
        check: Callable[[str], Awaitable[Check]],
    ) -> T:
        """Send an API request to the pool that has the feature in `path`, or else to the first."""
        if changes and not path.startswith(_USER_CHANGES):
            raise InvalidRequest(
                "this computer has several connection files: set LICRAFT_CONNECTION to that of "
                "the pool to change"
            )
        features = [unquote(name) for name in _FEATURE_IN_PATH.findall(path)]

        async def require_feature() -> None:
            if (await check(features[0])).reason in ("unknown_feature", "not_licensed"):
                raise UnknownFeature(features[0], "unknown_feature")

        # A pool without the feature would respond to most queries with an empty list.
        if features and features[0] not in self._link_by_feature:
            with suppress(ClientError):
                await self.run(require_feature, features)
        return await self.run(request, [name for name in features if name in self._link_by_feature])

    async def _try_each(
        self,
        attempt: Callable[[PoolLink], Awaitable[T]],
        features: Collection[str],
        may_continue: Callable[[ClientError], bool],
    ) -> T:
        errors: dict[PoolLink, ClientError] = {}
        known = filter(None, map(self._link_by_feature.get, features))
        for link in dict.fromkeys([*known, *self._links]):
            # Remember it already, for the queries of a waiting request's queue position.
            self._link_by_feature.update(dict.fromkeys(features, link))
            try:
                return await attempt(link)
            except ClientError as error:
                if not may_continue(error):
                    raise
                errors[link] = error
        for feature in features:
            self._link_by_feature.pop(feature, None)
        raise self._combine(errors)

    def _combine(self, errors: dict[PoolLink, ClientError]) -> ClientError:
        """Return the most relevant error, with a message that covers all files."""
        ranked = sorted(errors.items(), key=lambda item: item[1].code in _ABSENT_CODES)
        texts = [
            str(error) if str(link.file) in str(error) else f"{error} (with {link.file})"
            for link, error in ranked
        ]
        _, first = ranked[0]
        first.args = ("; ".join([*texts, *self._problems]),)
        return first


def _may_try_next_pool(error: ClientError) -> bool:
    if isinstance(error, PoolUnavailable):
        return error.code != "outcome_unknown"
    return error.code in _ABSENT_CODES or isinstance(error, (NotAuthorized, NotLicensed, NotProved))
