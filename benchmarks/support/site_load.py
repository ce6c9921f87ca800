"""Stand-ins for hundreds of sites, which send a real parent the requests that real sites send.

Each signs its requests, verifies the answers, and uses a site's HTTP transport. It plans its lease
by the rules of `planning` and `turns` in `licraft.server.sites`, for one feature whose users come
and go at random.
"""

import asyncio
import itertools
import math
import random
import secrets
import sys
import time
import zlib
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime

import msgspec

from benchmarks.support.systems import FEATURE
from licraft.core.seats.borrowing import min_allocation_within_threshold
from licraft.core.site_records.sites import MAX_LISTED_REQUESTS
from licraft.core.site_records.timeouts import SPARE_FOR_S
from licraft.core.site_records.uplink import ParentConnection
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.daemon.parent_transport import HttpParentTransport
from licraft.reports.log.log_events import CurrentCheckouts, UsageEvent
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import EventKind, PoolEvent
from licraft.schema.sites import SiteFile, SiteMessage
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.sites.messages import (
    Contested,
    FeatureReport,
    LeaseAnswer,
    LeaseRequest,
    QueuedRequest,
    SharedCatalog,
    SiteRequest,
    UploadAnswer,
    UploadRequest,
    WatchAnswer,
    WatchRequest,
    Wish,
    WrongInstance,
    certificate_text,
    request_text,
)
from licraft.server.sites.uplink.parent_client import ParentError, read_reply
from licraft.server.sites.usage_upload import IDLE_UPLOAD_S
from licraft.server.usage.log_transfer import LogBatch, LogPosition
from licraft.server.usage.site_log_files import encode_checkouts
from licraft.util.clock import format_timestamp

SEATS_IN_USE = 100
"""The average at each site. A session lasts an hour, so this is also the checkouts per hour."""
SURGE = 1.5
"""How many times as many checkouts the users ask for during a shortage."""
_SESSION_S = 3600.0
_THRESHOLD = 0.8
_UPLOAD_S = 30.0
_HOLD_S = 2.5
_PROBE_AFTER_S = 0.25
_PAUSE_S = 0.05
_RETRY_S = 1.0
_TIMEOUT_S = 60.0


