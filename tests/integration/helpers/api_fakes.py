"""A fake license server whose response depends on the feature name, and a raw HTTP client."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Coroutine, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import msgspec
import uvloop
from support.network.loopback import open_connection

from licraft.api.access import SharedTokens
from licraft.api.openapi.document import EXAMPLES
from licraft.api.server import ApiServer
from licraft.errors import InvariantBroken, NotExecuted, OutcomeUnknown, Overloaded
from licraft.schema.administrators import AdministratorList, AdministratorToken
from licraft.schema.audit import AuditView
from licraft.schema.bookings import (
    BookedFeature,
    BookingChange,
    BookingEnd,
    BookingList,
    BookingRequest,
    BookingView,
)
from licraft.schema.changes import ChangePreview
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import (
    Authorization,
    AuthorizationList,
    CheckinAnswer,
    CheckinRequest,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    ClientInfo,
    HeartbeatAnswer,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.config_reload import ReloadReport
from licraft.schema.events import EventList, PoolEvent
from licraft.schema.failovers import FailoverList, TransferList
from licraft.schema.features import (
    AllocationsRequest,
    AllocationView,
    BorrowingRequest,
    BorrowingView,
    DistributionRequest,
    FeatureChanges,
    FeatureList,
    FeatureView,
)
from licraft.schema.history import History
from licraft.schema.ldap_groups import LdapGroupList, LdapMemberList
from licraft.schema.license_updates import LicenseUpdateList, UpdateResult
from licraft.schema.licenses import (
    CodeRequest,
    Installed,
    LicenseDocument,
    LicensePreview,
    LicenseView,
    RollbackPreview,
)
from licraft.schema.named_users import NamedUserChange, NamedUsersView
from licraft.schema.notifications import NoticeList
from licraft.schema.offline import (
    OfflineList,
    OfflineRenewal,
    OfflineRequest,
    OfflineReturn,
    OfflineSeat,
)
from licraft.schema.policies import (
    PolicyDocument,
    PolicyHistory,
    PolicyInstalled,
    PolicyPreview,
    PolicyRequest,
    ReservationList,
    RuleList,
    RuleView,
)
from licraft.schema.pool import PoolView, SavedPool, SettingChanges
from licraft.schema.problems import Problem
from licraft.schema.queue import QueueList
from licraft.schema.release_own_seats import OwnSeat, OwnSeatList
from licraft.schema.release_requests import Ask, AskList
from licraft.schema.servers import (
    ClockAnswer,
    LeaderAnswer,
    PriorityAnswer,
    Readiness,
    ServerAnswer,
    ServerEntry,
    ServerList,
    ServerLog,
    ServerRequest,
)
from licraft.schema.site_status import ParentView, SiteList, SiteView
from licraft.schema.sites import SiteChange, SiteFile, SiteReply
from licraft.schema.usage_report import Counting
from licraft.server.admin.previews.plans import ChangePlan
from licraft.server.checkout.checkout_handler import CheckoutResult
from licraft.server.checkout.heartbeat import CheckinResult, HeartbeatsResult

ADMIN = "admin-token-of-the-tests"
CLIENT = "client-token-of-the-tests"
TOKENS = SharedTokens.from_pair(admin=ADMIN, client=CLIENT)
APPLIED = 103
"""The fake server's applied log index, for requests that wait for an index."""

SERVERS = ServerList(1, [ServerEntry("alpha", "http://127.0.0.1:7700", "leader", "up")])


def authorization(request: CheckoutRequest) -> Authorization:
    """Return a deterministic checkout response for `request`."""
    return Authorization(
        id="alpha-1-1",
        token="t" * 80,
        feature=request.feature,
        count=request.count,
        server="alpha",
        ttl=60.0,
        heartbeat=20.0,
        granted_at="2026-11-21T12:00:00Z",
        servers=SERVERS,
    )


def feature_view(name: str) -> FeatureView:
    """Return the view of a feature with ten seats."""
    return FeatureView(
        feature=name,
        version=None,
        entitled=10,
        deployed=10,
        free=0,
        in_use=1,
        commuters=0,
        waiting=0,
        denied=0,
        starts=None,
        expires=None,
        status="valid",
        borrowing=BorrowingView(enabled=True, pending=0),
        servers={"alpha": AllocationView(allocated=10, in_use=1, target=None, threshold=0.8)},
    )


