"""The upload of a site's usage log to its parent, at both ends.

The parent remembers how far the upload has come (see `usage.log_transfer`), so a site stores
nothing about it. Uploads have their own connection and rate limit, so that they never delay a
request for a lease. A site without new events sends only a small message every few minutes, which
tells the parent that its copy is still complete.
"""

import asyncio
import logging
import math
import zlib
from collections.abc import Awaitable, Callable
from itertools import count

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.core.log.commands import FinishLeaving
from licraft.core.rules.uplink import has_returned_all_seats
from licraft.errors import PeerUnreachable
from licraft.reports.log.log_events import CurrentCheckouts
from licraft.schema.events import EventKind
from licraft.schema.problems import Problem
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.consensus.rpc import Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.sites.messages import UploadAnswer, UploadRequest
from licraft.server.sites.parent.gateway import replay_error
from licraft.server.sites.uplink.parent_client import ParentChanged, ParentClient, ParentError
from licraft.server.usage.log_transfer import (
    COPIED_KINDS,
    CopyProgress,
    LogBatch,
    drop_earlier_events,
    read_batch,
)
from licraft.server.usage.site_log_files import (
    MAX_CHECKOUT_LIST_BYTES,
    CopyUpdate,
    encode_checkouts,
)
from licraft.server.usage.site_logs import SiteLogs
from licraft.server.usage.usage_log import UsageLog

log = logging.getLogger(__name__)

IDLE_UPLOAD_S = 300.0
_POLL_S = 3.0
_BUSY_UPLOAD_S, _BURST = 30.0, 10
"""A busy site uploads this often. One that has been quiet can make some uploads without a pause."""
_WRITTEN_S, _SUMMED_S = 5, 20.0
"""How long an event may take to reach the log: normally, and if it is one of many brief ones."""
_BATCH_PAUSE_S = 0.25
_FIRST_RETRY_S = 2.0
_LAST_RETRY_S = 60.0
_TIMEOUT_S = 60.0
_MAX_COMPRESSED_LIST_BYTES = 400 * 1024
"""With a batch, and in Base64, this fits into a `SiteMessage`."""
_EMPTY_BATCH = zlib.compress(b"")

_MAX_QUEUED = 32
_LOAD, _MAX_REST_S = 0.15, 0.5
"""The share of its time that a parent's server spends on uploads, and its longest pause."""

BATCH_RPC: Rpc[CopyProgress, LogBatch | None] = Rpc(
    b"usage batch:", msgpack_codec(CopyProgress), msgpack_codec(LogBatch | None)
)
"""Requests the next batch of a peer's own log. The response is None if that cannot be read."""


