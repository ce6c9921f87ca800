"""Simulated holders that follow the client contract, used to check that no seat is ever held twice.

This module speaks HTTP/1.1 itself and imports nothing from licraft, so it shares no assumptions
with licraft's own client. A holder may use its seats from the arrival of the grant until `ttl`
seconds after it sent its last successful request. All holders in the process share one monotonic
clock. A holder stops using its seats at that deadline, when a heartbeat returns `lost`, and before
it checks them in. Each period of use is recorded as an interval, and `peaks` later computes the
maximum overlap.
"""

import asyncio
import json
import random
import ssl
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

FIRST_PAUSE_S = 0.1
MAX_HOLD_S = 6.0
MAX_WAIT_S = 2.0
ABANDONED = 0.1
SIZES = (1, 1, 1, 1, 2, 3, 5)


@dataclass(frozen=True, slots=True)
class Interval:
    """A period [from_s, until_s) in which a holder used `count` seats of `feature`."""

    feature: str
    count: int
    from_s: float
    until_s: float


@dataclass(frozen=True, slots=True)
class Overlap:
    """The number of seats of a feature, `held`, that were in use at the time `at_s`."""

    feature: str
    held: int
    at_s: float


def peaks(intervals: Iterable[Interval]) -> dict[str, Overlap]:
    """Return each feature's peak number of seats in use, and when that peak was first reached."""
    changes: dict[str, list[tuple[float, int]]] = {}
    for interval in intervals:
        if interval.until_s > interval.from_s:
            ends = changes.setdefault(interval.feature, [])
            ends.append((interval.from_s, interval.count))
            ends.append((interval.until_s, -interval.count))
    found = {}
    for feature, ends in changes.items():
        held, peak = 0, Overlap(feature, 0, 0.0)
        # Intervals are half-open, so an end sorts before a start at the same time.
        for at_s, change in sorted(ends):
            held += change
            if held > peak.held:
                peak = Overlap(feature, held, at_s)
        found[feature] = peak
    return found


class _NoResponse(Exception):
    """No complete response arrived: the connection was refused or broken, or the request timed
    out.
    """


@dataclass(frozen=True, slots=True)
class _Response:
    sent_s: float
    status: int
    body: Any


class _Connections:
    """One holder's keep-alive connections, one per server."""

    def __init__(self, token: str, ca: str):
        self._token = token
        self._tls = ssl.create_default_context(cafile=ca) if ca else None
        self._open: dict[str, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}

    async def post(self, url: str, path: str, body: object, timeout_s: float) -> _Response:
        """Send one request and read the response. `sent_s` is taken before the first byte is
        sent.
        """
        try:
            async with asyncio.timeout(timeout_s):
                return await self._post(url, path, json.dumps(body).encode())
        except (OSError, EOFError, ValueError, TimeoutError) as fault:
            self._drop(url)
            raise _NoResponse(f"{url}: {fault!r}") from fault
        except asyncio.CancelledError:
            self._drop(url)
            raise

    async def _post(self, url: str, path: str, body: bytes) -> _Response:
        place = urlsplit(url)
        if url not in self._open:
            self._open[url] = await asyncio.open_connection(
                place.hostname, place.port, ssl=self._tls
            )
        reader, writer = self._open[url]
        head = f"POST {place.path}{path} HTTP/1.1\r\nhost: {place.netloc}\r\n"
        head += f"content-length: {len(body)}\r\n"
        if self._token:
            head += f"authorization: Bearer {self._token}\r\n"
        sent_s = now()
        writer.write(head.encode() + b"\r\n" + body)
        status = int((await reader.readuntil(b"\r\n")).split()[1])
        length, closes = 0, False
        while (line := await reader.readuntil(b"\r\n")) != b"\r\n":
            name, _, value = line.decode().partition(":")
            if name.lower() == "content-length":
                length = int(value)
            closes = closes or (name.lower() == "connection" and "close" in value)
        answer = _Response(sent_s, status, json.loads(await reader.readexactly(length)))
        if closes:
            self._drop(url)
        return answer

    def _drop(self, url: str):
        if url in self._open:
            self._open.pop(url)[1].close()

    def close(self):
        """Close every connection."""
        for url in list(self._open):
            self._drop(url)


