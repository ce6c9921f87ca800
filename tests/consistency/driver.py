"""Performs operations on an `InProcessPool` as its clients would, and collects what they see."""

import asyncio
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from inspect import isawaitable
from math import inf

from msgspec import UNSET

from consistency import vocabulary as v
from consistency import wire
from consistency.offline_application import verify_each_day
from consistency.responses import require
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingChange
from licraft.schema.checkouts import CheckinRequest, CheckoutsRequest, HeartbeatRequest
from licraft.schema.features import AllocationsRequest
from licraft.schema.named_users import NamedUserRequest
from licraft.schema.offline import OfflineRenewal, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import PREFER_REFERRAL, Problem
from licraft.schema.release_own_seats import ReleaseRequest
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.testing import InProcessPool
from licraft.testing.pool import NAMES

LEASE_S = 6.0
HEARTBEAT_S = 10
MAX_WAITING = 4
TIMEOUT_S = 20


def make_pool(servers, seed, site=v.PARENT, has_unstarted_server=False):
    """Return a pool. A site's servers are named after it, and trust no vendor."""
    names = [f"{site}{number}" for number in range(servers)] if site else []
    return InProcessPool(
        names or servers,
        strangers=names,
        unstarted=[NAMES[servers - 1]] if has_unstarted_server else [],
        seed=seed,
        key=wire.signing_key(v.VENDOR),
        secret=site.encode().hex().ljust(64, "0") if site else "5e" * 32,
        lease_s=LEASE_S,
        ttl_s=v.TTL_S,
        tick_s=0.5,
        expiry_grace_s=v.EXPIRY_GRACE_DAYS * 86_400,
        wall_believed_after_s=0.0,
    )


@dataclass
class Session:
    """A client's side of one request."""

    request: v.Request
    server: str
    status: str = "waiting"
    task: asyncio.Task | None = None
    response: object = None
    checkouts: list = field(default_factory=list)
    proofs: dict = field(default_factory=dict)
    until_hour: float = inf
    changed_s: float = 0.0
    is_idle: bool = False

    @property
    def is_plan(self):
        return isinstance(self.request, v.BookInAdvance)


@contextmanager
def coming_from(client):
    """Tell the handlers the client's address, as the HTTP layer does."""
    token = CLIENT_ADDRESS.set(client.address)
    try:
        yield
    finally:
        CLIENT_ADDRESS.reset(token)


TARGETS = {
    v.LateRetry: {"checked in"},
    v.Withdraw: {"waiting"},
    v.MoveToFront: {"waiting"},
    v.GiveBack: {"offline", "booked", "planned"},
    v.Reduce: {"booked"},
    v.Renew: {"offline", "booked"},
    v.WriteOff: {"offline"},
}
"""The statuses of the sessions that an operation applies to, unless it is for running programs."""


