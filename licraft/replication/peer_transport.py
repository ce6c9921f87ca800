"""A server's authenticated connections to its peers, on the asyncio event loop.

Each pair of servers shares one connection, which is dialed by the server whose name sorts later.
With `peer_tls`, connections use mutual TLS 1.3: each side presents a certificate from a trusted CA
that has the server's name or the host of its peer address.

Connections are identified by server name, but Raft nodes by member ID (see `member_id`). A Raft
message is never sent to, or attributed to, another generation of the same name.

Raft messages are held in memory until `hold_messages_until_fsync` and `release_synced_messages`,
which the engine calls before and after it syncs its journal. All other frames are sent with the
next `flush`.
"""

import asyncio
import hashlib
import ipaddress
import logging
import random
import ssl
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from weakref import WeakSet

from licraft.errors import PeerUnreachable, SettingsError
from licraft.replication.address_book import CONFIRMED_HOSTS_NAME, AddressBook, split_address
from licraft.replication.engine import MAX_RPC_BYTES, MemberList, RpcHandler
from licraft.replication.member_id import MemberId, server_name_of
from licraft.replication.peer_connection import PeerConnection
from licraft.replication.peer_credentials import LoadedPeerCredentials, PeerCredentials
from licraft.replication.peer_listener import PeerListener
from licraft.replication.peer_messages import PING, RAFT, Message, encode_message
from licraft.replication.pysyncobj_adapter import RaftNode, Transport
from licraft.system.dns import DnsCache
from licraft.system.task_error_logging import log_task_failure
from licraft.system.timer_coalescing import seconds_until_next_period

log = logging.getLogger(__name__)

MAX_UNIDENTIFIED = 64
"""The maximum number of connections that have not sent a hello yet."""
CONNECT_S = 2.0
IDLE_TIMEOUT_S = 2.0
PING_S = 0.5
PROBE_INTERVAL_S = 3.0
RETRY_S = (0.1, 1.0)
RECONNECT_INTERVAL_S = 1.0
"""The pause between reconnections after the certificates have changed."""


