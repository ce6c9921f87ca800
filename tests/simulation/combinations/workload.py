"""Performs generated operations over the simulated network, without waiting for earlier ones."""

import asyncio
from dataclasses import dataclass, field
from functools import partial

from consistency import sold, wire
from consistency import vocabulary as v
from consistency.driver import TARGETS, pick_feature
from consistency.vocabulary import replace

from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingChange
from licraft.schema.features import AllocationsRequest
from licraft.schema.named_users import NamedUserRequest
from licraft.schema.offline import OfflineRenewal, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.schema.release_own_seats import ReleaseRequest
from simulation.combinations.checker import Holding, SoldChecker
from simulation.combinations.programs import WAIT_S, Program
from simulation.injection.network import NoAnswer
from simulation.liveness import Liveness

_OUTAGES = {v.Restart: "restart", v.Failover: "absent", v.Drain: "drain"}
_START_S = 3.0
"""When an advance booking's owner looks whether it has its seats."""


@dataclass
class PoolHeld:
    """The client's side of an offline seat or a booking."""

    asked: v.Request
    status: str = "requested"
    stays_until_s: float = 0.0
    ticket: object = None
    response: object = None
    sent_s: float = 0.0
    is_resized: bool = False
    """A booking changes only once more, because a late duplicate could undo a later change."""
    holdings: list[Holding] = field(default_factory=list)


