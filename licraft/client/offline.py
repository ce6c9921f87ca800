"""Seats that this machine has taken along: used without a server, and renewed when one is near.

To the client's `Keeper` this stands in the place of a server: it looks after checkouts, and takes
them back. `licraft.offline` has the files and the clock; it is loaded only if there are any.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar
from uuid import uuid4

import msgspec
from msgspec import UNSET

from licraft.client.administration import AsyncPoolCalls
from licraft.client.clock import Clock, SteadyClock
from licraft.client.held_seats import HERE
from licraft.client.offline_answers import is_elsewhere, is_over, with_pool
from licraft.client.proof import NOT_PROVED
from licraft.client.seats import Hold
from licraft.client.teller import log
from licraft.core.product_version import covers
from licraft.errors import InvalidRequest, LicraftError, NotProved, PoolUnavailable, TextError
from licraft.offline.bodies import (
    OfflineRenewal,
    OfflineRequest,
    OfflineReturn,
    OfflineSeat,
)
from licraft.offline.by_text import (
    Answered,
    answer_text,
    id_bytes,
    new_id,
    read_request,
    return_text,
    seat_id,
)
from licraft.offline.folder import HELD, RETURNING
from licraft.offline.machine_time import Moment
from licraft.offline.saved_seats import (
    ASKED,
    GIVEN_BACK,
    RETURNED,
    Places,
    SavedSeat,
    SavedSeats,
    SeatHere,
)
from licraft.offline.ticket import Ticket, opened
from licraft.wire import Authorization, ServerList

if TYPE_CHECKING:
    from licraft.client.heartbeats import Renewal
    from licraft.client.proof import Verifier

T = TypeVar("T")

DAY_S = 86_400.0
RENEWED_AT = 0.75
"""Seats are renewed when less than this part of their time is left."""
LOOK_S = 600.0
"""How often the time is put down, and a server is asked if there is need."""
LEAST_S = 0.25
NEAR_S, ASKED_S = 1.0, 4.0
"""How long to wait for a first answer of the pool about seats in old files, and for all answers."""
LAST_S = 3600.0
"""The holder is told when so much time is left, or a third of it all."""
_TRIES = 3
_PAUSE_S = 0.5


class _Clock:
    """The steady clock of a client, and the wall clock of its machine."""

    def __init__(self, now: Clock) -> None:
        # Other programs read the time in the files: it is the machine's, also if that went back.
        self.now = now.machine if isinstance(now, SteadyClock) else now

    def wall(self) -> float:
        return time.time()


class _Use(msgspec.Struct):
    """This program's share of the seats that its machine has."""

    saved: SavedSeat
    places: Places


