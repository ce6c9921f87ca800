"""Judges one grant by the license and the policy, beside the seats in use in all pools.

Holders keep their seats when the terms change, so the rule is that no grant adds to an excess.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from consistency import sold
from consistency.vocabulary import Client, Code, Rule, replace

from licraft.schema.checkouts import Authorization
from simulation.holders import Hold
from simulation.sites.licenses import Need
from simulation.sites.offices import Office


@dataclass(frozen=True)
class Terms:
    """What the parent has installed, and the day on its pool clock."""

    codes: tuple[Code, ...] = ()
    day: int = 0
    rules: tuple[Rule, ...] = ()

    @property
    def valid_codes(self) -> tuple[Code, ...]:
        return sold.valid_codes(self.codes, self.day)


@dataclass
class Reliance:
    """A client's seats. They were granted under one of the `terms`, which are in order of time."""

    hold: Hold
    office: Office
    claim: sold.Claim
    granted_s: float
    terms: list[Terms]

    @property
    def is_booking(self) -> bool:
        return "@" in self.hold.id

    @property
    def is_valid(self) -> bool:
        """Whether the client may use the seats now. A booking ends whenever its pool says so."""
        is_ended = self.is_booking and self.hold.id not in self.office.state.pool_held
        return self.hold.relied_on and not is_ended

    def is_under(self, rule: Rule) -> bool:
        """Return whether the pool surely knew a rule when it granted these seats."""
        return rule.feature == self.claim.counted and all(rule in t.rules for t in self.terms)

    def __repr__(self) -> str:
        return f"{self.hold.id} at {self.office.name}: {self.claim}"


def build_claim(
    hold: Hold, need: Need | None, answer: Authorization | None, signed: Mapping[str, Code]
) -> sold.Claim:
    """Return what a client's seats use. Only a checkout with heartbeats has an `answer`."""
    use, feature = hold.use, hold.use.code.feature
    claim = sold.Claim(feature, use.seats, Client(use.user, use.host), may_level=bool(answer))
    if use.code.paid_with:
        claim = replace(claim, price=next(c for c in signed.values() if c.feature == feature))
    elif need is not None and need.feature == feature:
        claim = replace(claim, version=need.version, edition=need.edition)
    if answer is not None and answer.options:
        claim = replace(claim, edition=claim.edition or answer.options.get("edition", ""))
    proof = signed.get(answer.proof.code) if answer is not None and answer.proof else None
    if proof is not None and proof.prover == need.prover:
        claim = replace(claim, prover=proof.prover, proof=proof)
    return claim


def find_oversold(new: Reliance, others: Sequence[Reliance], days: Iterable[int]) -> str:
    """Say why no license allows a grant, or return "". `days` are those of the granting pool.

    The parent may be on the other side of midnight, and grant the other day's seats.
    """
    own = [sold.valid_codes(terms.codes, day) for terms in new.terms for day in days]
    if not any(sold.usable_codes(codes, new.claim) for codes in own):
        return "no valid code covers it"
    licenses = dict.fromkeys([*own, *(terms.valid_codes for terms in new.terms)])
    claims, faults = [each.claim for each in others], []
    for codes in licenses:
        if not (fault := _find_excess(codes, claims, new.claim)):
            return ""
        faults.append(f"{fault} in {sold.seat_codes(codes, new.claim.counted)}")
    return "; ".join(faults)


def _find_excess(codes: Sequence[Code], before: list[sold.Claim], new: sold.Claim) -> str:
    after, feature = [*before, new], new.counted
    if new.price and sold.exceeds_cap(codes, after, new):
        return "the product's cap is exceeded"
    licensed = Need(feature).count_licensed(codes)
    if (count := sold.charge(after)) > licensed and count > sold.charge(before):
        return f"{count} seats are relied on, and {licensed} are licensed"
    unplaced = sold.count_unplaced(codes, after, feature)
    if unplaced > 0 and unplaced > sold.count_unplaced(codes, before, feature):
        return "no code has room"
    return ""


def find_overleased(leased: Mapping[Code, int], day: int, possible: Sequence[Terms]) -> str:
    """Say why there is no room for all that a site could grant with its lease, or return "".

    This finds a fault even if too few clients happen to ask for those seats.
    """
    claims = [
        sold.Claim(
            code.feature,
            leased[code],
            Client("", ""),
            code.version,
            code.edition,
            code.prover or "",
        )
        for code in sold.valid_codes(tuple(leased), day)
        if leased[code] and not code.paid_with
    ]
    licenses = (sold.valid_codes(t.codes, each) for t in possible for each in (day, t.day))
    if all(sold.find_excess(codes, claims) for codes in licenses):
        return f"beyond what was sold: {claims} exceed {possible[-1].valid_codes}"
    for rule in possible[-1].rules:
        if rule.kind == "reserve" and all(rule in terms.rules for terms in possible):
            count = sum(claim.count for claim in claims if claim.feature == rule.feature)
            if count > _count_unreserved(rule, possible):
                return f"against the policy: {count} seats beside {rule}"
    return ""


def _count_unreserved(rule: Rule, possible: Sequence[Terms]) -> int:
    licenses = (sold.valid_codes(terms.codes, day) for terms in possible for day in (0, 1))
    return max(0, max(map(Need(rule.feature).count_licensed, licenses)) - rule.seats)


def find_broken_rule(new: Reliance, others: Sequence[Reliance]) -> Rule | None:
    """Return a rule of the policy that forbids a grant, if there is one."""
    rules = filter(new.is_under, new.terms[-1].rules)
    return next((rule for rule in rules if _forbids(rule, new, [new, *others])), None)


def _forbids(rule: Rule, new: Reliance, held: list[Reliance]) -> bool:
    who = new.claim.client
    if rule.kind == "reserve":
        taken = sold.charge(each.claim for each in held if not rule.matches(each.claim.client))
        return not rule.matches(who) and taken > _count_unreserved(rule, new.terms)
    if rule.kind != "limit" or not rule.matches(who):
        return rule.kind == "deny" and rule.matches(who)
    # The parent does not know who took seats at a site before the rule.
    held = [each for each in held if each.is_under(rule) and rule.matches(each.claim.client)]
    if rule.each:
        held = [e for e in held if (e.office, e.claim.client.user) == (new.office, who.user)]
    return sold.charge(each.claim for each in held) > (rule.each or rule.together)
