"""A simulated network of unreliable connections between Raft engines.

Connections behave like TCP: frames arrive in order or not at all, and a partition delays them for
as long as the connection survives. The two ends detect a closed connection at different times, or
never. All randomness comes from one seeded source, in a deterministic order.
"""

import hashlib
import math
import random
import struct
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from licraft.replication.peer_messages import Message
from licraft.replication.peer_transport import CONNECT_S, RETRY_S
from licraft.replication.pysyncobj_guards import GuardedSyncObj
from licraft.testing.raft.virtual_scheduler import VirtualScheduler

type Frame = tuple[bytes, Message]
"""An encoded message, paired with the decoded message for the safety checker."""

PING: Frame = (b"", {"type": "ping"})
HELLO: Frame = (b"", {"type": "hello"})
JITTER_S = 0.03
RETRANSMISSION_S = 0.4
SPLIT_PROBABILITY = 0.3
_TIME = struct.Struct("d")


class SimulatedProcess(Protocol):
    """The interface through which the simulated network and hosts use a server process."""

    name: str
    member_id: str
    alive: bool
    node: GuardedSyncObj

    @property
    def bootstrap_servers(self) -> tuple[str, ...]:
        """The servers with which the process would bootstrap a new pool, if any."""

    def accepts_peer(self, other: SimulatedProcess) -> bool:
        """Return whether the process accepts a connection from `other`."""

    def clock(self) -> float:
        """Return the time on the process's own clock, in seconds."""

    def run_action(self, action: Callable[[], None]) -> None:
        """Run `action` in the process; defer it while paused, and drop it after an exit."""

    def on_link_ready(self, link: SimulatedLink) -> None:
        """Handle a newly established connection."""

    def on_link_closed(self, link: SimulatedLink) -> None:
        """Handle a connection that has been closed or reset."""

    def receive(self, link: SimulatedLink, frames: list[Frame]) -> None:
        """Handle messages that arrived on a connection."""

    def end(self, *, power: bool) -> None:
        """Terminate the process. `power` means that its host lost power."""


class SimulatedLink:
    """One process's end of a simulated connection, including the data in transit to its peer."""

    __slots__ = (
        "arrives_at",
        "closed",
        "direction",
        "held_frames",
        "lost_at",
        "other",
        "peer",
        "peer_node",
        "process",
        "ready",
        "received_at",
        "sealed",
        "sent_at",
        "stalled_until",
        "unread_bytes",
        "wanted",
    )

    def __init__(
        self, process: SimulatedProcess, peer: str, is_still_wanted: Callable[[], bool] | None
    ) -> None:
        """Create a connection end.

        After a disconnect, this end redials as long as `is_still_wanted()` is true. It is None
        for the accepting end.
        """
        self.process = process
        self.peer = peer
        self.peer_node: Any = None  # The Raft node that the peer named in its hello.
        self.direction = (process.name, peer)
        self.wanted = is_still_wanted
        self.other: SimulatedLink | None = None
        self.ready = False
        self.closed = False
        self.held_frames: list[Frame] = []
        self.sealed: list[Frame] = []
        self.unread_bytes = 0
        self.arrives_at = 0.0
        self.lost_at = math.inf
        self.stalled_until = 0.0
        self.received_at = self.sent_at = process.clock()

    def close_and_discard(self) -> None:
        """Close this end and discard its unsent messages."""
        self.closed = True
        self.held_frames.clear()
        self.sealed.clear()


