"""Random histories of licenses under running programs. The oracle judges every grant.

Each license keeps, resizes, renews or drops the codes of the last, and adds random ones: two
editions, three versions, a support year, and in odd seeds two vendor keys. It arrives at once or at
midnight. Programs start and end in between. After each change, strangers at every pool take each
kind of seat until they are denied. In the end, everybody leaves, and no seat may be missing.
"""

import random
from dataclasses import dataclass, replace
from itertools import product

from licraft.testing import run_virtual
from terms.oracle import Code, Need
from terms.table import DEFAULT_GRACE, open_world

CHANGES = 4
SEEDS = range(400)


@dataclass(frozen=True)
class Kind:
    place: str = "pool"
    mode: str = ""
    holdings: tuple = ("checkout",)
    has_bad_link: bool = False


KINDS = {
    "pool": Kind(),
    "sleeping": Kind(holdings=("checkout", "sleep")),
    "offline": Kind(holdings=("checkout", "offline")),
    "shared": Kind(mode="share"),
    "booked": Kind(holdings=("checkout", "step")),
    "named": Kind(mode="named"),
    "site": Kind("site"),
    "site offline": Kind("site", holdings=("checkout", "offline")),
    "bad link": Kind("site", has_bad_link=True),
    "two sites": Kind("two sites", has_bad_link=True),
}


@dataclass(frozen=True)
class Cell:
    kind: str
    seed: int

    def __str__(self):
        return f"{self.kind} | seed {self.seed}."

    @property
    def group(self):
        return (self.kind,)


def list_cells(seeds=SEEDS):
    """Return the histories by name."""
    return {str(cell): cell for cell in (Cell(kind, seed) for seed, kind in product(seeds, KINDS))}


def play(cell, *, is_traced=False):
    """Play a history, and return its world. A failure has the trace as a note."""
    world = run_virtual(_play(cell))
    if is_traced:
        print(*world.trace, sep="\n")
    return world


async def _play(cell):
    kind = KINDS[cell.kind]
    ttl_s = 60 if "sleep" in kind.holdings else 600
    async with open_world(kind.place, kind.mode, ttl_s=ttl_s, **DEFAULT_GRACE) as w:
        w.trace.append(f"replay: python -m tests.terms hostile --seeds {cell.seed} --only '{cell}'")
        await History(w, kind, cell.seed).play()
    return w


def plan_licenses(r, keys):
    """Return the codes of each license, and whether it arrives at midnight."""
    kinds = [
        Code(1, edition, version, key, support=support)
        for edition, version, key, support in product(
            ("basic", "pro"), r.choice([(1, 2), (1, 2), (1, 2, 3)]), keys, ("", "26", "27")
        )
    ]
    kinds = r.sample(kinds, min(len(kinds), r.choice((4, 8, 99))))
    rows, valid, licenses, day = [], [], [], 0

    def add(code, old=None):
        rows.append({"code": code, "starts": day if at_midnight else -9, "ends": 300, "old": old})
        return len(rows) - 1

    for number in range(CHANGES + 1):
        at_midnight = bool(number) and r.random() < 0.5
        day += at_midnight
        before, valid = valid, []
        for index in before:
            code, fate = rows[index]["code"], r.choice(("keep", "resize", "renew", "drop", "drop"))
            if fate == "keep":
                valid.append(index)
                continue
            rows[index]["ends"] = day - 1 if at_midnight else 300
            if fate == "resize":
                valid.append(add(replace(code, count=r.choice((1, 2)))))
            elif fate == "renew":
                name = r.choice(("edition", "version", "support", "key"))
                renewed = replace(code, **{name: getattr(r.choice(kinds), name)})
                valid.append(add(renewed, index if name != "key" and r.random() < 0.7 else None))
        for _ in range(r.choice((1, 2, 3, 3, 4)) - len(valid)):
            valid.append(add(replace(r.choice(kinds), count=r.choice((1, 1, 2)))))
        licenses.append((valid, at_midnight))
    codes = []
    for index, row in enumerate(rows):  # The start makes each code unique.
        starts = row["starts"] if row["starts"] > 0 else -9 - index
        old = None if row["old"] is None else codes[row["old"]]
        ends = row["ends"] + index % 2 * (row["ends"] == 300)
        code = replace(row["code"], days=(starts, ends), replaces=old)
        codes.append(replace(code, days=(starts, ends), offline=f"{30 + index}d" * (code in codes)))
    return [(tuple(codes[index] for index in valid), is_late) for valid, is_late in licenses]