class Driver:
    confirms_losses = True
    """Whether programs check in after `lost`. Those of release 1.2 do not."""

    def __init__(self, pool):
        self.pool, self.hour = pool, v.START_HOUR
        self.pools = {v.PARENT: pool}
        self.sessions, self.events = {}, []
        self.while_down = None
        """If set, a failover awaits this before and after the down server's clients move."""
        self._signed, self._codes, self._policies = {}, {}, 0
        for name in pool.running:
            self._trust_signers(name)
            self._hide_addresses_from(name)

    def _hide_addresses_from(self, name):
        """A real server does not learn a client's address from a peer's call stack."""
        engine = self.pool_of(name).engine(name)
        handler = engine.handler

        async def handle(sender, body):
            with coming_from(v.Client("", "")):
                return await handler(sender, body)

        engine.handler = handle

    def _trust_signers(self, name):
        self.server(name).license_manager.reload(wire.trusted_keys())

    def server_name(self, operation):
        names = self.pools[self.site_of(operation)].running
        return names[operation.at % len(names)]

    def site_of(self, operation):
        if isinstance(operation, v.Followup):
            operation = self.sessions[operation.target].request
        if isinstance(operation, v.Request):
            return operation.client.site
        return operation.site if isinstance(operation, v.PoolEvent) else v.PARENT

    def pool_of(self, name):
        return next(pool for pool in self.pools.values() if name in pool.names)

    def server(self, name):
        return self.pool_of(name).server(name)

    def is_cut_off(self, site):
        return bool(site) and self.pools[site].parent_link.is_cut

    def may_continue_at_parent(self, request):
        site = request.client.site
        return site and not (self.is_cut_off(site) or request.job or request.instead_of)

    def list_sessions(self, *statuses):
        return [each for each in self.sessions.values() if each.status in statuses]

    def has_outlived_booking(self, id):
        job = self.sessions[id].request.job
        return job and self.sessions[job].status != "booked"

    # Choosing targets.

    def resolve(self, operation):
        """Return the operation with IDs for its targets, or None if it has nothing to apply to."""
        if isinstance(operation, v.Request):
            return self._resolve_request(operation)
        if isinstance(operation, v.SetClockForward) and self._stops_at_an_end(operation):
            return replace(operation, hours=operation.hours + 8)
        if isinstance(operation, v.StartLastServer):
            return None if self.pool.names[-1] in self.pool.running else operation
        if (
            isinstance(operation, v.Failover | v.Drain)
            and len(self.pools[operation.site].names) == 1
        ):
            return None
        if not isinstance(operation, v.Followup):
            return operation
        sessions = self.list_sessions(*TARGETS.get(type(operation), {"running"}))
        if isinstance(operation, v.Retry | v.LateRetry):
            sessions = [each for each in sessions if self._may_retry(each)]
        if isinstance(operation, v.MoveToFront):
            sessions = [each for each in sessions if not each.is_plan]
        session = _pick(sessions, operation.target)
        if session and isinstance(operation, v.Reduce):
            operation = replace(operation, feature=pick_feature(session.response, operation))
        return session and replace(operation, target=session.request.id)

    def _stops_at_an_end(self, change):
        """An old client's seat can end at noon, and the pool frees it only a little later."""
        return any(
            each.until_hour == self.hour + change.hours and not each.request.accepts_renewals
            for each in self.sessions.values()
            if isinstance(each.request, v.TakeOffline)
        )

    def _may_retry(self, session):
        is_whole = len(session.checkouts) == len(session.request.parts)
        return (
            is_whole
            and not self.has_outlived_booking(session.request.id)
            and self.pool.now() - session.changed_s < 5
        )

    def _resolve_request(self, request):
        if isinstance(request, v.BookInAdvance):
            return request if len(self.list_sessions("waiting", "planned")) < MAX_WAITING else None
        if isinstance(request, v.Enlarge):
            if not (job := _pick(self.list_sessions("booked"), request.booking)):
                return None
            request = replace(request, booking=job.request.id, client=job.request.client)
            return replace(request, hours=job.until_hour - self.hour, waits=False)
        job = _pick(self.list_sessions("booked"), request.job)
        running = [each for each in self.list_sessions("running") if len(each.checkouts) == 1]
        old = _pick(running, request.instead_of)
        waits = request.waits and len(self.list_sessions("waiting")) < MAX_WAITING
        request = replace(request, job="", instead_of="", waits=waits)
        if job:
            return replace(request, job=job.request.id, client=job.request.client)
        if old:
            client = old.request.client
            at = self.pools[client.site].names.index(old.checkouts[0].server)
            return replace(request, at=at, instead_of=old.request.id, client=client, waits=False)
        return request

    # Operations.

    async def perform(self, operation):
        """Perform an operation. Return a `Denied` if it is refused, and a renewal's `Granted`."""
        name = self.server_name(operation)
        if isinstance(operation, v.Request):
            session = self.sessions[operation.id] = Session(operation, name)
            with coming_from(operation.client):
                if session.is_plan:
                    return await self._plan(session)
                session.task = asyncio.create_task(self._request(session))
            await asyncio.wait([session.task], timeout=0.3 if operation.waits else TIMEOUT_S)
            return None
        if isinstance(operation, v.Followup):
            session = self.sessions[operation.target]
            with coming_from(session.request.client):
                result = await self._follow_up(operation, name, session)
        else:
            result = await self._administer(operation, name)
        if isinstance(result, Problem):
            return _read_problem(type(operation).__name__, result)
        return result if isinstance(result, v.Granted) else None

    async def _call(self, result):
        """Return the body of a handler's response."""
        result = await result if isawaitable(result) else result
        for pool in self.pools.values():
            for each in pool.running:
                pool.server(each).flush_ledger()
        return result[1] if isinstance(result, tuple) else result

    async def _send(self, name, request, **more):
        server, body = self.server(name), wire.write_request(request, **more)
        if isinstance(request, v.Checkout):
            handle = server.checkout_all if isinstance(body, CheckoutsRequest) else server.checkout
            if self.may_continue_at_parent(request):
                referrals = server.clients.referrals
                return await self._call(referrals.apply_preference(handle, body, PREFER_REFERRAL))
        elif isinstance(request, v.Enlarge):
            old = self.sessions[request.booking].response
            change = wire.write_resize(request, old, request.parts)
            return await self._call(server.change_booking(request.booking, change))
        else:
            handle = server.book if isinstance(request, v.Book) else server.take_offline
        return await self._call(handle(body))

    async def _request(self, session):
        request, old = session.request, self.sessions.get(session.request.instead_of)
        token = old.checkouts[0].token if old else UNSET
        response = session.response = await self._send(session.server, request, old_token=token)
        if isinstance(response, Problem):
            session.status = "denied"
            self.events.append(_read_problem(request.id, response, may_resend=request.waits))
            return
        if isinstance(request, v.Enlarge):
            job, session.status = self.sessions[request.booking], "ended"
            self.events.append(wire.read_enlargement(request, job.response, response))
            job.response = response
            return
        grant = self._read_grant(request, response, request.hours)
        self.events.append(grant)
        session.status = {v.Book: "booked", v.TakeOffline: "offline"}.get(type(request), "running")
        session.until_hour, session.changed_s = grant.seats[0].until, self.pool.now()
        if session.status == "running":
            session.checkouts = list(wire.list_checkouts(response))
            session.proofs = {seats.feature: seats.proof for seats in grant.seats if seats.proof}
        if old:
            old.status = "ended"

    def _read_grant(self, request, response, hours):
        grant = wire.read_grant(request, response, self._codes)
        if isinstance(request, v.TakeOffline):
            (seats,) = grant.seats
            is_explained = seats.until >= self.hour + hours or response.shortened
            require(is_explained, "shortened without a reason", grant)
            if seats.proof and not request.client.site:  # A site's tickets prove nothing.
                verify_each_day(request, response, seats.proof.signer)
        return grant

    async def _plan(self, session):
        request, body = session.request, wire.write_request(session.request)
        body.begins = wire.write_time(self.hour + request.delay_hours)
        session.response = await self._call(self.server(session.server).book(body))
        if isinstance(session.response, Problem):
            session.status = "ended"
            return _read_problem(request.id, session.response)
        session.status = "planned"
        session.until_hour = self.hour + request.delay_hours + request.hours
        return None

    def _poll_plan(self, session):
        """See whether an advance booking has started, as `licraft booking list` shows it."""
        pool, request = self.pool_of(session.server), session.request
        views = {
            each.id: each
            for each in pool.server(pool.leader).clients.bookings.list_bookings().bookings
        }
        require(request.id in views, "an advance booking is gone", request)
        session.response, session.status = views[request.id], views[request.id].state
        if session.status == "booked":
            self.events.append(wire.read_grant(request, session.response, self._codes))

    async def ask_why(self, request):
        """Return the response of `licraft why`, if that can describe the request."""
        (feature, count), *others = request.parts.items()
        if others or request.alternatives or request.proof or request.job or request.instead_of:
            return None
        name, who = self.server_name(request), request.client
        options = f"edition={request.edition}" if request.edition else ""
        asked = feature, count, str(request.version or ""), who.user, who.host
        check = self.server(name).check(*asked, who.project, who.app, who.display, options=options)
        with coming_from(who):
            response = await self._call(check)
        require(not isinstance(response, Problem), "why failed", response)
        return response

    async def _follow_up(self, operation, name, session):
        server, request = self.server(name), session.request
        ticket = parse_ticket(session.response.ticket)[0] if session.status == "offline" else None
        match operation:
            case v.Checkin():
                session.status = "checked in"
                tokens = [each.token for each in session.checkouts]
                return await self._call(server.checkin(CheckinRequest(tokens)))
            case v.Abandon():
                session.status = "dead"
            case v.GoIdle():
                session.is_idle = True
            case v.Retry() | v.LateRetry():
                return await self._send(name, replace(request, waits=False), retry=True)
            case v.Revoke():
                return await server.admin.change_handlers.revoke_checkout(session.checkouts[0].id)
            case v.Release():
                release = ReleaseRequest(session.checkouts[0].id, request.client.user)
                return await self._call(server.admin.self_release.release(release))
            case v.Withdraw():
                session.status = "ended"
                if session.is_plan:
                    return await server.clients.bookings.end(request.id)
                session.task.cancel()
            case v.MoveToFront():
                return await server.admin.queue.move_to_front(f"client-{request.id}")
            case v.GiveBack():
                session.status = "ended"
                if ticket:
                    return await server.clients.offline.check_in(
                        ticket.id, OfflineReturn(ticket.key)
                    )
                return await server.clients.bookings.end(request.id)
            case v.WriteOff():
                refusal = await server.admin.change_handlers.write_off_offline_seats(ticket.id)
                session.status = "offline" if isinstance(refusal, Problem) else "ended"
                return refusal
            case v.Reduce():
                change = wire.write_resize(request, session.response, {operation.feature: -1})
                response = await self._call(server.change_booking(request.id, change))
                return self._read_change(session, response)
            case v.Renew():
                return await self._renew(name, session, ticket, operation.hours)
        return None

    async def _renew(self, name, session, ticket, hours):
        if ticket:
            renewal = OfflineRenewal(ticket.key, ticket.machine, hours * 3600.0)
            renewal.accepts_renewals = session.request.accepts_renewals
            response = await self._call(self.server(name).renew_offline(ticket.id, renewal))
        else:
            client = wire.write_request(session.request).client
            change = BookingChange(until=wire.write_time(self.hour + hours), client=client)
            response = await self._call(
                self.server(name).change_booking(session.request.id, change)
            )
        return self._read_change(session, response, hours)

    def _read_change(self, session, response, hours=0):
        if isinstance(response, Problem):
            return response
        grant = self._read_grant(session.request, response, hours)
        session.response, session.until_hour = response, grant.seats[0].until
        return grant

    async def _administer(self, operation, name):
        pool, admin = self.pool, self.server(name).admin
        match operation:
            case v.InstallLicense():
                pool.sequence += 1
                text = wire.write_license(pool.sequence, map(self._sign, operation.codes))
                return await admin.change_handlers.install_license(text, alone=True, force=True)
            case v.InstallPolicy():
                self._policies += 1
                text = wire.write_policy(self._policies, operation.rules, operation.on_one_line)
                return await admin.change_handlers.install_policy(PolicyRequest(text, anyway=True))
            case v.AddUser():
                return await admin.named_users.assign(
                    operation.feature, NamedUserRequest(operation.user)
                )
            case v.RemoveUser():
                return await admin.named_users.remove(
                    operation.feature, NamedUserRequest(operation.user)
                )
            case v.Retire():
                change = AllocationsRequest(-operation.seats)
                return await admin.change_handlers.add_or_retire_seats(operation.feature, change)
            case v.Sleep():
                for elapsed_s in range(0, operation.seconds, HEARTBEAT_S):
                    await pool.advance(min(HEARTBEAT_S, operation.seconds - elapsed_s))
                    await self.send_heartbeats()
            case v.SetClockForward():
                await self._set_clock_forward(operation.hours)
            case v.StartLastServer():
                self._start(pool.names[-1])
                await pool.until(pool.serving, "the last server serves", TIMEOUT_S)
            case v.Outage():
                await self._interrupt(operation, name)
        return None

    def _sign(self, code):
        if code not in self._signed:
            pool_key = self.pool.server(self.pool.leader).state.pool_key
            self._signed[code] = wire.sign_code(code, pool_key)
            self._codes[self._signed[code]] = code
        return self._signed[code]

    async def _set_clock_forward(self, hours):
        pool, pools = self.pool, self.pools.values()
        self.hour += hours
        for clock in (clock for each in pools for clock in each.clocks.values()):
            clock.set_wall(clock.wall() + hours * 3600)
        leaders, now = [each.server(each.leader) for each in pools], wire.write_time(self.hour)
        await pool.until(lambda: all(each.state.time_s > clock.wall() - 600 for each in leaders))
        for session in self.sessions.values():
            if session.until_hour <= self.hour:
                session.status = "ended"

        def are_freed():
            held = [
                h
                for each in leaders
                for h in (
                    *each.clients.offline.list_seats().seats,
                    *each.clients.bookings.list_bookings().bookings,
                )
            ]
            return all(each.until > now for each in held)

        await pool.until(are_freed, "expired offline seats and bookings are freed", TIMEOUT_S)

    async def _interrupt(self, outage, name):
        pool = self.pool_of(name)
        others = [each for each in pool.names if each != name]
        if isinstance(outage, v.Drain):
            await pool.server(name).admin.change_handlers.drain(name, on=True)
            await pool.advance(0.5)
        else:
            pool.crash(name)
        if is_watched := self.while_down and isinstance(outage, v.Failover):
            await pool.until(lambda: self._is_known_down(name), "the server is marked as down")
            await self.while_down()
        if not isinstance(outage, v.Restart):
            for number, session in enumerate(self.list_sessions("running")):
                if session.server == name:
                    session.server = others[number % len(others)]
            await self.send_heartbeats(in_outage=True)
        if is_watched:
            await self.while_down()
        if isinstance(outage, v.Drain):
            await pool.server(name).admin.change_handlers.drain(name, on=False)
        else:
            self._start(name)
        for _ in range(6):
            try:
                await pool.until(pool.serving, within_s=HEARTBEAT_S)
                break
            except TimeoutError:
                await self.send_heartbeats(in_outage=True)
        await pool.advance(1.0)
        await self.send_heartbeats(in_outage=True)
        for session in self.sessions.values():
            session.changed_s = -inf

    def _start(self, name):
        self.pool_of(name).start(name)
        self._hide_addresses_from(name)
        if name in self.pool.names:
            self._trust_signers(name)

    def _is_known_down(self, name):
        states = [self.pool.server(each).state.servers[name] for each in self.pool.running]
        return self.pool.serving() and all(each.state_name == "down" for each in states)

    # Heartbeats.

    async def send_heartbeats(self, in_outage=False):
        for session in list(self.sessions.values()):
            if session.is_plan and session.status in ("planned", "waiting") and not in_outage:
                self._poll_plan(session)
            if session.task and session.task.done() and not session.task.cancelled():
                session.task.result()
            for checkout in list(session.checkouts) if session.status == "running" else ():
                with coming_from(session.request.client):
                    await self._renew_checkout(session, checkout, in_outage)

    async def _renew_checkout(self, session, checkout, in_outage):
        """Follow the rules of http-clients.rst until the checkout is renewed or lost."""
        pool, request = self.pool_of(session.server), session.request
        idle = [float(v.IDLE_S)] if session.is_idle else UNSET
        nonce = wire.make_nonce(request) if checkout.feature in session.proofs else None
        body = HeartbeatRequest([checkout.token], nonce=nonce, idle=idle)
        deadline_s = pool.now() + TIMEOUT_S
        while True:
            name = session.server
            response = await self._call(pool.server(name).heartbeat(body))
            require(pool.now() < deadline_s, "a heartbeat never succeeds", response)
            if isinstance(response, Problem):
                require(in_outage and response.status == 503, "a heartbeat failed", response)
                session.server = pool.running[pool.running.index(name) - 1]
            elif (result := response.results[0]).status == "confirm":
                body.confirm = {result.id: result.down_index}
            elif result.status != "pending":
                break
            elif result.server in pool.running:
                session.server = result.server
            await pool.advance(0.25)
        if result.status == "lost":
            is_confirmed = self.confirms_losses and result.code != "not_licensed"
            if is_confirmed:
                await self._call(pool.server(name).checkin(CheckinRequest([checkout.token])))
            self.events.append(v.Lost(request.id, checkout.feature, result.code, is_confirmed))
            session.checkouts.remove(checkout)
            session.status = "running" if session.checkouts else "ended"
            return
        if result.id != checkout.id:
            seats = {
                c.id: s.request.id
                for s in self.sessions.values()
                for c in s.checkouts
                if s.status in ("running", "dead")
            }
            if result.id in seats:
                self.events.append(v.Merged(request.id, checkout.feature, seats[result.id]))
        checkout.id, checkout.token = result.id, result.token or checkout.token
        checkout.server = result.server or name
        if nonce:
            require(response.proof, "a heartbeat has no proof", request.id)
            index = result.license_code
            new = None if index is None else self._codes[response.proof.codes[index]]
            if (new := wire.read_proof(request, new)) is not session.proofs[checkout.feature]:
                # A single heartbeat may come without a code.
                gap = v.Reproved(request.id, checkout.feature, None)
                self.events[:] = [each for each in self.events if each != gap]
                self.events.append(replace(gap, proof=new))
                session.proofs[checkout.feature] = new
            require(not new or result.ttl <= new.max_ttl_s, "ttl above max_ttl", result)


def pick_feature(booking, reduction):
    names = [each.name for each in booking.features]
    return reduction.feature if reduction.feature in names else names[0]


def _pick(sessions, target):
    if isinstance(target, int):
        return sessions[target % len(sessions)] if sessions else None
    return next((each for each in sessions if each.request.id == target), None)


def _read_problem(id, problem, may_resend=False):
    if may_resend and "has just changed" in problem.detail:
        return v.Denied(id, "resend", "", problem.detail)
    require(problem.status < 500, f"{problem.status} {problem.code}", f"{id}: {problem.detail}")
    return v.Denied(id, problem.code, problem.cause or "", problem.detail, bool(problem.use_parent))
