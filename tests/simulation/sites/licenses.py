"""The simulated company's licenses and policies, in the vocabulary of `tests/consistency`."""

import random
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from math import inf
from typing import Any

from consistency import sold, wire
from consistency.vocabulary import RESELLER, VENDOR, Client, Code, Rule, replace
from support.tokens import token_model

FEATURES = ("cad", "solver")
QUEUED = "batch"
"""A feature without floors or caps, for which all pools wait (see `fairness`)."""
PRICES = (
    token_model.Code("mesh", None, "solver", 2),
    token_model.Code("view", None, "solver", 1, "user"),
    token_model.Code("flow", 2, "solver", 1),
)
URGENT_USER = "u0"
_FAR_DAY = 10_000
"""No wall clock is wrong by so much that a code with this last day expires."""


@dataclass(frozen=True)
class Need:
    """What a client requires of a feature's seats. `prover` is the signer whose key it has."""

    feature: str
    version: int = 0
    edition: str = ""
    prover: str = ""

    def request_fields(self) -> dict[str, Any]:
        """Return the fields with which a request asks for the version and the edition."""
        fields = {"version": str(self.version)} if self.version else {}
        return fields | ({"options": [f"edition={self.edition}"]} if self.edition else {})

    @property
    def nonce(self) -> str | None:
        """The nonce that asks for a proof."""
        return f"3.n.{wire.signing_key(self.prover).public.fingerprint}" if self.prover else None

    def count_licensed(self, codes: Iterable[Code]) -> int:
        """Return how many seats of these codes would do."""
        claim = sold.Claim(self.feature, 1, Client("", ""), self.version, self.edition, self.prover)
        return sold.count_seats(sold.usable_codes(codes, claim))


def list_needs(traits: Collection[str]) -> list[Need]:
    """Return what clients may require, other than any seat of a feature."""
    needs = [Need("cad", version=2), Need("solver", edition="gpu")] * ("classes" in traits)
    if "proofs" in traits or "signers" in traits:
        needs += [replace(need, prover=VENDOR) for need in (*needs, *map(Need, FEATURES))]
    return needs + [Need("cad", prover=RESELLER)] * ("signers" in traits)


class Vendor:
    """Issues a series of licenses. With the trait `expiry`, their codes end with day 0."""

    def __init__(self, rng: random.Random, traits: Collection[str], scale: int):
        self._random, self._traits, self._scale = rng, traits, scale
        self._sequence = 0
        self.signed: dict[str, Code] = {}
        """All codes that were ever issued, by their text."""
        self._texts: dict[Code, str] = {}
        codes = [Code("", "cad", rng.randint(4, 9), version=1)]
        codes += [Code("", "solver", rng.randint(3, 5))]
        if "classes" in traits:
            codes += [Code("", "cad", rng.randint(2, 3), version=2)]
            codes += [Code("", "solver", 2, edition="gpu")]
        if "signers" in traits:
            codes += [Code("", "cad", rng.randint(2, 6), RESELLER, version=1)]
        is_bound = "proofs" in traits or "signers" in traits
        self._codes = [
            replace(code, count=code.count * scale, expires=_FAR_DAY, is_bound=is_bound)
            for code in codes
        ]
        self._fixed = [replace(_convert_price(p), is_bound=is_bound) for p in PRICES]
        self._fixed *= "products" in traits
        if "queue" in traits:
            self._fixed += [Code("", QUEUED, 2, version=1)]
            self._fixed += [Code("", QUEUED, 1, version=2)] * ("classes" in traits)
        self._lasting = self._codes
        if "expiry" in traits:
            self._codes = [each for code in self._codes for each in self._end_today(code)]

    def _end_today(self, code: Code) -> list[Code]:
        """Return a code that expires, and usually its renewal, which may have another count."""
        count = self._random.choice((0, code.count, code.count, self._choose_count()))
        return [replace(code, expires=0), *[replace(code, starts=1, count=count)] * bool(count)]

    def _choose_count(self) -> int:
        return self._random.randint(1, 7 * self._scale)

    def change_terms(self) -> str:
        """Change what the next license has, and return the kind of change."""
        rng, kinds = self._random, ["smaller", "smaller", "larger", "renewed"]
        kinds += ["resized and renewed"] * 2 * bool(self._traits)
        kinds += ["reseller's"] * 2 * ("signers" in self._traits)
        kind, codes = rng.choice(kinds), list(self._codes)
        code = codes[at := rng.randrange(len(codes))]
        if kind == "reseller's":
            codes = self._change_resold_code()
        elif kind.endswith("renewed"):
            codes = [self._renew(each, is_resized=kind != "renewed") for each in codes]
        elif kind == "smaller" and code.count > 1:
            codes[at] = replace(code, count=rng.randint((code.count + 2) // 3, code.count - 1))
        else:
            kind, codes[at] = "larger", replace(code, count=code.count + rng.randint(1, 4))
        self._codes = codes
        return f"{kind} license"

    def _renew(self, code: Code, *, is_resized: bool) -> Code:
        count = self._choose_count() if is_resized else code.count
        return replace(code, count=count, expires=code.expires and code.expires + 365)

    def _change_resold_code(self) -> list[Code]:
        """Remove the second signer's codes, and usually add one with other terms."""
        rng, own = self._random, [code for code in self._codes if code.signer == VENDOR]
        terms = {"version": rng.choice((1, 2)), "expires": rng.choice((own[0].expires, inf))}
        new = Code("", "cad", self._choose_count(), RESELLER, is_bound=rng.random() < 0.7, **terms)
        return own + [new] * (rng.random() < 0.7)

    def renew_expired(self):
        """Go back to the first license's seats, without an expiry."""
        self._codes = self._lasting

    def issue(self, pool_key: str) -> str:
        """Return the text of the next license file."""
        self._sequence += 1
        codes = [*self._codes, *self._fixed]
        for code in codes:
            if code not in self._texts:
                named = replace(code, id=f"code{len(self._texts)}")
                self._texts[code] = wire.sign_code(named, pool_key)
                self.signed[self._texts[code]] = named
        return wire.write_license(self._sequence, [self._texts[code] for code in codes])


def _convert_price(code: token_model.Code) -> Code:
    terms = {"paid_with": code.paid_with, "price": code.price}
    return Code("", code.feature, code.count or inf, level=tuple(code.level.split()), **terms)


class PolicyAuthor:
    """Writes a series of policies, all of which give one user priority in the queue."""

    def __init__(self, rng: random.Random):
        self._random = rng
        self.written: list[tuple[Rule, ...]] = [()]
        """The rules by policy number."""

    def write(self, *, has_limits: bool = True) -> str:
        """Return the text of the next policy."""
        rng = self._random
        limits = (
            Rule("reserve", "cad", ("u1",), seats=rng.randint(2, 6)),
            Rule("deny", "cad", ("u2",)),
            Rule("limit", "cad", each=rng.randint(2, 3)),
            Rule("limit", "solver", ("u2", "u3"), together=rng.randint(1, 3)),
        )
        chosen = (rule for rule in limits if has_limits and rng.random() < 0.5)
        self.written.append((Rule("priority", QUEUED, (URGENT_USER,), place=1), *chosen))
        return wire.write_policy(len(self.written) - 1, self.written[-1])