class History:
    def __init__(self, w, kind, seed):
        self.w, self.kind = w, kind
        self.r = random.Random(seed)
        self.licenses = plan_licenses(self.r, "AB" if seed % 2 else "A")
        self.users = (f"user{number}" for number in range(1000))
        self.outdated = set()
        """The sites that may not know the license. By design, they still grant their old leases."""

    async def play(self):
        w, r = self.w, self.r
        await w.install(codes := self.licenses[0][0])
        for new, at_midnight in self.licenses[1:]:
            await self.start_and_end_programs()
            await self.change_links()
            if at_midnight:
                await w.install(codes, later=tuple(code for code in new if code not in codes))
                await self.change_links()
            sleeping = await w.sleep() if r.choice(self.kind.holdings) == "sleep" else ()
            await (w.pass_midnight(new) if at_midnight else w.install(new))
            codes = new
            self.outdated |= {site for site in w.sites if self.is_bad(site)}
            if sleeping:
                await self.start_and_end_programs()
            await self.change_links(0.2)
            await w.send_heartbeats(sleeping)
            await self.take_everything()
            if not (w.sites or w.mode):
                await self.take_what_is_shown()
        for site in w.sites:
            await self.set_link(site, "up")
        await self.check_that_sites_are_quiet()
        await w.ask_for_everything(one_by_one=True)

    def list_needs(self):
        codes = self.w.licenses[-1]
        needs = (Need(c.edition, c.version, key) for c in codes for key in ("", c.key))
        return list(dict.fromkeys(needs))

    def list_pools(self):
        return [self.w.pool, *(site for site in self.w.sites if site not in self.outdated)]

    async def start_and_end_programs(self):
        w, r = self.w, self.r
        await w._leave_all([use for use in w.uses if r.random() < 0.2 and not use.is_booking])
        for use in [use for use in w.uses if use.ticket and r.random() < 0.5]:
            await w.take_offline(use.need, use)
        for _ in range(r.choice((1, 2, 3)) if len(w.uses) < 3 else 0):
            need = r.choice(self.list_needs())
            need = replace(need, version=0) if r.random() < 0.15 else need
            pool, holding = (
                r.choice([*self.list_pools(), self.list_pools()[-1]]),
                r.choice(self.kind.holdings),
            )
            user = r.choice(("ann", "amy")) if self.kind.mode == "share" else next(self.users)
            if holding == "offline":
                await w.take_offline(replace(need, key=""), user=user, at=pool)
            elif holding == "step":
                booking = next((use for use in w.uses if use.is_booking), None) or await w.book(
                    1, seconds=6e5
                )
                await w.take(need, job=booking)
            else:
                await w.take(need, user, at=pool)

    async def take_everything(self):
        w, r = self.w, self.r
        counts = (1,) if w.mode == "named" else (1, 1, 1, 1, 2)
        needs = self.list_needs()
        needs += [Need(version=max(need.version for need in needs)), Need(key=needs[-1].key)]
        for need in r.sample(needs, min(len(needs), 3)) if w.sites else needs:
            taken = []
            pools = self.list_pools()
            for pool in pools if r.random() < 0.7 else pools[::-1]:
                while use := await w.take(need, "", at=pool, count=r.choice(counts)):
                    taken.append(use)
            await w._leave_all(taken)
            await w.pool.advance(0.05)
            if w.mode == "named":
                await w.send_heartbeats()

    async def take_what_is_shown(self):
        w, taken = self.w, []
        await w.settle()
        views = w._server(w.pool).admin.views
        shown = [views.get_feature("cad").counts.available]
        while use := await w.take(Need(), ""):
            taken.append(use)
        await w._leave_all(taken)
        await w.pool.advance(0.05)
        if w._expired:  # The pool may have freed an expired offline seat meanwhile.
            shown.append(views.get_feature("cad").counts.available)
        assert len(taken) in shown, f"view: {shown} available, and {len(taken)} granted"

    async def check_that_sites_are_quiet(self):
        w = self.w
        for site in w.sites:
            await w.pool.advance(3)
            uplink = w._server(site).state.uplink
            before = uplink.serial
            await w.pool.advance(5)
            assert uplink.serial - before < 4, f"traffic: {uplink.serial - before} renewals in 5 s"

    def is_bad(self, site):
        return site.parent_link.is_cut or site.parent_link.loses_responses

    async def change_links(self, share=0.4):
        for site in self.w.sites if self.kind.has_bad_link else ():
            if self.r.random() < share:
                await self.set_link(site, self.r.choice(("up", "cut", "deaf", "deaf from a move")))

    async def set_link(self, site, state):
        """The last state loses the responses from the first that changes the classes of a lease."""
        w, link = self.w, site.parent_link
        was_bad = self.is_bad(site)
        w.trace.append(f"the link of {site.names[0]} is {state}")
        link.is_cut, link.loses_responses = state == "cut", state == "deaf"
        vars(link).pop("deliver", None)
        if was_bad and not self.is_bad(site):
            await w.wait_for_report(site)
            await w.settle()
            await w.send_heartbeats()
            self.outdated.discard(site)
        if state == "deaf from a move":
            w.lose_next_move(site)
