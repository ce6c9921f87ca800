"""HTTP bodies for the recent usage of each feature, as time series with a fixed interval."""

from __future__ import annotations

from msgspec import Struct


class FeatureHistory(Struct):
    """The usage time series of one feature, with one value per interval, newest last.

    `in_use`, `in_service` and `waiting` are the peak numbers of seats during each interval.
    `denied` is the number of requests denied during each interval. `in_service` is 0 while the
    feature is uncounted.
    """

    in_use: list[int]
    in_service: list[int]
    waiting: list[int]
    denied: list[int]


class History(Struct):
    """Response of `GET /v1/history`: the whole pool's usage in the hours up to `end`.

    The responding server has data only since `begin`, when it started. The last interval may be
    incomplete.
    """

    end: str  # 2026-11-21T12:00:00Z
    step_s: int
    features: dict[str, FeatureHistory]
    begin: str = ""