def now() -> float:
    """Return the time on the holders' clock, which keeps running while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


@dataclass(slots=True)
class _HeldCheckout:
    """A holder's checkout, and the time until which the checkout is valid."""

    feature: str
    count: int
    token: str
    url: str
    id: str
    ttl_s: float
    from_s: float
    valid_until_s: float


@dataclass
class Holders:
    """`count` simulated holders that use `features` at the servers `urls`, on an event loop in a
    thread.

    `seed` determines what each holder requests, from which server, and for how long. `end` makes
    all holders check in their seats. The results are in `intervals` and `outcomes`. `ca` is the CA
    file if the URLs are `https`.
    """

    urls: Sequence[str]
    token: str
    features: Sequence[str]
    count: int
    seed: int
    ca: str = ""
    intervals: list[Interval] = field(default_factory=list)
    outcomes: Counter[str] = field(default_factory=Counter)
    faults: list[str] = field(default_factory=list)

    def __post_init__(self):
        self._ending = threading.Event()
        self._thread = threading.Thread(
            target=lambda: asyncio.run(self._run_holders()), daemon=True
        )

    def start(self):
        """Start the holders' thread."""
        self._thread.start()

    def end(self, within_s: float):
        """Make all holders check in their seats, and wait until they have."""
        self._ending.set()
        self._thread.join(within_s)
        if self._thread.is_alive():
            raise AssertionError(f"the holders did not end within {within_s:g} s")

    async def _run_holders(self):
        holders = [Holder(self, random.Random(f"{self.seed}:{i}")) for i in range(self.count)]
        results = await asyncio.gather(*(h.live() for h in holders), return_exceptions=True)
        self.faults += [repr(result) for result in results if result is not None]

    async def until(self, at_s: float):
        """Sleep until `at_s`, or until `end` is called."""
        # `end` is called from another thread. Polling is enough, as the reaction need not be
        # immediate.
        while now() < at_s and not self.ending:  # noqa: ASYNC110
            await asyncio.sleep(min(0.2, max(0.0, at_s - now())))

    @property
    def ending(self) -> bool:
        """Whether `end` has been called."""
        return self._ending.is_set()


