"""Handlers at a parent that cover its sites too: lists, release requests and revocations."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.editions import SERVER_OPTIONS
from licraft.core.log.commands import RecordRevocation
from licraft.core.product_version import covers_version
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.problems import SITE_UNREACHED, Problem
from licraft.schema.queue import QueueList
from licraft.schema.release_requests import Ask, AskList, AskRequest
from licraft.schema.unreached_sites import BUSY, NO_RESPONSE, UnreachedSite
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.changes.release_requests import ReleaseRequests
from licraft.server.admin.queue.dry_run import MAX_HOLDERS
from licraft.server.admin.queue.pool_queue import DEFAULT_LIMIT, PoolQueue
from licraft.server.admin.views import company_lists
from licraft.server.admin.views.company_lists import SITE_SEPARATOR
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.admin.views.site_views import unknown_site_error
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester, get_precondition
from licraft.server.context import ServerContext
from licraft.server.sites.operations import (
    AskHolder,
    DescribeHolder,
    ListAsks,
    ListHolders,
    Listing,
    ListWaiting,
    Operation,
    ReportUse,
    RevokeCheckout,
)
from licraft.server.sites.parent.calls import CallResult, SiteCalls
from licraft.util.text_input import to_safe_line
from licraft.util.user_host_matching import matches_user_and_host

_LIST_AGE_PER_SITE_S, _USE_AGE_PER_SITE_S = 0.02, 0.05
"""Results are reused for this long for each site, so polling costs the same with any number."""
_MIN_USE_AGE_S = 0.25
_REFRESH_WAIT_S = 1.0
_CALLS_PER_S = 100.0
_GUEST_CALLS_PER_S = 30.0
_MIN_CALLS = 3
"""A request counts as at least this many calls, which protects a few sites from many callers."""
_BURST_S = 20.0
_MAX_TEXT_CHARS = 400
_MAX_SITE_HOLDERS = 1000


@dataclass(slots=True)
class _SiteResults[T]:
    found: dict[str, T] = field(default_factory=dict)
    unreached: list[UnreachedSite] = field(default_factory=list)


@dataclass
class CompanyHandlers:
    """Combines this pool's handlers with calls to its sites. Routes check the caller's role.

    Guests have a rate limit of their own, so that they cannot shut administrators out.
    """

    context: ServerContext
    calls: SiteCalls
    views: PoolViews
    queue: PoolQueue
    release_requests: ReleaseRequests
    changes: AdminChangeHandlers
    _queries: dict[bytes, asyncio.Task[_SiteResults[Any]]] = field(default_factory=dict)
    _busy_until_s: dict[bool, float] = field(default_factory=dict)
    _refreshing: asyncio.Task[None] | None = None
    _refreshed_s: float = float("-inf")

    # -- lists --------------------------------------------------------------------------------

    async def list_checkouts(
        self, query: ListHolders, at: str = "", *, is_guest: bool = False
    ) -> AuthorizationList | Problem:
        """List the checkouts of all pools, or those `at` one site or one server of this pool."""
        state = self.context.state
        label = company_lists.label_checkouts
        is_site = at in state.sites and at not in state.servers
        names = [at] if is_site else [] if at else self._list_sites()
        pending = self._query(names, query, AuthorizationList, label, is_guest)
        parts = []
        if not is_site:
            own = await self.views.list_checkouts(
                query.feature,
                query.user,
                at,
                query.search,
                query.limit,
                query.silent_s,
                query.from_s,
                query.host or "",
            )
            if isinstance(own, Problem):
                return own
            parts.append(own)
        sites = await pending
        for part in sites.found.values():
            rows = part.authorizations
            on_host = [r for r in rows if matches_user_and_host("", query.host or "", r.client)]
            parts.append(
                part if on_host == rows else replace(part, authorizations=on_host, total=UNSET)
            )
        merged = company_lists.merge_checkouts(parts, query.limit, query.from_s)
        return replace(merged, unreached=sites.unreached)

    async def add_holders(
        self, check: Check, version: str | None, options: list[str], *, is_guest: bool
    ) -> None:
        """Add the holders at sites whose seats fit the request of a dry run that found too few."""
        feature = (check.paid or check).feature
        query = ListHolders(feature, limit=_MAX_SITE_HOLDERS)
        label = company_lists.label_checkouts
        sites = await self._query(self._list_sites(), query, AuthorizationList, label, is_guest)
        found = [row for part in sites.found.values() for row in part.authorizations]
        if not check.paid:
            wanted = {each for each in options if each.partition("=")[0] not in SERVER_OPTIONS}
            seats = self.views.get_feature(feature)
            if not isinstance(seats, Problem) and (editions := seats.by_options):
                wanted -= set(editions[0].options).intersection(*(e.options for e in editions))
            found = [h for h in found if h.options is UNSET or wanted.issubset(h.options)]
            # A site can also run older versions on the seats that it has leased for a newer one.
            newer = [h for h in found if covers_version(h.version or None, version or None)]
            found = newer if newer or check.holders else found
        check.holders = sorted(check.holders + found, key=attrgetter("granted_at"))[:MAX_HOLDERS]
        check.unreached = [] if is_guest else sites.unreached  # A guest may not see their names.

    async def list_waiting(
        self, feature: str = "", limit: int = DEFAULT_LIMIT, *, is_guest: bool = False
    ) -> QueueList:
        """List the requests that wait in any pool."""
        query = ListWaiting(feature, limit)
        label = company_lists.label_queue
        sites = await self._query(self._list_sites(), query, QueueList, label, is_guest)
        stand_ins = await self.queue.list_stand_ins()
        own = await self.queue.list_waiting(feature, "", limit + len(stand_ins))
        merged = company_lists.merge_queues(own, sites.found, stand_ins, limit)
        return replace(merged, unreached=sites.unreached)

    async def list_asks(self, feature: str, user: str, *, is_guest: bool = False) -> AskList:
        """List the recent release requests of all pools, newest first."""
        query = ListAsks(feature, user)
        label = company_lists.label_asks
        sites = await self._query(self._list_sites(), query, AskList, label, is_guest)
        parts = [self.release_requests.list_active(feature, user), *sites.found.values()]
        asks = (release_request for part in parts for release_request in part.asks)
        return AskList(sorted(asks, key=attrgetter("time"), reverse=True), sites.unreached)

    def _list_sites(self) -> list[str]:
        """Return the sites that may have users. After a restore, that is true of any site."""
        sites = (each for each in self.context.state.sites.items() if not each[1].has_left)
        return sorted(n for n, site in sites if site.instance or site.restored_limits is not None)

    def _query[T](
        self,
        names: list[str],
        query: Listing,
        kind: type[T],
        label: Callable[[str, T], T],
        is_guest: bool,
    ) -> Awaitable[_SiteResults[T]]:
        """Start a query, or share the result of an equal one that is running or recent."""
        loop = asyncio.get_running_loop()
        key = msgspec.json.encode((names, query))
        if key not in self._queries:
            if not (names and self._take_allowance(len(names), is_guest)):
                skipped: asyncio.Future[_SiteResults[T]] = loop.create_future()
                skipped.set_result(_SiteResults({}, [UnreachedSite(n, BUSY) for n in names]))
                return skipped
            age_s = _LIST_AGE_PER_SITE_S * len(names)
            task = self._queries[key] = loop.create_task(self._fetch(names, query, kind, label))
            task.add_done_callback(lambda _: loop.call_later(age_s, self._queries.pop, key, None))
        return asyncio.shield(self._queries[key])

    def _take_allowance(self, calls: int, is_guest: bool) -> bool:
        now = self.context.now()
        busy_until_s = max(now, self._busy_until_s.get(is_guest, now))
        if busy_until_s > now + _BURST_S:
            return False
        rate = _GUEST_CALLS_PER_S if is_guest else _CALLS_PER_S
        self._busy_until_s[is_guest] = busy_until_s + max(calls, _MIN_CALLS) / rate
        return True

    async def _fetch[T](
        self, names: list[str], query: Operation, kind: type[T], label: Callable[[str, T], T]
    ) -> _SiteResults[T]:
        results: _SiteResults[T] = _SiteResults()
        for name, outcome in (await self.calls.call(names, query, is_query=True)).items():
            if isinstance(outcome, UnreachedSite):
                results.unreached.append(outcome)
                continue
            try:
                results.found[name] = label(name, msgspec.json.decode(outcome.body, type=kind))
            except msgspec.DecodeError, ValueError, RecursionError:
                results.unreached.append(UnreachedSite(name, NO_RESPONSE))
            await asyncio.sleep(0)  # Yield so that checkouts are not delayed.
        return results

    # -- seat counts --------------------------------------------------------------------------

    async def refresh_use(self) -> None:
        """Have the sites whose use has changed renew their leases, and wait briefly for that.

        The numbers arrive in the replicated state, so all views of all servers agree on them.
        """
        if self._refreshing is None or self._refreshing.done():
            names = [name for name, site in self.context.state.sites.items() if site.leases]
            age_s = max(_MIN_USE_AGE_S, _USE_AGE_PER_SITE_S * len(names))
            if not names or self.context.now() < self._refreshed_s + age_s:
                return
            self._refreshing = self.context.tasks.start(self._collect_use(names))
        await asyncio.wait([self._refreshing], timeout=_REFRESH_WAIT_S)

    async def _collect_use(self, names: list[str]) -> None:
        serials = (await self._fetch(names, ReportUse(), int, lambda _, serial: serial)).found

        def has_applied_renewals() -> bool:
            sites = self.context.state.sites
            return all(name not in sites or sites[name].serial >= serials[name] for name in serials)

        await self.context.wait_until(has_applied_renewals, _REFRESH_WAIT_S)
        self._refreshed_s = self.context.now()

    # -- changes ------------------------------------------------------------------------------

    async def ask_at_site(self, request: AskRequest) -> Ask | Problem:
        """Ask the holder of the checkout `ID~SITE` to release its seats."""
        checkout, _, site = request.checkout.rpartition(SITE_SEPARATOR)
        if not self._take_allowance(1, is_guest=True):  # Guests may send these too.
            return _unreached_error(UnreachedSite(site, BUSY))
        operation = AskHolder(replace(request, checkout=checkout), CLIENT_ADDRESS.get())
        ask = await self._call_site(site, operation, Ask)
        return ask if isinstance(ask, Problem) else company_lists.label_ask(site, ask)

    async def revoke_at_site(self, id: str) -> Problem | None:
        """Revoke the checkout `ID~SITE`. Both pools record that in their audit logs first."""
        checkout, _, site = id.rpartition(SITE_SEPARATOR)
        holder = await self._call_site(site, DescribeHolder(checkout), str)
        if isinstance(holder, Problem):
            return holder
        holder = f"{to_safe_line(holder[:_MAX_TEXT_CHARS])} at the site {site}".lstrip()
        if isinstance(outcome := await self.changes.commit(RecordRevocation(id, holder)), Problem):
            return outcome
        requester = REQUESTER.get() or AdminRequester("an administrator", "")
        operation = RevokeCheckout(
            checkout, requester.who, requester.where, get_precondition().digest or UNSET
        )
        return await self._call_site(site, operation, type(None))

    async def _call_site[T](self, site: str, operation: Operation, kind: type[T]) -> T | Problem:
        if site not in self.context.state.sites:
            return unknown_site_error(self.context.state, site)
        outcome = (await self.calls.call([site], operation, is_query=False))[site]
        if isinstance(outcome, CallResult):
            try:
                if outcome.is_error:
                    return _restate_error(site, msgspec.json.decode(outcome.body, type=Problem))
                self._queries.clear()
                return msgspec.json.decode(outcome.body, type=kind)
            except msgspec.DecodeError, ValueError, RecursionError:
                outcome = UnreachedSite(site, NO_RESPONSE)
        if outcome.reason != NO_RESPONSE or isinstance(operation, DescribeHolder):
            return _unreached_error(outcome)
        detail = f"the site {site} did not respond in time, and may still carry out the request"
        return Problem(503, DenialCode.OUTCOME_UNKNOWN, detail, cause=SITE_UNREACHED)


def is_at_site(id: str) -> bool:
    """Return whether an ID has the form in which a parent lists what is at a site."""
    return SITE_SEPARATOR in id[1:]


def _unreached_error(unreached: UnreachedSite) -> Problem:
    detail = (
        f"cannot reach the site {unreached.site} ({unreached.explanation}): nothing was changed; "
        "you can send the request to the site's own servers"
    )
    return Problem(409, DenialCode.INVALID_REQUEST, detail, cause=SITE_UNREACHED)


def _restate_error(site: str, error: Problem) -> Problem:
    """Build the parent's own error, since a site's could send the client to other servers."""
    detail = f"at the site {site}: {to_safe_line(error.detail[:_MAX_TEXT_CHARS])}"
    if error.code == DenialCode.NOT_FOUND:
        return Problem(404, DenialCode.NOT_FOUND, detail)
    if error.code == DenialCode.PRECONDITION_FAILED:
        return Problem(412, DenialCode.PRECONDITION_FAILED, detail)
    if error.code == DenialCode.OUTCOME_UNKNOWN:
        return Problem(503, DenialCode.OUTCOME_UNKNOWN, detail)
    return Problem(409, DenialCode.INVALID_REQUEST, detail, retry_after=error.retry_after)