def stub_component(**kinds: type) -> SimpleNamespace:
    """Return a stub server component whose methods return the API examples of the given types."""
    answers = {name: msgspec.convert(EXAMPLES[k.__name__], k) for name, k in kinds.items()}
    return SimpleNamespace(**{name: lambda *_, a=a: a for name, a in answers.items()})


def stub_planner() -> SimpleNamespace:
    """Return a stub of both planners, whose changes have the API's example as their preview."""

    def preview() -> ChangePreview:
        return msgspec.convert(EXAMPLES["ChangePreview"], ChangePreview)

    def plan(*_: object, **__: object) -> ChangePlan:
        message = EXAMPLES["ChangeResult"]["message"]
        return ChangePlan(preview(), "", lambda: asyncio.sleep(0, message))

    awaited = "plan_release", "plan_revocation", "plan_move_to_front", "plan_user_removal"
    return SimpleNamespace(
        **dict.fromkeys(("plan_booking_end", "plan_write_off", "plan_drain"), plan),
        **dict.fromkeys((*awaited, "plan_stop"), lambda *_, **__: asyncio.sleep(0, plan())),
        preview_revocations=lambda *_: asyncio.sleep(0, preview()),
    )


class FakeLicenseServer:
    """A stand-in for `LicenseServer` that chooses each checkout response by feature name.

    A checkout of the feature "wait" blocks until the test resolves its future in `waiting`.
    """

    def __init__(self):
        self.calls = 0
        self.settled = 0
        self.requests: list[CheckoutRequest] = []
        self.waiting: list[asyncio.Future[CheckoutResult]] = []
        self.installed: list[str] = []
        self.removed: list[str] = []
        self.sharing: list[tuple[str, object]] = []
        self.asked: list[tuple[str | None, str | None, str | None]] = []
        self.ready = True
        self.fatal: list[BaseException] = []
        # With these mocks, `GET /metrics` reports no servers and no features.
        self.engine = self.lease = self.state = self.grants = MagicMock()
        self.engine.status().syncs = self.state.uplink = None
        self.state.contact_for.return_value = ""
        self.state.secret = b""
        self.state.audit.count = 0
        self.policy_evaluator = self.product_views = MagicMock()
        denials = MagicMock(list_recent=self.latest_denials)
        self.activity = SimpleNamespace(
            denials=denials,
            transfers=stub_component(list_recent=TransferList),
            usage_log=SimpleNamespace(
                read=self.usage,
                read_summaries=lambda begin, _: self._events(begin),
                read_file=lambda _, *bounds: self.usage(*bounds),
            ),
            usage_backfill=SimpleNamespace(restore_part=self.restore_usage),
        )
        self.sites = stub_component(
            serve_lease=SiteReply,
            serve_watch=SiteReply,
            serve_usage=SiteReply,
            serve_result=SiteReply,
        )
        self.license_manager = SimpleNamespace(terms=SimpleNamespace(leveled_choices=set()))
        self.read_barrier = SimpleNamespace(wait=lambda: asyncio.sleep(0))
        self.clients = SimpleNamespace(
            offline=SimpleNamespace(check_in=self.return_offline, iter_seats=self.offline_rows),
            bookings=SimpleNamespace(
                end=self.end_booking,
                end_as_owner=self.end_own_booking,
                iter_bookings=self.booking_rows,
            ),
            responses=MagicMock(),
            referrals=SimpleNamespace(apply_preference=lambda checkout, body, _: checkout(body)),
        )
        self.policy_history = stub_component(
            list_policies=PolicyHistory, get_policy=PolicyDocument, roll_back=PolicyInstalled
        )
        self.admin = admin = SimpleNamespace(
            views=self,
            change_handlers=self,
            subscriptions=self,
            queue=SimpleNamespace(
                list_waiting=self.queue, move_to_front=self.move_to_front_of_queue
            ),
            history=SimpleNamespace(recent_history=self.history),
            usage_reports=SimpleNamespace(
                get_report=self.usage_report,
                get_statement=self.usage_report,
                list_site_logs=lambda: self._events(""),
            ),
            read_auditor=SimpleNamespace(
                audit_stream=lambda lines, *_: lines, audit_report=lambda _: asyncio.sleep(0)
            ),
            personal_data=SimpleNamespace(list_records=lambda _: self._events("")),
            backups=SimpleNamespace(create_backup=self.saved, restore=self.restore),
            failovers=SimpleNamespace(records=stub_component(list_all=FailoverList)),
            license_updates=stub_component(
                list_vendors=LicenseUpdateList,
                preview=LicensePreview,
                **dict.fromkeys(("apply_file", "refresh", "accept"), UpdateResult),
            ),
            pool_held=MagicMock(),
            shared_status=SimpleNamespace(get=lambda: self.pool_status(), invalidate=lambda: None),
            feature_changes=stub_component(changes_since=FeatureChanges, invalidate=FeatureChanges),
            administrators=stub_component(
                list_administrators=AdministratorList, add=AdministratorToken
            ),
            named_users=stub_component(
                list_users=NamedUsersView, assign=NamedUserChange, remove=NamedUserChange
            ),
            site_views=stub_component(
                list_sites=SiteList,
                get_site=SiteView,
                get_site_with_exceptions=SiteView,
                get_parent=ParentView,
            ),
            sites=stub_component(
                add=SiteFile,
                **dict.fromkeys(
                    ("set_limits", "revoke", "write_off", "remove", "join", "leave"), SiteChange
                ),
            ),
            release_requests=stub_component(create=Ask, list_active=AskList),
            self_release=stub_component(release=OwnSeat, list_own_seats=OwnSeatList),
            notifier=stub_component(list_notifications=NoticeList, send_test=NoticeList),
            settings_restorer=stub_component(preview=SettingChanges, apply_settings=SettingChanges),
            process_control=stub_component(read_log=ServerLog),
            seat_planner=stub_planner(),
            server_planner=stub_planner(),
            policy_preview=stub_component(preview=PolicyPreview),
            ldap=stub_component(
                list_groups=LdapGroupList, list_members=LdapMemberList, sync_now=LdapGroupList
            ),
        )
        self.set_leader_priority = stub_component(change=PriorityAnswer).change
        users = admin.named_users.list_users()
        admin.named_users.list_users = lambda _: asyncio.sleep(0, users)
        admin.backups.record_backup = lambda: None
        admin.administrators.remove = admin.administrators.record_refused_token = lambda *_: None
        self.clock = SimpleNamespace(wall=lambda: 0.0)
        admin.process_control.reload = lambda name: asyncio.sleep(0, ReloadReport(name, []))
        admin.process_control.send_action = lambda *_, anyway: None

    def may_grant(self) -> bool:
        return self.ready

    def flush_ledger(self):
        """Record how many requests were flushed, so tests can check that flushes precede
        responses.
        """
        self.settled = self.calls

    def on_fatal(self, fault: BaseException):
        """Record an error that would terminate a real server."""
        self.fatal.append(fault)

    def checkout(self, request: CheckoutRequest) -> CheckoutResult | Awaitable[CheckoutResult]:
        self.calls += 1
        self.requests.append(request)
        match request.feature:
            case "busy":
                detail = "all 10 seats of busy are in use"
                return 409, Problem(409, "no_seats", detail, in_use=10, deployed=10, waiting=2)
            case "later":
                detail = "no lease"
                problem = Problem(503, "no_quorum", detail, retry_after=1.2, servers=SERVERS)
                return 503, problem
            case "unknown":
                return 404, Problem(404, "unknown_feature", "no such feature")
            case "crash":
                raise RuntimeError("a bug in the license server")
            case "broken":
                raise InvariantBroken("41 seats of 40")
            case "crash-later":
                return self._crash_later()
            case "not-executed":
                raise NotExecuted("no leader")
            case "overloaded":
                raise Overloaded("4096 commands are already pending")
            case "outcome-unknown":
                raise OutcomeUnknown("the leader went away")
            case "wait":
                future = asyncio.get_running_loop().create_future()
                self.waiting.append(future)
                return future
            case "soon":
                return self._soon(request)
            case "repeated":
                return 200, authorization(request)
        return 201, authorization(request)

    def checkout_all(self, request: CheckoutsRequest) -> tuple[int, CheckoutsAnswer]:
        self.calls += 1
        granted = [authorization(CheckoutRequest(*part)) for part in request.features.items()]
        return 201, CheckoutsAnswer(granted)

    async def _crash_later(self) -> CheckoutResult:
        await asyncio.sleep(0)
        raise RuntimeError("a bug in the license server, later")

    async def _soon(self, request: CheckoutRequest) -> CheckoutResult:
        await asyncio.sleep(0)
        return 201, authorization(request)

    def heartbeat(
        self, request: HeartbeatRequest
    ) -> HeartbeatsResult | Awaitable[HeartbeatsResult]:
        self.calls += 1
        results = [HeartbeatResult(id=t[:8], status="renewed", ttl=60.0) for t in request.tokens]
        return 200, HeartbeatAnswer(results=results)

    def checkin(self, request: CheckinRequest) -> CheckinResult | Awaitable[CheckinResult]:
        self.calls += 1
        return 200, CheckinAnswer(released=list(request.tokens), unknown=[])

    async def wait_for_index(self, index: int) -> Problem | None:
        await asyncio.sleep(0)
        if index <= APPLIED:
            return None
        detail = f"alpha has applied the log up to index {APPLIED}, but not yet up to {index}"
        return Problem(503, "no_quorum", detail, retry_after=1.0, servers=SERVERS)

    def pool_status(self) -> PoolView:
        return PoolView(
            pool="acme",
            server="alpha",
            state="serving",
            leader="alpha",
            term=1,
            applied_index=APPLIED,
            priority=["alpha"],
            servers=[],
            license=LicenseView(sequence=1, sha256="00"),
            trouble=[],
            version="0",
        )

    def list_features(self) -> FeatureList:
        return FeatureList([feature_view("cad")])

    def get_feature(self, name: str) -> FeatureView | Problem:
        if name.startswith("cad"):
            return feature_view(name)
        return Problem(404, "unknown_feature", "no such feature")

    async def list_checkouts(
        self,
        feature: str | None,
        user: str | None,
        server: str | None,
        search: str = "",
        limit: int = 0,
        silent_s: int = 0,
        from_s: float = 0.0,
        host: str = "",
    ) -> AuthorizationList | Problem:
        self.asked.append((feature, user, server))
        return AuthorizationList([], truncated=False, as_of={"alpha": None})

    async def revoke_checkout(self, id: str) -> Problem | None:
        self.removed.append(id)
        return Problem(404, "not_found", "no such authorization") if id == "unknown" else None

    def list_audit_records(self, after: int) -> AuditView:
        return AuditView(count=after, sha256="00", records=[])

    def get_license(self) -> LicenseDocument:
        return LicenseDocument(sequence=1, text="sequence: 1", codes=[])

    async def take_offline(self, request: OfflineRequest) -> tuple[int, OfflineSeat]:
        return 201, self.offline_seat(request.id)

    async def renew_offline(self, id: str, request: OfflineRenewal) -> OfflineSeat:
        return self.offline_seat(id)

    def offline_seat(self, id: str) -> OfflineSeat:
        return OfflineSeat(id, "cad", 1, "2026-12-30T12:00:00Z", "OFF1.a.b")

    async def return_offline(self, id: str, request: OfflineReturn) -> None:
        self.removed.append(id)

    def offline_rows(self):
        return iter(self.offline().seats)

    def booking_rows(self):
        return iter(self.bookings().bookings)

    def offline(self) -> OfflineList:
        return OfflineList([])

    async def write_off_offline_seats(self, id: str) -> None:
        self.removed.append(id)

    async def book(self, request: BookingRequest) -> tuple[int, BookingView]:
        features = [BookedFeature(name, count, 0) for name, count in request.features.items()]
        until = "2026-12-24T11:00:00Z"
        return 201, BookingView(request.id, "booked", features, ClientInfo(), until)

    def bookings(self) -> BookingList:
        return BookingList([])

    async def change_booking(self, job: str, request: BookingChange) -> tuple[int, BookingView]:
        _, booking = await self.book(BookingRequest(job, request.features))
        return 200, booking

    async def end_own_booking(self, job: str, request: BookingEnd) -> None:
        self.removed.append(job)

    async def end_booking(self, job: str) -> None:
        self.removed.append(job)

    def get_policy(self) -> PolicyDocument:
        return PolicyDocument(number=3, text="number: 3")

    def list_rules(self, feature: str) -> RuleList:
        return RuleList(3, [RuleView(2, "deny cad for host ws66", "host ws66")], 1)

    def list_reservations(self) -> ReservationList:
        return ReservationList({"cad": [RuleView(2, "reserve cad for ann: 1", "ann", 0, 1)]})

    async def install_policy(self, request: PolicyRequest) -> PolicyInstalled | Problem:
        self.installed.append(request.text)
        return PolicyInstalled(number=4, index=99)

    async def saved(self) -> SavedPool:
        return SavedPool("acme", "2026-11-21T12:00:00Z", "")

    async def update_pool_settings(self, request) -> PoolView:
        return self.pool_status()

    async def usage_report(self, parameters) -> tuple[int, Counting]:
        return 202, Counting(0.5, 0)

    async def restore_usage(self, request) -> None:
        pass

    async def restore(self, request: SavedPool) -> None:
        self.installed.append(request.state)

    async def install_license(self, text: str, alone=False, force=False) -> Installed | Problem:
        self.installed.append(text)
        if text.startswith("stale"):
            return Problem(409, "stale_sequence", "not newer", sequence=7)
        return Installed(sequence=8, index=99)

    async def add_license_codes(self, text: str) -> Installed | Problem:
        return await self.install_license(text)

    async def preview_license(
        self, text: str, alone=False, list_holders=None
    ) -> LicensePreview | Problem:
        return LicensePreview([], fewer=False)

    async def preview_license_rollback(self, to=0, list_holders=None):
        return RollbackPreview(6, [6], LicensePreview([], fewer=False))

    async def roll_back_license(self, request):
        return Installed(sequence=8, index=99)

    async def add_license_code(self, request: CodeRequest) -> Installed | Problem:
        self.installed.append(request.code)
        if request.code.startswith("stale"):
            return Problem(409, "stale_sequence", "not newer", sequence=7)
        return Installed(sequence=9, index=100)

    async def set_leader(self, server: str) -> LeaderAnswer | Problem:
        if server != "beta":
            return Problem(404, "not_found", f"no server {server}", field="server")
        return LeaderAnswer(leader=server, term=4, index=100)

    async def drain(self, server: str, *, on: bool) -> ServerAnswer | Problem:
        if server != "beta":
            return Problem(404, "not_found", f"no server {server}", field="server")
        return ServerAnswer(server, "draining" if on else "up", APPLIED)

    async def set_distribution(
        self, feature: str, request: DistributionRequest
    ) -> FeatureView | Problem:
        return self._changed(feature, request)

    async def add_or_retire_seats(
        self, feature: str, request: AllocationsRequest
    ) -> FeatureView | Problem:
        return self._changed(feature, request)

    async def set_borrowing_limits(
        self, feature: str, request: BorrowingRequest
    ) -> FeatureView | Problem:
        return self._changed(feature, request)

    def _changed(self, feature: str, request: object) -> FeatureView | Problem:
        self.sharing.append((feature, request))
        if feature == "full":
            detail = "full: 10 entitled"
            return Problem(409, "exceeds_entitlement", detail, entitled=10, deployed=10)
        return self.get_feature(feature)

    async def add_server(self, request: ServerRequest) -> ServerAnswer | Problem:
        if request.name == "alpha":
            return Problem(409, "invalid_request", "alpha is already in the pool", field="name")
        return ServerAnswer(request.name, "joining", 101)

    async def remove_server(self, name: str) -> ServerAnswer | Problem:
        if name != "beta":
            return Problem(404, "not_found", f"no server {name}", field="name")
        return ServerAnswer(name, "removing", 102)

    async def reset_pool_clock(self) -> ClockAnswer:
        return ClockAnswer("2026-11-21T12:00:00Z", 103)

    def subscribe(self, parameters: Mapping[str, str], *_) -> AsyncIterator[bytes] | Problem:
        if parameters.get("kind", "granted") != "granted":
            return Problem(400, "invalid_request", "no such kind", field="kind")
        return self._events(parameters.get("Last-Event-ID", ""))

    async def _events(self, last: str) -> AsyncIterator[bytes]:
        event = PoolEvent("alpha.1.2", "2026-11-21T12:00:00.000Z", "granted", "alpha", last)
        yield b"id: alpha.1.2\ndata: " + msgspec.json.encode(event) + b"\n\n"

    def history(self, hours: float) -> History:
        return History("2026-11-21T12:00:00Z", 60, {})

    async def check(
        self, feature: str, count: int, version: str, user: str, host: str, *names: str
    ) -> Check:
        return Check(feature, count, granted=True, unused=count, waiting=0)

    def usage(self, begin: str, end: str, site: str = "") -> AsyncIterator[bytes]:
        return self._events(begin)

    async def queue(self, feature: str, id: str, limit: int) -> QueueList:
        return QueueList([], 0, {}, [])

    async def move_to_front_of_queue(self, id: str) -> Problem | None:
        return Problem(404, "not_found", "no such waiting request") if id == "unknown" else None

    def latest_denials(self, feature: str, user: str) -> EventList:
        return EventList([])

    def readiness(self) -> Readiness:
        return Readiness(self.ready, "serving" if self.ready else "no_quorum", "")


