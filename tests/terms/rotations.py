"""Random histories in which the vendor rotates its key, and servers fail under running programs.

The vendor sells codes with the key A, reissues them with the key B, and then adds, enlarges,
upgrades and renews codes. As the manual says, replaced codes stay in the license file. Programs
trust the old key, the new one or both, and usually fill the pool. Between the sales, a server is
killed or loses power, laptops sleep, and responses to checkouts, heartbeats and a site are lost.

The oracle judges every grant, every program must keep its seat, and in the end no seat is missing.
"""

import random
from dataclasses import dataclass, replace
from itertools import count, product

from support.virtual.scenario_helpers import has_recovered

from licraft.testing import run_virtual
from terms.oracle import Code, Need, count_sold
from terms.table import DEFAULT_GRACE, open_world

SEEDS = range(400)
SALES = 3
TTL_S = 45
KINDS = {
    "pool": ("three", ""),
    "one server": ("pool", ""),
    "shared": ("three", "share"),
    "site": ("site of three", ""),
    "small site": ("site", ""),
}
"""The place and the mode of each kind of history."""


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
    async with open_world(*KINDS[cell.kind], ttl_s=TTL_S, **DEFAULT_GRACE) as w:
        command = f"python -m tests.terms rotations --seeds {cell.seed} --only '{cell}'"
        w.trace.append(f"replay: {command}")
        await History(w, random.Random(str(cell))).play()
    return w


class Vendor:
    """Sells `valid` codes. In half of the histories, all have the same terms at first."""

    def __init__(self, r):
        self.r, self.key = r, "A"
        self._starts = count(-9, -1)
        self.signed = []
        editions, versions = (("basic", "pro"), (1, 2)) if r.random() < 0.5 else (("",), (1,))
        self.kinds = [Code(1, *terms) for terms in product(editions, versions)]
        self.valid = [self._sign_any() for _ in range(r.choice((1, 2)))]

    def _sign(self, code, old=None, *, ends=None, **terms):
        days = next(self._starts), ends or code.days[1]  # The start makes each code unique.
        self.signed.append(replace(code, key=self.key, replaces=old, days=days, **terms))
        return self.signed[-1]

    def _sign_any(self):
        return self._sign(self.r.choice(self.kinds), count=self.r.choice((1, 2, 3)))

    def rotate(self):
        self.key = "B"
        self.valid = [self._sign(code, code) for code in self.valid]

    def sell(self):
        r = self.r
        old = r.choice(self.valid)
        match r.choice(("more", "more", "other", "larger", "upgrade", "partial", "renewal")):
            case "more":
                new = [old, self._sign(old, count=r.choice((1, 2)))]
            case "other":
                new = [old, self._sign_any()]
            case "larger":
                new = [self._sign(old, old, count=old.count + 1)]
            case "partial" if old.count > 1:
                rest = self._sign(old, old, count=old.count - 1)
                new = [rest, self._sign(old, old, count=1, version=old.version + 1)]
            case "renewal":
                new = [self._sign(old, old, ends=old.days[1] + 365)]
            case _:
                new = [self._sign(old, old, version=old.version + 1)]
        self.valid = [code for code in self.valid if code != old] + new

    def list_codes_of_old_key(self):
        """Return the codes that are valid for a program that knows only the key A."""
        own = [code for code in self.signed if code.key == "A"]
        return [code for code in own if all(each.replaces != code for each in own)]