class MachineSeats:
    """The offline seats of this machine, as one client uses them."""

    def __init__(self, pool: AsyncPoolCalls, clock: Clock, proofs: Verifier | None) -> None:
        self._pool = pool
        self._clock = clock
        self._proofs = proofs
        self.files = SavedSeats(_Clock(clock))
        self._uses: dict[str, _Use] = {}
        self._ask_at = -math.inf  # No pool was near at the last try.
        self._key = ""  # of the pool, when it was last asked for seats

    # -- checkouts --------------------------------------------------------------------------

    async def grant(self, wanted: Mapping[str, int], version: str | None) -> tuple[list[Hold], str]:
        """Check out seats of those features that this machine has; and say why others fail."""
        here = await self.all(wanted)
        now = self._clock()
        found, why = await asyncio.to_thread(self._find, here, wanted, version)
        return [self._hold(use, granted, now) for use, granted in found], why

    async def all(self, features: Collection[str] | None = None) -> list[SeatHere]:
        """The seats of this machine, of these features or of all.

        If a file may be an old copy, the pool is asked, for at most `ASKED_S`.
        """
        here = await asyncio.to_thread(self.files.all)
        old = [
            seat.saved
            for seat in here
            if seat.old and seat.saved
            if features is None or seat.saved.ticket.feature in features
        ]
        known: dict[str, SeatHere] = {}
        if old and self._clock() >= self._ask_at:
            try:
                known = await asyncio.wait_for(self._as_known(old), ASKED_S)
            except (LicraftError, asyncio.TimeoutError):
                self._ask_at = self._clock() + LOOK_S
        return [known.get(seat.id, seat) for seat in here]

    async def _as_known(self, old: list[SavedSeat]) -> dict[str, SeatHere]:
        """Ask the pool about seats; returns them by id, raises an error without a quick answer."""
        key = (await asyncio.wait_for(self._pool.pool(), NEAR_S)).pool_key
        near = [saved for saved in old if _is_of(saved, key)]
        return {saved.ticket.id: await self._checked(saved) for saved in near}

    async def _checked(self, saved: SavedSeat) -> SeatHere:
        try:
            await self._renewed(saved, saved.length_s)
        except LicraftError as error:
            if is_over(error):
                return SeatHere(saved.ticket.id, saved, GIVEN_BACK, ours=False)
        return await asyncio.to_thread(self.files.look, saved.ticket.id)

    def _find(
        self, here: Sequence[SeatHere], wanted: Mapping[str, int], version: str | None
    ) -> tuple[list[tuple[_Use, Authorization]], str]:
        found: list[tuple[_Use, Authorization]] = []
        faults = []
        for feature, count in wanted.items():
            for seat in here:
                saved = seat.saved
                if saved is not None and saved.ticket.feature != feature:
                    continue
                fault = seat.fault
                if seat.hint:
                    log.warning("offline seat %s: %s", seat.id, seat.hint)
                if saved is not None and not fault:
                    one = self._use(saved, count, version)
                    if not isinstance(one, str):
                        found.append(one)
                        break
                    fault = one
                faults.append(f"the offline seat {seat.id} of {feature} does not help: {fault}")
        return found, "; ".join(faults)

    def _use(
        self, saved: SavedSeat, count: int, version: str | None
    ) -> tuple[_Use, Authorization] | str:
        """Use seats, or say why that cannot be."""
        ticket = saved.ticket
        granted = Authorization(
            ticket.id,
            str(uuid4()),
            ticket.feature,
            count,
            "",
            saved.left_s,
            LOOK_S,
            "",
            ServerList(0, []),
            version=ticket.version or UNSET,
            options=ticket.options,
        )
        if self._proofs and (fault := self._proofs.offline_fault(saved, granted)):
            return fault
        if not covers(ticket.version or None, version):
            return f"it is for version {ticket.version}, not {version}"
        try:
            places = self.files.places(saved, count)
        except InvalidRequest as error:
            return str(error)
        if places is None:
            return f"other programs here use too many of its {ticket.count}"
        if fault := self.files.look(ticket.id).fault:  # It was given back just now.
            places.free()
            return fault
        return _Use(saved, places), granted

    def _hold(self, use: _Use, granted: Authorization, now: float) -> Hold:
        hold = Hold(granted, HERE, now, self._clock)
        hold.heartbeat_ratio = 0.0  # It is looked after at once.
        hold.until = use.saved.until
        self._uses[hold.token] = use
        return hold

    def free(self, tokens: Sequence[str]) -> None:
        """Let other programs of this machine use the seats."""
        for token in tokens:
            if (use := self._uses.pop(token, None)) is not None:
                use.places.free()

    # -- looking after them -----------------------------------------------------------------

    async def renew(self, home: str, batch: list[Renewal]) -> None:
        """Put the time down, renew the seats in use for a while, and tell when the end is near."""
        for renewal in batch:
            use = self._uses.get(renewal.hold.token)
            if use is not None:
                renewal.due_at = self._clock() + LOOK_S
                await self._look_after(renewal, use)

    async def _look_after(self, renewal: Renewal, use: _Use) -> None:
        hold = renewal.hold
        now = self._clock()
        use.saved = saved = await asyncio.to_thread(self._put_down, use.saved)
        if saved.left_s < RENEWED_AT * saved.length_s or not self.files.is_held(saved):
            now = self._clock()
            try:
                use.saved = saved = await self._renewed(saved, saved.length_s)
            except LicraftError as error:
                log.info("offline seat %s is not renewed: %s", hold.id, error)
                if is_over(error):
                    self.free([hold.token])
                    hold.lost("removed")
                    return
        hold.until = saved.until
        hold.renewed(now, saved.left_s)
        last_s = min(LAST_S, saved.length_s / 3)
        if saved.left_s <= last_s:
            hold.unanswered()
        # Somebody may renew them by the command line, even in the last minute.
        to_last_s = saved.left_s - last_s if saved.left_s > last_s else saved.left_s / 4
        renewal.due_at = now + max(LEAST_S, min(LOOK_S, saved.length_s / 20, to_last_s))

    def _put_down(self, saved: SavedSeat) -> SavedSeat:
        """Save the time; another program may have renewed the seats meanwhile."""
        try:
            saved = self.files.read(saved.ticket.id)
            saved.moment = saved.moment.next(self.files.clock)
            self.files.save(saved)
        except (TextError, InvalidRequest) as fault:
            log.warning("%s", fault)
            saved.moment = saved.moment.next(self.files.clock)
        return saved

    # -- the pool ---------------------------------------------------------------------------

    async def take(
        self, feature: str, days: float | None, count: int, version: str | None
    ) -> OfflineSeat:
        """Have the pool keep seats for this machine; seats that are here already are renewed."""
        here = self._named(feature)
        try:
            self._key = (await self._pool.pool()).pool_key
        except PoolUnavailable:
            if here:
                raise
        for seat in here:
            if seat.saved is None or not seat.ours or not _is_of(seat.saved, self._key):
                continue
            if seat.saved.left_s <= 0:
                self.files.forget(seat.id)
                continue
            if seat.saved.ticket.count != count:
                has = f"{feature}: {seat.saved.ticket.count} offline here until {seat.saved.until}"
                raise InvalidRequest(f"{has}: give that back first", "invalid_request")
            try:
                return await self.prolong(seat.id, days)
            except LicraftError as error:
                if not is_over(error) and not is_elsewhere(error):
                    raise
        before = {each.ticket.id for each in self.files.asked()}
        asked, places = self._asked(feature, count, version)
        try:
            seconds = None if days is None else days * DAY_S
            answer = await self._ask(asked, seconds, msgspec.to_builtins(self._pool.info))
            # If the program does not get the seats, `finish` gives them back.
            return _shown(self._accepted(asked, answer))
        except PoolUnavailable as error:
            if error.code == "unreachable" and asked.ticket.id not in before:
                self.files.forget(asked.ticket.id)  # No server has got the request.
            raise
        finally:
            places.free()

    async def _ask(
        self, asked: SavedSeat, seconds: float | None, client: dict[str, object]
    ) -> OfflineSeat:
        """Ask the pool for seats, or for the same ones again; raises LicraftError."""
        ticket = asked.ticket
        try:
            body = _request(
                feature=ticket.feature,
                id=ticket.id,
                machine=self.files.machine,
                count=ticket.count,
                seconds=seconds,
                version=ticket.version or None,
                client=client,
            )
            return await self.post("/v1/offline", OfflineSeat, body)
        except LicraftError as error:
            # Else the pool may keep the seats.
            if not isinstance(error, PoolUnavailable):
                self.files.forget(ticket.id)
            raise

    def _accepted(self, asked: SavedSeat, answer: OfflineSeat) -> SavedSeat:
        """Save seats that the pool keeps for this machine; raises NotProved if it is no such."""
        ticket = opened(answer.ticket)[0]
        saved = msgspec.structs.replace(asked, ticket=ticket, signed=answer.ticket)
        if self._proofs and (fault := self._proofs.offline_fault(saved)):
            raise NotProved(f"the offline seat of {ticket.feature} {fault}", NOT_PROVED)
        return self.files.keep(saved)

    def _asked(self, feature: str, count: int, version: str | None) -> tuple[SavedSeat, Places]:
        """Save the request of now; if one before got no answer, with its id."""
        info, moment = self._pool.info, Moment.now(self.files.clock)
        by = info.user, info.host, version or ""
        ids = [
            each.ticket.id
            for each in self.files.asked()
            if not each.by_text
            and (each.ticket.feature, each.ticket.count) == (feature, count)
            and (each.ticket.user, each.ticket.host, each.ticket.version) == by
            and _is_of(each, self._key)
        ]
        while True:
            id = ids.pop() if ids else new_id()
            ticket = Ticket(id, feature, count, "", self._key, "", [], 0, 0, *by)
            asked = SavedSeat(ticket, moment.seen_s, moment)
            self.files.save(asked, ASKED)
            if (places := self.files.places(asked, count)) is not None:
                return asked, places

    async def prolong(self, name: str, days: float | None) -> OfflineSeat:
        """Keep seats for longer, by their id or feature."""
        saved = await self.find(name)
        seconds = saved.length_s if days is None else days * DAY_S
        return _shown(await self._renewed(saved, seconds))

    async def _renewed(self, saved: SavedSeat, seconds: float) -> SavedSeat:
        """Ask the pool to keep seats for so long from now on; raises LicraftError."""
        moment = Moment.now(self.files.clock)
        ticket = saved.ticket
        body = OfflineRenewal(ticket.key, self.files.machine, seconds)
        path = f"/v1/offline/{ticket.id}/renewal"
        try:
            answer = await self.post(path, OfflineSeat, msgspec.json.encode(body))
        except LicraftError as error:
            if is_over(error):
                with suppress(InvalidRequest):  # It counts, though it cannot be noted.
                    self.files.give_up(saved)
            raise with_pool(error, ticket) from None
        except BaseException:
            # The pool may keep them for longer than this machine knows: it is asked again.
            self.files.remove(ticket.id, HELD)
            raise
        return self._accepted(SavedSeat(ticket, moment.seen_s, moment), answer)

    async def give_back(self, name: str) -> str | None:
        """Give seats back before their time; returns the text that does so, if they came by one.

        If no server can be reached they are kept, and PoolUnavailable says so.
        """
        again = [each for each in self.files.returned() if name in _names(each)]
        if again and not self._named(name):
            return await self._hand_in_or_text(again[-1])
        saved = await self.find(name)
        ticket, held = saved.ticket, self.files.is_held(saved)
        places = self.files.places(saved, saved.places)
        if places is None:
            raise InvalidRequest(f"{name}: a program here still uses it: end that first")
        try:
            # First it ends here: then no failure leaves seats in use that somebody else may have.
            self.files.give_up(saved, RETURNED if saved.by_text else RETURNING)
            return await self._hand_in_or_text(saved)
        except LicraftError as error:
            if getattr(error, "code", "") != "outcome_unknown":
                (self.files.keep if held else self.files.save)(saved)
                self.files.remove(ticket.id, RETURNING)
            if isinstance(error, PoolUnavailable) and error.code != "outcome_unknown":
                raise PoolUnavailable(f"{name} is kept: {error}", error.code, error.cause) from None
            raise with_pool(error, ticket) from None
        finally:
            places.free()

    async def _hand_in_or_text(self, saved: SavedSeat) -> str | None:
        id, key = saved.ticket.id, saved.ticket.key
        if saved.by_text:
            return return_text(id, key)
        await self.hand_in(id, key)
        self.files.has_heard(id)
        return None

    async def finish(self) -> bool:
        """Finish calls that were interrupted, so that the pool keeps nothing here in vain.

        A return is repeated, and seats that reached no program go back, too. After a renewal the
        pool tells the end of the seats. Returns whether nothing is left to do.
        """
        left = False
        asked = [each for each in self.files.asked() if not each.by_text]
        for saved in [*self.files.returning(), *asked]:
            places = None
            try:
                places = self.files.places(saved, saved.places)
                if places is None:
                    continue  # Another program is about to do it.
                await (self._hand_in_or_text(saved) if saved.ticket.key else self._disown(saved))
            except PoolUnavailable:
                return False
            except LicraftError as error:
                left = left or is_elsewhere(error)
            finally:
                if places is not None:
                    places.free()
        return not any(seat.old for seat in await self.all()) and not left

    async def _disown(self, asked: SavedSeat) -> None:
        """Give seats back that no program got, though the pool may keep them."""
        self._key = self._key or (await self._pool.pool()).pool_key
        if _is_of(asked, self._key):
            ticket = asked.ticket
            answer = await self._ask(asked, None, {"user": ticket.user, "host": ticket.host})
            await self.hand_in(answer.id, opened(answer.ticket)[0].key)
            self.files.forget(ticket.id)

    async def answer(self, text: str, *, proof: bool) -> str:
        """The answer to the request of a machine without a network, or a longer one with proof."""
        asked = read_request(text)
        body = _request(
            feature=asked.feature,
            id=seat_id(asked.id),
            machine=asked.traits,
            count=asked.count,
            seconds=asked.minutes * 60.0 or None,
            version=asked.version or None,
            client={"user": asked.user, "host": asked.host},
        )
        answer = await self.post("/v1/offline", OfflineSeat, body)
        if proof:
            return answer.ticket
        ticket = opened(answer.ticket)[0]
        lasts_s = ticket.until - ticket.taken
        answered = Answered(lasts_s, id_bytes(ticket.key), ticket.version, ticket.options)
        return answer_text(ticket.id, answered)

    async def hand_in(self, id: str, key: str) -> None:
        """Give seats back to the pool; their key proves the right to do so."""
        body = msgspec.json.encode(OfflineReturn(key))
        await self.post(f"/v1/offline/{id}/return", type(None), body)

    async def find(self, name: str) -> SavedSeat:
        """The seats here with this id, or of this feature and pool; raises InvalidRequest."""
        found = self._named(name)
        if len(found) > 1:
            with suppress(PoolUnavailable):
                found = await self._of_pool(found) or found
        found = [seat for seat in found if seat.ours and not seat.fault] or found
        if len(found) > 1:
            ids = ", ".join(seat.id for seat in found)
            raise InvalidRequest(f"{name}: several are offline here, name one: {ids}")
        if not found:
            raise InvalidRequest(f"{name}: this machine has no such seat offline")
        (seat,) = found
        if seat.saved is None or not seat.ours:
            raise InvalidRequest(f"{name}: {seat.fault}")
        return seat.saved

    def _named(self, name: str) -> list[SeatHere]:
        return [
            seat
            for seat in self.files.all()
            if name == seat.id or (seat.saved and name in _names(seat.saved))
        ]

    async def _of_pool(self, seats: list[SeatHere]) -> list[SeatHere]:
        """Leave out seats of other pools than the one that this client asks."""
        if not seats:
            return []
        key = (await self._pool.pool()).pool_key
        return [seat for seat in seats if seat.saved is None or _is_of(seat.saved, key)]

    async def post(self, path: str, kind: type[T], body: bytes) -> T:
        """Send a request that may be repeated, until an answer comes.

        If the outcome of one try is unknown, a refusal of the next one does not settle it.
        """
        unknown: LicraftError | None = None
        for _ in range(_TRIES):
            try:
                return await self._pool._request("POST", path, kind, body, changes=True)
            except LicraftError as error:
                if getattr(error, "code", "") != "outcome_unknown":
                    raise unknown or error from None
                unknown = error
                await asyncio.sleep(_PAUSE_S)
        assert unknown is not None
        raise unknown


def _is_of(saved: SavedSeat, pool_key: str) -> bool:
    """Whether seats are of this pool, or do not say of which they are."""
    return saved.ticket.pool_key in ("", pool_key)


def _names(saved: SavedSeat) -> tuple[str, str]:
    """The names by which people refer to saved seats: the id and the feature."""
    return saved.ticket.id, saved.ticket.feature


def _request(**fields: object) -> bytes:
    """The body of a request for seats; raises InvalidRequest, which names the wrong field."""
    try:
        return msgspec.json.encode(msgspec.convert(fields, OfflineRequest))
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"offline: {error}", "invalid_request") from None


def _shown(saved: SavedSeat) -> OfflineSeat:
    """Seats as the program sees them: their end by the clock of this machine."""
    ticket = saved.ticket
    return OfflineSeat(ticket.id, ticket.feature, ticket.count, saved.until, saved.signed)
