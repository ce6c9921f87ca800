"""The effect that a policy would have on the present holders of seats."""

from __future__ import annotations

from msgspec import Struct


class Doubt(Struct):
    """A line of a policy that looks like a mistake."""

    line: int
    detail: str


class RuleEffect(Struct):
    """A rule, and the users or machines that have seats now and would get none by it."""

    line: int
    rule: str
    refused: list[str]


class PolicyPreview(Struct):
    """`POST /v1/policy/preview`: `missing` names holders that the pool could not tell."""

    number: int
    doubts: list[Doubt]
    missing: list[str]
    rules: list[RuleEffect]
