"""Plans of the changes to seats, the queue and named users, with all their sentences."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from math import ceil

from msgspec import UNSET

from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.named_users import user_key
from licraft.core.log.commands import EndBooking, EndOfflineCheckout, RemoveUser
from licraft.core.prices import Product
from licraft.core.rules.preconditions import digest_facts, digest_subjects
from licraft.core.seats.pool_held_seats import (
    HoldEndReason,
    PoolHeldSeats,
    booked_seats_id,
    job_of_checkout,
)
from licraft.core.seats.wait_queue import LAST_MOVED_FIRST_SINCE
from licraft.offline.checkout_records import LONG_TTL_S
from licraft.schema.changes import ChangePreview, ChangeStep
from licraft.schema.checkouts import AuthorizationView, CheckoutRequest, ClientInfo, FeatureCount
from licraft.schema.events import LINGERING
from licraft.schema.holder_names import name_holder
from licraft.schema.named_users import NamedUserRequest
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import public_client_info
from licraft.schema.queue import NON_COMPETING_REASONS, QueuedView, WaitReason
from licraft.schema.release_own_seats import ReleaseRequest
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.changes.named_user_lists import NamedUserHandlers
from licraft.server.admin.changes.release_own_checkouts import OwnCheckoutsHandler
from licraft.server.admin.company import CompanyHandlers, is_at_site
from licraft.server.admin.previews.plans import ChangePlan
from licraft.server.admin.queue.pool_queue import PoolQueue
from licraft.server.admin.views.company_lists import SITE_SEPARATOR
from licraft.server.admin.views.denial_holders import SILENT_PART_OF_TTL, DenialHolders
from licraft.server.checkout.bookings import BookingManager
from licraft.server.checkout.model.seat_request import request_own_seats
from licraft.server.consensus.preconditions import format_etag
from licraft.server.context import ServerContext
from licraft.server.seats.ledger_messages import HOST_RPC
from licraft.server.seats.queue_order import TOP_PRIORITY
from licraft.server.seats.revocations import digest_checkout
from licraft.server.sites.operations import ListHolders
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count, format_list
from licraft.util.value_parsing import format_duration

_MAX_WAITERS_CHECKED = 200
_MAX_PASSED_NAMED = 10
_WAITS_FOR: dict[str, str] = {
    WaitReason.LIMIT: "a limit that is used up",
    WaitReason.HOURS: "the opening hours",
    WaitReason.BOOKING: "the seats of its job's booking",
    WaitReason.RESERVATION: "seats that are not reserved for others",
    WaitReason.VERSION: "seats of its version",
}

type _Seats = AuthorizationView | QueuedView | PoolHeldSeats


@dataclass(eq=False, repr=False)
class SeatPlanner:
    """Works out what a change to seats, the queue or named users would do."""

    _context: ServerContext
    _changes: AdminChangeHandlers
    _company: CompanyHandlers
    _queue: PoolQueue
    _holders: DenialHolders
    _self_release: OwnCheckoutsHandler
    _named_users: NamedUserHandlers
    _bookings: BookingManager
    _unit_of: Callable[[str], str]
    _is_shared_across_users: Callable[[str], bool]

    # -- checkouts ----------------------------------------------------------------------------

    async def plan_revocation(self, id: str) -> ChangePlan:
        """Plan to revoke one checkout, which may be at a site."""
        checkout = await self._find_checkout(id)
        if isinstance(checkout, Problem):
            return ChangePlan.refuse("Revoke this checkout?", checkout)
        what = f"{self._format_seats([checkout])} from {_name_users([checkout])}"
        lines = [*self._describe_losses([checkout]), *await self._describe_destination(checkout)]
        warning = self._warn_of_sharers([checkout])
        is_loss = not id.startswith(LINGERING)

        async def run() -> str | Problem:
            revoke = (
                self._company.revoke_at_site if is_at_site(id) else self._changes.revoke_checkout
            )
            return await revoke(id) or f"Revoked {what}."

        preview = ChangePreview(f"Revoke {what}?", lines, warning=warning, is_loss=is_loss)
        return ChangePlan(preview, _digest_view(checkout), run)

    async def preview_revocations(self, user: str, host: str, feature: str) -> ChangePreview:
        """Describe the revocation of all checkouts that `GET /v1/authorizations` would list."""
        whose = " on ".join(filter(None, (user, host)))
        title = f"Revoke all seats of {whose}?"
        state = self._context.state
        seen = state.audit.count
        listing = await self._company.list_checkouts(ListHolders(feature, user, host=host or UNSET))
        if isinstance(listing, Problem):
            return ChangePreview(title, refusal=listing.detail)
        found = listing.authorizations
        missing = [name for name, as_of in listing.as_of.items() if as_of is None]
        missing += [
            f"the site {each.site} ({each.explanation})" for each in listing.unreached or ()
        ]
        notes = [f"Checkouts at {format_list(missing)} are not included."] if missing else []
        notes += ["There are more checkouts: repeat this afterward."] if listing.truncated else []
        if not found:
            return ChangePreview(title, notes, f"no checkouts of {whose} were found")
        return ChangePreview(
            title,
            [f"This revokes {self._format_seats(found)}.", *self._describe_losses(found), *notes],
            warning=self._warn_of_sharers(found),
            is_loss=True,
            steps=[ChangeStep(c.id, format_etag(state, seen, _digest_view(c))) for c in found],
        )

    async def plan_release(self, id: str, user: str) -> ChangePlan:
        """Plan for `user` to release a checkout. A preview needs no user."""
        checkout = await self._self_release.find_refusal(id) or await self._find_checkout(id)
        if isinstance(checkout, Problem):
            return ChangePlan.refuse("Release this seat?", checkout)
        client = checkout.client
        what = f"{self._format_seats([checkout])}{client.host and f' on {client.host}'}"
        ttl_s = self._context.state.ttl_s
        heard_s = datetime.fromisoformat(checkout.last_heartbeat).timestamp()
        silent_s = self._context.clock.wall() - heard_s
        left = format_duration(max(1, ceil(ttl_s - silent_s)))
        lines = list(self._describe_losses([checkout]))
        outcome = f"The seat is free after the next heartbeat, or in about {left} if none comes."
        if id.startswith(LINGERING):
            outcome = "The seat is free immediately."
        elif silent_s > SILENT_PART_OF_TTL * ttl_s:
            lines.append("It has missed a heartbeat, so it may have crashed or lost its network.")
        if ttl_s > LONG_TTL_S and not id.startswith(LINGERING):
            command = f"`licraft release {(checkout.product or checkout).feature}`"
            where = client.host or "its machine"
            outcome += f" After a crash, {command} on {where} frees the seat at once."

        digest = _digest_view(checkout)

        async def run() -> str | Problem:
            result = await self._self_release.release(ReleaseRequest(id, user), digest)
            return result if isinstance(result, Problem) else f"Released {what}. {outcome}"

        lines = [f"The seat has been checked out since {checkout.granted_at}.", *lines, outcome]
        preview = ChangePreview(f"Release {what}?", lines, is_loss=not id.startswith(LINGERING))
        return ChangePlan(preview, digest, run)

    async def _find_checkout(self, id: str) -> AuthorizationView | Problem:
        own_id, _, site = id.rpartition(SITE_SEPARATOR) if is_at_site(id) else (id, "", "")
        if site:
            listing = await self._company.list_checkouts(ListHolders(id=own_id), site)
        else:
            listing = await self._company.views.list_checkouts(None, None, None, id=id)
        if isinstance(listing, Problem):
            return listing
        if found := next((each for each in listing.authorizations if each.id == id), None):
            return found
        if listing.unreached:
            detail = f"cannot reach the site {site} ({listing.unreached[0].explanation})"
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        silent = [name for name, as_of in listing.as_of.items() if as_of is None]
        unless = f", unless it is on {format_list(silent)}, which did not respond" if silent else ""
        return Problem(404, DenialCode.NOT_FOUND, f"this checkout has ended{unless}")

    def _describe_losses(self, checkouts: Sequence[AuthorizationView]) -> Iterator[str]:
        """Say who loses the seats of some checkouts."""
        running = [each for each in checkouts if not each.id.startswith(LINGERING)]
        if running:
            yield _describe_loss(
                _name_app(c, each.site or "") for each in running for c in each.clients
            )
        if kept := [each for each in checkouts if each.id.startswith(LINGERING)]:
            yield (
                f"No application is using {self._format_seats(kept)}, kept for "
                f"{_name_users(kept)} after a checkin."
            )
        servers = self._context.state.servers
        names = {each.server for each in checkouts} & servers.keys()
        if down := sorted(name for name in names if not servers[name].is_active):
            yield (
                f"The pool cannot reach {format_list(down)}, so it cannot confirm the change, and "
                "does not know who else shares a seat there."
            )

    def _warn_of_sharers(self, checkouts: Sequence[AuthorizationView]) -> str:
        """Name the users of shared seats, and the servers that are too old to list them."""
        warnings = []
        if shared := [each for each in checkouts if len(_list_users([each])) > 1]:
            warnings.append(
                f"{format_list(_list_users(shared))} use shared seats: all are affected."
            )
        owners = {
            each.server
            for each in checkouts
            if not (each.site or each.id.startswith(LINGERING))
            and self._is_shared_across_users(each.feature)
        }
        if old := sorted(n for n in owners if not self._context.peers.supports(n, HOST_RPC)):
            warnings.append(
                f"Other users may share a seat on {format_list(old)}, and would lose it too. "
                "Servers of licraft 1.2 do not name them."
            )
        return " ".join(warnings)

    async def _describe_destination(self, checkout: AuthorizationView) -> list[str]:
        """Say where the seats of a checkout go when it ends."""
        state = self._context.state
        seats = self._format_seats([FeatureCount(checkout.feature, checkout.count)])
        job = job_of_checkout(checkout.id)
        if checkout.site:
            booking = f", or the booking of job {job} if that has not ended" if job else ""
            return [f"The site {checkout.site} gets back {seats}{booking}."]
        if state.find_lending_entry(checkout.id):
            return [f"The booking of job {job} gets back {seats}. Nothing is freed for others."]
        if any(checkout.id in group.members for group in state.quotas.groups.values()):
            return ["This frees only the units that the user's other programs do not need."]
        waiting = (
            await self._queue.list_waiting(checkout.feature, "", _MAX_WAITERS_CHECKED)
        ).waiting
        for each in waiting:
            if each.reason not in NON_COMPETING_REASONS and self._could_use(each, checkout):
                waiter = f"{name_holder(each.client)}, who needs {self._format_seats([each])}"
                return [f"This frees {seats}. First in the queue for them: {waiter}."]
        return [f"This frees {seats}{', which no waiting request can use' if waiting else ''}."]

    def _could_use(self, waiting: QueuedView, checkout: AuthorizationView) -> bool:
        request = CheckoutRequest(waiting.feature, waiting.count, client=waiting.client)
        if waiting.product is None:  # A product's version and options are not those of its units.
            request.version = waiting.version or None
            request.options = waiting.options or UNSET
        competition = self._holders.find_competition(request_own_seats(request))
        return competition is None or bool(competition.select_competitors([checkout.id]))

    # -- pool-held seats ----------------------------------------------------------------------

    def plan_booking_end(self, job: str) -> ChangePlan:
        """Plan to end a job's booking."""
        state = self._context.state
        title = f"End the booking of job {job}?"
        if (booking := state.bookings.get(job)) is None:
            problem = Problem(404, DenialCode.NOT_FOUND, f"job {job} has no booking")
            return ChangePlan.refuse(title, problem)
        owner = name_holder(public_client_info(booking.client))
        seats = self._format_seats(FeatureCount(*each) for each in booking.features.items())
        if booking.is_held:
            parts = [state.pool_held[booked_seats_id(job, name)] for name in booking.features]
            idle = [
                FeatureCount(each.feature, each.idle_count) for each in parts if each.idle_count
            ]
            steps = (
                public_client_info(step.client) for each in parts for step in each.lent.values()
            )
            lines = [
                f"{owner} has booked {seats}. This frees {self._format_seats(idle) or 'none'}."
            ]
            if apps := list(dict.fromkeys(map(_name_app, steps))):
                keep = (
                    "keeps its seats until it exits"
                    if len(apps) == 1
                    else "keep their seats until they exit"
                )
                lines.append(f"{format_list(apps)} {keep}.")
        else:
            lines = [
                f"{owner} has booked {seats} from {format_timestamp(booking.from_s)}. The booking "
                "has not started, so no seats are freed."
            ]
        lines.append("Applications that the job starts later compete for seats like any other.")

        async def run() -> str | Problem:
            return await self._bookings.end(job) or f"The booking of job {job} has ended."

        digest = digest_subjects(state, EndBooking(job, HoldEndReason.RETURNED))
        return ChangePlan(ChangePreview(title, lines), digest, run)

    def plan_write_off(self, id: str) -> ChangePlan:
        """Plan to free the offline seats of a lost machine."""
        state = self._context.state
        title = "Write off these offline seats?"
        if refusal := self._changes.check_write_off(id):
            return ChangePlan.refuse(title, refusal)
        held = state.pool_held[id]
        if held.written_off:
            detail = "these seats have already been written off"
            return ChangePlan.refuse(title, Problem(409, DenialCode.INVALID_REQUEST, detail))
        owner = name_holder(public_client_info(held.client))
        seats = self._format_seats([held])
        risk = (
            f"{owner} can still use the seats until {format_timestamp(held.until_s)}, so usage "
            "could exceed the license."
        )

        async def run() -> str | Problem:
            return await self._changes.write_off_offline_seats(id) or f"Wrote off {seats}. {risk}"

        lines = [f"Do this only if the machine is lost. It frees {seats} immediately.", risk]
        command = EndOfflineCheckout(id, held.feature, HoldEndReason.WRITTEN_OFF)
        preview = ChangePreview(f"Write off {seats}?", lines, is_loss=True)
        return ChangePlan(preview, digest_subjects(state, command), run)

    # -- the queue ----------------------------------------------------------------------------

    async def plan_move_to_front(self, id: str) -> ChangePlan:
        """Plan to move a client's waiting requests to the front of their queues."""
        own = await self._queue.find_waiting(id)
        if isinstance(own, Problem):
            return ChangePlan.refuse("Move this request to the front of the queue?", own)
        who = name_holder(own[0].client)
        lines = []
        moved = []
        for request in own:
            queue = (await self._queue.list_waiting(request.feature, "", request.place)).waiting
            ahead = [each for each in queue if each.id != request.id]
            first = [each for each in ahead if each.priority == TOP_PRIORITY]
            moved += [each.id for each in first]
            if self._context.state.version < LAST_MOVED_FIRST_SINCE:
                ahead = [e for e in ahead if e not in first or e.since > request.since]
            names = [name_holder(each.client) for each in ahead[:_MAX_PASSED_NAMED]]
            names += [f"{len(ahead) - len(names)} more"] if len(ahead) > len(names) else []
            seats = self._format_seats([request])
            lines.append(
                f"The request for {seats} moves ahead of {format_list(names) or 'nobody'}."
            )
            if request.reason in _WAITS_FOR:
                lines.append(f"It still has to wait for {_WAITS_FOR[request.reason]}.")

        async def run() -> str | Problem:
            if problem := await self._queue.move_to_front(id):
                return problem
            now = await self._queue.find_moved(own[0].id)
            places = [f"number {each.place} in the queue for {each.feature}" for each in now]
            return f"{who} is now {format_list(places)}." if now else f"{who} is no longer waiting."

        facts = [(each.id, each.feature, each.count) for each in own], moved
        preview = ChangePreview(f"Move {who} to the front of the queue?", lines)
        return ChangePlan(preview, digest_facts(facts), run)

    # -- named users --------------------------------------------------------------------------

    async def plan_user_removal(self, feature: str, given_name: str) -> ChangePlan:
        """Plan to remove a named user."""
        title = f"Remove {given_name} from {feature}?"
        name = self._named_users.find_listed(feature, given_name)
        if isinstance(name, Problem):
            return ChangePlan.refuse(title, name)
        state = self._context.state
        digest = digest_subjects(state, RemoveUser(feature, name))
        free_s = self._named_users.predict_free_time_s(feature, name)
        listing = await self._company.views.list_checkouts(feature, None, None, search=name)
        if isinstance(listing, Problem):
            return ChangePlan.refuse(title, listing)

        def is_own(client: ClientInfo) -> bool:
            return user_key(client.user, state.version) == name

        online = [c for c in listing.authorizations if c.feature == feature]
        apps = (c for each in online if not each.id.startswith(LINGERING) for c in each.clients)
        lines = []
        if running := [_name_app(each) for each in apps if is_own(each)]:
            lines.append(_describe_loss(running))
        lines += [
            f"The user keeps {self._format_seats([held])} ({held.purpose}) until "
            f"{format_timestamp(held.until_s)}."
            for held in state.pool_held.values()
            if held.feature == feature and is_own(public_client_info(held.client))
        ]
        lines.append(
            f"The place of {name} stays taken until {format_timestamp(free_s)}."
            if free_s
            else f"{name} has never used the place, so it is free immediately."
        )

        async def run() -> str | Problem:
            result = await self._named_users.remove(feature, NamedUserRequest(name))
            return result if isinstance(result, Problem) else result.message or ""

        is_unknown = listing.truncated or None in listing.as_of.values()
        lines += ["The user may have further checkouts."] if is_unknown and free_s else []
        is_loss = bool(running or (is_unknown and free_s))
        return ChangePlan(ChangePreview(title, lines, is_loss=is_loss), digest, run)

    def _format_seats(self, rows: Iterable[_Seats | FeatureCount]) -> str:
        """Return a text such as `2 seats of cad and 1 seat of sim (25 units)`, or "" for none."""
        counts = Counter[tuple[str, str]]()
        units = Counter[tuple[str, str]]()
        for row in rows:
            product: FeatureCount | Product | None = getattr(row, "product", None) or None
            key = (product.feature, row.feature) if product else (row.feature, "")
            units[key] += row.count
            counts[key] += product.seats if isinstance(product, Product) else (product or row).count
        texts = []
        for (name, paid_with), count in counts.items():
            unit = self._unit_of(name)
            text = format_count(count, unit) + ("" if name == f"{unit}s" else f" of {name}")
            texts.append(f"{text} ({units[name, paid_with]} {paid_with})" if paid_with else text)
        return format_list(texts)


def _name_app(client: ClientInfo, site: str = "") -> str:
    """Return a text such as `ann@ws12 (cad.exe, process 4711)`."""
    details = ", ".join(filter(None, (client.app, f"process {client.pid}" if client.pid else "")))
    return name_holder(client) + (site and f" at {site}") + (details and f" ({details})")


def _describe_loss(names: Iterable[str]) -> str:
    apps = list(dict.fromkeys(names))
    lose = "loses its seats at its" if len(apps) == 1 else "lose their seats at their"
    return f"{format_list(apps)} {lose} next heartbeat, and may exit without saving."


def _list_users(checkouts: Iterable[AuthorizationView]) -> list[str]:
    clients = (client for each in checkouts for client in each.clients)
    return list(dict.fromkeys(client.user or name_holder(client) for client in clients))


def _name_users(checkouts: Sequence[AuthorizationView]) -> str:
    sites = {each.site for each in checkouts}
    return format_list(_list_users(checkouts)) + (
        f" at {site}" if len(sites) == 1 and (site := sites.pop()) else ""
    )


def _digest_view(checkout: AuthorizationView) -> str:
    return digest_checkout(checkout.feature, checkout.granted_at, checkout.clients)
