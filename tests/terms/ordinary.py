"""Ordinary sales, while the pool is full: a license, one sale, a kind of holder and a place.

The codes are those that `licraft vendor renew`, `upgrade` and `code` sign. After the sale, the
holders leave one by one. Each time, a stranger asks for each kind of seat, and a newcomer takes the
free one. A cell fails on an excess, or in one of these ways:

    denial   a request is denied although it fits with every holder under its own code's successor
    extend   an offline seat is not extended although its successor has room for all its holders
    proof    a running program's code has expired, and it gets no other although there is room

`ordinary_denials.txt` lists the cells that are known to fail in those ways.
"""

from collections import Counter
from dataclasses import dataclass, replace
from functools import cache
from itertools import count, product
from pathlib import Path
from zlib import crc32

from licraft.core.licenses.license_terms import parse_terms
from licraft.offline.ticket import parse_ticket
from licraft.schema.offline import OfflineRenewal
from licraft.testing import run_virtual
from terms.oracle import Code, Need, count_left
from terms.table import DEFAULT_GRACE, open_world

DENIALS = "denial", "extend", "proof"

LICENSES = {
    "one code": (Code(3),),
    "two orders": (Code(2), Code(2)),
    "old and maintained": (Code(2), Code(2, version=2)),
    "basic and pro": (Code(2, "basic"), Code(2, "pro")),
    "basic and pro, support": (Code(2, "basic", support="26"), Code(2, "pro", support="26")),
    "old basic, maintained pro": (Code(2, "basic"), Code(2, "pro", 2)),
    "three codes": (Code(1, "pro"), Code(1, "basic", 2), Code(2, "pro", 2)),
    "three codes, support": (
        Code(1, "pro", support="25"),
        Code(1, "basic", 2, support="26"),
        Code(2, "pro", 2, support="26"),
    ),
}

# A sale returns the successors of some codes, by position. Those under None are added.


def renew(code, **changes):
    return [replace(code, support=code.support and str(int(code.support) + 1), **changes)]


def split(code, **changes):
    parts = [replace(code, count=code.count - 1), replace(code, count=1, **changes)]
    return parts if code.count > 1 else [code]


def of_all(edit):
    return lambda codes: dict(enumerate(map(edit, codes)))


def of_last(edit):
    return lambda codes: {len(codes) - 1: edit(codes[-1])}


def of_basic(edit):
    return lambda codes: {n: edit(code) for n, code in enumerate(codes) if code.edition == "basic"}


def add_seat(newer):
    return lambda codes: {None: [replace(codes[-1], count=1, version=codes[-1].version + newer)]}


SALES = {
    "renew all": of_all(renew),
    "renew one": of_last(renew),
    "renew one, fewer seats": of_last(lambda c: renew(c, count=max(1, c.count - 1))),
    "renew one, more seats": of_last(lambda c: renew(c, count=c.count + 1)),
    "renew all, next version": of_all(lambda c: renew(c, version=c.version + 1)),
    "renew one, next version": of_last(lambda c: renew(c, version=c.version + 1)),
    "upgrade all": of_all(lambda c: [replace(c, version=c.version + 1)]),
    "upgrade one": of_last(lambda c: [replace(c, version=c.version + 1)]),
    "next version for one seat": of_last(lambda c: split(c, version=c.version + 1)),
    "basic to pro": of_basic(lambda c: [replace(c, edition="pro")]),
    "one basic to pro": of_basic(lambda c: split(c, edition="pro")),
    "add a seat": add_seat(0),
    "add a seat, next version": add_seat(1),
}
RENEWALS = EARLY, LAST_DAY, LATE = "early, renews", "last day, renews", "a day late, renews"
"""When a code is installed that starts at midnight."""
UPGRADE, ORDER = "now, renews", "now"
ARRIVALS = {
    sale: RENEWALS if "renew" in sale else (ORDER,) if "add" in sale else (UPGRADE,)
    for sale in SALES
} | {"basic to pro": (UPGRADE, *RENEWALS)}
HOLDERS = "plain", "version", "proof", "offline", "named", "named offline"


@dataclass(frozen=True)
class Cell:
    place: str
    holders: str
    license: str
    sale: str
    arrival: str

    def __str__(self):
        return f"{self.place} | {self.holders} | {self.license} | {self.sale} ({self.arrival})"

    @property
    def group(self):
        return self.place, self.holders


