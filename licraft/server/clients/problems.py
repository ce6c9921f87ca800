"""Builds the problem documents that deny seats of one feature."""

from __future__ import annotations

from typing import Any

from licraft.core.outcomes import Code
from licraft.wire import Problem


def feature_problem(status: int, code: Code, feature: str, summary: str, **fields: Any) -> Problem:
    """A denial whose `detail` names the feature, and whose `summary` does not."""
    return Problem(status, code, f"{feature}: {summary}", summary=summary, **fields)
