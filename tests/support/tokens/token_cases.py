"""Cases of token licensing, and a runner that plays one against a pool with real clients.

`token_cases.yaml` has the cases and explains their steps. `generate_case` makes more of them, with
the answers of the reference model. The runner works in virtual time and in real time.
"""

import asyncio
import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import yaml

from licraft.client.async_client import AsyncClient, AsyncSeat
from licraft.errors import Denied, PoolUnavailable
from support.tokens.token_model import Code, ReferencePool, units_in_use

_POLL_S = 0.25
_PATIENCE_S = 90.0


@dataclass(frozen=True)
class Step:
    """A checkout with its answer, a checkin, or a check of a counted feature's use."""

    kind: Literal["granted", "denied", "releases", "in use"]
    feature: str
    count: int = 1
    user: str = ""
    host: str = ""

    def __str__(self) -> str:
        if self.kind == "in use":
            return f"in use {self.feature} {self.count}"
        if self.kind == "releases":
            return f"{self.user}@{self.host} releases {self.feature}"
        return f"{self.user}@{self.host} {self.feature} {self.count} -> {self.kind}"


@dataclass(frozen=True)
class Case:
    """A license, and steps with the right answers."""

    name: str
    codes: tuple[Code, ...]
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        return self.name

    def renamed(self, prefix: str) -> Case:
        """Return a copy whose features have a prefix, so that several cases can share a pool."""
        codes = (
            replace(c, feature=prefix + c.feature, paid_with=c.paid_with and prefix + c.paid_with)
            for c in self.codes
        )
        steps = (replace(step, feature=prefix + step.feature) for step in self.steps)
        return Case(self.name, tuple(codes), tuple(steps))


def _parse_step(text: str) -> Step:
    who, *words = text.split()
    user, _, host = who.partition("@")
    host = host or f"{user}-pc"
    match words:
        case ["use", feature, count]:
            return Step("in use", feature, int(count))
        case ["releases", feature]:
            return Step("releases", feature, 1, user, host)
        case [feature, *count, "->", ("granted" | "denied") as answer]:
            return Step(answer, feature, int(count[0]) if count else 1, user, host)
    raise ValueError(f"not a step: {text}")


CASES = [
    Case(
        case["name"],
        tuple(Code(**code) for code in case["license"]),
        tuple(map(_parse_step, case["steps"])),
    )
    for case in yaml.safe_load(Path(__file__).with_suffix(".yaml").read_text())
]


def generate_case(seed: int, length: int = 30) -> Case:
    """Return a random license and random steps, with the answers of the reference model."""
    rng = random.Random(f"case {seed}")
    counted = [Code("units", rng.randint(4, 40)), Code("suite", rng.randint(1, 9))]
    products = ["mesh", "solve", "view"]
    codes = list(counted)
    for product in products:
        for pays in rng.sample(counted, rng.choice((1, 1, 2))):
            codes.append(_generate_price_code(rng, product, pays))
    if rng.random() < 0.4:
        codes.append(Code("view", rng.randint(1, 3)))
    rng.shuffle(codes)
    model, steps = ReferencePool(codes), []
    for _ in range(length):
        if model.uses and rng.random() < 0.35:
            use = rng.choice(model.uses)
            model.checkin(use.user, use.host, use.code.feature)
            steps.append(Step("releases", use.code.feature, 1, use.user, use.host))
        else:
            user, host = rng.choice(("ann", "ann", "bob", "cid")), rng.choice(("ws1", "ws1", "ws2"))
            feature = rng.choice((*products * 3, "units", "suite"))
            count = rng.choice((1, 1, 1, 2, 3, 5))
            answer = "granted" if model.checkout(user, host, feature, count) else "denied"
            steps.append(Step(answer, feature, count, user, host))
        if rng.random() < 0.3:
            feature = rng.choice(sorted(model.licensed))
            steps.append(Step("in use", feature, units_in_use(model.uses)[feature]))
    return Case(f"seed {seed}", tuple(codes), tuple(steps))


