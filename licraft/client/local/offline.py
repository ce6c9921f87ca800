"""This machine's offline checkouts: used without a server, and renewed when online.

The client's `CheckoutManager` calls this module, instead of a license server, to renew offline
checkouts and check them in. The seat files and the tamper-resistant clock are in `licraft.offline`,
which is imported only if the machine has offline seats.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, TypeVar
from uuid import uuid4

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from licraft.client.admin.methods import AsyncAdminMethods
from licraft.client.admin.parent_pool import ListedPool, list_pools, only_at
from licraft.client.callbacks import log
from licraft.client.checkouts.held_seats import HERE
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.clock import Clock, ForwardOnlyClock
from licraft.client.local.activations import ActivationManager
from licraft.client.local.offline_errors import (
    add_issuing_pool_to_error,
    is_checkout_ended,
    is_wrong_pool,
)
from licraft.client.local.seat_store import ClientSeatStore
from licraft.client.proofs.license_terms import ANY_TERMS, LicenseTerms, RequiredTerms
from licraft.client.proofs.proof import NOT_PROVED, is_bound_to
from licraft.client.tasks import run_in_thread
from licraft.core.product_version import covers_version
from licraft.errors import (
    Denied,
    InvalidRequest,
    LicraftError,
    NoSeatsAvailable,
    NotProved,
    PoolUnavailable,
    TextError,
)
from licraft.offline.proof_dates import find_older_clients_end, find_proof_end
from licraft.offline.saved_seats import GIVEN_BACK, RETURNED, SavedSeat, SeatFileStatus, SeatLocks
from licraft.offline.storage_directory import ASKED_SUFFIX, HELD_SUFFIX, RETURNING_SUFFIX
from licraft.offline.text_exchange import (
    ResponsePayload,
    decode_id,
    decode_request_text,
    encode_id,
    encode_response_text,
    encode_return_text,
    generate_offline_id,
)
from licraft.offline.ticket import Ticket, parse_ticket, read_period
from licraft.offline.trusted_time import TrustedTime
from licraft.schema.checkouts import Authorization
from licraft.schema.offline import (
    OfflineRenewal,
    OfflineRequest,
    OfflineReturn,
    OfflineSeat,
)
from licraft.schema.servers import ServerList
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count

if TYPE_CHECKING:
    from licraft.client.checkouts.heartbeats import HeartbeatSchedule
    from licraft.client.proofs.proof import LicenseProofVerifier

T = TypeVar("T")

DAY_S = 86_400.0
RENEWED_AT = 0.75
"""Offline seats are renewed with the pool when less than this fraction of their duration
remains.
"""
LOOK_S = 600.0
"""The interval at which the current time is saved to disk and, if needed, a server is contacted."""
LEAST_S = 0.25
PROBE_TIMEOUT_S = 1.0
"""The timeout for the first response when verifying possibly stale seat files with the pool."""

VERIFY_TIMEOUT_S = 4.0
"""The total timeout for verifying possibly stale seat files with the pool."""
LAST_S = 3600.0
"""The holder is warned this long before expiry, or a third of the duration if that is shorter."""
_MAX_ATTEMPTS = 3
_RETRY_DELAY_S = 0.5
_PROOF_ENDS = "its license code expires then, and the server sent no renewal of that code"


class _MonotonicAndWallClock:
    """Combines the client's monotonic clock with the machine's wall clock."""

    def __init__(self, now: Clock) -> None:
        # Other processes read the saved times, so use the raw clock even if it went backward.
        self.now = now.base_clock if isinstance(now, ForwardOnlyClock) else now

    def wall(self) -> float:
        return time.time()


class _LockedSeats(msgspec.Struct):
    """The offline seats that this process is using: the seat file and the locks held on it."""

    saved: SavedSeat
    seat_locks: SeatLocks
    required: RequiredTerms


class OfflineSeatManager:
    """One client's manager for the offline seats that are stored on this machine."""

    def __init__(
        self,
        pool: AsyncAdminMethods,
        clock: Clock,
        verifier: LicenseProofVerifier | None,
        *,
        has_several_pools: bool = False,
    ) -> None:
        self._pool = pool
        self._has_several_pools = has_several_pools
        self._clock = clock
        self._verifier = verifier
        self.files = ClientSeatStore(_MonotonicAndWallClock(clock))
        self._locked_by_token: dict[str, _LockedSeats] = {}
        self._next_verify_at = -math.inf  # Set when the pool was unreachable on the last attempt.
        self._pool_key = ""  # the pool's public key, as of the last offline checkout

    @cached_property
    def activations(self) -> ActivationManager:
        """The manager of those tickets that come from a vendor's activation service."""
        return ActivationManager(self.files, self._verifier, self._pool.info.host)

    # -- checkouts --------------------------------------------------------------------------

    async def check_out_locally(
        self, wanted_seats: Mapping[str, int], required: RequiredTerms
    ) -> tuple[list[HeldCheckout], str]:
        """Check out the features that have offline seats on this machine.

        Return the checkouts, and a message that explains why any other offline seats were unusable.
        """
        here = await self.list_seats(wanted_seats)
        now = self._clock()
        found, reason = await run_in_thread(self._lock_matching_seats, here, wanted_seats, required)
        used = {use.saved.ticket.feature for use, _ in found}
        self.activations.start_refresh(
            seat for seat in here if seat.saved and seat.saved.ticket.feature in used
        )
        return [self._create_held_checkout(use, granted, now) for use, granted in found], reason

    async def list_seats(self, features: Collection[str] | None = None) -> list[SeatFileStatus]:
        """List this machine's offline seats.

        A seat file that may have been restored from a backup is first verified with the pool, for
        at most `VERIFY_TIMEOUT_S`, because its seats may have been returned since. `features`
        restricts that verification to the given features.
        """
        here = await run_in_thread(self.files.all)
        old = [
            seat.saved
            for seat in here
            if seat.old and seat.saved
            if features is None or seat.saved.ticket.feature in features
        ]
        known: dict[str, SeatFileStatus] = {}
        if old and self._clock() >= self._next_verify_at:
            try:
                known = await asyncio.wait_for(self._verify_with_pool(old), VERIFY_TIMEOUT_S)
            except (TimeoutError, LicraftError):
                self._next_verify_at = self._clock() + LOOK_S
        return [known.get(seat.id, seat) for seat in here]

    async def _verify_with_pool(self, old: list[SavedSeat]) -> dict[str, SeatFileStatus]:
        """Ask the pool whether offline checkouts still exist, and return each status by ID.

        Raises an error if the pool does not respond quickly.
        """
        view = await asyncio.wait_for(self._pool.pool(), PROBE_TIMEOUT_S)
        pools = [ListedPool(view.pool_key, parent=view.parent or "")]
        near = [saved for saved in old if self._has_several_pools or _is_from_any(saved, pools)]
        return {saved.ticket.id: await self._verify_by_renewing(saved) for saved in near}

    async def _verify_by_renewing(self, saved_seat: SavedSeat) -> SeatFileStatus:
        try:
            await self._renew_with_pool(saved_seat, saved_seat.requested_s)
        except LicraftError as error:
            if is_checkout_ended(error):
                return SeatFileStatus(saved_seat.ticket.id, saved_seat, GIVEN_BACK, ours=False)
        return await run_in_thread(self.files.look, saved_seat.ticket.id)

    def _lock_matching_seats(
        self,
        local_seats: Sequence[SeatFileStatus],
        wanted_seats: Mapping[str, int],
        required: RequiredTerms,
    ) -> tuple[list[tuple[_LockedSeats, Authorization]], str]:
        found: list[tuple[_LockedSeats, Authorization]] = []
        faults = []
        for feature, count in wanted_seats.items():
            for seat in local_seats:
                saved = seat.saved
                if saved is not None and saved.ticket.feature != feature:
                    continue
                fault = seat.fault
                if seat.hint:
                    log.warning("offline seat %s: %s", seat.id, seat.hint)
                if saved is not None and not fault:
                    one = self._lock_seats(saved, count, required)
                    if not isinstance(one, str):
                        found.append(one)
                        break
                    fault = one
                faults.append(f"the offline seat {seat.id} of {feature} cannot be used: {fault}")
        return found, "; ".join(faults)

    def _authorize(
        self, saved_seat: SavedSeat, count: int, required: RequiredTerms
    ) -> Authorization | str:
        """Return what a ticket grants, or the reason why it does not cover a checkout."""
        ticket = saved_seat.ticket
        granted = Authorization(
            ticket.id,
            str(uuid4()),
            ticket.feature,
            count,
            "",
            saved_seat.left_s,
            LOOK_S,
            "",
            ServerList(0, []),
            version=ticket.version or UNSET,
            options=ticket.options,
            paid=saved_seat.paid or UNSET,
        )
        if self._verifier and (
            fault := self._verifier.verify_offline_seat(saved_seat, granted, required)
        ):
            return fault
        if not covers_version(ticket.version or None, required.version):
            return f"it is for version {ticket.version}, not {required.version}"
        if missing := required.missing_options(granted.options or {}):
            return f"it does not have {missing}"
        return granted

    def _lock_seats(
        self, saved_seat: SavedSeat, count: int, required: RequiredTerms
    ) -> tuple[_LockedSeats, Authorization] | str:
        """Validate and lock `count` offline seats, or return the reason why they cannot be used."""
        ticket = saved_seat.ticket
        if isinstance(granted := self._authorize(saved_seat, count, required), str):
            return granted
        try:
            # With a license proof, the vendor's options limit how many processes share a seat.
            signed = replace(saved_seat, ticket=replace(ticket, options=granted.options or {}))
            stricter = min(signed, saved_seat, key=lambda each: each.places)
            seat_locks = self.files.places(stricter, count)
        except InvalidRequest as error:
            return str(error)
        if seat_locks is None:
            return (
                "other programs on this machine are using too many of its "
                f"{format_count(ticket.count, 'seat')}"
            )
        if fault := self.files.look(ticket.id).fault:  # Another process just checked it in.
            seat_locks.free()
            return fault
        return _LockedSeats(saved_seat, seat_locks, required), granted

    def _create_held_checkout(
        self, locked_seats: _LockedSeats, granted: Authorization, now: float
    ) -> HeldCheckout:
        checkout = HeldCheckout(granted, HERE, now, self._clock)
        checkout.heartbeat_ratio = 0.0  # Make the first renewal due immediately.
        checkout.until = locked_seats.saved.until
        checkout.is_activation = locked_seats.saved.ticket.is_activation
        checkout.renewal_problem = self.activations.report_problem(locked_seats.saved)
        self._locked_by_token[checkout.token] = locked_seats
        return checkout

    def release_locks(self, tokens: Sequence[str]) -> None:
        """Unlock the offline seats with these checkout tokens for other local processes."""
        for token in tokens:
            if (locked_seats := self._locked_by_token.pop(token, None)) is not None:
                locked_seats.seat_locks.free()

    # -- renewal ----------------------------------------------------------------------------

    async def renew(self, home: str, batch: list[HeartbeatSchedule]) -> None:
        """Refresh the offline checkouts that this process is using.

        This saves the current time in their seat files, extends them with the pool if that is due,
        and warns if they are about to expire.
        """
        for renewal in batch:
            locked_seats = self._locked_by_token.get(renewal.hold.token)
            if locked_seats is not None:
                renewal.due_at = self._clock() + LOOK_S
                await self._refresh_checkout(renewal, locked_seats)

    async def _refresh_checkout(
        self, renewal: HeartbeatSchedule, locked_seats: _LockedSeats
    ) -> None:
        checkout = renewal.hold
        follow = self._follow_service if checkout.is_activation else self._follow_pool
        if (now := await follow(checkout, locked_seats)) is None:
            self.release_locks([checkout.token])
            return
        saved = locked_seats.saved
        checkout.until = saved.until
        checkout.mark_renewed(now, saved.left_s)
        # The tickets before a key's end get shorter and shorter, unlike the product's period.
        period_s = LicenseTerms("", options=saved.ticket.options).max_offline_s
        last_s = min(LAST_S, (period_s if checkout.is_activation else saved.length_s) / 3)
        if saved.left_s <= last_s:
            checkout.mark_suspended()
        # Keep polling: the user may renew from the command line, even in the last minute.
        to_last_s = saved.left_s - last_s if saved.left_s > last_s else saved.left_s / 4
        renewal.due_at = now + max(LEAST_S, min(LOOK_S, saved.length_s / 20, to_last_s))

    async def _follow_pool(self, checkout: HeldCheckout, seats: _LockedSeats) -> float | None:
        """Update `seats`, and return the time as of which. None means that the checkout ended."""
        now = self._clock()
        seats.saved = saved = await run_in_thread(partial(self._save_current_time, seats.saved))
        if saved.left_s < RENEWED_AT * saved.length_s or not self.files.is_held(saved):
            now = self._clock()
            try:
                seats.saved = await self._renew_with_pool(saved, saved.requested_s)
            except LicraftError as error:
                log.info("offline seat %s is not renewed: %s", checkout.id, error)
                if is_checkout_ended(error):
                    checkout.mark_lost("removed")
                    return None
        return now

    async def _follow_service(self, checkout: HeldCheckout, seats: _LockedSeats) -> float | None:
        """Like `_follow_pool`. A seat that another ticket may replace expires instead."""
        activations = await self.activations.refresh(checkout.feature)
        if self.files.has_file(checkout.id, RETURNED):
            checkout.mark_lost("removed", "this machine was deactivated")
            return None
        now = self._clock()
        before = seats.saved.ticket
        seats.saved = saved = await run_in_thread(partial(self._save_current_time, seats.saved))
        if saved.activation.refusal and all(each.fault for each in activations):
            checkout.mark_lost(saved.activation.refusal, saved.activation.problem)
            return None
        checkout.renewal_problem = self.activations.report_problem(saved)
        if saved.ticket != before:
            granted = self._authorize(saved, checkout.count, seats.required)
            if isinstance(granted, str):
                checkout.until = format_timestamp(time.time())
                checkout.mark_renewed(now, 0.0)
                return None
            checkout.show_terms(granted)
        return now

    def _save_current_time(self, saved_seat: SavedSeat) -> SavedSeat:
        """Save the current time in an offline seat file, to detect a clock that is set back.

        The file is read again first, because another process may have renewed the checkout.
        """
        try:
            with self.files.lock() as is_locked:
                stored = self.files.read(saved_seat.ticket.id)
                verifier = self._verifier if stored.ticket != saved_seat.ticket else None
                if verifier and (violation := verifier.verify_offline_seat(stored)):
                    raise InvalidRequest(f"the renewed offline seat {stored.ticket.id} {violation}")
                saved_seat = stored
                saved_seat.moment = saved_seat.moment.advance(self.files.clock)
                if is_locked:
                    self.files.save(saved_seat)
        except (TextError, InvalidRequest) as error:
            log.warning("%s", error)
            saved_seat.moment = saved_seat.moment.advance(self.files.clock)
        return saved_seat

    # -- the pool ---------------------------------------------------------------------------

    async def check_out_from_pool(
        self, feature: str, days: float | None, count: int, required: RequiredTerms
    ) -> OfflineSeat:
        """Check out seats from the pool for offline use, or renew them if this machine has them.

        A parent pool is preferred to its site, whose offline seats have no license proof and end
        with its lease.
        """
        here = self._find_seats_by_id_or_feature(feature)
        try:
            pools = await list_pools(self._pool)
        except PoolUnavailable:
            if here:
                raise
            pools = [ListedPool(self._pool_key)]
        for seat in here:
            if seat.saved is None or not seat.ours:
                continue
            if not (
                _is_from_any(seat.saved, pools) or await self._is_from_site(seat.saved, pools[0])
            ):
                continue
            if seat.saved.left_s <= 0 and self.files.forget_if_expired(seat.id):
                continue
            _check_serves_request(seat.saved, count, required)
            try:
                return await self.extend(seat.id, days)
            except LicraftError as error:
                if not is_checkout_ended(error) and not is_wrong_pool(error):
                    raise
        if self._verifier and pools[0].at_site:
            raise NotProved(
                f"{feature}: an offline seat from a site has no license proof, and the parent pool "
                f"{pools[0].parent} is unavailable or not among the configured servers",
                NOT_PROVED,
            )
        try:
            return await self._check_out_new(pools[0], feature, days, count, required)
        except NoSeatsAvailable:
            if len(pools) > 1 and not self._verifier:
                with suppress(Denied):  # The site's floor may have unused seats.
                    return await self._check_out_new(pools[1], feature, days, count, required)
            raise

    async def _at_issuer(self, saved_seat: SavedSeat, call: Callable[[], Awaitable[T]]) -> T:
        """Run `call` at the pool that issued offline seats, if the client has several pools."""
        if not self._has_several_pools:
            return await call()

        async def is_issuer() -> bool:
            pools = await list_pools(self._pool)
            return any(_belongs_to_pool(saved_seat, pool.key) for pool in pools)

        return await self._pool._route(call, (), is_issuer)

    async def _is_from_site(self, saved_seat: SavedSeat, parent: ListedPool) -> bool:
        """Return whether a site of `parent` issued seats, judging by their code or pool name."""
        if not parent.has_sites:
            return False
        if is_bound_to(saved_seat.ticket.code, parent.key):
            return True
        return any(site.name == saved_seat.ticket.pool for site in (await self._pool.sites()).sites)

    async def _check_out_new(
        self,
        pool: ListedPool,
        feature: str,
        days: float | None,
        count: int,
        required: RequiredTerms,
    ) -> OfflineSeat:
        """Request seats from one pool. Retries stay there, because another would grant more."""
        self._pool_key = pool.key
        before = {each.ticket.id for each in self.files.asked()}
        asked, places = self._save_pending_request(feature, count, required)
        try:
            seconds = None if days is None else days * DAY_S
            client = msgspec.to_builtins(self._pool.info)
            with only_at(pool.at_site):
                response = await self._request_seats(asked, seconds, client)
            # If the application never receives the seats, `finish_interrupted_operations` checks
            # them in.
            return to_offline_seat(self._verify_and_save_grant(asked, response, required))
        except PoolUnavailable as error:
            if error.code == "unreachable" and asked.ticket.id not in before:
                self.files.forget(asked.ticket.id)  # No server received the request.
            raise
        finally:
            places.free()

    async def _request_seats(
        self, pending_seat: SavedSeat, seconds: float | None, client: dict[str, object]
    ) -> OfflineSeat:
        """Request offline seats from the pool. Idempotent. Raises LicraftError on failure."""
        ticket = pending_seat.ticket
        options = [f"{name}={value}" for name, value in ticket.options.items()]
        try:
            request = _build_request(
                feature=ticket.feature,
                id=ticket.id,
                machine=self.files.machine,
                count=ticket.count,
                seconds=seconds,
                version=ticket.version or None,
                client=client,
                **({"options": options} if options else {}),
            )
            return await self._request_ticket("/v1/offline", request)
        except LicraftError as error:
            # After PoolUnavailable, keep the request file: the pool may have granted the seats.
            if not isinstance(error, PoolUnavailable):
                self.files.forget(ticket.id)
            raise

    async def _request_ticket(
        self, path: str, request: OfflineRequest | OfflineRenewal
    ) -> OfflineSeat:
        body = msgspec.json.encode(replace(request, accepts_renewals=True))
        return await self.post_with_retry(path, OfflineSeat, body)

    def _verify_and_save_grant(
        self, pending_seat: SavedSeat, response: OfflineSeat, required: RequiredTerms = ANY_TERMS
    ) -> SavedSeat:
        """Save the offline seats that the pool granted, after checking its license proof.

        Raises NotProved if the response does not prove that the vendor licensed the pool.
        """
        ticket = parse_ticket(response.ticket)[0]
        saved = replace(
            pending_seat, ticket=ticket, signed=response.ticket, paid=response.paid or None
        )
        if self._verifier and (
            fault := self._verifier.verify_offline_seat(saved, required=required)
        ):
            raise NotProved(f"the offline seat of {ticket.feature} {fault}", NOT_PROVED)
        if not self.files.save_grant(saved, pending_seat.ticket):
            raise Denied(f"{ticket.feature}: {GIVEN_BACK}", "removed")
        return saved

    def _save_pending_request(
        self, feature: str, count: int, required: RequiredTerms
    ) -> tuple[SavedSeat, SeatLocks]:
        """Save a request for offline seats on disk, and lock it, before it is sent.

        If an identical earlier request got no response, its ID is reused, so that the pool does not
        grant the seats twice.
        """
        info = self._pool.info
        moment = TrustedTime.from_wall_clock(self.files.clock)
        by = info.user, info.host, required.version or ""
        options = dict(option.split("=", 1) for option in required.options)
        ids = [
            each.ticket.id
            for each in self.files.asked()
            if not each.by_text
            and (each.ticket.feature, each.ticket.count) == (feature, count)
            and (each.ticket.user, each.ticket.host, each.ticket.version) == by
            and each.ticket.options == options
            and _belongs_to_pool(each, self._pool_key)
        ]
        self.files.create_directory()
        while True:
            is_new = not ids
            id = ids.pop() if ids else generate_offline_id()
            ticket = Ticket(id, feature, count, "", self._pool_key, "", [], 0, 0, *by, options)
            pending_seat = SavedSeat(ticket, moment.seen_s, moment)
            if (seat_locks := self.files.places(pending_seat, max(0, pending_seat.places))) is None:
                continue
            with ExitStack() as unless_saved:
                unless_saved.callback(seat_locks.free)
                if is_new or self.files.is_unanswered(id):
                    self.files.save(pending_seat, ASKED_SUFFIX)
                    unless_saved.pop_all()
                    return pending_seat, seat_locks

    async def extend(self, name: str, days: float | None) -> OfflineSeat:
        """Extend the offline checkout whose ID or feature is `name`."""
        saved = await self.find_seat(name)
        if saved.ticket.is_activation:
            return to_offline_seat(await self.activations.renew(saved.ticket.id))
        seconds = saved.requested_s if days is None else days * DAY_S
        return to_offline_seat(await self._renew_with_pool(saved, seconds))

    async def _renew_with_pool(self, saved_seat: SavedSeat, seconds: float) -> SavedSeat:
        """Ask the pool to extend an offline checkout to `seconds` from now. Raises LicraftError."""
        moment = TrustedTime.from_wall_clock(self.files.clock)
        ticket = saved_seat.ticket
        body = OfflineRenewal(ticket.key, self.files.fingerprint_for(ticket), seconds)
        path = f"/v1/offline/{ticket.id}/renewal"
        try:
            response = await self._at_issuer(saved_seat, partial(self._request_ticket, path, body))
        except LicraftError as error:
            if is_checkout_ended(error):
                # The checkout has ended even if that cannot be saved.
                with suppress(InvalidRequest):
                    self.files.give_up(saved_seat)
            raise add_issuing_pool_to_error(error, ticket) from None
        except BaseException:
            # The pool may have extended the checkout without our knowledge, so verify it later.
            self.files.remove(ticket.id, HELD_SUFFIX)
            raise
        return self._verify_and_save_grant(SavedSeat(ticket, moment.seen_s, moment), response)

    async def return_to_pool(self, name: str) -> str | None:
        """Return offline seats to the pool before they expire.

        If the seats were obtained by exchanging texts by hand, as on an air-gapped machine, the
        result is a text that the user must take to the pool. Otherwise a server is contacted; if
        none is reachable, the seats stay on this machine and PoolUnavailable is raised.
        """
        returned = (each for each in self.files.returned() if not each.ticket.is_activation)
        again = [each for each in returned if name in _id_and_feature(each)]
        is_repeated = bool(again) and not self._find_seats_by_id_or_feature(name)
        saved = again[-1] if is_repeated else await self.find_seat(name)
        if saved.ticket.is_activation:
            raise InvalidRequest(
                f"{name} is activated with a key: deactivate it in its application"
            )
        if self.files.has_file(saved.ticket.id, RETURNED):
            return await self._return_online_or_by_text(saved)
        seat_locks = self.files.places(saved, saved.places)
        if seat_locks is None:
            raise InvalidRequest(
                f"{name}: another program on this machine is returning the seat"
                if is_repeated
                else f"{name}: a program on this machine is still using the seat: close that "
                "program first"
            )
        try:
            if self.files.has_file(saved.ticket.id, RETURNING_SUFFIX, RETURNED):
                return await self._return_online_or_by_text(saved)
            return await self._return_usable_seats(name, saved)
        finally:
            seat_locks.free()

    async def _return_usable_seats(self, name: str, saved_seat: SavedSeat) -> str | None:
        ticket = saved_seat.ticket
        held = self.files.is_held(saved_seat)
        try:
            # Disable the seats locally first, so that no failure leaves them usable after the pool
            # has granted them to someone else.
            self.files.give_up(saved_seat, RETURNED if saved_seat.by_text else RETURNING_SUFFIX)
            return await self._return_online_or_by_text(saved_seat)
        except LicraftError as error:
            if getattr(error, "code", "") != "outcome_unknown":
                self.files.undo_return(ticket.id, was_held=held)
            if isinstance(error, PoolUnavailable) and error.code != "outcome_unknown":
                raise PoolUnavailable(
                    f"{name} was not returned: {error}", error.code, error.cause
                ) from None
            raise add_issuing_pool_to_error(error, ticket) from None

    async def _return_online_or_by_text(self, saved_seat: SavedSeat) -> str | None:
        id = saved_seat.ticket.id
        key = saved_seat.ticket.key
        if saved_seat.by_text:
            return encode_return_text(id, key)
        await self._at_issuer(saved_seat, partial(self.send_return_request, id, key))
        self.files.has_heard(id)
        return None

    async def finish_interrupted_operations(self) -> bool:
        """Complete the offline checkouts, renewals and returns that were interrupted.

        Otherwise the pool could keep seats checked out to this machine that nobody uses. An
        interrupted return is sent again. Seats that were granted but never received are returned.
        After an interrupted renewal, the expiry time is fetched from the pool. Return whether
        everything is complete.
        """
        left = False
        asked = [each for each in self.files.asked() if not each.by_text]
        for saved in [*self.files.returning(), *asked]:
            seat_locks = None
            try:
                seat_locks = self.files.places(saved, saved.places)
                if seat_locks is None:
                    continue  # Another process is handling this one.
                await self._finish_operation(saved)
            except PoolUnavailable:
                return False
            except LicraftError as error:
                left = left or is_wrong_pool(error)
            finally:
                if seat_locks is not None:
                    seat_locks.free()
        return not any(seat.old for seat in await self.list_seats()) and not left

    async def _finish_operation(self, saved_seat: SavedSeat) -> None:
        """Complete a return or cancel a request, unless its own process has finished by now."""
        id = saved_seat.ticket.id
        if saved_seat.ticket.key:
            if self.files.has_file(id, RETURNING_SUFFIX):
                await self._return_online_or_by_text(saved_seat)
        elif self.files.is_unanswered(id):
            await self._at_issuer(saved_seat, partial(self._return_orphaned_seats, saved_seat))
        else:
            self.files.remove(id, ASKED_SUFFIX)

    async def _return_orphaned_seats(self, pending_seat: SavedSeat) -> None:
        """Return any seats that the pool granted to a request whose response was never received."""
        ticket = pending_seat.ticket
        for pool in await list_pools(self._pool):
            if _belongs_to_pool(pending_seat, pool.key):
                with only_at(pool.at_site):
                    client: dict[str, object] = {"user": ticket.user, "host": ticket.host}
                    response = await self._request_seats(pending_seat, None, client)
                    await self.send_return_request(
                        response.id, parse_ticket(response.ticket)[0].key
                    )
                self.files.forget(ticket.id)

    async def submit_request_text(self, text: str, *, proof: bool) -> str:
        """Send the pool an offline checkout request that an air-gapped machine printed.

        Return the text to enter on that machine. It is short enough to type, unless `proof` asks
        for the full signed ticket.
        """
        request = decode_request_text(text)
        body = _build_request(
            feature=request.feature,
            id=encode_id(request.id),
            machine=request.fingerprint,
            count=request.count,
            seconds=request.minutes * 60.0 or None,
            version=request.version or None,
            client={"user": request.user, "host": request.host},
        )
        with only_at((await list_pools(self._pool))[0].at_site):
            reply = await self._request_ticket("/v1/offline", body)
        if reply.shortened:
            log.info("offline seat %s is shorter than requested: %s", reply.id, reply.shortened)
        return reply.ticket if proof else encode_short_response(reply.ticket)

    async def send_return_request(self, id: str, key: str) -> None:
        """Return offline seats to the pool. `key` is the secret that authorizes the return."""
        body = msgspec.json.encode(OfflineReturn(key))
        await self.post_with_retry(f"/v1/offline/{id}/return", type(None), body)

    async def find_seat(self, name: str) -> SavedSeat:
        """Return the offline checkout whose ID or feature is `name`, preferring this client's pool.

        Raises InvalidRequest unless exactly one matches.
        """
        found = self._find_seats_by_id_or_feature(name)
        if len(found) > 1:
            with suppress(PoolUnavailable):
                found = await self._filter_by_current_pool(found) or found
        found = [seat for seat in found if seat.ours and not seat.fault] or found
        if len(found) > 1:
            ids = ", ".join(seat.id for seat in found)
            raise InvalidRequest(
                f"{name}: this machine has several offline checkouts; specify one by its ID: {ids}"
            )
        if not found:
            raise InvalidRequest(f"{name}: this machine has no such seat offline")
        (seat,) = found
        if seat.saved is None or not seat.ours:
            raise InvalidRequest(f"{name}: {seat.fault}")
        return seat.saved

    def _find_seats_by_id_or_feature(self, name: str) -> list[SeatFileStatus]:
        return [
            seat
            for seat in self.files.all()
            if name == seat.id or (seat.saved and name in _id_and_feature(seat.saved))
        ]

    async def _filter_by_current_pool(self, seats: list[SeatFileStatus]) -> list[SeatFileStatus]:
        """Filter out the seats that were issued by a pool other than this client's."""
        if not seats:
            return []
        pools = await list_pools(self._pool)
        return [seat for seat in seats if seat.saved is None or _is_from_any(seat.saved, pools)]

    async def post_with_retry(self, path: str, kind: type[T], body: bytes) -> T:
        """Send an idempotent request, and retry it for as long as its outcome is unknown.

        If a retry fails with some other error, the original `outcome_unknown` error is raised,
        because the earlier attempt may still have taken effect.
        """
        unknown: LicraftError | None = None
        for _ in range(_MAX_ATTEMPTS):
            try:
                return await self._pool._send_request("POST", path, kind, body, changes=True)
            except LicraftError as error:
                if getattr(error, "code", "") != "outcome_unknown":
                    raise unknown or error from None
                unknown = error
                await asyncio.sleep(_RETRY_DELAY_S)
        assert unknown is not None
        raise unknown


