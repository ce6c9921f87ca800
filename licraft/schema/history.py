"""HTTP bodies for the recent usage of each feature, as time series with a fixed interval."""

from __future__ import annotations

from msgspec import Struct


class FeatureHistory(Struct):
    """The usage time series of one feature, with one value per interval, newest last."""

    in_use: list[int]
    """The most seats in use in each step, also offline and at sites, sampled once a minute."""
    in_service: list[int]
    """The most seats in service in each step, sampled once a minute; 0 if uncounted."""
    waiting: list[int]
    """The most seats that requests competed for in each step, sampled once a minute."""
    denied: list[int]
    """The number of requests denied during each step."""


class History(Struct):
    """Response of `GET /v1/history`: the whole pool's usage in the hours up to `end`.

    The responding server has data only since `begin`, when it started. The last interval may be
    incomplete.
    """

    end: str
    """The time of the response, as 2026-11-21T12:00:00Z."""
    step_s: int
    """The length of one step, in seconds."""
    features: dict[str, FeatureHistory]
    """The time series of each feature."""
    begin: str = ""
    """The time from which the server has data."""
