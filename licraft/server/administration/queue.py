"""Lists the requests that wait in the whole pool, in their order, and puts one first.

Requests are in memory at the server that each client asks. So every server is asked for its own,
once a second at most, however many clients want to know their place.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left

import msgspec

from licraft.clock import iso
from licraft.core.outcomes import Code
from licraft.errors import PeerUnreachable
from licraft.monitoring.client_names import name_of, shown
from licraft.monitoring.events import EventKind
from licraft.monitoring.queue import HELD_BACK, QueuedView, QueueList, WaitReason
from licraft.server.administration.changes import Changes
from licraft.server.events.stream import Events
from licraft.server.events.turnover import Turnover
from licraft.server.log.here import Here
from licraft.server.seats.grants import Grants
from licraft.server.seats.places import parts
from licraft.server.seats.token_fields import ClientFields
from licraft.server.seats.wait_counts import listed
from licraft.server.seats.waiters import Waiter
from licraft.wire import Problem

QUESTION = b"queue?"
"""Asks a server for the requests that wait there."""
MOST = 1000
_ANSWER_S = 0.4
_FRESH_S = 1.0
_SINCE = 2
"""The version of the log that a release knows if it answers."""
_NAMES_SINCE = 3
"""From this version on the log names a client as lists do, and not by the id that it has sent."""
_AT_ONCE = 500


class Queued(msgspec.Struct, array_like=True, gc=False):
    """A request as servers tell it to each other; `who` is the id that its client has sent.

    The usual `reason` is not sent. Earlier releases send none, and ignore the others.
    """

    feature: str
    turn: int
    began_s: float
    who: str
    count: int
    client: ClientFields
    server: str
    reason: str = WaitReason.SEATS.value


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[Queued]).decode


class PoolQueue:
    """The queues of the whole pool, as one server knows them."""

    def __init__(self, here: Here, grants: Grants, events: Events, changes: Changes) -> None:
        self._here = here
        self._grants = grants
        self._changes = changes
        self._events = events
        self._asked_s = float("-inf")
        self._asking: asyncio.Task[tuple[list[Queued], list[str]]] | None = None
        self._announcing: set[asyncio.Task[None]] = set()
        self._turnover = Turnover(events)

    async def show(self, feature: str = "", id: str = "", limit: int = MOST) -> QueueList:
        """List the waiting requests in their order: all, or only of one feature or client.

        `id` is the id that the client has sent, or its name in this list.
        """
        line, silent = await self._line()
        found, total, place, ahead, last = [], 0, 0, 0, ""
        since_s = now_s = self._here.clock.wall()
        for number, one in enumerate(line, 1):
            if one.feature != last:
                place, ahead, last = 0, 0, one.feature
            place, competes = place + 1, one.reason not in HELD_BACK
            if feature == one.feature and competes:
                since_s = min(since_s, one.began_s)
            if feature in ("", one.feature) and (not id or id in (one.who, name_of(one.who))):
                total += 1
                if total <= limit:
                    found.append(_view(one, place, ahead))
            ahead += competes
            if not number % _AT_ONCE:
                await asyncio.sleep(0)  # Checkouts have their turn.
        features = [feature] if feature else self._turnover.waited_for
        usual = {name: seconds for name in features if (seconds := self.usual_s(name))}
        pace_s = self._turnover.pace_s(feature, since_s, now_s)
        return QueueList(found, total, usual, silent, pace_s, self._turnover.held_s(feature))

    async def place(self, feature: str, turn: int) -> int:
        """The place in the queue of a feature that belongs to a turn."""
        line, _ = await self._line()
        before = bisect_left(line, (feature, turn), key=lambda one: (one.feature, one.turn))
        return before - bisect_left(line, feature, key=lambda one: one.feature) + 1

    async def held_back(self, feature: str) -> list[int]:
        """The sorted turns of the requests for a feature that do not compete for its seats."""
        line, _ = await self._line()
        return [one.turn for one in line if one.feature == feature and one.reason in HELD_BACK]

    def usual_s(self, feature: str) -> float | None:
        """For how long people have waited for a feature of late; None if nobody has."""
        return self._turnover.usual_s(feature)

    async def serve_first(self, id: str) -> Problem | None:
        """Have a client that waits served before all others; None when that is done."""
        line, _ = await self._line()
        waits = next((one for one in line if id in (one.who, name_of(one.who))), None)
        if waits is None:
            detail = f"nobody waits under the id {id}: `licraft queue` lists who waits"
            return Problem(404, Code.NOT_FOUND, detail, field="id")
        _, user, host, _, _ = waits.client
        who = f"{waits.count} of {waits.feature}, {user}@{host}"
        # Everybody may read the log, so it gets the name. Older servers know only the id.
        named = self._here.state.version >= _NAMES_SINCE
        name = name_of(waits.who) if named else waits.who
        problem = await self._changes.serve_first(name, who)
        self._asked_s = float("-inf")  # The order is another one now.
        return problem

    def announce(self, request: Waiter) -> None:
        """Tell watchers that a request waits, at which place, and why."""
        task = asyncio.get_running_loop().create_task(self._announce(request))
        self._announcing.add(task)
        task.add_done_callback(self._announcing.discard)

    async def _announce(self, request: Waiter) -> None:
        feature = request.standing.feature
        place = await self.place(feature, request.turn)
        if request.line is None or request.decision.done():
            return
        self._events.tell(
            EventKind.WAITING,
            feature=feature,
            count=request.count,
            client=shown(request.client),
            seconds=request.timeouts.deadline_s - request.began_s,
            reason=request.wait_reason.value,
            place=place,
        )

    def answer(self) -> bytes:
        """The requests that wait at this server."""
        rows = map(msgspec.structs.astuple, self._own())
        return _encode([row[:-1] if row[-1] == WaitReason.SEATS else row for row in rows])

    def _own(self) -> list[Queued]:
        ahead_s = self._here.clock.wall() - self._here.now()
        return [
            Queued(
                queue.feature,
                request.turn,
                request.began_s + ahead_s,
                request.who,
                request.count,
                request.client,
                self._here.name,
                request.wait_reason.value,
            )
            for queue in self._grants.waiting.busy_queues()
            for request in listed(queue)
        ]

    async def _line(self) -> tuple[list[Queued], list[str]]:
        """All who wait, by feature and then in their order, and the servers that do not say."""
        now = self._here.now()
        if self._asking is None or now >= self._asked_s + _FRESH_S:
            self._asked_s = now
            self._asking = asyncio.get_running_loop().create_task(self._ask_all())
        return await asyncio.shield(self._asking)

    async def _ask_all(self) -> tuple[list[Queued], list[str]]:
        servers = self._here.state.servers.values()
        others = [s.name for s in servers if s.name != self._here.name and s.acts]
        answers = await asyncio.gather(*map(self._ask, others))
        silent = [name for name, said in zip(others, answers, strict=True) if said is None]
        line = self._own() + [one for said in answers if said for one in said]
        line.sort(key=lambda one: (one.feature, one.turn, one.server, one.began_s))
        return line, silent

    async def _ask(self, server: str) -> list[Queued] | None:
        """The requests that wait at another server; None if it does not say."""
        known = self._here.state.servers.get(server)
        if known is None or known.knows < _SINCE:
            return None
        try:
            return _decode(await self._here.engine.ask(server, QUESTION, _ANSWER_S))
        except (PeerUnreachable, msgspec.MsgspecError):
            return None


def _view(one: Queued, place: int, ahead: int) -> QueuedView:
    priority, _ = parts(one.turn)
    return QueuedView(
        place,
        name_of(one.who),
        one.feature,
        one.count,
        shown(one.client),
        one.server,
        iso(one.began_s),
        priority,
        one.reason,
        ahead,
    )
