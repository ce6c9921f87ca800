"""Field types and size limits that several HTTP bodies share."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

MAX_BODY_BYTES = 256 * 1024
MAX_LICENSE_BYTES = 3 * 1024 * 1024
MAX_POLICY_CHARS = 2 * 1024 * 1024
MAX_COUNT = 1_000_000
MAX_WAIT_S = 3600.0
MAX_REQUIRED_OPTIONS = 8
SLICE_S = 40.0
"""Clients split a longer wait into requests of this length. Servers preserve the queue position."""
MAX_TOKENS = 1000
MAX_ALTERNATIVES = 15
MAX_FEATURES = 100
"""The maximum number of features in one checkout request."""

Name = Annotated[str, Meta(min_length=1, max_length=128)]
ShortText = Annotated[str, Meta(max_length=128)]
RequestId = Annotated[str, Meta(min_length=1, max_length=64, pattern="^[A-Za-z0-9._:-]+$(?!\n)")]
Waited = Annotated[float, Meta(ge=0, le=1e9)]
Token = Annotated[str, Meta(min_length=1, max_length=2048)]
RequiredOptions = Annotated[
    list[Annotated[str, Meta(max_length=321, pattern="^[^=]+=")]],
    Meta(max_length=MAX_REQUIRED_OPTIONS),
]
"""The options that a checkout's license code must have, each as `NAME=VALUE`."""
