"""The offline checkout methods of `AsyncClient` and `Client`.

The implementation is in `offline.py`, which is imported only when this machine has or
requests offline seats.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import replace

from licraft.client.admin.base import make_blocking
from licraft.client.admin.methods import AdminMethods, AsyncAdminMethods
from licraft.client.checkouts.checkout_requests import (
    Wish,
    acceptable_seat_counts,
    list_choices,
    requested_seat_counts,
    required_terms,
)
from licraft.client.checkouts.held_seats import HERE, CheckoutManager
from licraft.client.checkouts.pool_router import PoolRouter
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.clock import Clock
from licraft.client.network.configured_pools import ConfiguredPools
from licraft.client.network.servers import ServerSelector, describe_setup
from licraft.client.proofs.license_terms import RequiredTerms, encode_options
from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.client.tasks import end
from licraft.client.typing_compat import OfflineSeat
from licraft.errors import ClientError, Denied, NotLicensed, NotProved, PoolUnavailable
from licraft.offline.storage_directory import has_interrupted_operations, has_offline_seats
from licraft.schema.checkouts import CheckoutRequest

RECOVERY_RETRY_S = 60.0
"""The delay between attempts to complete interrupted offline operations."""
_SERVICE_RETRY_S = 5.0

if TYPE_CHECKING:
    from licraft.client.local.offline import OfflineSeatManager


class AsyncOfflineMethods(AsyncAdminMethods):
    """The methods of `AsyncClient` that check out, renew and return seats for offline use."""

    _clock: Clock
    _closed: bool
    _pools: ConfiguredPools
    _has_several_pools: bool
    _router: PoolRouter
    _checkout_manager: CheckoutManager
    _verifier: LicenseProofVerifier | None
    _server_selector: ServerSelector
    _offline_seats: OfflineSeatManager | None = None
    _active_offline_operations = 0
    """The number of operations in progress that modify offline seats."""
    _recovery_task: asyncio.Task[object] | None = None

    async def take_offline(
        self,
        feature: str,
        days: float | None = None,
        count: int = 1,
        version: str | None = None,
        options: Mapping[str, str] | None = None,
    ) -> OfflineSeat:
        """Check out seats for offline use on this machine, for `days` or for the default duration.

        The result has the checkout's `id` and its expiry time `until`. From then on, this user's
        checkouts on this machine try these seats before the pool, unless LICRAFT_BOOKING is set,
        and renew them when a server is reachable. If the machine already has the seats, they are
        renewed, by default for the same duration. Raises the same errors as `checkout`, and Denied
        if offline use is not allowed.

        The default duration is normally 7 days. For a product, the result also has `paid`. If the
        call is interrupted before the application receives the seats, they are returned like those
        of an interrupted `return_offline`.

        If the seats expire earlier than requested, `shortened` says why. `older_clients_until` is
        set if their period needs a license renewal, which clients up to 0.5.1 do not verify.
        """
        required = RequiredTerms(version, encode_options(options))
        async with self._pause_offline_recovery() as seats:
            call = partial(seats.check_out_from_pool, feature, days, count, required)
            return await self._route(call, [feature])

    async def renew_offline(self, name: str, days: float | None = None) -> OfflineSeat:
        """Extend an offline checkout to at most `days` from now. `name` is its feature or ID."""
        async with self._pause_offline_recovery() as seats:
            return await seats.extend(name, days)

    async def return_offline(self, name: str) -> str | None:
        """Return offline seats to the pool before they expire. `name` is their feature or ID.

        Raises PoolUnavailable if no server responds; the seats then stay on this machine, unless
        the code is `outcome_unknown`. If the seats were obtained by exchanging texts by hand, as on
        an air-gapped machine, the result is a text to pass to `hand_in_offline` on a machine that
        can reach the pool.

        An interrupted call is completed in the background, or by the next application on this
        machine that reaches the pool.
        """
        async with self._pause_offline_recovery() as seats:
            return await seats.return_to_pool(name)

    async def activate(self, feature: str, key: str, url: str) -> OfflineSeat:
        """Activate this machine with a `key` that the user has pasted, at the service at `url`.

        From then on, this user's checkouts of `feature` need no server, and renew the activation
        daily. They prefer the key that was entered last. Idempotent. Each error has a message for
        the user: InvalidRequest for a typo, NotLicensed for a key that is unknown, expired or
        canceled, NoSeatsAvailable if it is in use on other machines, and PoolUnavailable if the
        service cannot be reached.
        """
        from licraft.client.local.offline import to_offline_seat

        async with self._pause_offline_recovery() as seats:
            return to_offline_seat(await seats.activations.activate(feature, key, url))

    async def deactivate(self, feature: str) -> None:
        """Release this machine, so that its activation key works on another one.

        Raises InvalidRequest if it is not activated, and LimitReached if the key has been moved too
        often. After PoolUnavailable, try again.
        """
        async with self._pause_offline_recovery() as seats:
            await seats.activations.deactivate(feature)

    async def answer_offline(self, text: str, *, proof: bool = False) -> str:
        """Check out offline seats for an air-gapped machine, and return the response text.

        `text` is the output of `licraft offline request` on that machine. The response is short
        enough to type. With `proof`, it is the long, signed form, which applications that set a
        `vendor_key` require.
        """
        seats = self._get_offline_seat_manager()
        return await self._route(partial(seats.submit_request_text, text, proof=proof))

    async def hand_in_offline(self, text: str) -> None:
        """Give an air-gapped machine's offline seats back to the pool.

        The argument is the return text that the air-gapped machine printed.
        """
        from licraft.offline.text_exchange import decode_return_text

        await self._get_offline_seat_manager().send_return_request(*decode_return_text(text))

    @asynccontextmanager
    async def _pause_offline_recovery(self) -> AsyncIterator[OfflineSeatManager]:
        """Pause the background recovery task while a new offline operation runs.

        The recovery task completes offline checkouts, renewals and returns that were interrupted.
        The task is restarted afterward, in case the new operation was interrupted too.
        """
        self._active_offline_operations += 1
        try:
            if self._recovery_task is not None:
                await end([self._recovery_task])
            yield self._get_offline_seat_manager()
        finally:
            self._active_offline_operations -= 1
            self._start_offline_recovery()

    def _start_offline_recovery(self) -> None:
        """Start a background task that completes interrupted offline operations.

        These are offline checkouts, renewals and returns that any process on this machine left
        unfinished.
        """
        idle = not (self._closed or self._active_offline_operations) and (
            not self._recovery_task or self._recovery_task.done()
        )
        if idle and self._server_selector.configured_urls and has_interrupted_operations():
            self._recovery_task = self._checkout_manager.run_in_background(
                self._run_offline_recovery()
            )

    async def _run_offline_recovery(self) -> None:
        while not await self._get_offline_seat_manager().finish_interrupted_operations():
            if not await self._checkout_manager.sleep_unless_closed(RECOVERY_RETRY_S):
                return

    def _get_offline_seat_manager(self) -> OfflineSeatManager:
        """Return the manager of this machine's offline seats, creating it on first use."""
        if self._offline_seats is None:
            from licraft.client.local.offline import OfflineSeatManager

            self._offline_seats = OfflineSeatManager(
                self, self._clock, self._verifier, has_several_pools=self._has_several_pools
            )
            self._checkout_manager.sources[HERE] = self._offline_seats
        return self._offline_seats

    async def _check_out_offline_or_online(self, request: Wish) -> list[HeldCheckout]:
        """Check out this machine's offline seats where possible, and the rest from a server.

        Before an activation's ticket makes the checkout fail, its service is asked.
        """
        # A booking that is only inferred from Slurm's variables may not exist.
        if os.environ.get("LICRAFT_BOOKING") or not has_offline_seats():
            return await self._check_out_online(request, "")
        activations = self._get_offline_seat_manager().activations
        features = acceptable_seat_counts(request)
        problems = await activations.renew_expired(features)
        while True:
            try:
                return await self._check_out_saved_or_online(request)
            except ClientError as error:
                if not (seats := activations.find(features)):
                    raise
                asked = await activations.ask(seat for seat in seats if seat.id not in problems)
                problems.update(asked)
                if all(asked.values()):
                    faults = activations.explain(features, required_terms(request), problems)
                    raise self._explain_activation(error, features, faults) from None

    def _explain_activation(
        self, error: ClientError, features: Collection[str], faults: list[str]
    ) -> ClientError:
        """Without a pool, the application should ask for a key, as if it had no license."""
        if self._server_selector.configured_urls:
            error.args = ("; ".join([str(error), *faults]),)
            return error
        is_down = self._get_offline_seat_manager().activations.is_awaiting_service(features)
        reason = str(error).removeprefix(self._describe_missing_servers()).removeprefix("; ")
        detail = "; ".join(faults) or reason or str(error)
        return NotLicensed(detail, "not_licensed", "service_unavailable" if is_down else "")

    async def _reacquire_activation(
        self,
        expired: HeldCheckout,
        request: CheckoutRequest,
        check_out: Callable[[CheckoutRequest], Awaitable[HeldCheckout]],
    ) -> HeldCheckout:
        """Repeat `check_out` while the service is unreachable, and the grace lasts.

        A machine that has slept gets a minute in any case. The seat is invalid meanwhile.
        """
        from licraft.client.local.activations import ignore_rate_limit

        activations = self._get_offline_seat_manager().activations
        is_reconnecting = partial(self._checkout_manager.is_reconnecting, expired)
        grace_ends_at = self._clock() + request.wait
        while is_reconnecting() or self._clock() + _SERVICE_RETRY_S < grace_ends_at:
            tried_at = self._clock()
            try:
                with ignore_rate_limit(is_reconnecting()):
                    return await check_out(replace(request, wait=0.0))
            except ClientError:
                if not activations.is_awaiting_service([request.feature]):
                    if self._server_selector.configured_urls:
                        break
                    raise
            # After a request that hung, there has been a pause already.
            await asyncio.sleep(max(0.0, tried_at + _SERVICE_RETRY_S - self._clock()))
        return await check_out(replace(request, wait=max(0.0, grace_ends_at - self._clock())))

    async def _check_out_saved_or_online(self, request: Wish) -> list[HeldCheckout]:
        if isinstance(request, CheckoutRequest) and request.alternatives:
            return await self._check_out_best_choice(request)
        here, reason = await self._get_offline_seat_manager().check_out_locally(
            requested_seat_counts(request), required_terms(request)
        )
        if not here:
            return await self._check_out_online(request, reason)
        found = {checkout.feature for checkout in here}
        rest = {
            name: count
            for name, count in requested_seat_counts(request).items()
            if name not in found
        }
        if not rest:
            return here
        try:
            return here + await self._check_out_online(replace(request, features=rest), reason)
        except BaseException:
            self._get_offline_seat_manager().release_locks([checkout.token for checkout in here])
            raise

    async def _check_out_best_choice(self, request: CheckoutRequest) -> list[HeldCheckout]:
        """Check out the most preferred feature that this machine or the pool has seats of."""
        manager = self._get_offline_seat_manager()
        choices = list_choices(request)
        faults = []
        for feature in choices:
            here, reason = await manager.check_out_locally(
                {feature: request.count}, required_terms(request)
            )
            if here:
                break
            faults.append(reason)
        else:
            return await self._check_out_online(request, "; ".join(filter(None, faults)))
        better = choices[: choices.index(feature)]
        if not better:
            return here
        try:
            found = await self._check_out_online(
                replace(request, alternatives=better[1:] or UNSET, wait=0.0), ""
            )
        except (Denied, NotProved, PoolUnavailable):
            return here
        except BaseException:
            manager.release_locks([here[0].token])
            raise
        manager.release_locks([here[0].token])
        return found

    async def _check_out_online(self, request: Wish, reason: str) -> list[HeldCheckout]:
        """Check out seats from a server. `reason` explains why the offline seats were unusable."""
        if not self._server_selector.configured_urls:
            detail = "; ".join(filter(None, (self._describe_missing_servers(), reason)))
            raise PoolUnavailable(detail, "unreachable")
        try:
            return await self._router.check_out(request)
        except PoolUnavailable as error:
            detail = f"{error}; {reason}" if reason else str(error)
            raise PoolUnavailable(detail, error.code, error.cause) from None

    def _describe_missing_servers(self) -> str:
        """Return what the user must do about a client without servers."""
        setup = describe_setup(has_vendor_key=self._verifier is not None)
        return f"no license server is configured: {'; '.join(self._pools.problems) or setup}"


class OfflineMethods(AdminMethods):
    """The methods of `Client` that check out, renew and return seats for offline use."""

    take_offline = make_blocking(AsyncOfflineMethods.take_offline)
    renew_offline = make_blocking(AsyncOfflineMethods.renew_offline)
    return_offline = make_blocking(AsyncOfflineMethods.return_offline)
    activate = make_blocking(AsyncOfflineMethods.activate)
    deactivate = make_blocking(AsyncOfflineMethods.deactivate)
    answer_offline = make_blocking(AsyncOfflineMethods.answer_offline)
    hand_in_offline = make_blocking(AsyncOfflineMethods.hand_in_offline)