class PeerTransport(Transport):  # type: ignore[misc]  # PySyncObj has no types
    """PySyncObj's Transport, implemented on this server's connections to its peers."""

    def __init__(
        self,
        pool: str,
        server: str,
        members: Mapping[str, str],
        tls: PeerCredentials | None,
        on_ask: RpcHandler,
        clock: Callable[[], float],
        rng: random.Random,
        *,
        joining: bool = False,
        data_dir: Path | None = None,
    ) -> None:
        """Prepare connections to `members`, which maps server names to `host:port` peer addresses.

        `server` is this server's member ID. A server that is `joining` never forms a new pool with
        the others. May raise SettingsError.
        """
        super().__init__(None, RaftNode(server), [])
        self.pool = pool
        self.member_id = server
        self.server = server_name_of(server)
        self.address = members[self.server]
        self.clock = clock
        self.on_rpc = on_ask
        # The engine sets these callbacks. In order, they report activity after each message, report
        # a fatal error, return the term if this server is the leader, return the key of the pool
        # that its data belongs to, and return why a peer is excluded (see
        # `engine.PoolIdentityState`).
        self.on_activity: Callable[[], None] = _noop_callback
        self.on_fault: Callable[[BaseException], None] = _noop_callback
        self.leading_term: Callable[[], int | None] = _noop_callback
        self.pool_key: Callable[[], str | None] = _noop_callback
        self.exclusion_reason: Callable[[str, str | None], str] = lambda server, pool_key: ""
        self.state_version: int | None = None
        self.explain_old_release: Callable[[str, int], str] = lambda server, state_version: ""
        self.live_leader: Callable[[], str | None] = _noop_callback
        """Set by the engine. Returns the member ID of a leader that has sent a recent message."""
        self._applied_members = MemberList(0, {}, {})
        self._founders = hashlib.sha256("\n".join(sorted(members)).encode()).hexdigest()
        self._joining = joining
        # Hosts identify servers only in certificates.
        confirmed_file = data_dir / CONFIRMED_HOSTS_NAME if data_dir and tls else None
        self._address_book = AddressBook(self.server, members, confirmed_file)
        self._dns_cache = DnsCache()
        self._rng = rng
        self._credentials = tls
        self._dialing: ssl.SSLContext | None = None
        self._certificate_ends_s: float | None = None
        self.ca_expires_s: float | None = None
        self._nodes: dict[str, RaftNode] = {}
        self._connections: dict[str, PeerConnection] = {}
        self.connected: frozenset[str] = frozenset()
        """The peers with a live connection. The set is replaced on every change."""
        self.member_ids: Mapping[str, str] = {}
        """The member ID of each connected peer, by name. Replaced on every change."""
        self.state_versions: Mapping[str, int] = {}
        """See `EngineStatus.state_versions`. Replaced on every change."""
        self.silent: Mapping[str, str] = {}
        """Why each peer has been disconnected for several seconds. Replaced after every probe."""
        # In order of arrival.
        self._unidentified: dict[PeerConnection, None] = {}
        self._listener = PeerListener(lambda: PeerConnection(self, None), CONNECT_S)
        self._certificate = ""
        self._ca_key_ids: set[bytes] = set()
        self._outdated: dict[PeerConnection, bool] = {}
        """Connections that use old certificates, each with whether a CA has been removed since."""
        self._successful_probes: WeakSet[PeerConnection] = WeakSet()
        self._renewing: asyncio.Task[None] | None = None
        self._monitor_tasks: list[asyncio.Task[None]] = []
        self._dials: dict[str, asyncio.Task[None]] = {}
        self._last_warning = ""
        self._refusals: dict[str, str] = {}
        self._dismissals: dict[str, str] = {}
        self._started = False
        self._stopping = False
        if tls is not None:
            self.use_certificates(tls.load())

    async def start(self, listen: str) -> None:
        """Start listening, and dial the peers that this server must dial.

        May raise SettingsError.
        """
        host, port = split_address(listen)
        others = self._address_book.peer_names
        reachable_by_all = not self.uses_tls and not _is_loopback(host)
        if others and reachable_by_all:
            raise SettingsError(
                "peer_tls", [f"missing, and {listen} can be reached from other machines"]
            )
        # A single-server pool listens too, in case a server is added.
        if not reachable_by_all:
            await self._listener.open(host, port)
        loop = asyncio.get_running_loop()
        watches = (
            self._monitor_connections(),
            self._probe_peers_while_isolated(),
            self._diagnose_disconnected_peers(),
        )
        self._monitor_tasks = [log_task_failure(loop.create_task(watch)) for watch in watches]
        self._started = True
        self._reconcile_connections()

    def use_certificates(self, loaded: LoadedPeerCredentials) -> None:
        """Use a certificate and CAs for new connections, and reconnect if they have changed.

        On a running server, raise SettingsError and keep the previous certificates if peers would
        reject the new one.
        """
        certificate = loaded.cert_pem
        authorities = loaded.ca_key_ids
        withdrawn = bool(self._ca_key_ids - authorities)
        if self._started and (withdrawn or certificate != self._certificate):
            loaded.verify_certificate()
            problem = loaded.find_name_problem(self.server, self.peer_hosts(self.server))
            if problem and self._address_book.peer_names:
                raise SettingsError("peer_tls", [problem])
            for connection in self._connections.values():
                self._outdated[connection] = withdrawn or self._outdated.get(connection, False)
            if self._renewing is None or self._renewing.done():
                self._renewing = log_task_failure(
                    asyncio.create_task(self._reconnect_with_new_certificates())
                )
        self._listener.tls = loaded.accepting
        self._dialing = loaded.dialing
        self._certificate = certificate
        self._ca_key_ids = authorities
        self._certificate_ends_s = loaded.certificate_expires_s
        self.ca_expires_s = loaded.ca_expires_s

    # Information about peers.

    @property
    def uses_tls(self) -> bool:
        """Whether connections use TLS and peers must present certificates."""
        return self._credentials is not None

    @property
    def certificate_expiry_times_s(self) -> dict[str, float]:
        """When the certificates of this server and of its peers expire, in seconds since 1970."""
        found = {name: peer.certificate_expires_s for name, peer in self._connections.items()}
        found[self.server] = self._certificate_ends_s
        return {name: ends_s for name, ends_s in found.items() if ends_s is not None}

    @property
    def initial_members_digest(self) -> str:
        """A digest of the member list with which this server would form a new pool.

        It is "" once the pool exists. Servers with different digests must not connect.
        """
        return "" if self._joining or self._address_book.index else self._founders

    @property
    def rejection_reason(self) -> str:
        """The reason that a peer gave for refusing this server's connection.

        It is "" if no peer has refused, or if at least one peer is connected.
        """
        return "" if self._connections else next(iter(self._refusals.values()), "")

    @property
    def own_exclusion_reason(self) -> str:
        """The reason why a peer has permanently refused this server, or "" if none has.

        Normally a refusal is ignored while any other peer is connected. A server that has no data
        yet reports the refusal even then, so that it does not form a second pool with the connected
        peers.
        """
        if self._connections and self._address_book.index:
            return ""
        return next(iter(self._dismissals.values()), "")

    def is_known_peer(self, server: str) -> bool:
        """Return whether `server` is a peer according to the newest member list."""
        return server in self._address_book.peer_names

    def peer_hosts(self, server: str) -> set[str]:
        """Return the hosts whose certificates are accepted as that of `server`."""
        return self._address_book.trusted_hosts(server)

    def should_accept_from(self, server: str, *, check: bool) -> bool:
        """Return whether to accept a connection from `server`.

        Each pair of servers shares one connection, which the server whose name sorts later dials. A
        short-lived probe connection is accepted from either side.
        """
        return check or server > self.server

    def find_generation_mismatch(self, member_id: str) -> str:
        """Return why a peer is not the current generation of its name, or "" if it may be.

        A server that may have missed a replacement accepts any later generation, because that peer
        may be the only one that can send it the log. The refusal is therefore never permanent.
        """
        members = self._applied_members
        peer = MemberId.parse(member_id)
        if self.live_leader() in (None, member_id) or members.index < self._address_book.index:
            return ""
        for known in map(MemberId.parse, [*members.voters, *members.learners]):
            if known.name == peer.name and known.generation != peer.generation:
                return (
                    f"{peer.name!r} runs as generation {peer.generation}, but the pool has"
                    f" generation {known.generation}, according to {self.server!r}: if it is meant"
                    f" to be that server, empty its data_dir and set"
                    f" `generation: {known.generation}`"
                )
        return ""

    def set_members(self, members: MemberList) -> None:
        """Connect to the members in the log, disconnect from others, and send the list to peers."""
        self._applied_members = members
        if self._address_book.update_from_log(members):
            self._reconcile_connections()
        else:  # A peer sent this list first, but only the log says who is excluded.
            self._dismiss_excluded_peers()

    def receive_member_list(self, server: str, index: int, entries: list[tuple[str, str]]) -> None:
        """Use a peer's member list if it is newer. Raise ValueError if it is malformed."""
        if self._address_book.update_from_peer(index, entries):
            log.debug("%s sent a newer list of servers, from log index %d", server, index)
            self._reconcile_connections()

    def receive_advertised_address(self, server: str, address: str) -> None:
        """Record the address that a peer advertises, in case the peer has moved."""
        if self._address_book.record_advertised_address(server, address):
            log.info("%s advertises the address %s", server, address)

    def _reconcile_connections(self) -> None:
        """Dial servers that were added to the member list, and reject servers that were removed."""
        if not self._started or self._stopping:
            return
        self._address_book.retire_confirmed_hosts()
        others = self._address_book.peer_names
        for name in sorted(self._nodes.keys() - others):
            dial = self._dials.pop(name, None)
            if dial is not None:
                dial.cancel()
            if name in self._connections:
                self._connections[name].reject_peer(f"{name!r} is no longer a member of the pool")
            del self._nodes[name]
            self._refusals.pop(name, None)
            self._dismissals.pop(name, None)
        for name in sorted(others - self._nodes.keys()):
            self._nodes[name] = RaftNode(name)
            if name < self.server:
                dial = log_task_failure(asyncio.create_task(self._keep_dialing(name)))
                self._dials[name] = dial
        self._dismiss_excluded_peers()
        for connection in list(self._connections.values()):
            self._send_member_list(connection)

    def _dismiss_excluded_peers(self) -> None:
        """Reject the peers that the pool has excluded since they sent their hello."""
        for connection in list(self._connections.values()):
            if reason := self.exclusion_reason(connection.member_id, connection.pool_key or None):
                connection.reject_permanently(reason)

    def _send_member_list(self, connection: PeerConnection) -> None:
        """Send a peer the list of members, once the pool has been formed."""
        if self._address_book.index:
            connection.send_member_list(self._address_book.index, self._address_book.entries)
            self.on_activity()

    # Methods called by PySyncObj (pysyncobj.transport.Transport).

    def send(self, node: RaftNode, message: Message) -> bool:
        """Queue a Raft message until the next journal sync.

        Return whether the peer is connected.
        """
        connection = self._connections.get(server_name_of(node.id))
        if connection is None or connection.member_id != node.id:
            return False
        return connection.send(RAFT, encode_message(message))

    def destroy(self) -> None:
        """Close the listener and every connection immediately."""
        self._stopping = True
        self.setOnMessageReceivedCallback(None)
        self.setOnNodeConnectedCallback(None)
        self.setOnNodeDisconnectedCallback(None)
        self.on_activity = _noop_callback
        self._listener.close()
        for task in filter(None, [*self._monitor_tasks, *self._dials.values(), self._renewing]):
            task.cancel()
        for connection in [*self._connections.values(), *self._unidentified]:
            connection.close("this server stops")

    # Methods called by the engine.

    async def call_peer(self, server: str, body: bytes, timeout_s: float) -> bytes:
        """Send an RPC to a peer, and return its response.

        Raise PeerUnreachable on failure, or ValueError if the request is too large.
        """
        if len(body) > MAX_RPC_BYTES:
            raise ValueError(f"a request of {len(body)} bytes: at most {MAX_RPC_BYTES}")
        connection = self._connections.get(server)
        if connection is None:
            raise PeerUnreachable(f"{server} is not connected")
        return await connection.call_peer(body, timeout_s)

    async def probe_leader_term(self, server: str, timeout_s: float) -> int | None:
        """Ask a server over a separate connection whether it is the leader, and return its term.

        Return None if it is not the leader or does not respond in time.
        """
        connection = await self._probe_peer(server, timeout_s)
        return None if connection is None else connection.leading_term

    async def _probe_peer(self, server: str, timeout_s: float) -> PeerConnection | None:
        """Open a short-lived connection to a peer, only to exchange handshake frames.

        Return the connection, which is already closed, or None on failure.
        """
        connection: PeerConnection | None = None
        try:
            async with asyncio.timeout(timeout_s):
                connection = await self._open_peer_connection(server, check=True)
                await connection.lost
        except OSError, TimeoutError:
            if connection is not None:
                connection.close("it did not answer a check in time")
            return None
        return connection if connection in self._successful_probes else None

    def hold_messages_until_fsync(self) -> None:
        """Hold the queued Raft messages until the journal fsync that starts now has finished."""
        for connection in self._connections.values():
            connection.hold_messages_until_fsync()

    def release_synced_messages(self) -> None:
        """Send the Raft messages that were waiting for the journal sync that has just finished."""
        for connection in list(self._connections.values()):
            connection.release_synced_messages()
            connection.flush()

    def flush(self) -> None:
        """Send the queued RPC requests and responses, which do not wait for a journal sync."""
        for connection in list(self._connections.values()):
            connection.flush()

    def pending_bytes(self, member_id: str) -> int:
        """Return the number of bytes that are queued or buffered for a peer."""
        connection = self._connections.get(server_name_of(member_id))
        return connection.unsent_bytes if connection is not None else 0

    # Callbacks from the connections.

    def connection_opened(self, connection: PeerConnection) -> None:
        """Track a new connection until its handshake (hello) frame arrives.

        If too many connections are waiting, close the oldest. A pool member sends its hello
        immediately, so the oldest connection is not from a member.
        """
        if len(self._unidentified) >= MAX_UNIDENTIFIED:
            oldest = next(iter(self._unidentified))
            oldest.close(f"it sent no hello, and {MAX_UNIDENTIFIED} newer connections have arrived")
        self._unidentified[connection] = None

    def connection_ready(self, connection: PeerConnection, server: str) -> None:
        """Make `connection` the peer's active connection, closing the previous one first.

        For background, see PySyncObj defect S7 in `docs/internals/engine.rst`.
        """
        self._unidentified.pop(connection, None)
        before = self._connections.get(server)
        if before is not None:
            before.close("it reconnected")
        self._connections[server] = connection
        self._nodes[server] = RaftNode(connection.member_id)
        self._publish_connected_peers()
        self._refusals.clear()
        self._dismissals.pop(server, None)
        log.info("connected to %s", server)
        self._send_member_list(connection)
        self._onNodeConnected(self._nodes[server])
        self.on_activity()

    def connection_closed(self, connection: PeerConnection, reason: str | None) -> None:
        """Stop tracking a closed connection, and log the reason why it closed.

        The reason is None for a short-lived probe connection that finished normally.
        """
        self._unidentified.pop(connection, None)
        server = connection.server
        if server is None:
            if reason is None:
                self._successful_probes.add(connection)
                return
            # The same caller may fail every second for the same reason, so warn only once.
            level = logging.DEBUG if reason == self._last_warning else logging.WARNING
            self._last_warning = reason
            log.log(level, "closed a connection that sent no valid hello: %s", reason)
        elif self._connections.get(server) is connection:
            del self._connections[server]
            self._publish_connected_peers()
            planned = self._stopping or connection in self._outdated
            level = logging.INFO if planned else logging.WARNING
            log.log(level, "lost the connection to %s: %s", server, reason)
            self._onNodeDisconnected(self._nodes[server])
            self.on_activity()

    def _publish_connected_peers(self) -> None:
        self.connected = frozenset(self._connections)
        self.state_versions = {name: peer.state_version for name, peer in self._connections.items()}
        self.member_ids = {name: peer.member_id for name, peer in self._connections.items()}

    def record_rejection(self, server: str, reason: str, *, is_permanent: bool = False) -> None:
        """Record that a peer rejects this server, and log each new reason once."""
        if is_permanent:
            self._dismissals[server] = reason
        if self._refusals.get(server) != reason:
            log.error("%s refuses this server: %s", server, reason)
        self._refusals[server] = reason

    def deliver_raft_message(self, server: str, message: Message) -> None:
        """Pass a Raft message to PySyncObj.

        Any exception is treated as a fatal error in this server.
        """
        try:
            self._onMessageReceived(self._nodes[server], message)
        except Exception as error:  # noqa: BLE001  # Any exception stops the engine.
            self.on_fault(error)

    # Tasks.

    async def _open_peer_connection(self, server: str, *, check: bool) -> PeerConnection:
        """Open a `PeerConnection` to `server`. Raise OSError on failure."""
        _, connection = await self._dial(server, lambda: PeerConnection(self, server, check=check))
        return connection

    async def _dial[P: asyncio.Protocol](
        self, server: str, protocol: Callable[[], P]
    ) -> tuple[asyncio.Transport, P]:
        """Connect to a server within `CONNECT_S`, excluding DNS lookups. May raise OSError.

        For background, see PySyncObj defect L7 in `docs/internals/engine.rst`.
        """
        address = self._address_book.next_address(server)
        if address is None:
            raise ConnectionRefusedError(f"{server} is not a member of the pool")
        host, port = split_address(address)
        if unknown := await self._dns_cache.resolve(host):
            raise ConnectionError(unknown)
        found = self._dns_cache.addresses(host)
        async with asyncio.timeout(CONNECT_S):
            return await asyncio.get_running_loop().create_connection(
                protocol,
                found[self._address_book.count_failed_dial_rounds(server) % len(found)],
                port,
                ssl=self._dialing,
                server_hostname="" if self.uses_tls else None,
            )

    async def _keep_dialing(self, server: str) -> None:
        """Dial `server`, and redial whenever the connection is lost."""
        warned = False
        while True:
            try:
                connection = await self._open_peer_connection(server, check=False)
                warned = False
                await connection.lost
                if connection.server and self.clock() - connection.made_at > CONNECT_S:
                    continue  # It was healthy and may have closed for new certificates.
            except (OSError, TimeoutError) as error:
                address = self._address_book.next_address(server) or ""
                if not warned:
                    reason = str(error) or f"no answer within {CONNECT_S:g} s"
                    log.warning("cannot connect to %s at %s: %s", server, address, reason)
                warned = True
                self._dns_cache.mark_stale(split_address(address)[0] if address else "")
                self._address_book.record_dial_failure(server)
            await asyncio.sleep(self._rng.uniform(*RETRY_S))

    async def _reconnect_with_new_certificates(self) -> None:
        """Close connections that use the old certificates, one at a time, so they reconnect.

        The new certificates are first tried on a test connection to each peer. If the test fails,
        the old connection stays open. However, if the reload removed a trusted CA, the old
        connection is closed even if the test fails.
        """
        while self._outdated:
            connection = next(iter(self._outdated))
            if not connection.closed:
                works = await self._probe_peer(connection.server or "", CONNECT_S)
                if not works:
                    log.warning("cannot connect to %s with the new certificates", connection.server)
                if works or self._outdated[connection]:
                    connection.close("this server has new certificates")
                    await asyncio.sleep(RECONNECT_INTERVAL_S)
            del self._outdated[connection]

    async def _probe_peers_while_isolated(self) -> None:
        """While no peer is connected, periodically probe the peers that should dial this server.

        Peers do not dial a server that was removed, so it would otherwise never learn of its
        removal.
        """
        while True:
            await asyncio.sleep(seconds_until_next_period(PROBE_INTERVAL_S))
            for name in sorted(self._address_book.peer_names):
                if not self._connections and name > self.server:
                    await self.probe_leader_term(name, CONNECT_S)

    async def _diagnose_disconnected_peers(self) -> None:
        """Periodically determine why disconnected peers are unreachable.

        A peer is diagnosed only if it was disconnected at two consecutive checks.
        """
        missing: frozenset[str] = frozenset()
        while True:
            await asyncio.sleep(seconds_until_next_period(PROBE_INTERVAL_S))
            before = missing
            missing = frozenset(self._address_book.peer_names) - self.connected
            self.silent = {
                name: await _diagnose_unreachable_peer(self._dial(name, asyncio.Protocol))
                for name in sorted(before & missing)
            }

    async def _monitor_connections(self) -> None:
        """Ping idle peers, and close connections that go silent or never send a hello.

        For background, see PySyncObj defect L6 in `docs/internals/engine.rst`.
        """
        woken_at = self.clock()
        while True:
            await asyncio.sleep(seconds_until_next_period(PING_S))
            now = self.clock()
            # If this process was stalled, it has not read the messages that peers may have sent.
            held_up_s = max(0.0, now - woken_at - 2 * PING_S)
            woken_at = now
            for connection in list(self._connections.values()):
                connection.received_at += held_up_s
                if now - connection.received_at > IDLE_TIMEOUT_S:
                    connection.close(f"it was silent for {IDLE_TIMEOUT_S:g} s")
                elif mismatch := self.find_generation_mismatch(connection.member_id):
                    connection.reject_peer(mismatch)  # It connected while there was no leader.
                elif now - connection.sent_at > PING_S:
                    connection.send(PING, b"")
                    connection.flush()
            for connection in list(self._unidentified):
                if now - connection.made_at > CONNECT_S:
                    connection.close(f"it sent no hello within {CONNECT_S:g} s")


async def _diagnose_unreachable_peer(
    connecting: Awaitable[tuple[asyncio.Transport, object]],
) -> str:
    """Return a sentence for administrators that explains why a peer is not connected.

    `connecting` is a test connection to the peer's port. No data is sent over it.
    """
    try:
        transport, _ = await connecting
    except ConnectionRefusedError:
        return "its host is reachable, but nothing is listening on the peer port"
    except ssl.SSLCertVerificationError as error:
        return f"its peer certificate was rejected ({error.verify_message})"
    except ssl.SSLError:
        return "it rejects the TLS handshake with this server"
    except OSError as error:
        return f"it does not answer ({error.strerror or str(error) or 'no connection in time'})"
    transport.abort()
    return "it accepts connections but is not participating in the pool (see its log)"


def _is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback address. The only host name trusted is `localhost`."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _noop_callback(*_: object) -> None:
    """Do nothing. This is the default callback before the engine starts and after it stops."""
