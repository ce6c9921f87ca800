"""The bodies of `GET /v1/usage/report`: a usage report in short, as one sheet shows it."""

from __future__ import annotations

from msgspec import Struct


class FeatureNeed(Struct):
    """The seats of one feature that were paid for, wanted and enough."""

    feature: str
    licensed: int | None
    peak: int
    wanted: int
    enough: int
    requests: int
    denied: int
    buy: int | None
    idle: int | None
    advice: str
    licensed_steps: list[int | None]
    wanted_steps: list[int]
    enough_steps: list[int]
    growth: int = 0


class DeniedAsker(Struct):
    """The denials of one feature to one user at one machine, for one reason."""

    feature: str
    user: str
    host: str
    reason: str
    times: int
    first: str
    last: str
    text: str
    help: str


class DeniedDays(Struct):
    """The denials of some days."""

    first: str
    last: str
    total: int
    askers: list[DeniedAsker]
    csv: str


class UseSheet(Struct):
    """A usage report in short: the seats to buy, the idle ones, and the denials."""

    server: str
    time: str
    zone: str
    first: str
    last: str
    notes: list[str]
    steps: list[str] = []
    features: list[FeatureNeed] = []
    csv: str = ""
    denials: DeniedDays | None = None


class Counting(Struct):
    """The report is being counted: ask again."""

    done: float
    behind: int
