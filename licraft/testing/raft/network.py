"""The network between simulated engines: connections that come and go.

A connection is like one of TCP. Frames arrive in order or not at all, a partition delays them as
long as the connection lasts, and the two ends learn of its end at different times, or never. All
chance comes from one seeded source, in an order that depends on nothing else.
"""

from __future__ import annotations

import hashlib
import math
import random
import struct
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, TypeAlias

from licraft.replication.messages import Message
from licraft.replication.peer_transport import CONNECT_S, RETRY_S

if TYPE_CHECKING:
    from licraft.testing.raft.process import EngineProcess
    from licraft.testing.raft.world import Schedule

Frame: TypeAlias = tuple[bytes, Message]
"""The bytes of a message, and the message itself, for the checker."""

PING: Frame = (b"", {"type": "ping"})
HELLO: Frame = (b"", {"type": "hello"})
JITTER_S = 0.03
RETRANSMISSION_S = 0.4
SPLIT = 0.3
_TIME = struct.Struct("d")


class Link:
    """One process's end of a connection, and the way from it to the other end."""

    __slots__ = (
        "arrives_at",
        "closed",
        "kept",
        "lost_at",
        "other",
        "peer",
        "process",
        "ready",
        "received_at",
        "sealed",
        "sent_at",
        "stalled_until",
        "unread_bytes",
        "wanted",
        "way",
    )

    def __init__(
        self, process: EngineProcess, peer: str, wanted: Callable[[], bool] | None
    ) -> None:
        """Dial again after the end while `wanted`; None at the end that was dialed."""
        self.process = process
        self.peer = peer
        self.way = (process.name, peer)
        self.wanted = wanted
        self.other: Link | None = None
        self.ready = False
        self.closed = False
        self.kept: list[Frame] = []
        self.sealed: list[Frame] = []
        self.unread_bytes = 0
        self.arrives_at = 0.0
        self.lost_at = math.inf
        self.stalled_until = 0.0
        self.received_at = self.sent_at = process.clock()

    def forget(self) -> None:
        """Close this end; messages that have not left are gone."""
        self.closed = True
        self.kept.clear()
        self.sealed.clear()


