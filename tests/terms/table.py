"""The rows of the table, and how one cell is played."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import cache
from itertools import product
from math import inf

from licraft.testing import InProcessPool, run_virtual
from terms.oracle import Code
from terms.world import KEYS, Canceling, World

LATENCY_S = 0.01
SITES = {"site": 1, "site of three": 1, "two sites": 2}
SITE_SECRETS = {"lyon": "6f", "oslo": "7a"}
DEFAULT_GRACE = {"expiry_grace_s": 7 * 86_400}
"""A setting for `open_world`. Without it, a license has no grace period."""

# Licenses and their changes

PRO = Code(1, "pro", 2)
UNITS = Code(12)
LICENSES = {
    "cad": {
        "one plain seat": (Code(1),),
        "one code": (replace(PRO, count=2),),
        "versions": (Code(2), Code(1, version=2)),
        "editions": (Code(2, "basic", support="26"), replace(PRO, support="26")),
        "editions of one version": (Code(2, "basic", support="26"), Code(1, "pro", support="26")),
        "two keys": (Code(2, version=2, key="B"), Code(1, version=2)),
    },
    "flow": {
        "one price": (Code(4), Code(inf, price=2)),
        "capped price": (UNITS, Code(2, price=2)),
        "two prices": (UNITS, Code(inf, "basic", price=3, order=2), Code(1, "pro", price=2)),
    },
}
RARE_LICENSES = {
    "cad": {
        "two pro seats": (Code(2, "basic"), replace(PRO, count=2)),
        "a version in two editions": (Code(2, "basic"), Code(1, "basic", 2, support="26"), PRO),
    },
    "flow": {"uncounted units": (Code(inf), Code(inf, price=2))},
}
"""Licenses that only some holdings are played with."""


def edit(**fields):
    """Change the last code. A value may be a function of that code."""

    def change(codes):
        values = {name: new(codes[-1]) if callable(new) else new for name, new in fields.items()}
        return (*codes[:-1], replace(codes[-1], **values))

    return change


def renew_last_and_enlarge_others(codes):
    *others, last = codes
    larger = (replace(code, count=code.count + 1) for code in others)
    return (*larger, replace(last, support="27", replaces=last))


CHANGES = {
    "renewed": edit(days=(-9, 600), offline="60d"),
    "edition renamed": edit(edition="max"),
    "edition downgraded": edit(edition="basic"),
    "version raised": edit(version=lambda code: code.version + 1),
    "version lowered": edit(version=1),
    "count lowered": edit(count=1),
    "all options changed": lambda codes: (
        *(replace(code, offline="60d") for code in codes[:-1]),
        replace(codes[-1], support="27"),
    ),
    "renewed while others grow": renew_last_and_enlarge_others,
    "key replaced": lambda codes: tuple(replace(code, key="B") for code in codes),
    "code removed": lambda codes: codes[:-1],
    "code canceled": lambda codes: Canceling(codes[:-1], codes[-1]),
    "code canceled for a later day": lambda codes: Canceling(
        edit(days=(-9, 100), replaces=lambda code: code)(codes), codes[-1]
    ),
    "edition added": lambda codes: (*codes, edit(edition="max", version=3, count=1)(codes)[-1]),
    "key added": lambda codes: (*codes, replace(codes[0], key="B", count=4, support="")),
    "price raised": edit(price=lambda code: code.price and code.price + 2),
    "price raised and put last": edit(
        price=lambda code: code.price and code.price + 2, order=lambda code: 3 if code.price else 1
    ),
}

# Holdings, and what Ann does with them after the change


async def take_best(w):
    return await w.take(w.find_best())


async def take_with_proof(w):
    return await w.take(w.find_best(proof=True))


async def take_pair(w):
    return await w.take(w.find_best(proof=True), count=2)


async def take_any_version(w):
    return await w.take(w.find_best(version=False))


async def take_two_seats(w):
    await w.take(w.find_best(version=False), "amy")
    return await take_any_version(w)


async def join_both_seats(w, _):
    for user in ("amy", "ann"):
        await w.take(w.find_best(), user)


async def take_offline(w):
    return await w.take_offline(w.find_best())


async def take_reserved(w):
    await w.set_policy("{reserve: cad, for: ann, seats: 1}")
    return await take_best(w)


def take_both(first, second):
    async def take(w):
        held = await first(w)
        await second(w)
        return held

    return take


async def linger(w):
    await w.leave(first := await take_best(w))
    return first


async def book_with_step(w, feature=None):
    booking = await w.book(3 if feature else 1, feature)
    return booking and await w.take(w.find_best(), job=booking) and booking


async def join_and_let_first_leave(w, first):
    if await take_with_proof(w):
        await w.leave(first)


async def outlast_booking(w, booking):
    await w.take(w.find_best(proof=True), job=booking)
    await w.leave(booking)


async def reacquire(w, _):
    await w.send_heartbeats(await w.sleep())


async def reacquire_after_a_stranger(w, first):
    sleeping = await w.sleep()
    stranger = await w.take(first.need, "")
    await w.send_heartbeats(sleeping)
    await w.leave(stranger)


NOTHING = {"nothing": lambda *_: asyncio.sleep(0)}
RESTART = {"restart": lambda w, _: w.restart()}
EXCHANGE = {"exchange": lambda w, first: w.take(w.find_best(proof=True), old=first)}
REACQUIRE = {"reacquire": reacquire, "reacquire after a stranger": reacquire_after_a_stranger}
JOIN = {
    "join with needs": lambda w, _: take_best(w),
    "join with proof, first leaves": join_and_let_first_leave,
}
JOIN_BOTH = {"join both with needs": join_both_seats}
RETURN = {"return": lambda w, _: take_with_proof(w)}
EXTEND = {"extend": lambda w, seat: w.take_offline(seat.need, seat)}
BOOKING = {
    "enlarge": lambda w, job: w.book(job.seats + 1, old=job),
    "extend": lambda w, job: w.book(job.seats, old=job, longer=True),
    "step, end": outlast_booking,
}


@dataclass(frozen=True)
class Holding:
    features: tuple
    mode: str
    take: Callable
    operations: dict
    rare_licenses: tuple = ()

    def list_licenses(self, feature):
        rare = RARE_LICENSES[feature]
        return LICENSES[feature] | {name: rare[name] for name in self.rare_licenses if name in rare}


CAD, FLOW, BOTH = ("cad",), ("flow",), ("cad", "flow")
RUNNING = NOTHING | RESTART | REACQUIRE
HOLDINGS = {
    "checkout": Holding(BOTH, "", take_best, EXCHANGE | RUNNING, ("uncounted units",)),
    "checkout with proof": Holding(
        BOTH, "", take_with_proof, RUNNING, ("a version in two editions",)
    ),
    "shared seat": Holding(CAD, "share", take_any_version, JOIN),
    "two shared seats": Holding(CAD, "share", take_two_seats, JOIN_BOTH, ("two pro seats",)),
    "shared by two versions": Holding(
        CAD, "share", take_both(take_any_version, take_best), NOTHING | JOIN
    ),
    "shared, later proof": Holding(
        CAD, "share", take_both(take_best, take_with_proof), NOTHING | JOIN
    ),
    "leveled group": Holding(FLOW, "level", take_best, JOIN),
    "leveled, later proof": Holding(
        FLOW, "level", take_both(take_best, take_with_proof), NOTHING | JOIN
    ),
    "lingering seat": Holding(BOTH, "linger", linger, RETURN),
    "offline seat": Holding(BOTH, "", take_offline, EXTEND | NOTHING | RESTART),
    "booking with step": Holding(BOTH, "", book_with_step, BOOKING | NOTHING | RESTART),
    "booked units with step": Holding(FLOW, "", lambda w: book_with_step(w, "cad"), BOOKING),
    "named user": Holding(CAD, "named", take_with_proof, EXCHANGE | NOTHING),
    "named user offline": Holding(CAD, "named", take_offline, EXTEND | NOTHING),
    "pair from a price table": Holding(FLOW, "table", take_pair, EXCHANGE | NOTHING),
    "reserved seat": Holding(CAD, "", take_reserved, EXCHANGE | NOTHING),
}

# How the change arrives, instead of an operation

RACES = {f"race {n}": n * LATENCY_S for n in range(-1, 2)}
"""The holding is requested this long before the change is."""
FAILOVERS = "failover after the change", "change during a failover"
MIDNIGHTS = "midnight", "midnight, installed on the last day"
"""The next codes are installed before the holder starts, or only while it runs."""
AT_SITES = (
    *MIDNIGHTS,
    "cut link",
    "cut link at midnight",
    "cut link at midnight, installed on the last day",
)


@dataclass(frozen=True)
class Cell:
    place: str
    feature: str
    license: str
    holding: str
    change: str
    operation: str

    def __str__(self):
        return " | ".join(vars(self).values())

    @property
    def group(self):
        return self.place, self.holding


@cache
def list_cells():
    """Return all cells by name."""
    cells = []
    for (name, holding), change in product(HOLDINGS.items(), CHANGES):
        for feature in holding.features:
            for license, old in holding.list_licenses(feature).items():
                new = CHANGES[change](old)
                if new == old or all(code.feature != feature for code in new):
                    continue
                plays = [("pool", each) for each in (*holding.operations, *MIDNIGHTS, *RACES)]
                plays += [("three", each) for each in FAILOVERS]
                has_cap = any(code.price and code.count < inf for code in old)
                if not (has_cap or holding.mode == "named"):  # Sites refuse those.
                    plays += [("site", each) for each in (*holding.operations, *AT_SITES)]
                if isinstance(new, Canceling):  # It takes effect when it is installed.
                    plays = [each for each in plays if "midnight" not in each[1]]
                cells += [Cell(place, feature, license, name, change, its) for place, its in plays]
    return {str(cell): cell for cell in cells}


def play(cell, *, is_traced=False):
    """Play a cell, and return its world. A failure has the trace as a note."""
    return run_virtual(_play_in_pools(cell, is_traced))


@asynccontextmanager
async def open_world(place, mode="", feature="cad", ttl_s=600, **settings):
    """Start the pools of a place. A site connects when the first license is installed."""
    settings |= {"lease_s": 6.0, "ttl_s": ttl_s, "tick_s": 0.5}
    settings |= {"wall_believed_after_s": 0.0, "key": KEYS["A"]}
    async with AsyncExitStack() as stack:
        names = ["hq", "hq2", "hq3"] if place == "three" else ["hq"]
        pool = InProcessPool(names, secret="5e" * 32, **settings)
        await stack.enter_async_context(pool)
        pool.log.latency_s = LATENCY_S, LATENCY_S
        sites = []
        for name, secret in list(SITE_SECRETS.items())[: SITES.get(place, 0)]:
            own = [name, f"{name}2", f"{name}3"] if place == "site of three" else [name]
            site = InProcessPool(own, strangers=own, secret=secret * 32, **settings)
            sites.append(await stack.enter_async_context(site))
        world = World(pool, sites, mode, feature)
        try:
            yield world
        except Exception as failure:
            failure.add_note("\n".join(world.trace))
            raise


async def _play_in_pools(cell, is_traced):
    ttl_s = 30 if cell.operation in (*REACQUIRE, *FAILOVERS) else 600
    async with open_world(cell.place, HOLDINGS[cell.holding].mode, cell.feature, ttl_s) as world:
        world.trace.append(f"replay: python -m tests.terms --only '{cell}'")
        await _play(world, cell)
    if is_traced:
        print(*world.trace, sep="\n")
    return world


async def _play(w, cell):
    holding, operation = HOLDINGS[cell.holding], cell.operation
    old = holding.list_licenses(cell.feature)[cell.license]
    new = CHANGES[cell.change](old)
    if "midnight" in operation:  # The old codes end today, and the new ones start tomorrow.
        today = {code: code if code in new else replace(code, days=(-9, 0)) for code in old}
        added = (
            replace(c, days=(1, 600), replaces=today.get(c.replaces)) for c in new if c not in old
        )
        later = tuple(added)
        new = (*(code for code in new if code in old), *later)
        await w.install(tuple(today.values()), later=() if "last day" in operation else later)
    else:
        await w.install(old)
    if operation in RACES:
        await _race(w, holding, old, new, RACES[operation])
    elif held := await holding.take(w):
        if "last day" in operation:
            await w.install(tuple(today.values()), later=later)
        await _change(w, new, operation)
        await holding.operations.get(operation, NOTHING["nothing"])(w, held)
    else:
        return
    await w.ask_for_too_much(everywhere="cut" not in operation)
    if operation not in RACES:
        plain = Code(3, key="B", days=(-9, 99)) if cell.feature == "cad" else Code(9, days=(-9, 99))
        for codes in (new, (*new, new.canceled) if isinstance(new, Canceling) else old):
            await w.install((*codes, plain))
            await w.ask_for_too_much()
    if "cut" in operation:
        await w.set_link(is_cut=False)
        await w.ask_for_too_much(everywhere=True)
    if cell.holding == "reserved seat":
        await w.set_policy()
    await w.ask_for_everything()


async def _race(w, holding, old, new, lead_s):
    async def after(delay_s, step):
        await asyncio.sleep(max(0, delay_s))
        return await step()

    w.licenses += [new, old]  # Ann's needs are those of the old license.
    install = after(lead_s + LATENCY_S / 2, lambda: w.install(new, settle=False))
    await asyncio.gather(after(-lead_s, lambda: holding.take(w)), install)
    await w.settle()


async def _change(w, new, operation):
    if "cut" in operation:
        await w.settle()
        await w.set_link(is_cut=True)
    if operation == "change during a failover":
        w.kill()
    await (w.pass_midnight(new) if "midnight" in operation else w.install(new))
    if operation == "failover after the change":
        w.kill()
    if operation in FAILOVERS:
        await w.ask_for_too_much()
        await w.fail_over()