class Holder:
    """One simulated application, which repeatedly checks out seats, renews them, and checks them
    in.
    """

    def __init__(self, crowd: Holders, chance: random.Random):
        self._crowd = crowd
        self._random = chance
        self._urls = list(crowd.urls)
        chance.shuffle(self._urls)
        self._version = 0
        self._lines = _Connections(crowd.token, crowd.ca)
        self._client = {"id": str(uuid.UUID(int=chance.getrandbits(128)))}

    async def live(self):
        """Check seats out and in until `Holders.end` is called."""
        try:
            while not self._crowd.ending:
                held = await self._checkout()
                if held is None:
                    await asyncio.sleep(self._random.uniform(0.05, 0.5))
                    continue
                try:
                    await self._hold_seats(held, now() + self._random.uniform(0, MAX_HOLD_S))
                finally:
                    self._record_interval(held, now())
        finally:
            self._lines.close()

    def _record_interval(self, held: _HeldCheckout, at_s: float):
        """Record the use of a checkout until `at_s`, or until its expiry if that is earlier."""
        until_s = min(at_s, held.valid_until_s)
        self._crowd.intervals.append(Interval(held.feature, held.count, held.from_s, until_s))

    async def _checkout(self) -> _HeldCheckout | None:
        """Request seats from each server in turn. A denial is final."""
        feature = self._random.choice(self._crowd.features)
        count = self._random.choice(SIZES)
        wait_s = self._random.choice((0.0, 0.0, self._random.uniform(0, MAX_WAIT_S)))
        first = self._random.choice(self._urls)
        for url in (first, *(u for u in self._urls if u != first)):
            body = {"feature": feature, "count": count, "wait": wait_s, "client": self._client}
            try:
                answer = await self._lines.post(url, "/v1/authorizations", body, wait_s + 2)
            except _NoResponse:
                self._crowd.outcomes["checkout unanswered"] += 1
                continue
            self._crowd.outcomes[f"checkout {answer.body.get('code', answer.status)}"] += 1
            self._update_server_list(answer.body.get("servers"))
            if answer.status == 201:
                ttl_s = answer.body["ttl"]
                granted = _HeldCheckout(
                    feature,
                    count,
                    answer.body["token"],
                    url,
                    answer.body["id"],
                    ttl_s,
                    now(),
                    answer.sent_s + ttl_s,
                )
                return granted if now() < granted.valid_until_s else None
            if answer.status == 409:
                return None
        return None

    async def _hold_seats(self, held: _HeldCheckout, until_s: float):
        """Use and renew the seats until `until_s`, or until they are lost or expire."""
        beat_s = held.valid_until_s - held.ttl_s * 2 / 3
        while True:
            at_s = min(beat_s, until_s, held.valid_until_s)
            await self._crowd.until(at_s)
            if now() >= held.valid_until_s:
                self._crowd.outcomes["expired"] += 1
                return
            if now() >= until_s or self._crowd.ending:
                await self._checkin(held)
                return
            pause_s = await self._send_heartbeat(held)
            if pause_s is None:
                return
            beat_s = now() + pause_s

    async def _send_heartbeat(self, held: _HeldCheckout) -> float | None:
        """Send a heartbeat to the issuing server, then to the others if that fails.

        Return the seconds until the next heartbeat, or None if the seats are lost.
        """
        for url in (held.url, *(u for u in self._urls if u != held.url)):
            confirm: dict[str, int] = {}
            while True:
                if now() >= held.valid_until_s:
                    return 0.0
                body = {
                    "tokens": [held.token],
                    "client": self._client["id"],
                    "servers_version": self._version,
                    "confirm": confirm,
                }
                try:
                    answer = await self._lines.post(url, "/v1/heartbeats", body, held.ttl_s / 6)
                except _NoResponse:
                    self._crowd.outcomes["heartbeat unanswered"] += 1
                    break
                self._update_server_list(answer.body.get("servers"))
                if answer.status != 200:
                    self._crowd.outcomes[f"heartbeat {answer.body.get('code')}"] += 1
                    break
                (result,) = answer.body["results"]
                status = result["status"]
                self._crowd.outcomes[f"heartbeat {status}"] += 1
                if status == "confirm":
                    confirm = {held.id: result["down_index"]}
                    continue
                if status == "pending":
                    return float(result["retry_after"])
                if status == "lost":
                    return None
                if now() >= held.valid_until_s:
                    return 0.0  # The response came after the checkout expired.
                if status in ("converted", "adopted"):
                    held.token, held.id, held.url = result["token"], result["id"], url
                held.ttl_s = result["ttl"]
                held.valid_until_s = answer.sent_s + held.ttl_s
                return held.ttl_s / 3
        return FIRST_PAUSE_S + self._random.uniform(0, 0.3)

    async def _checkin(self, held: _HeldCheckout):
        """Stop using the seats, then check them in. Some holders skip the checkin, to simulate a
        crash.
        """
        self._record_interval(held, now())
        held.from_s = held.valid_until_s  # The seats are not in use from here on.
        if self._random.random() < ABANDONED and not self._crowd.ending:
            self._crowd.outcomes["abandoned"] += 1
            return
        for url in (held.url, *(u for u in self._urls if u != held.url)):
            try:
                answer = await self._lines.post(url, "/v1/checkins", {"tokens": [held.token]}, 1.0)
            except _NoResponse:
                continue
            if answer.status == 200:
                self._crowd.outcomes["checked in"] += 1
                return

    def _update_server_list(self, servers: Any):
        """Switch to the server list from a response, if that list is newer."""
        if servers and servers["version"] > self._version:
            self._version = servers["version"]
            self._urls = [server["url"] for server in servers["list"]]