class Workload:
    def __init__(self, faults, tally):
        self.pool, self.network, self.trace = faults.pool, faults.network, faults.trace
        self.faults, self.tally = faults, tally
        self.checker = SoldChecker(self.pool, tally)
        self.liveness = Liveness(self.pool, self.network, tally)
        self.hour = v.START_HOUR
        self.sessions, self.tasks = {}, {}
        self.codes = {}
        """The codes by their signed text."""
        self._pool_key = self.pool.server(self.pool.leader).state.pool_key
        self._licenses, self._policies = {}, []
        self._newest_index = 0
        self._released_ids = set()

    def start(self, operation):
        task = asyncio.create_task(self.perform(operation))
        self.tasks[task] = operation
        task.add_done_callback(self._finish)

    def _finish(self, task):
        del self.tasks[task]
        if not task.cancelled() and task.exception():
            self.fail(task.exception())

    def fail(self, error):
        asyncio.get_running_loop().faults.append(error)

    # What the checkers need to know.

    def note_entry(self, server, index):
        state = self.pool.log.engines[server].machine.state
        if index > self._newest_index and (codes := self._licenses.get(state.license.sequence)):
            self._newest_index, day = index, (state.pool_day - wire.DAY_ZERO.date()).days
            self.checker.set_valid_codes(sold.valid_codes(codes, day))

    def note_grant(self, holding):
        self.tally["granted"] += 1
        self.tally[f"granted: {type(holding.request).__name__}"] += 1
        self.tally["granted with a proof"] += bool(holding.seats.proof)
        self.tally["granted for units"] += bool(holding.seats.paid_with)
        self.tally["granted by sharing"] += holding.has_joined
        self.trace.tell(holding.request.id, f"has {holding.seats}: {holding.id}")
        self.checker.add(holding)

    def note_denial(self, request, code, detail):
        self.tally[f"denied: {code}"] += 1
        self.trace.tell(request.id, f"is denied: {detail}")

    def has_lost_a_ledger(self):
        causes = ("reboot", "record old backup", "record removed")
        return any(self.faults.done[cause] for cause in causes)

    def may_end(self, holding, reason):
        """Return whether a healthy pool may end a checkout this way (docs/start/limits.rst)."""
        feature, who = holding.counted, holding.request.client
        if (
            holding.id in self.checker.freed_ids | self._released_ids
            or (feature, who.user) in self.checker.removed_users
        ):
            return True
        if reason == "time_limit":
            rules = (rule for policy in self._policies for rule in policy)
            return any(rule.kind == "max_time" and rule.matches(who) for rule in rules)
        is_unlicensed = reason in ("not_licensed", "unknown_feature")
        return is_unlicensed and not self.checker.is_unchanged(feature, holding.sent_s)

    # Operations.

    async def perform(self, operation):
        if isinstance(operation, v.Enlarge):
            await self._enlarge(operation)
        elif isinstance(operation, v.Request):
            await self._request(operation)
        elif not isinstance(operation, v.Followup):
            self.trace.tell("admin", str(operation))
            await self._administer(operation)
        elif session := self._pick(operation.target, TARGETS.get(type(operation), {"running"})):
            self.trace.tell(session.asked.id, str(operation))
            await self._follow_up(operation, session)

    def _pick(self, number, statuses):
        sessions = [
            each
            for each in self.sessions.values()
            if each.status in statuses and each.stays_until_s <= self.pool.now()
        ]
        return sessions[number % len(sessions)] if sessions and number != "" else None

    async def call(self, operation, handler, *arguments, **more):
        """Try each server in turn. Return the first final response, or a 503 if there is none."""
        names = self.pool.names
        for number in range(operation.at, operation.at + len(names)):
            try:
                name = names[number % len(names)]
                response = await self.network.call(name, handler, arguments, WAIT_S + 1, **more)
            except NoAnswer:
                continue
            if not isinstance(response, Problem) or response.status != 503:
                return response
        return Problem(503, "unavailable", "no server has responded")

    async def _request(self, asked):
        job, old = self._pick(asked.job, {"booked"}), self._pick(asked.instead_of, {"running"})
        asked, token = replace(asked, job="", instead_of=""), ""
        if job:
            asked = replace(asked, job=job.asked.id, client=job.asked.client)
        elif old and len(old.seats) == 1:
            asked = replace(asked, instead_of=old.name, client=old.asked.client, at=old.asked.at)
            token = next(iter(old.seats))._checkout.token
            old.leave("killed")
        self.trace.tell(asked.id, str(asked))
        if isinstance(asked, v.Checkout):
            self.sessions[asked.id] = Program(self, asked, token)
            await self.sessions[asked.id].run()
        else:
            self.sessions[asked.id] = PoolHeld(asked)
            await self._hold(self.sessions[asked.id])

    async def _hold(self, session):
        asked, session.sent_s = session.asked, self.pool.now()
        body, is_booking = wire.write_request(asked), isinstance(asked, v.Book)
        if is_booking:
            body.wait = WAIT_S * asked.waits
        if isinstance(asked, v.BookInAdvance):
            body.begins = wire.write_time(self.hour + asked.delay_hours)
        response = await self.call(asked, "book" if is_booking else "take_offline", body)
        if isinstance(response, Problem):
            self.note_denial(asked, response.code, response.detail)
        elif isinstance(asked, v.BookInAdvance):
            session.status = "planned"
        else:
            self._note_held(session, response)

    async def _note_started_bookings(self, operation):
        await asyncio.sleep(_START_S)
        listing = await self.call(operation, "clients.bookings.list_bookings")
        for view in getattr(listing, "bookings", ()):
            session = self.sessions[view.id]
            if (session.status, view.state) == ("planned", "booked"):
                self._note_held(session, view)

    async def _enlarge(self, asked):
        job, sent_s = self._pick(asked.booking, {"booked"}), self.pool.now()
        if not job or job.is_resized:
            return
        asked = replace(asked, client=job.asked.client)
        response = await self._resize(asked, job, asked.parts)
        if isinstance(response, Problem):
            self.note_denial(asked, response.code, response.detail)
            return
        for seats in wire.read_enlargement(asked, job.response, response).seats:
            id = f"{asked.id}/{seats.feature}"
            self.note_grant(Holding(id, asked, seats, sent_s, partial(self._is_held, job)))

    async def _resize(self, operation, job, changes):
        job.is_resized, change = True, wire.write_resize(job.asked, job.response, changes)
        return await self.call(operation, "change_booking", job.asked.id, change)

    def _note_held(self, session, response):
        asked, sent_s, session.response = session.asked, session.sent_s, response
        is_booking = isinstance(asked, v.Book)
        session.status = "booked" if is_booking else "offline"
        session.ticket = None if is_booking else parse_ticket(response.ticket)[0]
        for seats in wire.read_grant(asked, response, self.codes).seats:
            id, is_relied_on = f"{asked.id}/{seats.feature}", partial(self._is_held, session)
            session.holdings.append(Holding(id, asked, seats, sent_s, is_relied_on))
            self.note_grant(session.holdings[-1])

    def _is_held(self, session):
        return session.status != "ended" and self.hour < session.holdings[0].seats.until

    async def _follow_up(self, operation, session):
        call, asked = partial(self.call, operation), session.asked
        match operation:
            case v.Checkin() | v.Withdraw():
                session.leave()
            case v.Abandon():
                session.leave("killed")
            case v.GoIdle():
                session.is_idle = True
            case v.Retry() | v.LateRetry() if session.seats:
                await session.repeat_checkout(self.pool.names[operation.at % len(self.pool.names)])
            case v.Revoke() | v.Release() if session.seats:
                id = next(iter(session.seats.values())).id
                if isinstance(operation, v.Revoke):
                    self.checker.freed_ids.add(id)
                    await call("admin.change_handlers.revoke_checkout", id)
                else:
                    self._released_ids.add(id)  # It counts until its holder knows.
                    await call("admin.self_release.release", ReleaseRequest(id, asked.client.user))
            case v.MoveToFront():
                await call("admin.queue.move_to_front", f"client-{asked.id}")
            case v.GiveBack() | v.WriteOff():
                session.status = "ended"
                if session.ticket is None:
                    await call("clients.bookings.end", asked.id)
                elif isinstance(operation, v.GiveBack) or await call(
                    "admin.change_handlers.write_off_offline_seats", asked.id
                ):
                    await call(
                        "clients.offline.check_in", asked.id, OfflineReturn(session.ticket.key)
                    )
            case v.Reduce() if not session.is_resized:
                feature = pick_feature(session.response, operation)
                self.checker.freed_ids.add(f"{asked.id}/{feature}")
                await self._resize(operation, session, {feature: -1})
            case v.Renew() if not session.is_resized:
                await self._renew(operation, session)

    async def _renew(self, operation, session):
        asked, ticket, sent_s = session.asked, session.ticket, self.pool.now()
        until = self.hour + operation.hours
        if ticket:
            change = OfflineRenewal(ticket.key, ticket.machine, operation.hours * 3600.0)
        elif until > session.holdings[0].seats.until:
            client = wire.write_request(asked).client
            change = BookingChange(until=wire.write_time(until), client=client)
        else:
            return
        handler = "renew_offline" if ticket else "change_booking"
        # One renewal at a time, and none after one whose outcome is unknown.
        status, session.status = session.status, "renewing"
        response = await self.call(operation, handler, asked.id, change)
        if not isinstance(response, Problem):
            renewed = wire.read_grant(asked, response, self.codes).seats
            self.trace.tell(asked.id, f"has renewed {renewed}")
            for holding, seats in zip(session.holdings, renewed, strict=True):
                self.checker.extend(holding, seats, sent_s)
        elif response.status == 503:
            return
        session.status = status

    async def _administer(self, operation):
        call = partial(self.call, operation)
        match operation:
            case v.InstallLicense():
                signed = {wire.sign_code(code, self._pool_key): code for code in operation.codes}
                sequence = len(self._licenses) + 1
                self.codes |= signed
                self._licenses[sequence] = operation.codes
                text = wire.write_license(sequence, signed)
                await call("admin.change_handlers.install_license", text, alone=True)
            case v.InstallPolicy():
                self._policies.append(operation.rules)
                text = wire.write_policy(
                    len(self._policies), operation.rules, operation.on_one_line
                )
                await call("admin.change_handlers.install_policy", PolicyRequest(text, anyway=True))
            case v.AddUser(feature=feature, user=user):
                await call("admin.named_users.assign", feature, NamedUserRequest(user))
            case v.RemoveUser(feature=feature, user=user):
                self.checker.removed_users.add((feature, user))
                await call("admin.named_users.remove", feature, NamedUserRequest(user))
            case v.SetClockForward():
                self.hour += operation.hours
                for clock in self.pool.clocks.values():
                    clock.set_wall(clock.wall() + operation.hours * 3600)
                if any(each.status == "planned" for each in self.sessions.values()):
                    await self._note_started_bookings(operation)
            case v.Retire(feature=feature, seats=seats):
                change = AllocationsRequest(-seats)
                await call("admin.change_handlers.add_or_retire_seats", feature, change)
            case v.Outage():
                await self.faults.inject(_OUTAGES[type(operation)])
