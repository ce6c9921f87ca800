"""The features that have changed since a reader last asked."""

from __future__ import annotations

from msgspec import Struct

from licraft.wire import FeatureView


class FeatureChanges(Struct):
    """`GET /v1/feature-changes`: the features that are new, changed or `gone`.

    If the answer is `whole`, it has all features, and replaces the reader's list. The reader sends
    `cursor` with its next request.
    """

    cursor: str
    whole: bool
    features: list[FeatureView]
    gone: list[str]
    index: int