class SimulatedSite:
    """One site. It counts its requests and failures in `counts`, which all sites share."""

    def __init__(self, file: SiteFile, ca: str, seed: int, counts: Counter[str]) -> None:
        self._key = PoolKey(secrets.token_hex(32))
        certificate = PoolKey(file.credential).sign(
            certificate_text(file.parent_key, file.site, self._key.public)
        )
        url = file.urls[seed % len(file.urls)]
        self._link = ParentConnection(
            file.site, file.parent, file.parent_key, certificate, (url,), ca
        )
        self._transport = HttpParentTransport(self._link)
        self._upload_transport = HttpParentTransport(self._link)
        self._random = random.Random(seed)
        self._counts = counts
        self._instance = secrets.token_hex(6)
        self._parent_instance = ""
        self._serial = self._event_number = 0
        self.has_uploaded = False
        self._unsent: list[PoolEvent] = []
        self.catalog = self._class = self._delegation = ""
        self.leased = 0
        self._in_use = SEATS_IN_USE
        self._checkouts_per_s = SEATS_IN_USE / _SESSION_S
        self._held: dict[str, float] = {}
        """For each request that has no seat yet, by ticket: when it will be denied."""
        self._listed: list[str] = []
        """The tickets of those that the parent knows of."""
        self._contested: Contested | None = None
        self._wanted: list[tuple[float, int]] = []
        """When the site last wanted each of some numbers of seats."""
        self._short: list[str] = []
        self._renew_at_s = self._ask_at_s = self._heard_s = 0.0
        self._changed = asyncio.Event()

    def surge(self) -> None:
        """Use all leased seats, ask for many more at once, and go on at a higher rate."""
        self._in_use = self.leased
        self._checkouts_per_s = SURGE * SEATS_IN_USE / _SESSION_S
        for _ in range(SEATS_IN_USE // 5):
            self._add_request()
        self._changed.set()

    def _add_request(self) -> None:
        self._held[secrets.token_hex(6)] = time.monotonic() + _HOLD_S

    def _grant(self, tickets: list[str]) -> None:
        for ticket in tickets[: max(0, self.leased - self._in_use)]:
            self._in_use += self._held.pop(ticket, None) is not None

    def _list_tickets(self) -> list[str]:
        return (
            list(self._held)[:MAX_LISTED_REQUESTS] if self._contested else [""][: len(self._held)]
        )

    async def run(self) -> None:
        """Lease seats until the task is canceled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._change_demand())
                tasks.create_task(self._upload_usage())
                await self._follow_demand(tasks)
        finally:
            await self._transport.close()
            await self._upload_transport.close()

    async def _change_demand(self) -> None:
        while True:
            rate = self._checkouts_per_s + self._in_use / _SESSION_S
            await asyncio.sleep(self._random.expovariate(rate))
            self._wanted.append((time.monotonic(), self._count_wanted_seats()))
            if self._random.random() * rate < self._checkouts_per_s:
                self._counts["checkouts"] += 1
                self._unsent.append(self._make_event(EventKind.GRANTED))
                self._add_request()
            else:
                self._in_use -= 1
                self._unsent.append(self._make_event(EventKind.RETURNED))
            self._changed.set()

    def _count_wanted_seats(self) -> int:
        needed = self._in_use + (0 if self._contested else len(self._held))
        return needed if self._short else min_allocation_within_threshold(needed, _THRESHOLD)

    async def _follow_demand(self, tasks: asyncio.TaskGroup) -> None:
        watched = 0
        while True:
            self._changed.clear()
            now = time.monotonic()
            self._grant([] if self._contested else list(self._held))
            self._counts["denials"] += sum(until_s <= now for until_s in self._held.values())
            self._held = {ticket: s for ticket, s in self._held.items() if s > now}
            self._wanted = [row for row in self._wanted if row[0] > now - SPARE_FOR_S]
            wanted = self._count_wanted_seats()
            kept = wanted if self._short else max([wanted, *(count for _, count in self._wanted)])
            ask_at_s = self._ask_at_s if wanted > self.leased else math.inf
            due_s = min(self._renew_at_s, ask_at_s)
            if now >= due_s or kept < self.leased or self._listed != self._list_tickets():
                if not self._contested or now < self._heard_s + _PROBE_AFTER_S:
                    self.leased = min(self.leased, kept)
                try:
                    await self._renew(wanted)
                    await asyncio.sleep(_PAUSE_S)
                except ParentError:
                    self._renew_at_s = 0.0
                    await asyncio.sleep(_RETRY_S)
                continue
            if watched != self._serial:
                watched = self._serial
                tasks.create_task(self._watch(watched))
            spare_s = [at_s + SPARE_FOR_S for at_s, _ in self._wanted]
            with suppress(TimeoutError):
                async with asyncio.timeout(min([due_s, *self._held.values(), *spare_s]) - now):
                    await self._changed.wait()

    async def _renew(self, wanted: int) -> None:
        self._serial += 1
        classes = (self._class,)
        before = self.leased
        sent_s = time.monotonic()
        report = FeatureReport(
            holds={self._class: max(before, self._in_use)} if before else {},
            keeps={self._class: before} if before else {},
            more=[Wish(classes, wanted - before)] if wanted > before else [],
            first=Wish(classes, 1) if self._held and not self._contested else None,
            in_use=self._in_use,
        )
        listed = self._list_tickets()
        report.queue = [
            QueuedRequest(ticket, classes, 1, sent_s + _HOLD_S - self._held[ticket])
            for ticket in filter(None, listed)
        ]
        reports = {FEATURE: report} if self._class else {}
        request = LeaseRequest(self._serial, self.catalog, reports)
        request.state_version = LATEST_STATE_VERSION
        request.delegation = self._delegation
        answer = await self._call("lease", request, LeaseAnswer)
        lease = answer.leases.get(FEATURE)
        self.leased = sum(lease.seats.values()) if lease else 0
        self._note_shortage(answer)
        self._delegation, served = answer.delegation, answer.served.get(FEATURE, [])
        self._listed = [ticket for ticket in listed if ticket not in served]
        if report.first is not None and self.leased > before:
            self._listed = []
            served = list(self._held)
        self._grant(served)
        self._renew_at_s = sent_s + answer.renew_s
        self._ask_at_s = time.monotonic() + _RETRY_S if reports and self.leased < wanted else 0.0
        if answer.catalog is not None:
            if not self._class:
                shared = msgspec.json.decode(answer.catalog.shared, type=SharedCatalog)
                self._class = shared.codes[0].id
            self.catalog = answer.catalog.digest

    def _note_shortage(self, answer: LeaseAnswer | WatchAnswer) -> None:
        self._short = answer.short
        self._contested = answer.contested
        self._heard_s = time.monotonic()

    async def _watch(self, serial: int) -> None:
        number = 0
        while serial == self._serial:
            number += 1
            request = WatchRequest(
                serial, number, self.catalog, self._short, contested=self._contested
            )
            try:
                answer = await self._call("watch", request, WatchAnswer)
            except ParentError:
                answer = WatchAnswer(self._short, should_renew=True)
            if serial == self._serial:
                self._note_shortage(answer)
                self._changed.set()
                if answer.should_renew:
                    self._renew_at_s = 0.0
                    return

    def _make_event(self, kind: EventKind) -> PoolEvent:
        self._event_number += 1
        id = f"alpha.1.{self._event_number}"
        user = f"user{self._random.randrange(250)}"
        return PoolEvent(
            id,
            format_timestamp(time.time()),
            kind,
            "alpha",
            f"{user} on {user}-pc: 1 of {FEATURE} {kind}",
            FEATURE,
            1,
            id,
            ClientInfo(secrets.token_hex(8), user, f"{user}-pc"),
        )

    def _list_checkouts(self) -> bytes:
        events = [self._make_event(EventKind.GRANTED) for _ in range(self._in_use)]
        lines = msgspec.json.decode(msgspec.json.encode(events), type=list[UsageEvent])
        held = CurrentCheckouts({"alpha": datetime.now(UTC)}, {each.id: each for each in lines})
        return encode_checkouts(held, names=True)

    async def _upload_usage(self) -> None:
        """Upload the new events at regular intervals, and now and then the open checkouts."""
        answer = None
        for number in itertools.count(1):
            await asyncio.sleep(_UPLOAD_S if answer else _RETRY_S)
            events = self._unsent
            self._unsent = []
            lines = b"".join(msgspec.json.encode(event) + b"\n" for event in events)
            position = LogPosition(self._instance, "usage", self._event_number)
            batch = LogBatch(zlib.compress(lines), position, int(time.time()), is_last=True)
            is_listing = self._random.random() < _UPLOAD_S / IDLE_UPLOAD_S
            try:
                query = UploadRequest(serial=self._serial, number=number)
                answer = answer or await self._call("usage", query, UploadAnswer)
                checkouts = self._list_checkouts() if is_listing else None
                request = UploadRequest(token=answer.token, batch=batch, checkouts=checkouts)
                answer = await self._call("usage", request, UploadAnswer)
                self.has_uploaded = True
            except ParentError:
                answer = None

    async def _call[AnswerT: msgspec.Struct](
        self, kind: str, request: SiteRequest, answer_type: type[AnswerT]
    ) -> AnswerT:
        link = self._link
        self._counts[kind] = self._counts[kind] + 1
        request.instance = self._instance
        request.parent_instance = self._parent_instance
        request.takes_calls = True
        body = msgspec.json.encode(request).decode()
        signature = self._key.sign(request_text(kind, link.parent_key, link.site, body))
        message = SiteMessage(link.site, self._key.public, link.certificate, body, signature)
        transport = self._upload_transport if kind == "usage" else self._transport
        try:
            response = await transport.post(
                link.urls[0], f"/v1/site/{kind}", msgspec.json.encode(message), _TIMEOUT_S
            )
            answer = read_reply(*response, link.parent_key, signature, answer_type)
        except ParentError as fault:
            # A poll that the site's next request has overtaken is refused, and rightly so.
            if not isinstance(request, WatchRequest) or request.serial == self._serial:
                self._counts["failures"] += 1
                self._counts[error := f"{kind} request failed: {fault}"] += 1
                if self._counts[error] == 1:
                    print(error, file=sys.stderr)
            raise
        if isinstance(answer, WrongInstance):
            self._parent_instance = answer.parent_instance
            return await self._call(kind, request, answer_type)
        return answer
