"""The rules of the policy that concern a feature, and how many seats they keep or count."""

from __future__ import annotations

from msgspec import Struct


class RuleView(Struct, omit_defaults=True):
    """A rule in one line, as `text`; it is for the `people`, as the policy names them.

    A limit for all together and a reservation have a number of seats in use, `held`. Of the seats
    that a reservation keeps, `idle` are not in use, and nobody else gets them.
    """

    line: int
    text: str
    people: str
    held: int | None = None
    idle: int = 0


class RuleList(Struct):
    """`GET /v1/features/F/rules`: the first 100 rules that concern a feature, in their order."""

    number: int
    rules: list[RuleView]
    total: int