class SimulatedNetwork:
    """The connections between all simulated servers, with latency and partitions per direction."""

    def __init__(
        self,
        scheduler: VirtualScheduler,
        rng: random.Random,
        latency_s: float,
        *,
        stale: bool = False,
    ) -> None:
        """Create a network with a minimum one-way latency of `latency_s`.

        With `stale`, a connection still delivers messages after a new one has replaced it. This
        reproduces a PySyncObj hazard that production code prevents (see S7 in
        docs/internals/engine.rst).
        """
        self.scheduler = scheduler
        self.processes: dict[str, SimulatedProcess] = {}
        self.blocked: set[tuple[str, str]] = set()
        self.slow_s: dict[tuple[str, str], float] = {}
        self.frames = 0
        self.stale = stale
        self._rng = rng
        self._latency = latency_s
        self._seen = hashlib.sha256()
        self._links: dict[tuple[str, str], SimulatedLink] = {}
        self._waiting: dict[tuple[str, str], list[tuple[SimulatedLink, list[Frame]]]] = {}

    # Called by processes.

    def dial(
        self, process: SimulatedProcess, server: str, is_still_wanted: Callable[[], bool]
    ) -> None:
        """Connect to `server`, and reconnect after each failure while `wanted()` is true."""
        if not process.alive or not is_still_wanted():
            return
        acceptor = self.processes.get(server)
        if acceptor is None and self._is_reachable(process.name, server):
            self.dial_later(process, server, is_still_wanted)  # Connection refused.
            return
        link = SimulatedLink(process, server, is_still_wanted)
        self.scheduler.after(CONNECT_S, process.run_action, partial(self._abort_dial, link))
        if acceptor is not None and self._is_reachable(process.name, server):
            delay_s = self.latency_s(link.direction)
            self.scheduler.after(
                delay_s, acceptor.run_action, partial(self._accept_connection, link, acceptor)
            )

    def dial_later(
        self, process: SimulatedProcess, server: str, is_still_wanted: Callable[[], bool]
    ) -> None:
        """Retry a connection after a random delay."""
        self.scheduler.after(
            self._rng.uniform(*RETRY_S),
            process.run_action,
            partial(self.dial, process, server, is_still_wanted),
        )

    def send_frames(self, link: SimulatedLink, frames: list[Frame]) -> None:
        """Send frames over a connection. They arrive after everything sent on it earlier."""
        scheduler = self.scheduler
        rng = self._rng
        self.frames += len(frames)
        while len(frames) > 1 and rng.random() < SPLIT_PROBABILITY:
            # The bytes of one write may arrive in several reads.
            middle = rng.randrange(1, len(frames))
            first = frames[:middle]
            frames = frames[middle:]
            link.arrives_at = max(link.arrives_at, scheduler.now + self.latency_s(link.direction))
            scheduler.at(link.arrives_at, self._deliver_frames, link, first)
        link.arrives_at = max(link.arrives_at, scheduler.now + self.latency_s(link.direction))
        scheduler.at(link.arrives_at, self._deliver_frames, link, frames)

    def close_link(self, link: SimulatedLink) -> None:
        """Close one end of a simulated connection.

        The other end is notified, unless a network partition blocks traffic to it.
        """
        if link.closed:
            return
        link.close_and_discard()
        if self._rng.random() < 0.5:
            link.lost_at = self.scheduler.now
        self.scheduler.after(self.latency_s(link.direction), self._notify_peer_of_close, link)

    def query_leader_term(
        self, requester: SimulatedProcess, server: str, done: Callable[[int | None], None]
    ) -> None:
        """Ask `server`, over a separate connection, for the Raft term in which it is leader.

        The result is passed to `done`.
        """
        target = self.processes.get(server)
        if target is None or not self._is_reachable(requester.name, server):
            return
        there_s = 2 * self.latency_s((requester.name, server))
        back_s = 2 * self.latency_s((server, requester.name))

        def answer() -> None:
            if self._is_reachable(requester.name, server):
                told = partial(
                    done, target.node.leading_term() if target.accepts_peer(requester) else None
                )
                self.scheduler.after(back_s, requester.run_action, told)

        self.scheduler.after(there_s, target.run_action, answer)

    def remove_process(
        self, process: SimulatedProcess, links: list[SimulatedLink], *, silently: bool
    ) -> None:
        """Remove a process and close its connections. With `silently`, its peers are not
        notified.
        """
        if self.processes.get(process.name) is process:
            del self.processes[process.name]
        for link in links:
            if silently:
                link.close_and_discard()
                if self._rng.random() < 0.5:
                    link.lost_at = self.scheduler.now
            else:
                self.close_link(link)

    # Faults.

    def reset(self, a: str, b: str) -> None:
        """Reset the connection between two servers. Each end notices after a random delay."""
        rng = self._rng
        now = self.scheduler.now
        for direction in ((a, b), (b, a)):
            link = self._links.get(direction)
            if link is None or link.closed:
                continue
            notices_s = rng.choice((0.0, 0.001, 0.05, 0.5, 2.5))
            if rng.random() < 0.5:
                link.lost_at = now
            else:
                # Frames in transit may arrive after a new connection has been established.
                link.stalled_until = max(link.stalled_until, now + rng.uniform(0.0, 3.0))
            notice = partial(link.process.on_link_closed, link)
            self.scheduler.after(notices_s, link.process.run_action, notice)

    def block(self, direction: tuple[str, str]) -> None:
        """Block all traffic in one direction, given as (sender, receiver)."""
        self.blocked.add(direction)

    def unblock(self, direction: tuple[str, str]) -> None:
        """Let traffic flow again from one server to another.

        The frames that were held back arrive after a simulated retransmission delay.
        """
        if direction in self.blocked:
            self.blocked.discard(direction)
            delay_s = self._rng.uniform(0.0, RETRANSMISSION_S)
            self.scheduler.after(delay_s, self._retransmit, direction)

    def heal(self) -> None:
        """Remove all partitions and added latency."""
        self.slow_s.clear()
        for direction in sorted(self.blocked):
            self.unblock(direction)

    def traffic_digest(self) -> str:
        """Return a digest of all delivered frames and their times. Identical runs have equal
        digests.
        """
        return self._seen.hexdigest()[:16]

    # Connections.

    def _is_reachable(self, a: str, b: str) -> bool:
        """Return whether traffic between two servers is unblocked in both directions."""
        return (a, b) not in self.blocked and (b, a) not in self.blocked

    def latency_s(self, direction: tuple[str, str]) -> float:
        """Return a random one-way latency, which is usually small and occasionally large."""
        r = self._rng.random()
        if self.slow_s:
            slow_s = self.slow_s.get(direction)
            if slow_s is not None:
                return slow_s * r
        r *= r
        r *= r
        return self._latency + JITTER_S * r * r * r

    def _accept_connection(self, dialing: SimulatedLink, acceptor: SimulatedProcess) -> None:
        """Accept an incoming connection and send a hello frame, or reject the connection."""
        if dialing.closed or not self._is_reachable(*dialing.direction):
            return
        if not acceptor.accepts_peer(dialing.process):
            delay_s = self.latency_s((acceptor.name, dialing.process.name))
            told = partial(self._abort_dial, dialing)
            self.scheduler.after(delay_s, dialing.process.run_action, told)
            return
        accepted = SimulatedLink(acceptor, dialing.process.name, None)
        accepted.other = dialing
        dialing.other = accepted
        self._complete_handshake(accepted)
        self.send_frames(accepted, [HELLO])

    def _complete_handshake(self, link: SimulatedLink) -> None:
        """Pass a connection to its process once the peer's hello has arrived."""
        link.ready = True
        self._links[link.direction] = link
        link.process.on_link_ready(link)

    def _abort_dial(self, dialing: SimulatedLink) -> None:
        """Close a connection whose handshake did not complete in time, and schedule a retry."""
        if not dialing.ready and not dialing.closed:
            self.close_link(dialing)
            if dialing.wanted is not None:
                self.dial_later(dialing.process, dialing.peer, dialing.wanted)

    def _deliver_frames(self, link: SimulatedLink, frames: list[Frame]) -> None:
        """Deliver frames to the other end of a connection, unless they are lost or held back.

        Frames are held back while a network partition blocks traffic to that end.
        """
        now = self.scheduler.now
        end = link.other
        if end is None or now > link.lost_at:
            return
        if now < link.stalled_until:
            self.scheduler.at(link.stalled_until, self._deliver_frames, link, frames)
            return
        if link.direction in self.blocked or link.direction in self._waiting:
            self._waiting.setdefault(link.direction, []).append((link, frames))
            return
        end.process.run_action(partial(self._pass_to_receiver, link, end, frames))
        if end.closed and not link.closed and link.peer in self.processes:
            self.scheduler.after(self.latency_s(end.direction), self._notify_peer_of_close, end)

    def _retransmit(self, direction: tuple[str, str]) -> None:
        """Deliver the frames that a network partition held back, now that it has ended."""
        if direction not in self.blocked:
            for link, frames in self._waiting.pop(direction, ()):
                self._deliver_frames(link, frames)

    def _pass_to_receiver(
        self, link: SimulatedLink, end: SimulatedLink, frames: list[Frame]
    ) -> None:
        """Pass frames to the receiving process, unless the connection is closed.

        Production code also drops the frames of a closed connection (see S7 in
        docs/internals/engine.rst).
        """
        link.unread_bytes -= sum([len(frame[0]) for frame in frames])
        if end.closed and not (self.stale and end.ready):
            return
        self._seen.update(_TIME.pack(self.scheduler.now))
        for frame in frames:
            self._seen.update(frame[0])
        end.received_at = end.process.clock()
        if not end.ready:
            if end.process.accepts_peer(link.process):
                self._complete_handshake(end)
            else:
                self._abort_dial(end)
            return
        end.process.receive(end, frames)

    def _notify_peer_of_close(self, link: SimulatedLink) -> None:
        """Notify the other end of a connection that this end has closed."""
        end = link.other
        if end is None or end.closed or link.direction in self.blocked:
            return
        if end.ready:
            end.process.run_action(partial(end.process.on_link_closed, end))
        else:
            end.process.run_action(partial(self._abort_dial, end))
