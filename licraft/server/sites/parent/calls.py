"""A parent's calls to its sites, which open all connections.

A site may be polling any of the parent's servers, so each of them gets a copy of a call. It
travels in the next signed answer to the site, which ignores further copies. The site posts its
result to any server, and that passes it to the caller. Nothing is stored or committed.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import msgspec

from licraft.schema.problems import Problem
from licraft.schema.unreached_sites import NO_CONTACT, NO_RESPONSE, OLD_RELEASE, UnreachedSite
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.sites.messages import (
    LeaseRequest,
    ResultAnswer,
    ResultRequest,
    SiteCall,
    WatchRequest,
)
from licraft.server.sites.operations import Operation
from licraft.server.sites.status import has_contact

CALL_S = 2.5
"""How long a call stays open. Clients wait twice as long for a response."""
_SILENT_SITE_S = 0.3
"""How long a query waits for a site that has not been heard from since it missed a call."""
_DELIVERY_PAUSE_S = 0.1
"""Each delivery costs a site a poll, and its rate limit must leave room for its renewals."""
_MAX_RESULT_BYTES = 480 * 1024
"""A result fits into a site's message even if JSON escapes every character."""
_MAX_TOTAL_BYTES = 8 * 1024 * 1024


class _AddressedCall(msgspec.Struct):
    call: SiteCall
    sites: list[str]


class CallResult(msgspec.Struct):
    """What a site has sent for the call `id`. `body` is JSON that has not been validated."""

    id: str
    site: str
    is_error: bool
    body: bytes


CALL_RPC = Rpc(b"site call:", msgpack_codec(_AddressedCall), msgpack_codec(list[str]))
"""Gives a peer a call to deliver. The response names the sites that are too old for calls."""
RESULT_RPC = Rpc(b"site result:", msgpack_codec(CallResult), EMPTY)

Outcomes = dict[str, CallResult | UnreachedSite]


@dataclass(slots=True)
class _Delivery:
    """This server's copy of a call that the server `caller` has made."""

    call: SiteCall
    caller: str
    unanswered: set[str]
    undelivered: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _PendingCall:
    """A call that this server has made."""

    missing: set[str]
    outcomes: Outcomes = field(default_factory=dict)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def settle(self, outcome: CallResult | UnreachedSite) -> None:
        if outcome.site in self.missing:
            self.missing.remove(outcome.site)
            self.outcomes[outcome.site] = outcome
            self.changed.set()

    async def wait(self, ignored: set[str], timeout_s: float) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                while not self.missing <= ignored:
                    self.changed.clear()
                    await self.changed.wait()
        except TimeoutError:
            pass


