"""A site's leader carries out its parent's calls (see `server.sites.parent.calls`)."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec

from licraft.schema.checkouts import AuthorizationList
from licraft.schema.problems import Problem
from licraft.schema.release_requests import AskList
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.changes.release_requests import ReleaseRequests
from licraft.server.admin.queue.pool_queue import PoolQueue
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester, Precondition
from licraft.server.context import ServerContext
from licraft.server.sites.messages import ResultAnswer, ResultRequest, SiteCall
from licraft.server.sites.operations import (
    AskHolder,
    DescribeHolder,
    ListAsks,
    ListHolders,
    ListWaiting,
    Operation,
    ReportUse,
    RevokeCheckout,
)
from licraft.server.sites.parent.calls import CALL_S
from licraft.server.sites.uplink.link import ParentLink
from licraft.server.sites.uplink.parent_client import ParentClient, ParentError

_REMEMBER_S = 120.0
"""Longer than a site waits for any answer, which could carry another copy of a call."""
_ROW_BYTES = 320
"""A little more than a typical row of a list."""


@dataclass
class ParentCallHandler:
    """Runs each call once, and posts its result. The parent has checked the caller's role."""

    context: ServerContext
    client: ParentClient
    link: ParentLink
    views: PoolViews
    queue: PoolQueue
    release_requests: ReleaseRequests
    changes: AdminChangeHandlers
    flush_ledger: Callable[[], None]
    _seen: set[str] = field(default_factory=set)

    def start(self, calls: list[SiteCall]) -> None:
        """Start the calls from a verified answer of the parent."""
        for call in calls:
            if call.id not in self._seen:
                self._seen.add(call.id)
                asyncio.get_running_loop().call_later(_REMEMBER_S, self._seen.remove, call.id)
                self.context.tasks.start(self._respond(call))

    async def _respond(self, call: SiteCall) -> None:
        rows = max(1, call.max_bytes // _ROW_BYTES)
        try:
            operation = msgspec.json.decode(call.operation, type=Operation)
        except msgspec.DecodeError:
            return  # It is from a later release, which reports that this site did not respond.
        result = await self._run(operation, rows)
        is_listing = isinstance(operation, ListHolders | ListWaiting | ListAsks)
        while len(body := msgspec.json.encode(result)) > call.max_bytes and is_listing and rows > 1:
            rows //= 2
            result = await self._run(operation, rows)
        self.flush_ledger()  # A restart must not undo a revocation that was confirmed.
        request = ResultRequest(call.id, isinstance(result, Problem), msgspec.Raw(body))
        with suppress(ParentError):  # The parent names the sites whose results are missing.
            await self.client.call("result", request, ResultAnswer, 4 * CALL_S)

    async def _run(self, operation: Operation, rows: int) -> object:
        match operation:
            case ListHolders():
                return await self._list_holders(operation, min(operation.limit or rows, rows))
            case ListWaiting(feature, limit):
                return await self.queue.list_waiting(feature, "", min(limit, rows))
            case ListAsks(feature, user):
                return AskList(self.release_requests.list_active(feature, user).asks[:rows])
            case ReportUse():
                return await self.link.report_use(CALL_S)
            case DescribeHolder(checkout):
                return await self.changes.describe_checkout(checkout)
            case AskHolder(request, address):
                CLIENT_ADDRESS.set(f"{address} at the parent")
                return await self.release_requests.create(request)
            case RevokeCheckout(checkout, who, address, digest):
                precondition = Precondition(digest=digest or "")
                REQUESTER.set(AdminRequester(f"{who} at the parent pool", address, precondition))
                return await self.changes.revoke_checkout(checkout)

    async def _list_holders(self, query: ListHolders, limit: int) -> AuthorizationList | Problem:
        found = await self.views.list_checkouts(
            query.feature,
            query.user,
            None,
            query.search,
            limit,
            query.silent_s,
            query.from_s,
            query.host or "",
            query.id or "",
        )
        for row in found.authorizations if isinstance(found, AuthorizationList) else ():
            row.ttl = self.context.state.ttl_s
        return found