@cache
def list_cells():
    """Return all cells by name. Sites refuse named users, and tickets end before late renewals."""
    cells = (
        Cell(place, holders, license, sale, arrival)
        for license, holders, place, sale in product(LICENSES, HOLDERS, ("pool", "site"), SALES)
        for arrival in ARRIVALS[sale]
        if SALES[sale](LICENSES[license]) and not ("named" in holders and place == "site")
        if arrival != LATE or holders in HOLDERS[:3]
    )
    return {str(cell): cell for cell in cells}


def read_known_denials():
    lines = Path(__file__).with_name("ordinary_denials.txt").read_text().splitlines()
    return {line for line in lines if line and not line.startswith("#")}


def play(cell, *, is_traced=False):
    """Play a cell, and return its world. A failure has the trace as a note."""
    world = run_virtual(_play(cell))
    if is_traced:
        print(*world.trace, sep="\n")
    return world


async def _play(cell):
    async with open_world(cell.place, "named" * ("named" in cell.holders), **DEFAULT_GRACE) as w:
        w.trace.append(f"replay: python -m tests.terms ordinary --only '{cell}'")
        await Customer(w, cell).play()
    return w


def plan_sale(cell):
    """Return the first codes, and the new codes by the one that they replace, or by None."""
    edits = SALES[cell.sale](LICENSES[cell.license])
    is_renewal = cell.arrival in RENEWALS
    first = tuple(
        replace(code, days=(-9 - n, 0 if is_renewal and n in edits else 200 + n))
        for n, code in enumerate(LICENSES[cell.license])
    )
    ends = count(300 + len(first))

    def date(code, old):
        days = (-9, old.days[1]) if cell.arrival == UPGRADE else (1 if old else -9, next(ends))
        return replace(code, days=days, replaces=old)

    olds = {None if n is None else first[n]: codes for n, codes in edits.items()}
    return first, {old: [date(code, old) for code in codes] for old, codes in olds.items()}


def kind_of(code):
    return code.edition, code.version


