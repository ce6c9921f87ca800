"""Requests and responses that show, preview and install the site's policy."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from licraft.schema.fields import MAX_POLICY_CHARS


class Doubt(Struct):
    """A warning about a policy line that looks like a mistake."""

    line: int
    """The line of the policy that looks like a mistake."""
    detail: str
    """A human-readable explanation."""


class RuleEffect(Struct):
    """A rule of a proposed policy, and the current seat holders that the rule would deny."""

    line: int
    """The line of the policy at which the rule begins."""
    rule: str
    """A one-line description of the rule."""
    refused: list[str]
    """The users or hosts whose checkouts the rule would deny or end. Offline seats, idle booked
    seats and checkouts at sites are not checked.
    """


class PolicyPreview(Struct, omit_defaults=True):
    """Response of `POST /v1/policy/preview`: the effect that a new policy would have."""

    number: int
    """The number of the policy."""
    doubts: list[Doubt]
    """Warnings about lines that are probably mistakes."""
    missing: list[str]
    """A description of the holders that could not be checked."""
    rules: list[RuleEffect]
    """All rules, in policy order."""
    sites: list[str] = []
    """Notes on the rules that work differently at the pool's sites; at most 20 are named."""
    difference: list[str] = []
    """How the text differs from the installed policy, as the first 200 lines of a unified diff."""


class RuleView(Struct, omit_defaults=True):
    """A policy rule, summarized in `text`."""

    line: int
    """The line of the policy at which the rule begins."""
    text: str
    """A one-line description of the rule."""
    people: str
    """Whom the rule applies to, as written in the policy."""
    held: int | None = None
    """The seats that count toward a reservation or a limit that people share; otherwise omitted."""
    idle: int = 0
    """The reserved seats that are not in use."""


class RuleList(Struct):
    """Response of `GET /v1/features/F/rules`: the policy rules for a feature."""

    number: int
    """The number of the policy; 0 if none is installed."""
    rules: list[RuleView]
    """The first 100 rules that apply to the feature, in policy order."""
    total: int
    """The number of rules that apply to the feature."""


class ReservationList(Struct):
    """Response of `GET /v1/reservations`."""

    features: dict[str, list[RuleView]]
    """The rules that have idle reserved seats, among the first 100 rules of each feature."""


class PolicyDocument(Struct):
    """`GET /v1/policy`: the installed feature access rules."""

    number: int
    """The number of the policy; 0 if none is installed."""
    text: str
    """The text of the policy."""


class PolicyRequest(Struct, forbid_unknown_fields=True):
    """`PUT /v1/policy`: install a policy."""

    text: Annotated[str, Meta(min_length=1, max_length=MAX_POLICY_CHARS)]
    """The text of the policy."""
    anyway: bool = False
    """Whether to install the policy despite warnings."""


class PolicyInstalled(Struct):
    """`PUT /v1/policy`: the number of the installed policy, and the log index of the commit."""

    number: int
    """The number of the installed policy."""
    index: int
    """The Raft log index of the change."""


class PolicyVersion(Struct):
    """One policy that the pool has had."""

    number: int
    """The number of the policy."""
    installed_at: str
    """When it was installed, as 2026-12-31T23:59:59Z; empty if that is not known."""
    installed_by: str
    """Who installed it; empty if that is not known."""


class PolicyHistory(Struct):
    """`GET /v1/policy/history`: the policies that can be read and restored."""

    policies: list[PolicyVersion]
    """The installed policy, and then the earlier ones, newest first."""


class PolicyRollbackRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/policy/rollback`: install the rules of an earlier policy again."""

    to: Annotated[int, Meta(ge=1)]
    """The number of the earlier policy."""
    anyway: bool = False
    """Whether to install the policy despite warnings."""