class UsageUploader:
    """Uploads a site's events and open checkouts, while this server is the site's leader."""

    def __init__(
        self,
        context: ServerContext,
        parent_client: ParentClient,
        events: EventStream,
        usage_log: UsageLog,
        sender: str,
    ) -> None:
        self._context = context
        self._parent_client = parent_client
        self._events = events
        self._usage_log = usage_log
        self._sender = sender
        self.list_checkouts: Callable[[], Awaitable[CurrentCheckouts | None]] | None = None
        """Set by the component that can list the checkouts of the whole pool."""
        self._answer: UploadAnswer | None = None
        self._not_before_s = self._busy_until_s = 0.0
        self._event_s = self._read_s = self._uploaded_s = self._listed_s = -math.inf
        """When the last event happened, and when this server last did each of these."""
        self._use_s = -math.inf
        """When the last event other than a denial happened. Denials go on while a site leaves."""
        self._listed_servers: set[str] = set()
        self._failures = 0
        self._query_numbers = count(1)
        self._started_s = context.now()
        context.peers.register(BATCH_RPC, lambda _, progress: self._read_own_batch(progress))

    def tick(self, *, is_leader: bool) -> None:
        """Start an upload if one is due."""
        context = self._context
        uplink = self._context.state.uplink
        if uplink is None or context.tasks.is_running(self):
            return
        if self._note_event not in self._events.listeners:
            self._events.listeners.append(self._note_event)
        is_connected = uplink.accepted and not (
            uplink.error or context.state.site_membership.has_left
        )
        if not is_leader or not is_connected or context.state.restore_parts:
            self._answer = None
            self._not_before_s = 0.0
            self._listed_s = -math.inf
            return
        now = context.now()
        if now >= self._not_before_s and (
            self._answer is None
            or context.state.site_membership.is_leaving
            or self._read_s < self._event_s + _SUMMED_S
            or now >= self._uploaded_s + IDLE_UPLOAD_S
        ):
            context.tasks.start(self._try_upload(uplink.serial), self)

    def _note_event(self, stored_event: StoredEvent) -> None:
        if stored_event.event.kind in COPIED_KINDS:
            self._event_s = self._context.now()
            if stored_event.event.kind != EventKind.DENIED:
                self._use_s = self._event_s

    async def _try_upload(self, serial: int) -> None:
        try:
            pause_s = await self._upload(serial)
        except ParentChanged:
            self._answer = None
            pause_s = _BATCH_PAUSE_S
        except (ParentError, PeerUnreachable, msgspec.MsgspecError) as error:
            pause_s = min(_FIRST_RETRY_S * 2 ** min(self._failures // 2, 10), _LAST_RETRY_S)
            self._answer = None
            self._failures += 1
            if self._failures == _BURST:
                log.warning("cannot upload the usage log to the parent, will retry: %s", error)
        self._not_before_s = self._context.now() + pause_s

    async def _upload(self, serial: int) -> float:
        """Upload the next batch if there is reason to, and return the pause before the next."""
        now = self._context.now()
        is_due = self._answer is None
        if self._answer is None:
            query = UploadRequest(serial, next(self._query_numbers))
            self._answer = await self._parent_client.call("usage", query, UploadAnswer, _TIMEOUT_S)
        response = self._answer
        batch = await self._read_batch(response.progress)
        if since_s := self._context.state.site_membership.usage_since_s:
            batch = await asyncio.to_thread(drop_earlier_events, batch, response.progress, since_s)
        is_due |= now >= self._uploaded_s + IDLE_UPLOAD_S
        if batch.is_last and batch.lines == _EMPTY_BATCH and not is_due:
            self._read_s = now
            await self._finish_leaving()
            return _POLL_S
        servers = set(self._context.state.servers)
        # A list says nothing about the checkouts of its last seconds, so one more must follow.
        is_stale = self._listed_s < self._event_s + _SUMMED_S or self._listed_s == -math.inf
        is_listing = batch.is_last and (
            not response.has_checkouts
            or servers != self._listed_servers
            or (is_stale and now >= self._listed_s + IDLE_UPLOAD_S)
        )
        checkouts = await self._encode_checkouts() if is_listing else None
        request = UploadRequest(token=response.token, batch=batch, checkouts=checkouts)
        self._answer = await self._parent_client.call("usage", request, UploadAnswer, _TIMEOUT_S)
        self._failures = 0
        if not batch.is_last:
            self._uploaded_s = -math.inf
            # On a slow link, this leaves half of the time to other traffic.
            return max(_BATCH_PAUSE_S, self._context.now() - now)
        if is_listing:
            self._listed_s = now
            self._listed_servers = servers
        self._read_s = self._uploaded_s = now
        await self._finish_leaving()
        self._busy_until_s = max(self._busy_until_s, now) + _BUSY_UPLOAD_S
        return max(_POLL_S, self._busy_until_s - now - _BURST * _BUSY_UPLOAD_S)

    async def _finish_leaving(self) -> None:
        """Disconnect a site that is leaving, once its parent has all its seats and events."""
        context = self._context
        if has_returned_all_seats(context.state) and self._read_s >= self._use_s + _SUMMED_S:
            # The replicated state learns of an uncounted feature's holders only with a delay.
            held = await self.list_checkouts() if self.list_checkouts else None
            if held is not None and not held.checkouts:
                context.proposer.try_commit_once(FinishLeaving())

    async def _read_batch(self, progress: CopyProgress) -> LogBatch:
        """Read the log of the server that has been running longest, which has missed the least."""
        context = self._context
        latest = self._events.latest
        peers = context.list_started_peers()

        def find_start_time(name: str) -> int:
            return int(latest[name].rsplit(".", 2)[1]) if name in latest else 0

        for name in sorted([*peers, context.name], key=lambda name: (find_start_time(name), name)):
            batch = await (
                self._read_own_batch(progress)
                if name == context.name
                else context.peers.try_call(name, BATCH_RPC, progress, _TIMEOUT_S)
            )
            if batch is not None:
                return batch
        raise PeerUnreachable("no server of this site can read and write its usage log")

    async def _read_own_batch(self, progress: CopyProgress) -> LogBatch | None:
        # The log of a server that has just started may still be empty.
        if self._usage_log.alerts or self._context.now() < self._started_s + _WRITTEN_S:
            return None
        directory = self._context.config.data_dir / "usage"
        until_s = max(0, int(self._context.clock.wall()) - _WRITTEN_S)
        try:
            return await asyncio.to_thread(read_batch, directory, self._sender, progress, until_s)
        except OSError:
            return None

    async def _encode_checkouts(self) -> bytes:
        """Return the pool's open checkouts, or b"" if there are too many to send."""
        held = await self.list_checkouts() if self.list_checkouts else None
        if held is None or len(msgspec.json.encode(held)) >= MAX_CHECKOUT_LIST_BYTES:
            return b""
        data = await asyncio.to_thread(
            encode_checkouts, held, names=self._context.config.usage_names
        )
        return data if len(data) <= _MAX_COMPRESSED_LIST_BYTES else b""


class UsageReceiver:
    """Accepts the uploads of sites, one at a time and in order of arrival."""

    def __init__(
        self, context: ServerContext, responses: ResponseBuilder, site_logs: SiteLogs
    ) -> None:
        self._context = context
        self._responses = responses
        self._site_logs = site_logs
        self._turn = asyncio.Lock()
        self._queued: set[str] = set()
        self._last_queries: dict[str, tuple[int, int]] = {}
        """The serial and the number of each site's last request without a batch."""

    async def receive(self, site: str, request: UploadRequest) -> UploadAnswer | Problem:
        """Store a batch, if the request has one, and return how far the site's upload has come."""
        if not self._site_logs.is_ready:
            detail = f"{self._context.name} is still fetching the sites' usage from its peers"
            return self._responses.failover_error(DenialCode.RECOVERING, detail)
        if request.batch is None:
            last_serial, last_number = self._last_queries.get(site, (-1, 0))
            if request.serial < self._context.state.sites[site].serial or (
                request.serial == last_serial and request.number <= last_number
            ):
                return replay_error()
            self._last_queries[site] = request.serial, request.number
        else:
            if request.token != self._site_logs.get_status(site).token:
                return replay_error()
            if site in self._queued or len(self._queued) >= _MAX_QUEUED:
                detail = f"{self._context.name} is busy with other uploads"
                return self._responses.failover_error(DenialCode.OVERLOADED, detail)
            self._queued.add(site)
            try:
                problem = await self._store(site, request, request.batch)
            finally:
                self._queued.discard(site)
            if problem is not None:
                return problem
        status = self._site_logs.get_status(site)
        return UploadAnswer(status.token, status.progress, status.checkouts_version > 0)

    async def _store(self, site: str, request: UploadRequest, batch: LogBatch) -> Problem | None:
        async with self._turn:
            context = self._context
            status = self._site_logs.get_status(site)
            version = max(status.version + 1, int(context.clock.wall() * 1000))
            listed = status.checkouts_version if request.checkouts is None else version
            update = CopyUpdate(batch, version, request.checkouts, listed)
            begun_s = context.now()
            try:
                return (
                    None
                    if await self._site_logs.store(site, request.token, update)
                    else replay_error()
                )
            except ValueError as error:
                detail = f"not a valid usage request: {error}"
                return Problem(400, DenialCode.INVALID_REQUEST, detail, field="body")
            except OSError as error:
                detail = f"{context.name} cannot write the usage log: {error.strerror}"
                return self._responses.failover_error(DenialCode.OVERLOADED, detail)
            finally:
                # Requests for seats and leases come first.
                await asyncio.sleep(min((context.now() - begun_s) * (1 / _LOAD - 1), _MAX_REST_S))