def _generate_price_code(rng: random.Random, product: str, pays: Code) -> Code:
    dearest = max(1, pays.count // 2)
    price: int | str = rng.randint(0, dearest)
    if rng.random() < 0.5:
        seats = sorted(rng.sample(range(1, 8), 3))
        units = sorted(rng.randint(0, dearest + 2) for _ in seats)
        price = ",".join(f"{most}:{each}" for most, each in zip(seats, units, strict=True))
    level = rng.choice(("", "", "user", "user,host", "user,host", "host"))
    cap = rng.choice((None, None, rng.randint(1, 6)))
    add_up = bool(level) and rng.random() < 0.4
    return Code(product, cap, pays.feature, price, level, add_up, rng.randint(1, 2))


class CaseRunner:
    """Plays a case, with one client for each checkout, and compares the pool with the model.

    `connect(number, user=..., host=...)` returns a client that first tries the server `number`,
    modulo the size of the pool. The numbers count up from `first_server`. With `wait_s`, a checkout
    that must be granted may wait that long, for example for the units of a dead server.
    """

    def __init__(self, case: Case, connect: Callable[..., AsyncClient], first_server: int = 0):
        self.case = case
        self.wait_s = 0.0
        self._connect = connect
        self._server = first_server
        self._model = ReferencePool(case.codes)
        self._done: list[Step] = []
        self._running: dict[tuple[str, str, str], list[tuple[AsyncClient, AsyncSeat]]] = (
            defaultdict(list)
        )

    async def play(self, until: int | None = None):
        """Play the next steps, up to the index `until` or to the end."""
        for step in self.case.steps[len(self._done) : until]:
            self._done.append(step)
            self._server += 1
            if step.kind == "in use":
                await self._expect_in_use(step.feature, step.count)
            elif step.kind == "releases":
                await self._check_in(step)
            else:
                await self._check_out(step)
            self._assert_no_seat_is_lost()

    async def finish(self):
        """Check the use of every feature, end all programs, and check that all units are back."""
        for feature in self._model.licensed:
            await self._expect_in_use(feature, units_in_use(self._model.uses)[feature])
        self._assert_no_seat_is_lost()
        await self.aclose()
        for feature, count in self._model.licensed.items():
            async with self._connect(self._server, user="judge", host="judge") as client:
                seat = await client.checkout(feature, count, wait=_PATIENCE_S)
                assert seat.count == count

    async def aclose(self):
        """End all programs."""
        for programs in self._running.values():
            while programs:
                await programs.pop()[0].aclose()

    @property
    def seats(self) -> list[AsyncSeat]:
        """The checkouts of the running programs."""
        return [seat for programs in self._running.values() for _, seat in programs]

    async def _check_out(self, step: Step):
        use = self._model.checkout(step.user, step.host, step.feature, step.count)
        client = self._connect(self._server, user=step.user, host=step.host)
        try:
            seat = await self._request_seats(client, step)
        except BaseException:
            await client.aclose()
            raise
        if isinstance(seat, Denied):
            await client.aclose()
            assert step.kind == "denied", self._describe(f"denied: {seat}")
            return
        self._running[step.user, step.host, step.feature].append((client, seat))
        assert step.kind == "granted", self._describe(f"granted by {seat.server}: {seat.paid}")
        assert (seat.feature, seat.count) == (step.feature, step.count), self._describe(repr(seat))
        paid = self._describe(f"paid {seat.paid} under {use.code}")
        assert (seat.paid and seat.paid.feature) == use.code.paid_with, paid
        if seat.paid and not use.code.level:
            assert seat.paid.count == use.code.units_for(step.count), paid

    async def _request_seats(self, client: AsyncClient, step: Step) -> AsyncSeat | Denied:
        """Return the pool's answer. A pool that is electing a leader has none, so try again."""
        wait_s = self.wait_s if step.kind == "granted" else 0.0
        async with asyncio.timeout(_PATIENCE_S + wait_s):
            while True:
                try:
                    return await client.checkout(step.feature, step.count, wait=wait_s)
                except Denied as denial:
                    return denial
                except PoolUnavailable:
                    await asyncio.sleep(_POLL_S)

    async def _check_in(self, step: Step):
        self._model.checkin(step.user, step.host, step.feature)
        client, seat = self._running[step.user, step.host, step.feature].pop(0)
        async with client:
            assert seat.valid, self._describe(f"{seat} was lost: {seat.lost_reason}")

    async def _expect_in_use(self, feature: str, count: int):
        """Poll, because a server learns of the others' use with their lease renewals."""
        async with self._connect(self._server, user="judge", host="judge") as client:
            for _ in range(int(_PATIENCE_S / _POLL_S)):
                if (in_use := (await client.feature(feature)).in_use) == count:
                    return
                await asyncio.sleep(_POLL_S)
        raise AssertionError(self._describe(f"{in_use} of {feature} are in use, not {count}"))

    def _assert_no_seat_is_lost(self):
        for seat in self.seats:
            assert seat.valid, self._describe(f"{seat} was lost: {seat.lost_reason}")

    def _describe(self, problem: str) -> str:
        lines: Sequence[object] = (*self.case.codes, *self._done)
        return "\n  ".join(map(str, (f"{self.case}, step {len(self._done)}: {problem}", *lines)))
