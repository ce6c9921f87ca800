"""Get seats granted: ask one server after another, and again while there is time to wait.

A server may have granted seats although its answer was lost. It knows the request by its `id`,
and answers a repeated one with the same checkout. Each server is sent another `id`, unless the
program gives one. If another server grants the seats, the client asks the first for its checkout
and gives it back. If the first server does not answer then, its checkout ends after its `ttl`, for
no client renews it.

A server may hang although it can be connected to. If it neither grants seats nor answers anything
else, the client soon asks the next one too, and goes on listening: the server may only be slow, or
far away. Each next one has twice the time. The first seats that are granted count. "No seats"
counts when the slow servers have had their time: one may have granted the last seat to this very
request.

The client asks each server once. Then, while there is time to wait, it asks one server at a time:
after 0.4 to 0.6 s at first, and in the end every 2.6 to 4.4 s, or about as late as the servers say.

In a server's queue a request waits for `SLICE_S`, and then is sent anew: proxies and firewalls end
connections that are silent for a minute. It says for how long it has waited, which keeps its place,
also at another server and after a restart. The client checks every 20 s that the server still
answers.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from itertools import chain
from typing import Any
from uuid import uuid4

import msgspec
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from licraft.client.answers import Elsewhere, unavailable, understand
from licraft.client.clock import Clock
from licraft.client.hedging import HANG_S, Contact
from licraft.client.held_seats import Keeper
from licraft.client.proof import NOT_PROVED, Verifier, held
from licraft.client.seats import Hold
from licraft.client.servers import MAX_SERVERS, SUSPECT_S, Routes
from licraft.client.tasks import any_within, end
from licraft.client.transport import Answer, Gate, NoAnswer, Transport
from licraft.client.wishes import Asked as Asked  # programs import these from here
from licraft.client.wishes import Wish as Wish
from licraft.client.wishes import answer_type, checkouts, usable
from licraft.client.wishes import checkout_request as checkout_request
from licraft.client.wishes import checkouts_request as checkouts_request
from licraft.client.wishes import wanted as wanted
from licraft.errors import (
    Denied,
    InvalidRequest,
    LicraftError,
    LimitReached,
    NoSeatsAvailable,
    NotProved,
)
from licraft.wire import (
    SLICE_S,
    Authorization,
    CheckinAnswer,
    CheckinRequest,
    CheckoutRequest,
    HeartbeatAnswer,
    HeartbeatRequest,
)

FIRST_PAUSE_S = 0.5
MAX_PAUSE_S = 3.5
WATCH_S = 20.0
MAY_END = (NoSeatsAvailable, LimitReached)
"""The denials that a server gives when the time to wait is over: seats may come back."""
_OLDER = "not_found"
_NEWER = ("`waited`", "`booking`", "`instead_of`", "`project`", "`display`")
"""Legacy: the fields that released servers refuse, as their fixed message quotes them."""
TELL_WAITED_S = 1.0
"""A request leaves out `waited` below this time: older servers refuse the field."""
DISOWN_S, MAX_DISOWN_S = 1.0, 27.0
"""The first and the last pause before a server is asked again for seats that nobody wants."""


class _Wish(Struct):
    """One checkout: the request that each server got, and its outcome there.

    `unheard` are the servers that may have granted seats without the program having got them, in
    the order in which they were asked. `silent` servers seem to hang, and are listened to. `tried`
    servers had their turn in this round.
    """

    request: Wish
    began_s: float
    proofs: Verifier | None = None
    asked: dict[str, Wish] = {}
    talks: list[asyncio.Task[list[Hold] | None]] = []
    unheard: dict[str, None] = {}
    silent: set[str] = set()
    tried: set[str] = set()
    refusals: dict[str, Elsewhere] = {}
    older: set[str] = set()  # servers that do not know the fields of `_NEWER`

    def left_s(self) -> float:
        """Seconds that are left to wait."""
        return max(0.0, self.began_s + self.request.wait - asyncio.get_running_loop().time())

    def waited(self, url: str) -> float | UnsetType:
        """For how long the request has waited, as one server is told."""
        waited_s = round(asyncio.get_running_loop().time() - self.began_s, 3)
        return UNSET if waited_s < TELL_WAITED_S or url in self.older else waited_s

    def at(self, url: str) -> Wish:
        """The request as one server gets it."""
        if url not in self.asked:
            id = self.request.id or str(uuid4())
            nonce = self.proofs.nonce(self.name(url)) if self.proofs else None
            self.asked[url] = replace(self.request, id=id, nonce=nonce)
        return _for_older(self.asked[url]) if url in self.older else self.asked[url]

    def name(self, url: str) -> str:
        """The name of a request that the program may repeat; empty if it has given no `id`."""
        return f"{url} {self.request.id}" if self.request.id else ""

    def refuse(self, refusal: Elsewhere) -> None:
        """Keep the latest refusal of a server."""
        self.refusals.pop(refusal.url, None)
        self.refusals[refusal.url] = refusal


class _Talk(Struct):
    """The part of a checkout that one server has: the first of `walk` that can be reached.

    `over` is done when that server has refused, or seems to hang: the next one may be asked.
    """

    wish: _Wish
    walk: Iterator[str]
    over: asyncio.Future[None]
    slice_over_s: float = 0.0

    def end(self) -> None:
        """Have the next server asked."""
        if not self.over.done():
            self.over.set_result(None)

    def next_slice(self) -> float:
        """Seconds for which the server is asked to have the request wait now."""
        slice_s = min(self.wish.left_s(), SLICE_S)
        self.slice_over_s = asyncio.get_running_loop().time() + 0.9 * slice_s
        return slice_s

    def goes_on(self) -> bool:
        """Whether a denial only ends a slice: one that comes sooner is final."""
        return self.wish.left_s() > 0 and asyncio.get_running_loop().time() >= self.slice_over_s


class Granter:
    """Checks seats out for one client."""

    def __init__(
        self,
        transport: Transport,
        routes: Routes,
        keeper: Keeper,
        clock: Clock,
        *,
        read_timeout_s: float,
        proofs: Verifier | None = None,
    ) -> None:
        """With `proofs`, a grant counts only if its server proves that its pool is licensed."""
        self._proofs = proofs
        self._transport = transport
        self._routes = routes
        self._contact = Contact(transport, routes, clock)
        self._keeper = keeper
        self._clock = clock
        self._read_timeout_s = read_timeout_s
        self.unanswered: list[str] = []
        """Servers that have had the next request already, and have not answered it."""

    async def grant(self, request: CheckoutRequest) -> Hold:
        """Check seats of one feature out at the first server that grants them."""
        (hold,) = await self.grant_all(request)
        return hold

    async def grant_again(self, request: CheckoutRequest, token: str) -> Hold:
        """Check seats out in place of those with this token, whose time has run out.

        So the policy does not refuse them as it may refuse new ones.
        """
        return await self.grant(replace(request, instead_of=token or UNSET))

    async def grant_all(self, request: Wish) -> list[Hold]:
        """Check seats out at the first server that grants them, a checkout for each feature.

        A denial is final. Servers that cannot be reached or cannot grant yet (no majority,
        recovering) are asked again while there is time to wait.
        """
        wish = _Wish(request, asyncio.get_running_loop().time(), self._proofs)
        holds: list[Hold] | None = None
        try:
            holds = await self._first_grant(wish)
            wish.unheard.pop(holds[0].url, None)
            return holds
        finally:
            # After a failure, a program that gave an `id` may be about to repeat the request.
            disowned = holds is not None or request.id is None
            for talk in wish.talks:
                talk.cancel()
            if wish.talks or (wish.unheard and disowned):
                self._keeper.errand(self._clear_up(wish, disowned=disowned))

    async def _first_grant(self, wish: _Wish) -> list[Hold]:
        """Ask server after server until one grants the seats; raises an error if none does."""
        loop = asyncio.get_running_loop()
        # A server that refused stays last while the request waits, so that each has its turn.
        suspect_s = SUSPECT_S + wish.request.wait
        servers, pause_s = 2 * MAX_SERVERS, FIRST_PAUSE_S
        while self.unanswered:
            talk = _Talk(wish, iter([self.unanswered[-1]]), loop.create_future())
            talk.end()
            wish.silent.add(self.unanswered.pop())
            wish.talks.append(loop.create_task(self._ask_next(talk)))
        while True:
            wish.tried.clear()
            for _ in range(servers):
                but = wish.tried | wish.silent
                walk = self._routes.walk(self._clock, suspect_s=suspect_s, but=but)
                if (url := next(walk, None)) is None:
                    break
                talk = _Talk(wish, chain([url], walk), loop.create_future())
                wish.talks.append(loop.create_task(self._ask_next(talk)))
                if holds := await self._hear(wish, talk.over):
                    return holds
            said = wish.refusals.values()
            after_s = min((r.retry_after_s for r in said if r.retry_after_s), default=0.0)
            delay_s = max(pause_s, min(after_s, MAX_PAUSE_S)) * random.uniform(0.75, 1.25)
            final = said and all(refusal.code in (NOT_PROVED, _OLDER) for refusal in said)
            pause = None
            if not final and delay_s <= wish.left_s():
                pause = loop.create_future()
                loop.call_later(delay_s, pause.set_result, None)
            if holds := await self._hear(wish, pause):
                return holds
            if pause is None:
                raise _refused(list(said))
            servers, pause_s = 1, min(pause_s * 1.5, MAX_PAUSE_S)

    async def _hear(self, wish: _Wish, until: asyncio.Future[None] | None) -> list[Hold] | None:
        """Return the first seats that are granted; None when all have refused, or at `until`.

        No seat may be free because a server that is slow has just granted it to this very request.
        So a denial counts when no other server has answered in time.
        """
        denial: LicraftError | None = None
        while wish.talks or until:
            news: list[asyncio.Future[Any]] = [*wish.talks, *([until] if until else [])]
            if not await any_within(news, self._read_timeout_s if denial else None):
                break
            for talk in [talk for talk in wish.talks if talk.done()]:
                wish.talks.remove(talk)
                try:
                    if holds := talk.result():
                        return holds
                except MAY_END as error:
                    denial, until = error, None
            if until and until.done():
                return None
        if denial:
            raise denial
        return None

    async def _ask_next(self, talk: _Talk) -> list[Hold] | None:
        """Ask the next server that can be reached, slice after slice while it has us wait."""
        wish = talk.wish
        try:
            while (outcome := await self._reach(talk)) is not None:
                url = outcome.url
                wish.tried.add(url)
                talk.walk = iter([url])
                granted = self._contact.heed(outcome, answer_type(wish.request))
                wish.unheard[url] = None
                if isinstance(granted, Elsewhere):
                    wish.refuse(granted)
                    if granted.did_nothing:
                        wish.unheard.pop(url, None)
                    return None
                if not isinstance(granted, LicraftError):
                    holds = await self._take(wish, url, checkouts(granted), outcome.sent_at)
                    if holds is None:
                        wish.unheard.pop(url, None)
                    return holds
                wish.unheard.pop(url, None)
                if not self._asks_again(talk, url, granted):
                    return None
            return None
        finally:
            talk.end()

    def _asks_again(self, talk: _Talk, url: str, denial: LicraftError) -> bool:
        """Whether to ask the same server again after a denial; raises one that is final."""
        wish = talk.wish
        if refuses_newer_field(denial) and url not in wish.older:
            wish.older.add(url)
            return True
        if isinstance(denial, Denied):
            if denial.code == "not_found":
                wish.refuse(_knows_no_such_call(url, wish.request))
                return False
            if isinstance(wish.request, CheckoutRequest):
                denial.feature, denial.count = wish.request.feature, wish.request.count
        if isinstance(denial, MAY_END) and talk.goes_on():
            return True
        raise denial

    async def _reach(self, talk: _Talk) -> Answer | NoAnswer | None:
        """Ask the next server that can be reached, and once more if its connection broke."""
        gate = Gate()
        try:
            reached = await self._contact.reach(
                talk.walk, gate, lambda url, gate: self._post(url, talk, gate)
            )
            for refusal in reached.passed_over:
                talk.wish.refuse(refusal)
                if refusal.url not in reached.slower:
                    talk.wish.tried.add(refusal.url)
            outcome = reached.outcome
            if not isinstance(outcome, NoAnswer) or not outcome.broken:
                return outcome
            again = await self._post(outcome.url, talk, gate)
            return replace(again, sent_at=outcome.sent_at)
        except BaseException:
            if gate.owner is not None:
                talk.wish.unheard[gate.owner] = None
            raise

    async def _take(
        self, wish: _Wish, url: str, granted: list[Authorization], sent_at: float
    ) -> list[Hold] | None:
        """Take the granted seats if they are as requested, proved, and valid long enough."""
        asked, proofs = wish.at(url), self._proofs
        tokens = [each.token for each in granted]
        if proofs:
            proofs.answered(wish.name(url))
        for each in granted if proofs else ():
            if proofs and (fault := proofs.fault(asked.nonce or "", each, asked=asked.id)):
                self._keeper.give_back_soon(tokens, url)
                wish.refuse(Elsewhere(url, fault, NOT_PROVED))
                return None
        if granted:
            self._routes.adopt(granted[0].servers, url)
        self._routes.prefer(url)
        if not usable(granted, wish.request):
            self._keeper.give_back_soon(tokens, url)
            wish.refuse(Elsewhere(url, "granted something else than what was asked"))
            return None
        if self._clock() - sent_at > min(each.heartbeat for each in granted):
            # The time to live counts from when the request was sent, and the wait has used up
            # much of it. So the checkouts are renewed before the program gets them.
            proved = await self._prove(url, granted)
            if proved is None:
                wish.refuse(Elsewhere(url, "granted seats after a wait and did not confirm them"))
                return None
            sent_at = proved
        return [Hold(each, url, sent_at, self._clock) for each in granted]

    async def _post(self, url: str, talk: _Talk, gate: Gate) -> Answer | NoAnswer:
        """Ask one server; have the next one asked too if it does not answer anything."""
        wish, wait_s = talk.wish, talk.next_slice()
        named = msgspec.structs.replace(wish.at(url), waited=wish.waited(url))
        asking = asyncio.create_task(self._send(url, named, wait_s, gate))
        try:
            if not talk.over.done() and len(self._routes.order(self._clock())) > 1:
                await any_within([gate.entered, asking], None)
                patience_s = HANG_S * 2 ** len(wish.silent)
                if gate.owner == url and await self._hangs(url, asking, patience_s, patience_s):
                    self._routes.failed(url, self._clock())
                    wish.silent.add(url)
                    talk.end()
            while wait_s > WATCH_S and not asking.done():
                if await self._hangs(url, asking, WATCH_S, self._read_timeout_s):
                    return NoAnswer(url, 0.0, "ceased to answer meanwhile", may_have_arrived=True)
            return await asking
        finally:
            if url in wish.silent:
                wish.silent.remove(url)
                if not asking.done():
                    self._routes.failed(url, self._clock())
            await end([asking])

    async def _hangs(
        self, url: str, asking: asyncio.Task[Any], quiet_s: float, patience_s: float
    ) -> bool:
        """Whether a server answers neither within `quiet_s` nor, within `patience_s`, anything."""
        if await any_within([asking], quiet_s):
            return False
        looking = asyncio.create_task(
            self._transport.ask("GET", url, "/healthz", read_timeout_s=patience_s, repeat=True)
        )
        try:
            await any_within([asking, looking], patience_s)
            lives = looking.done() and isinstance(looking.result(), Answer)
            return not lives and not asking.done()
        finally:
            await end([looking])

    async def _send(self, url: str, named: Wish, wait_s: float, gate: Gate) -> Answer | NoAnswer:
        wait_s = round(wait_s, 3)
        body = msgspec.json.encode(msgspec.structs.replace(named, wait=wait_s))
        return await self._transport.ask(
            "POST",
            url,
            "/v1/authorizations" if isinstance(named, CheckoutRequest) else "/v1/checkouts",
            body,
            read_timeout_s=wait_s + self._read_timeout_s,
            gate=gate,
        )

    async def _prove(self, url: str, granted: list[Authorization]) -> float | None:
        """Renew new checkouts at their server; return when the request was sent, or None.

        If one is not renewed, all are given back.
        """
        tokens = [each.token for each in granted]
        nonce = self._proofs.nonce() if self._proofs else UNSET
        outcome = await self._transport.ask(
            "POST",
            url,
            "/v1/heartbeats",
            msgspec.json.encode(HeartbeatRequest(tokens=tokens, nonce=nonce)),
            read_timeout_s=self._read_timeout_s,
            repeat=True,
        )
        answer = self._contact.heed(outcome, HeartbeatAnswer)
        if (
            isinstance(answer, HeartbeatAnswer)
            and [result.status for result in answer.results] == ["renewed"] * len(granted)
            and (self._proofs is None or self._proofs.renews(nonce, answer, held(granted)))
        ):
            return outcome.sent_at
        self._keeper.give_back_soon(tokens, url)
        return None

    async def _clear_up(self, wish: _Wish, *, disowned: bool) -> None:
        """End the other requests; if `disowned`, give back seats that they were granted."""
        await asyncio.gather(*wish.talks, return_exceptions=True)
        if disowned:
            await asyncio.gather(*(self._disown(url, wish.at(url)) for url in wish.unheard))

    async def _disown(self, url: str, named: Wish) -> None:
        """Give back the seats that a request was granted at `url`, found by the request's id.

        The server may be away for a while: it is asked again, less and less often.
        """
        pause_s, patience_s = DISOWN_S, HANG_S
        while not await self._has_disowned(url, named, patience_s) and pause_s <= MAX_DISOWN_S:
            if not await self._keeper.pause(pause_s):
                return
            pause_s, patience_s = 3 * pause_s, 3 * patience_s

    async def _has_disowned(self, url: str, named: Wish, patience_s: float) -> bool:
        """Try to give them back; return whether the server has answered.

        One that hangs does not keep the program from ending.
        """
        asking = asyncio.create_task(self._send(url, named, 0.0, Gate()))
        try:
            if await self._hangs(url, asking, HANG_S, patience_s):
                return False
            answer = understand(await asking, answer_type(named))
        finally:
            await end([asking])
        if isinstance(answer, (Elsewhere, LicraftError)):
            return isinstance(answer, LicraftError)
        tokens = [each.token for each in checkouts(answer) if self._keeper.find(each.token) is None]
        if not tokens:
            return True
        # Only there: another server may have another checkout with this id.
        body = msgspec.json.encode(CheckinRequest(tokens=tokens))
        wait_s = self._read_timeout_s
        outcome = await self._transport.ask(
            "POST", url, "/v1/checkins", body, read_timeout_s=wait_s, repeat=True
        )
        return not isinstance(understand(outcome, CheckinAnswer), Elsewhere)


def refuses_newer_field(error: LicraftError) -> bool:
    """Whether this is the fixed text with which released servers refuse a field of `_NEWER`."""
    return isinstance(error, InvalidRequest) and any(name in str(error) for name in _NEWER)


def _for_older(request: Wish) -> Wish:
    """A request without the fields of `_NEWER`."""
    client = request.client and replace(request.client, project=UNSET, display=UNSET)
    if isinstance(request, CheckoutRequest):
        request = replace(request, instead_of=UNSET)
    return replace(request, booking=UNSET, client=client)


def _knows_no_such_call(url: str, asked: Wish) -> Elsewhere:
    """The refusal of a server that has not found the call: every release checks out one feature."""
    if isinstance(asked, CheckoutRequest):
        return Elsewhere(url, "is no license server: it has not found what checks seats out")
    return Elsewhere(url, "is of an older release, which checks out one feature at a time", _OLDER)


def _refused(refusals: list[Elsewhere]) -> LicraftError:
    """The error when no server granted seats; a missing proof is reported before all else."""
    unproved = [f"{r.url} {r.detail}" for r in refusals if r.code == NOT_PROVED]
    if unproved:
        return NotProved(f"no seat that a license is proved for: {'; '.join(unproved)}", NOT_PROVED)
    if refusals and all(refusal.code == _OLDER for refusal in refusals):
        return Denied(f"{refusals[0].url} {refusals[0].detail}: check them out one by one", _OLDER)
    return unavailable(refusals)