class Network:
    """The connections of all servers; how long each way takes, and which ones are blocked."""

    def __init__(
        self, schedule: Schedule, rng: random.Random, latency_s: float, *, stale: bool = False
    ) -> None:
        """Have every way take at least `latency_s`.

        With `stale`, connections that were replaced still deliver: S7 without its guard.
        """
        self.schedule = schedule
        self.processes: dict[str, EngineProcess] = {}
        self.blocked: set[tuple[str, str]] = set()
        self.slow_s: dict[tuple[str, str], float] = {}
        self.frames = 0
        self.stale = stale
        self._rng = rng
        self._latency = latency_s
        self._seen = hashlib.sha256()
        self._links: dict[tuple[str, str], Link] = {}
        self._waiting: dict[tuple[str, str], list[tuple[Link, list[Frame]]]] = {}

    # Calls of processes.

    def dial(self, process: EngineProcess, server: str, wanted: Callable[[], bool]) -> None:
        """Connect to `server`, and try again after each failure and each end while `wanted`."""
        if not process.alive or not wanted():
            return
        acceptor = self.processes.get(server)
        if acceptor is None and self._open(process.name, server):
            self.dial_later(process, server, wanted)  # Nobody listens there.
            return
        link = Link(process, server, wanted)
        self.schedule.after(CONNECT_S, process.at_work, partial(self._give_up, link))
        if acceptor is not None and self._open(process.name, server):
            delay_s = self.latency_s(link.way)
            self.schedule.after(delay_s, acceptor.at_work, partial(self._accept, link, acceptor))

    def dial_later(self, process: EngineProcess, server: str, wanted: Callable[[], bool]) -> None:
        """Dial again after a random pause."""
        self.schedule.after(
            self._rng.uniform(*RETRY_S),
            process.at_work,
            partial(self.dial, process, server, wanted),
        )

    def carry(self, link: Link, frames: list[Frame]) -> None:
        """Send frames; they arrive after all that was sent over the link before."""
        schedule, rng = self.schedule, self._rng
        self.frames += len(frames)
        while len(frames) > 1 and rng.random() < SPLIT:
            # The bytes of one write may arrive in several reads.
            middle = rng.randrange(1, len(frames))
            first, frames = frames[:middle], frames[middle:]
            link.arrives_at = max(link.arrives_at, schedule.now + self.latency_s(link.way))
            schedule.at(link.arrives_at, self._arrive, link, first)
        link.arrives_at = max(link.arrives_at, schedule.now + self.latency_s(link.way))
        schedule.at(link.arrives_at, self._arrive, link, frames)

    def hang_up(self, link: Link) -> None:
        """Close an end; the other one hears of it unless the way is blocked."""
        if link.closed:
            return
        link.forget()
        if self._rng.random() < 0.5:
            link.lost_at = self.schedule.now
        self.schedule.after(self.latency_s(link.way), self._tell_end, link)

    def check(
        self, requester: EngineProcess, server: str, done: Callable[[int | None], None]
    ) -> None:
        """Ask a server, over a connection of its own, which term it leads, and call `done`."""
        target = self.processes.get(server)
        if target is None or not self._open(requester.name, server):
            return
        there_s = 2 * self.latency_s((requester.name, server))
        back_s = 2 * self.latency_s((server, requester.name))

        def answer() -> None:
            if self._open(requester.name, server):
                told = partial(
                    done, target.node.leading_term() if target.admits(requester) else None
                )
                self.schedule.after(back_s, requester.at_work, told)

        self.schedule.after(there_s, target.at_work, answer)

    def vanish(self, process: EngineProcess, links: list[Link], *, silently: bool) -> None:
        """Remove a process; its connections are closed unless the machine has ended `silently`."""
        if self.processes.get(process.name) is process:
            del self.processes[process.name]
        for link in links:
            if silently:
                link.forget()
                if self._rng.random() < 0.5:
                    link.lost_at = self.schedule.now
            else:
                self.hang_up(link)

    # Faults.

    def reset(self, a: str, b: str) -> None:
        """Break the connection of two servers; each end learns of it in its own time."""
        rng, now = self._rng, self.schedule.now
        for way in ((a, b), (b, a)):
            link = self._links.get(way)
            if link is None or link.closed:
                continue
            notices_s = rng.choice((0.0, 0.001, 0.05, 0.5, 2.5))
            if rng.random() < 0.5:
                link.lost_at = now
            else:
                # Frames on their way may arrive when there is another connection already.
                link.stalled_until = max(link.stalled_until, now + rng.uniform(0.0, 3.0))
            notice = partial(link.process.link_closed, link)
            self.schedule.after(notices_s, link.process.at_work, notice)

    def block(self, way: tuple[str, str]) -> None:
        """Let nothing pass from one server to another."""
        self.blocked.add(way)

    def unblock(self, way: tuple[str, str]) -> None:
        """Let frames pass again, and soon the frames that were held up."""
        if way in self.blocked:
            self.blocked.discard(way)
            delay_s = self._rng.uniform(0.0, RETRANSMISSION_S)
            self.schedule.after(delay_s, self._retransmit, way)

    def heal(self) -> None:
        """Unblock every way, and make all of them fast."""
        self.slow_s.clear()
        for way in sorted(self.blocked):
            self.unblock(way)

    def fingerprint(self) -> str:
        """Return a digest of all that was delivered, and when: equal runs have equal ones."""
        return self._seen.hexdigest()[:16]

    # Connections.

    def _open(self, a: str, b: str) -> bool:
        """Return whether nothing is blocked between two servers."""
        return (a, b) not in self.blocked and (b, a) not in self.blocked

    def latency_s(self, way: tuple[str, str]) -> float:
        """Return how long a way takes this time: usually little, sometimes much."""
        r = self._rng.random()
        if self.slow_s:
            slow_s = self.slow_s.get(way)
            if slow_s is not None:
                return slow_s * r
        r *= r
        r *= r
        return self._latency + JITTER_S * r * r * r

    def _accept(self, dialing: Link, acceptor: EngineProcess) -> None:
        """Accept a connection, and say hello; or refuse it."""
        if dialing.closed or not self._open(*dialing.way):
            return
        if not acceptor.admits(dialing.process):
            delay_s = self.latency_s((acceptor.name, dialing.process.name))
            told = partial(self._give_up, dialing)
            self.schedule.after(delay_s, dialing.process.at_work, told)
            return
        accepted = Link(acceptor, dialing.process.name, None)
        accepted.other, dialing.other = dialing, accepted
        self._be_ready(accepted)
        self.carry(accepted, [HELLO])

    def _be_ready(self, link: Link) -> None:
        """Hand a connection to its process: the other end has said hello."""
        link.ready = True
        self._links[link.way] = link
        link.process.link_ready(link)

    def _give_up(self, dialing: Link) -> None:
        """Close an end that has had no hello in time, and dial again."""
        if not dialing.ready and not dialing.closed:
            self.hang_up(dialing)
            if dialing.wanted is not None:
                self.dial_later(dialing.process, dialing.peer, dialing.wanted)

    def _arrive(self, link: Link, frames: list[Frame]) -> None:
        """Deliver frames to the other end, unless they are lost or the way is blocked."""
        now, end = self.schedule.now, link.other
        if end is None or now > link.lost_at:
            return
        if now < link.stalled_until:
            self.schedule.at(link.stalled_until, self._arrive, link, frames)
            return
        if link.way in self.blocked or link.way in self._waiting:
            self._waiting.setdefault(link.way, []).append((link, frames))
            return
        end.process.at_work(partial(self._read, link, end, frames))
        if end.closed and not link.closed and link.peer in self.processes:
            self.schedule.after(self.latency_s(end.way), self._tell_end, end)

    def _retransmit(self, way: tuple[str, str]) -> None:
        """Deliver the frames that a blocked way has held up."""
        if way not in self.blocked:
            for link, frames in self._waiting.pop(way, ()):
                self._arrive(link, frames)

    def _read(self, link: Link, end: Link, frames: list[Frame]) -> None:
        """Have the process at the other end read; a closed connection delivers nothing (S7)."""
        link.unread_bytes -= sum([len(frame[0]) for frame in frames])
        if end.closed and not (self.stale and end.ready):
            return
        self._seen.update(_TIME.pack(self.schedule.now))
        for frame in frames:
            self._seen.update(frame[0])
        end.received_at = end.process.clock()
        if not end.ready:
            if end.process.admits(link.process):
                self._be_ready(end)
            else:
                self._give_up(end)
            return
        end.process.receive(end, frames)

    def _tell_end(self, link: Link) -> None:
        """Tell the other end that this one is closed."""
        end = link.other
        if end is None or end.closed or link.way in self.blocked:
            return
        if end.ready:
            end.process.at_work(partial(end.process.link_closed, end))
        else:
            end.process.at_work(partial(self._give_up, end))
