"""The price codes and the policy of a simulated pool that sells tokens."""

import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace

from support.tokens.token_model import Code, Use

from licraft.testing import PriceCode


def as_price_codes(codes: Iterable[Code]) -> list[PriceCode]:
    """Convert the model's price codes to those that a test pool signs."""
    return [PriceCode(**asdict(code)) for code in codes]


def raised(code: Code) -> Code:
    """Return a code at the higher of its two prices. The plan has the lower one."""
    if isinstance(code.price, int):
        return replace(code, price=code.price + 1)
    steps = (step.split(":") for step in code.price.split(","))
    return replace(code, price=",".join(f"{most}:{int(units) + 1}" for most, units in steps))


def vary_prices(codes: Sequence[Code], rng: random.Random) -> list[PriceCode]:
    """Return the price codes of a new license, which may raise a price or drop a code."""
    kept = [code for code in codes if rng.random() < 0.95]
    return as_price_codes(raised(code) if rng.random() < 0.2 else code for code in kept)


def unleveled(use: Use) -> Use:
    """Return a use at its full price, as an offline checkout or a booking pays it."""
    return replace(use, code=replace(use.code, level="", add_up=False))


def write_policy(limits: Mapping[str, int]) -> str:
    """Return a policy that allows each user these numbers of seats."""
    rule = "- {{limit: {}, for: everyone, except: judge, each: {}}}\n"
    return "number: 1\nrules:\n" + "".join(rule.format(*limit) for limit in limits.items())
