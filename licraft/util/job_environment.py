"""The booking of the batch job that this process belongs to, read from environment variables."""

from __future__ import annotations

import os

_MAX_LENGTH = 64
_VALID_CHARACTERS = "abcdefghijklmnopqrstuvwxyz0123456789._-"


def find_booking_name() -> str:
    """Return the name of the booking that checkouts should use, or "".

    Slurm's task prolog sets LICRAFT_BOOKING for tasks, but the command that `salloc` starts is not
    a task. A checkout that names a booking that does not exist is an ordinary checkout.
    """
    if name := os.environ.get("LICRAFT_BOOKING"):
        return name
    cluster = os.environ.get("SLURM_CLUSTER_NAME")
    job = os.environ.get("SLURM_JOB_ID")
    if not cluster or not job or os.environ.get("SLURM_TASK_PID"):
        return ""
    name = f"{cluster}.{job}"
    return name if len(name) <= _MAX_LENGTH and not name.strip(_VALID_CHARACTERS) else ""
