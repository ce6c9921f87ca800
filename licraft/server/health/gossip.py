"""Gossip of each server's local alerts to its peers.

This lets an administrator see the alerts of all servers by querying any one of them.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from licraft import __version__
from licraft.alerts.alerts import MAX_CHARS
from licraft.errors import PeerUnreachable
from licraft.replication.engine import EngineStatus
from licraft.schema.license_updates import VendorUpdates
from licraft.schema.pool import Concern
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext

_INTERVAL_S = 2.0
_RPC_TIMEOUT_S = 2.0
_MAX_ALERTS = 100


class HealthReport(msgspec.Struct, array_like=True):
    """The alerts and health data that only the reporting server knows.

    Later releases may add fields. `state`, `lines` and `topics` are unused, and keep the positions
    of the others.
    """

    state: str = ""
    lines: list[str] = []
    tokens: str = ""
    """A digest of the access tokens that the server accepts, or "" if it has none."""
    certificate_ends_s: float | None = None
    """When the server's peer TLS certificate expires."""
    lacks_room: bool = False
    """Whether the server's disk is nearly full."""
    topics: list[str] = []
    alerts: list[Concern] = []
    """The server's local alerts."""
    state_alert: Concern | None = None
    """An alert about the server's state, or None if it is serving normally."""
    version: str = ""
    """The server's licraft version."""
    may_grant: bool = False
    """Whether the server grants seats, which it may do even while it is recovering."""
    updates: list[VendorUpdates] = []
    """The server's last check for each vendor's license updates."""


ALERTS_RPC = Rpc(b"trouble:", msgpack_codec(HealthReport), EMPTY)
"""Sends the alerts of a server to a peer."""


class HealthGossip:
    """Sends this server's health report to its peers, and caches the reports that they send."""

    def __init__(
        self, context: ServerContext, build_local_report: Callable[[], HealthReport]
    ) -> None:
        self._context = context
        self._build_local_report = build_local_report
        self._gossip_timer = IntervalTimer(_INTERVAL_S)
        self._last_sent: dict[str, tuple[int, bytes]] = {}
        """For each peer: its incarnation when it was last sent a report, and that report."""
        self._received: dict[str, HealthReport] = {}
        context.peers.register(ALERTS_RPC, self.receive_report)

    def tick(self, status: EngineStatus) -> None:
        """Start sending the current health report to the connected peers that lack it."""
        if not self._gossip_timer.start_if_due(self._context.now()):
            return
        own_report = self._build_local_report()
        body = ALERTS_RPC.encode(own_report)
        servers = self._context.state.servers
        self._received = {
            name: report for name, report in self._received.items() if name in servers
        }
        for name in sorted(status.connected & servers.keys()):
            news = servers[name].incarnation, body
            key = "send alerts", name
            if not servers[name].starts or self._context.tasks.is_running(key):
                continue
            if self._last_sent.get(name) != news:
                self._context.tasks.start(self._send_report(name, own_report, news), key)

    async def _send_report(
        self, server: str, own_report: HealthReport, news: tuple[int, bytes]
    ) -> None:
        with suppress(PeerUnreachable):  # The peer is down or overloaded. The next tick retries.
            await self._context.peers.call(server, ALERTS_RPC, own_report, _RPC_TIMEOUT_S)
            self._last_sent[server] = news

    def receive_report(self, server: str, report: HealthReport) -> None:
        """Cache a peer's health report. Raises MsgspecError if the message is malformed."""
        report.alerts = [replace(c, text=c.text[:MAX_CHARS]) for c in report.alerts[:_MAX_ALERTS]]
        self._received[server] = report

    def peer_reports(self) -> Iterator[tuple[str, HealthReport]]:
        """Yield the name and health report of each peer that is up or still connected."""
        connected = self._context.raft_status().connected
        for server in self._context.state.servers.values():
            half_alive = server.name in connected and server.is_voter
            if (server.is_active or half_alive) and server.name in self._received:
                yield server.name, self._received[server.name]

    def peer_state_alert(self, server: str) -> Concern | None:
        """Return the alert that a peer reports about its own state, such as draining.

        Return None if the peer is serving normally or has no current health report.
        """
        return next(
            (report.state_alert for name, report in self.peer_reports() if name == server), None
        )

    def last_report(self, server: str) -> HealthReport:
        """Return the last health report from a peer, even if that peer is now down."""
        return self._received.get(server) or HealthReport()

    def find_version(self, server: str) -> str:
        """Return the licraft version that a member last ran, or "" if it is not known yet."""
        if server == self._context.name:
            return __version__
        return self.last_report(server).version