class SiteCalls:
    """Makes this server's calls, and delivers those of all the parent's servers."""

    def __init__(self, context: ServerContext, wake_poll: Callable[[str], None]) -> None:
        self._context = context
        self._wake_poll = wake_poll
        self._pending: dict[str, _PendingCall] = {}
        self._deliveries: dict[str, _Delivery] = {}
        self._new: list[_Delivery] = []
        self._next_delivery_s = 0.0
        self._old: dict[str, tuple[str, int]] = {}
        """The instance and serial of each site's last request here, if it takes no calls."""
        self._unresponsive_sites: dict[str, tuple[str, int]] = {}
        """The instance and serial that each site had when it missed a call."""
        context.peers.register(CALL_RPC, self._accept_call)
        context.peers.register(RESULT_RPC, lambda _, result: self._accept_result(result))

    # -- at the calling server ----------------------------------------------------------------

    async def call(self, names: list[str], operation: Operation, *, is_query: bool) -> Outcomes:
        """Have these sites carry out an operation. Return each one's outcome within `CALL_S`."""
        state = self._context.state
        pending = _PendingCall(set(names))
        now_s = state.median_wall_clock_s
        for name in names:
            if name not in state.sites or not has_contact(state, state.sites[name], now_s):
                pending.settle(UnreachedSite(name, NO_CONTACT))
        if pending.missing:
            self._send(pending, operation)
            silent = {
                n for n in names if is_query and self._is_latest(n, self._unresponsive_sites.get(n))
            }
            await pending.wait(set(), _SILENT_SITE_S)
            await pending.wait(silent, CALL_S - _SILENT_SITE_S)
        for name in pending.missing:
            if (site := self._context.state.sites.get(name)) is not None:
                self._unresponsive_sites[name] = site.instance, site.serial
        return {n: pending.outcomes.get(n) or UnreachedSite(n, NO_RESPONSE) for n in names}

    def _send(self, pending: _PendingCall, operation: Operation) -> None:
        max_bytes = min(_MAX_RESULT_BYTES, _MAX_TOTAL_BYTES // len(pending.missing))
        call = SiteCall(secrets.token_hex(16), msgspec.json.encode(operation).decode(), max_bytes)
        self._pending[call.id] = pending
        asyncio.get_running_loop().call_later(CALL_S, self._pending.pop, call.id)
        addressed = _AddressedCall(call, sorted(pending.missing))
        for server in self._context.state.servers:
            self._context.tasks.start(self._send_to(server, addressed, pending))

    async def _send_to(self, server: str, addressed: _AddressedCall, pending: _PendingCall) -> None:
        if server == self._context.name:
            old = self._accept_call(server, addressed)
        else:
            old = await self._context.peers.try_call(server, CALL_RPC, addressed, CALL_S) or []
        for name in old:
            pending.settle(UnreachedSite(name, OLD_RELEASE))

    def _accept_result(self, result: CallResult) -> None:
        if result.id in self._pending:
            self._unresponsive_sites.pop(result.site, None)
            self._pending[result.id].settle(result)

    def _is_latest(self, name: str, request: tuple[str, int] | None) -> bool:
        """Return whether a site has not renewed since the request with this instance and serial."""
        site = self._context.state.sites.get(name)
        if site is None or request is None:
            return False
        return request[0] == site.instance and request[1] >= site.serial

    # -- at every server ----------------------------------------------------------------------

    def _accept_call(self, caller: str, addressed: _AddressedCall) -> list[str]:
        loop = asyncio.get_running_loop()
        call = addressed.call
        delivery = self._deliveries[call.id] = _Delivery(call, caller, set(addressed.sites))
        loop.call_later(CALL_S, self._deliveries.pop, call.id, None)
        if not self._new:
            loop.call_at(max(loop.time(), self._next_delivery_s), self._start_deliveries)
        self._new.append(delivery)
        return [name for name in addressed.sites if self._is_latest(name, self._old.get(name))]

    def _start_deliveries(self) -> None:
        self._next_delivery_s = asyncio.get_running_loop().time() + _DELIVERY_PAUSE_S
        for delivery in self._new:
            delivery.undelivered = set(delivery.unanswered)
            for name in sorted(delivery.undelivered):
                self._wake_poll(name)
        self._new = []

    def has_calls(self, name: str, request: LeaseRequest | WatchRequest) -> bool:
        """Return whether the answer to a site's request would carry any calls."""
        return (
            request.takes_calls
            and any(name in each.undelivered for each in self._deliveries.values())
            and self._is_latest(name, (request.instance, request.serial))
        )

    def deliver_with[RequestT: LeaseRequest | WatchRequest](
        self, handle: Callable[[str, RequestT], Awaitable[msgspec.Struct]]
    ) -> Callable[[str, RequestT], Awaitable[msgspec.Struct]]:
        """Wrap the handler of polls or renewals, so that its answers carry the site's calls."""

        async def handle_and_deliver(name: str, request: RequestT) -> msgspec.Struct:
            own = request.instance, request.serial
            if not request.takes_calls and self._is_latest(name, own):
                self._old[name] = own
            response = await handle(name, request)
            if isinstance(response, Problem) or not self.has_calls(name, request):
                return response
            due = [each for each in self._deliveries.values() if name in each.undelivered]
            for delivery in due:
                delivery.undelivered.remove(name)
            return msgspec.structs.replace(response, calls=[each.call for each in due])

        return handle_and_deliver

    async def receive(self, name: str, request: ResultRequest) -> ResultAnswer:
        """Pass a site's first result of an open call to the caller, and ignore any other."""
        context = self._context
        delivery = self._deliveries.get(request.call)
        if (
            delivery is not None
            and name in delivery.unanswered
            and request.instance == context.state.sites[name].instance
            and len(request.result) <= delivery.call.max_bytes
        ):
            delivery.unanswered.remove(name)
            result = CallResult(request.call, name, request.is_error, bytes(request.result))
            if delivery.caller == context.name:
                self._accept_result(result)
            else:
                await context.peers.try_call(delivery.caller, RESULT_RPC, result, CALL_S)
        return ResultAnswer()