def encode_short_response(signed: str) -> str:
    """Convert a signed ticket to a response that is short enough to type, and has no proof."""
    ticket = parse_ticket(signed)[0]
    duration_s = ticket.until - ticket.taken
    response = ResponsePayload(duration_s, decode_id(ticket.key), ticket.version, ticket.options)
    return encode_response_text(ticket.id, response)


def _belongs_to_pool(saved_seat: SavedSeat, pool_key: str) -> bool:
    """Return whether offline seats were issued by the pool whose public key is `pool_key`.

    Also return True if the seats do not record which pool issued them.
    """
    return saved_seat.ticket.pool_key in ("", pool_key)


def _check_serves_request(saved_seat: SavedSeat, count: int, required: RequiredTerms) -> None:
    """Raise InvalidRequest unless renewing this machine's seats gives what was requested."""
    ticket = saved_seat.ticket
    missing = required.missing_options(ticket.options)
    if not covers_version(ticket.version or None, required.version):
        missing = f"version {required.version}"
    if ticket.count != count or missing:
        has = (
            f"{ticket.feature}: this machine has {ticket.count} offline until "
            f"{saved_seat.until}{missing and f', without {missing}'}"
        )
        raise InvalidRequest(f"{has}: return that checkout first", "invalid_request")


def _is_from_any(saved_seat: SavedSeat, pools: Sequence[ListedPool]) -> bool:
    """Return whether offline seats are from one of `pools`, or from an unreachable parent."""
    return any(
        _belongs_to_pool(saved_seat, pool.key)
        or (pool.parent and pool.parent == saved_seat.ticket.pool)
        for pool in pools
    )


def _id_and_feature(saved_seat: SavedSeat) -> tuple[str, str]:
    """Return the two names by which users can refer to an offline checkout: its ID and feature."""
    return saved_seat.ticket.id, saved_seat.ticket.feature


def _build_request(**fields: object) -> OfflineRequest:
    """Build an offline checkout request. Raises InvalidRequest, which names the invalid field."""
    try:
        return msgspec.convert(fields, OfflineRequest)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"offline: {error}", "invalid_request") from None


def to_offline_seat(saved_seat: SavedSeat) -> OfflineSeat:
    """Convert the content of a seat file to the `OfflineSeat` that applications see.

    The expiry time is given by this machine's wall clock, and is limited to the license proof.
    """
    ticket = saved_seat.ticket
    proof_end = find_proof_end(saved_seat.signed, saved_seat.until_s)
    shortened = _PROOF_ENDS if proof_end else read_period(saved_seat.signed).shortened
    return OfflineSeat(
        ticket.id,
        ticket.feature,
        ticket.count,
        proof_end or saved_seat.until,
        saved_seat.signed,
        saved_seat.paid or UNSET,
        shortened or UNSET,
        find_older_clients_end(saved_seat.signed, saved_seat.until_s) or UNSET,
    )
