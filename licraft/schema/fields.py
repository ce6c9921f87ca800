"""Field types and size limits that several HTTP bodies share."""

from __future__ import annotations

import re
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
MAX_ABANDONED = 32
MAX_ALTERNATIVES = 15
MAX_FEATURES = 100
"""The maximum number of features in one checkout request."""

Name = Annotated[str, Meta(min_length=1, max_length=128)]
ShortText = Annotated[str, Meta(max_length=128)]
RequestId = Annotated[str, Meta(min_length=1, max_length=64, pattern="^[A-Za-z0-9._:-]+$(?!\n)")]
JOB_NAME_PATTERN = r"^[A-Za-z0-9._:+\[\]-]+$(?!\n)"
MAX_JOB_NAME = 64
JobName = Annotated[str, Meta(min_length=1, max_length=MAX_JOB_NAME, pattern=JOB_NAME_PATTERN)]
"""The name of a booking. It may be a scheduler's job ID, such as `4711[3].pbs01` or `4711+0`."""
Waited = Annotated[float, Meta(ge=0, le=1e9)]
MAX_TOKEN_CHARS = 2048
Token = Annotated[str, Meta(min_length=1, max_length=MAX_TOKEN_CHARS)]
RequiredOptions = Annotated[
    list[Annotated[str, Meta(max_length=321, pattern="^[^=]+=")]],
    Meta(max_length=MAX_REQUIRED_OPTIONS),
]
"""The options that a checkout's license code must have, each as `NAME=VALUE`."""


def describe_invalid_field(error: Exception) -> str:
    """Return msgspec's error message, with a list of characters in place of a simple pattern."""

    def list_characters(match: re.Match[str]) -> str:
        return "only the characters " + " ".join(re.findall(r"\w-\w|[^\\]", match[1]))

    return re.sub(r"`str` matching regex '\^\[([^^]+)\]\+\$[^']*'", list_characters, str(error))