@asynccontextmanager
async def serving(service: FakeLicenseServer, **options: Any) -> AsyncIterator[ApiServer]:
    """Run an API server on a free loopback port for the duration of the block."""
    options = {"tls": None, "tokens": None} | options
    server = ApiServer(service, "127.0.0.1", 0, **options)
    await server.start()
    try:
        yield server
    finally:
        await server.stop()


@dataclass(frozen=True)
class RawResponse:
    """An HTTP response as it was received."""

    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""

    def comparable(self) -> tuple[int, tuple[tuple[str, str], ...], bytes]:
        """Return the status, headers and body, without the Date header."""
        return (
            self.status,
            tuple(sorted((k, v) for k, v in self.headers.items() if k != "date")),
            self.body,
        )


class RawConnection:
    """A TCP connection that sends arbitrary bytes and reads HTTP responses one at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        self.reader = reader
        self.writer = writer

    @classmethod
    async def to(cls, port: int, **options: Any) -> RawConnection:
        """Connect to a loopback port."""
        return cls(*await open_connection("127.0.0.1", port, **options))

    async def send(self, data: bytes):
        """Send `data` unmodified."""
        if self.writer.transport.is_closing():
            raise ConnectionResetError("the server has closed the connection")
        self.writer.write(data)
        await self.writer.drain()

    async def answer(self, timeout_s: float = 20.0, head: bool = False) -> RawResponse:
        """Read the next response, with a body if it has a Content-Length. Raise IncompleteReadError
        at EOF.
        """
        async with asyncio.timeout(timeout_s):
            lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            headers = dict(line.lower().split(": ", 1) for line in lines[1:] if line)
            length = 0 if head else int(headers.get("content-length", "0"))
            body = await self.reader.readexactly(length)
            return RawResponse(int(lines[0].split(" ")[1]), headers, body)

    async def closed(self, timeout_s: float = 20.0) -> bytes:
        """Read until the server closes or resets the connection, and return the bytes received."""
        async with asyncio.timeout(timeout_s):
            try:
                return await self.reader.read()
            except ConnectionError:
                return b""

    def close(self):
        """Close without waiting."""
        self.writer.close()


def request(
    method: str,
    path: str,
    body: bytes = b"",
    *,
    token: str | None = None,
    headers: tuple[str, ...] = (),
) -> bytes:
    """Build an HTTP request with a Content-Length. `headers` are complete header lines."""
    lines = [f"{method} {path} HTTP/1.1", "Host: localhost", *headers]
    if token is not None:
        lines.append(f"Authorization: Bearer {token}")
    if body or method in ("POST", "PUT"):
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode() + body


def checkout(feature: str = "cad", **options: Any) -> bytes:
    """Build an HTTP checkout request."""
    body = b'{"feature":"%b"}' % feature.encode()
    return request("POST", "/v1/authorizations", body, **options)


def run(test: Coroutine[Any, Any, Any]) -> Any:
    """Run a test coroutine on uvloop, the event loop that real servers use."""
    return uvloop.run(asyncio.wait_for(test, 60))