class History:
    def __init__(self, w, r):
        self.w, self.r, self.vendor = w, r, Vendor(r)
        self.users = (f"user{number}" for number in count())

    async def play(self):
        w, r, vendor = self.w, self.r, self.vendor
        sales = [vendor.sell] * r.choice((0, 1)) + [vendor.rotate] + [vendor.sell] * SALES
        await self.install()
        for sale in sales:
            await self.start_and_end_programs()
            if vendor.key == "B" or r.random() < 0.3:
                await r.choice((self.kill, self.kill, self.cut_power, self.sleep))()
            sale()
            await self.install()
        await self.start_and_end_programs()
        await r.choice((self.kill, self.cut_power))()
        if w.mode == "share":  # A seat that has moved is kept for clients that may still arrive.
            await w._leave_all(list(w.uses))
            await w.pool.advance(TTL_S)
        await w.ask_for_everything(one_by_one=True)

    async def install(self):
        valid = tuple(self.vendor.valid)
        await self.w.install(valid, later=[c for c in self.vendor.signed if c not in valid])
        await self.renew_all()

    async def start_and_end_programs(self):
        w, r = self.w, self.r
        await w._leave_all([use for use in w.uses if r.random() < 0.5])
        sold = sum(code.count for code in self.vendor.valid)
        for _ in range(r.choice((1, sold, sold + 1, sold + 1))):
            await self.start_program()
        await self.renew_all()

    async def start_program(self):
        w, r, vendor = self.w, self.r, self.vendor
        trusts = r.choice(("A", "AB", "AB", "AB", vendor.key, vendor.key, ""))
        code = r.choice(vendor.valid)
        # The oracle knows only the valid codes, which a rotation leaves with the key B.
        need = Need(code.edition, r.choice((0, code.version)), "B" * (trusts == "B"))
        user = r.choice(("ann", "ann", "amy", next(self.users)))
        pool = r.choice((w.home, w.home, w.home, w.pool))
        is_lost = r.random() < 0.2
        use = await w.take(need, user, at=pool, trusts=trusts, loses_response=is_lost)
        if use and trusts == "A":
            held = len({each.seat for each in w.uses if each.trusts == "A"})
            sold = count_sold(vendor.list_codes_of_old_key(), "cad", Need())
            assert held <= sold, f"excess: {held} run with the old key, and {sold} are sold"

    async def renew_all(self):
        """Every program must be renewed before its seat expires, although responses are lost."""
        w, r = self.w, self.r
        deaf = r.choice(w.sites).parent_link if w.sites and r.random() < 0.2 else None
        if deaf:
            w.trace.append("  the parent's responses are lost")
            deaf.loses_responses = True
        for use in r.sample(w.uses, len(w.uses)):
            if r.random() < 0.2:
                w.trace.append(f"  the response to a heartbeat of {use.seat} is lost")
                await w._send_heartbeat(use)
        await w.send_heartbeats(patience_s=TTL_S / 2)
        if deaf:
            deaf.loses_responses = False

    async def wait_for(self, condition):
        for _ in range(30):
            await self.renew_all()
            if condition():
                return
            await self.w.pool.advance(TTL_S / 5)
        raise AssertionError("stuck: the pool does not recover")

    def crash(self):
        """Kill a server, usually of the pool at which most programs run."""
        w = self.w
        pool = self.r.choice((w.home, w.home, w.home, w.pool))
        name = self.r.choice((pool.names[0], pool.names[-1]))
        pool.crash(name)
        return pool, name

    async def restart(self, pool, name, *, reboot=False):
        self.w.trace.append(f"  {name} starts")
        pool.start(name, reboot=reboot)
        self.w._trust_keys()
        await pool.until(pool.server(name).lease.is_valid)
        await self.wait_for(lambda: has_recovered(pool))

    async def kill(self):
        pool, name = self.crash()
        self.w.trace.append(f"{name} is killed")
        if pool.running:
            await pool.advance(pool.lease_s * 1.5)
            await self.renew_all()
            if self.r.random() < 0.5:
                await self.start_program()
        await self.restart(pool, name)

    async def cut_power(self):
        pool, name = self.crash()
        self.w.trace.append(f"{name} loses power")
        (pool.data_dir(name) / "former.log").unlink(missing_ok=True)
        await self.restart(pool, name, reboot=True)

    async def sleep(self):
        """All seats expire, and the programs try to reacquire them with their old tokens."""
        await self.w.send_heartbeats(await self.w.sleep())
        await self.renew_all()