class Customer:
    """Keeps the pools full, and knows under which editions and versions each holder can be."""

    def __init__(self, w, cell):
        self.w, self.cell = w, cell
        self.is_named = "named" in cell.holders
        self.pools = list(dict.fromkeys((w.home, w.pool)))
        self.users = (f"user{number}" for number in count(1))
        self.kinds = {}
        self.refusals = []

    async def play(self):
        w, cell = self.w, self.cell
        first, successors = plan_sale(cell)
        new = tuple(code for codes in successors.values() for code in codes)
        kept = tuple(code for code in first if code not in successors)
        await w.install(first, later=new * (cell.arrival == EARLY))
        await self.fill()
        await self.sell(first, kept, new)
        heirs = [(old, codes[0]) for old, codes in successors.items() if old]
        for use, kinds in self.kinds.items():
            moved = {kind_of(heir) for old, heir in heirs if kind_of(old) in kinds}
            self.kinds[use] = kinds.intersection(map(kind_of, kept)) or moved
        await w.pool.advance(3)
        await self.check_holders()
        await self.probe_and_fill()
        steps = repr((cell.license, ((cell.sale, cell.arrival),), cell.holders))
        for use in w.uses[:: -1 if crc32(steps.encode()) % 3 else 1][:4]:
            await w._leave_all([use])
            await w.pool.advance(3 if w.sites else 0.3)
            await w.send_heartbeats()
            await self.probe_and_fill()
        assert not self.refusals, self.refusals[0]

    async def sell(self, first, kept, new):
        w, gone = self.w, tuple(code for code in first if code not in kept)
        if self.cell.arrival in (EARLY, LAST_DAY):
            await w.install(first, later=new)
            for use in [use for use in w.uses if use.ticket and self.is_covered(use)]:
                await self.extend(use)
            await w.pass_midnight(kept + new)
            w.uses += w._expired  # Seats that could not be extended are returned.
            await w._leave_all(w._expired)
            return
        if self.cell.arrival == LATE:
            await w.pass_midnight(kept)
            await w.send_heartbeats()
        await w.install(kept + new, later=gone)

    # What the codes have room for

    def find_need(self, code):
        if self.cell.holders == "plain":
            return Need()
        return Need(code.edition, code.version, "A" * (self.cell.holders != "version"))

    def find_claim(self, use):
        return self.w._server(use.pool).state.quotas.claims.get(use.seat.partition(" at ")[0])

    def count_free(self):
        """Return the free seats of each kind. A holder with a proof has the code it was shown."""
        codes, free = self.w.licenses[-1], Counter()
        for code in codes:
            free[kind_of(code)] += code.count
        for use in self.w.uses:
            claim = self.find_claim(use)
            keys = dict(claim.proved_terms if claim and not self.is_named else ())
            shown = {kind_of(code) for code in codes if self.w.find_terms(code) in keys}
            free.subtract(shown or self.kinds[use])
        return free

    def has_room(self, need):
        codes, free = self.w.licenses[-1], self.count_free()
        sold = set(map(kind_of, codes))

        def is_free(code):
            own = kind_of(code)
            rivals = (k for k in free if k != own and (k[0] == code.edition or k not in sold))
            return need == Need() or free[own] + sum(min(0, free[k]) for k in rivals) > 0

        return any(
            count_left(codes, self.w.uses, "cad", replace(need, edition=code.edition))
            and is_free(code)
            for code in codes
            if need.is_within(code)
        )

    def is_covered(self, use):
        is_sold = any(use.need.is_within(code) for code in self.w.licenses[-1])
        return is_sold and min(self.count_free().values()) >= 0

    # Requests

    async def take(self, need, pool, *, is_offline=False):
        """At a site, a request that fits may have to wait."""
        w, fits, user = self.w, self.has_room(need), next(self.users)

        async def ask(**wait):
            if not is_offline:
                return await w.take(need, user, at=pool, **wait)
            seconds = 3e5 if pool is w.pool else 1.5e5  # A site's lease lasts 72 h.
            use = await w.take_offline(need, user=user, at=pool, seconds=seconds)
            if use:
                use.need = replace(use.need, key=need.key)
            return use

        use = await ask()
        if fits and not use:
            await w.pool.advance(5)
            use = await ask(wait=70)
            assert use, f"denial: {w.trace[-1].strip()}"
            await w.send_heartbeats()
        if use:
            self.kinds[use] = self.find_kinds(use)
        return use

    def find_kinds(self, use):
        claim = self.find_claim(use)
        codes = sorted((c for c in self.w.licenses[-1] if use.need.is_within(c)), key=kind_of)
        if claim and claim.terms:  # The response shows this version too.
            version = parse_terms(claim.terms[0][0]).version
            codes = [code for code in codes if str(code.version) == version] or codes
        is_uncertain = claim and claim.terms and not self.is_named
        return set(map(kind_of, codes if is_uncertain else codes[:1]))

    async def extend(self, use):
        """Return whether an offline seat is extended, or shortened for a reason."""
        w = self.w
        seconds = 5e5 if use.pool is w.pool else 2e5
        request = OfflineRenewal(
            use.ticket.key, seconds=seconds, machine=["id.laptop"], accepts_renewals=True
        )
        what = f"{use.user} at {use.pool.names[0]} extends {use.need}"
        response = await w._call(what, w._server(use.pool), "renew_offline", use.ticket.id, request)
        if not response:
            return False
        before, use.ticket = use.ticket, parse_ticket(response.ticket)[0]
        w.trace.append(f"  {what} -> {(use.ticket.until - before.until) // 3600} h more")
        return use.ticket.until > before.until or response.shortened

    async def fill(self):
        w = self.w
        for code in sorted(w.licenses[-1], key=lambda each: -each.version):
            for _ in range(code.count):
                if self.has_room(need := self.find_need(code)):
                    number = len(w.uses)
                    is_offline = "offline" in self.cell.holders and number % 4 in (0, 3)
                    await self.take(
                        need, self.pools[number % len(self.pools)], is_offline=is_offline
                    )

    async def probe_and_fill(self):
        needs = dict.fromkeys(map(self.find_need, self.w.licenses[-1]))
        for pool, need in product(self.pools, needs):
            await self.w._leave_all([await self.take(need, pool)])
            await self.w.pool.advance(0.3)
        await self.fill()

    async def check_holders(self):
        w = self.w
        for _ in range(2):
            await w.send_heartbeats()
            await w.pool.advance(2)
        for use in [use for use in w.uses if self.is_covered(use)]:
            if use.ticket and not await self.extend(use):
                self.refusals.append(f"extend: {w.trace[-1].strip()}")
            elif not use.ticket and self.needs_new_proof(use) and not await self.gets_proof(use):
                self.refusals.append(f"proof: {use.user} at {use.pool.names[0]} has none")

    def needs_new_proof(self, use):
        claim, today = self.find_claim(use), str(self.w._server(use.pool).state.pool_day)
        ends = [parse_terms(key).expires for key, _ in (claim.proved_terms if claim else ())]
        return use.need.key and (min(ends) < today if ends else self.cell.arrival in RENEWALS)

    async def gets_proof(self, use):
        for _ in range(4):
            result = await self.w._send_heartbeat(use)
            if result and isinstance(result.license_code, int):
                return True
            await self.w.pool.advance(20)
        return False
