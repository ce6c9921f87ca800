"""Nothing beyond what was sold: judges each grant against what other holders rely on right then.

Holders keep their seats when a license shrinks, so they may exceed it. The rule is therefore that
no grant adds to the excess. A client cannot tell when its request took effect, or always at which
price, so a grant passes if it fits under any license and prices that may have applied.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import product
from math import inf

from consistency import sold
from consistency import vocabulary as v
from consistency.sold import Claim
from consistency.vocabulary import replace

from simulation.holders import SafetyBroken


@dataclass(eq=False)
class Holding:
    """Seats of one feature, as their holder sees them. Sharers have the same `id`."""

    id: str
    request: v.Request
    seats: v.Seats
    sent_s: float
    is_relied_on: Callable[[], bool]
    has_joined: bool = False
    """Whether it shares a seat that another request took."""
    received_s: float = inf
    claims: tuple[Claim, ...] = ()
    """What it may be using: one claim for each price that matches the response."""

    @property
    def counted(self):
        return self.seats.paid_with or self.seats.feature

    @property
    def is_booking(self):
        return isinstance(self.request, v.Book)

    def __repr__(self):
        return f"{self.request.id}: {' or '.join(map(str, self.claims)) or self.seats}"


class SoldChecker:
    def __init__(self, pool, tally):
        self._pool, self._tally = pool, tally
        self._licenses = []
        self._holdings = []
        self._named_uses = {}
        self.freed_ids = set()
        """Checkouts that somebody has asked the pool to free, although they may be in use."""
        self.removed_users = set()

    # The license.

    @property
    def codes(self):
        return self._licenses[-1][1]

    def set_valid_codes(self, codes):
        if not self._licenses or codes != self.codes:
            self._licenses.append((self._pool.now(), codes))

    def licenses_since(self, since_s, feature):
        """Return each set of codes for a feature and its products that a server may have applied.

        A server can miss a change for as long as its lease lasts.
        """
        ends_s = [start_s + 1.1 * self._pool.lease_s for start_s, _ in self._licenses[1:]]
        found = (
            tuple(code for code in codes if feature == (code.paid_with or code.feature))
            for (_, codes), end_s in zip(self._licenses, [*ends_s, inf], strict=True)
            if end_s >= since_s
        )
        return list(dict.fromkeys(found))

    def is_unchanged(self, feature, since_s=0.0):
        return len(self.licenses_since(since_s, feature)) == 1

    # Grants.

    def add(self, new):
        """Judge a grant that its client has just received."""
        licenses = self.licenses_since(new.sent_s, new.counted)
        new.received_s = self._pool.now()
        new.claims = tuple(dict.fromkeys(c for each in licenses for c in _list_claims(new, each)))
        if new.is_relied_on() and new.id not in self.freed_ids:
            self._judge(new, self._list_others(new))
        self._holdings.append(new)
        if len(licenses) == 1 and not new.has_joined:
            self._check_named_users(new, licenses[0])

    def extend(self, old, seats, sent_s):
        """Judge a later end of offline or booked seats, beside those that last into that time."""
        if seats.until > old.seats.until and old.is_relied_on():
            new = replace(old, seats=seats, sent_s=sent_s)
            others = [each for each in self._list_others(new) if each.seats.until > old.seats.until]
            self._tally["extensions"] += 1
            self._judge(new, others, is_extension=True)
            old.seats = seats

    def is_relied_on(self, id):
        own = (each for each in self._holdings if each.id == id)
        return id not in self.freed_ids and any(each.is_relied_on() for each in own)

    def _list_others(self, new):
        """Return the holdings that the pool must have counted when it granted `new`."""
        self._holdings = [
            each for each in self._holdings if each.is_relied_on() and each.id not in self.freed_ids
        ]
        return [
            each
            for each in self._holdings
            if each.counted == new.counted and each.claims
            if each.received_s < new.sent_s
            or self.is_unchanged(new.counted, min(each.sent_s, new.sent_s))
        ]

    def _judge(self, new, others, is_extension=False):
        faults = []
        for codes in self.licenses_since(new.sent_s, new.counted):
            claims = _list_claims(new, codes, is_extension)
            faults.append(self._find_fault(codes, new, claims, others))
        self._tally["grants judged beside other holders"] += bool(others)
        if all(faults):
            raise SafetyBroken(
                f"beyond what was sold: {faults[-1]}: {new} beside {others}: {codes}"
            )

    def _find_fault(self, codes, new, claims, others):
        if not claims:
            return "no price matches"
        sharers = [each for each in others if each.id == new.id]
        is_unchanged = self.is_unchanged(new.counted)
        if sharers and is_unchanged and not _may_share(codes, [new, *sharers]):
            return "no code lets these programs share"
        # Seats that it has only joined may have been granted under an earlier license.
        takes_seats = not new.has_joined and (new.seats.units or not new.seats.paid_with)
        seats = list({each.id: each for each in others if each.id != new.id}.values())
        # A step may be using booked seats, so the two are never counted together.
        for is_left_out in (lambda each: each.is_booking, lambda each: each.request.job):
            if is_left_out(new):
                continue
            for claim, *rest in product(claims, *(e.claims for e in seats if not is_left_out(e))):
                if claim.price and sold.exceeds_cap(codes, [claim, *rest], claim):
                    fault = "the cap is exceeded"
                elif (takes_seats or is_unchanged) and _adds_to_excess(codes, rest, claim):
                    fault = "no code has room"
                else:
                    break
            else:
                return fault
        return ""

    def _check_named_users(self, new, codes):
        """Users keep their places, so all uses under one license must fit together."""
        uses = self._named_uses.setdefault((new.counted, len(self._licenses)), [])
        uses += [replace(claim, proof=None) for claim in new.claims[:1]]
        uses = [each for each in uses if (new.counted, each.client.user) not in self.removed_users]
        if not sold.have_places(codes, uses, new.counted):
            raise SafetyBroken(f"beyond what was sold: too many named users: {new}: {codes}")


def _list_claims(holding, codes, is_extension=False):
    request, seats = holding.request, holding.seats
    count = request.parts.get(seats.feature) or next(iter(request.parts.values()))
    if holding.is_booking:
        return [Claim(holding.counted, seats.units if seats.paid_with else count, request.client)]
    claim = Claim(
        seats.feature,
        count,
        request.client,
        request.version,
        request.edition,
        prover=seats.proof.prover if seats.proof else "",
        proof=seats.proof,
        may_level=isinstance(request, v.Checkout),
    )
    if not seats.paid_with:
        return [replace(claim, edition=seats.edition or request.edition)]
    prices = {
        code.tariff: replace(claim, price=code)
        for code in codes
        if code.feature == seats.feature and code.paid_with and claim.is_covered_by(code)
        if seats.proof is None or seats.proof.tariff == code.tariff
    }
    return [
        each
        for each in prices.values()
        if each.units < inf
        if each.level_group
        or each.units == seats.units
        or (is_extension and each.units < seats.units)
    ]


def _adds_to_excess(codes, claims, new):
    after = sold.count_unplaced(codes, [*claims, new], new.counted)
    return after > 0 and after > sold.count_unplaced(codes, claims, new.counted)


def _may_share(codes, sharers):
    def allows(code):
        groups = {each.request.client.group(code.share) for each in sharers}
        return len(groups) == 1 and None not in groups and len(sharers) <= code.share_limit

    return any(map(allows, codes))
