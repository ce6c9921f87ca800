"""The two files that decide whether a server may start with an empty data directory.

An empty directory looks the same before a pool's first start and when its disk is not mounted. A
*marker* outside the directory therefore records that the server has had data. A *permit* is an
administrator's decision to start without that data. A marker names the permit that it has used up,
so a server never needs to delete either file, and both can be in a read-only directory.
"""

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path

import msgspec

from licraft.config.settings import Settings
from licraft.errors import TextError
from licraft.provisioning.pool_files import replace_file
from licraft.util.text_input import read_text

DATA_MISSING_NOTE = "is waiting for its data"
"""Identifies the message of a server that a marker keeps from starting."""
MARKER_SUFFIX = ".formed"
PERMIT_NAME = "allow-empty"
PERMIT_LIFETIME = timedelta(days=1)


class FormedMarker(msgspec.Struct, frozen=True):
    """How a server was configured when it last ran with its pool's data."""

    generation: int = 1
    join: bool = True
    secret_digest: str = ""
    """Identifies the file `pool_secret`; empty if there was none."""
    permit: str = ""
    """The permit that existed at the time."""

    def encode(self) -> bytes:
        """Return the content of the marker file."""
        return msgspec.json.encode(self) + b"\n"

    def is_superseded_by(self, current: FormedMarker) -> bool:
        """Return whether the server has since been set up for a start without data.

        It has if it is a replacement, was told to join surviving servers, or has the files of
        another `licraft init`.
        """
        return (
            current.generation > self.generation
            or (current.join and not self.join)
            or len({self.secret_digest, current.secret_digest} - {""}) > 1
        )


def may_start_empty(stored: Sequence[FormedMarker], current: FormedMarker, now: datetime) -> bool:
    """Return whether a server with the `stored` markers may start without data."""
    is_used_up = any(marker.permit == current.permit for marker in stored)
    if is_permit_valid(current.permit, now) and not is_used_up:
        return True
    return all(marker.is_superseded_by(current) for marker in stored)


def build_marker(settings: Settings, config_dir: Path, pool_secret: Path | None) -> FormedMarker:
    """Return the marker for a server's current configuration."""
    secret = _read_optional_file(pool_secret) if pool_secret else ""
    digest = hashlib.sha256(f"licraft marker {secret}".encode()).hexdigest()[:16] if secret else ""
    permit = _read_optional_file(config_dir / PERMIT_NAME)
    return FormedMarker(settings.generation or 1, settings.join, digest, permit)


def format_marker_name(settings: Settings) -> str:
    """Return the name of a server's marker file."""
    return f"{settings.pool}.{settings.server}{MARKER_SUFFIX}"


def read_marker(path: Path) -> FormedMarker | None:
    """Read a marker if it exists. Even an unreadable one shows that the server has had data."""
    with suppress(OSError):
        if path.exists():
            with suppress(OSError, ValueError, msgspec.MsgspecError):
                return msgspec.json.decode(path.read_bytes(), type=FormedMarker)
            return FormedMarker()
    return None


def write_permit(config_dir: Path, now: datetime) -> None:
    """Let each server that is configured in a directory start empty once. Raises SettingsError."""
    path = config_dir / PERMIT_NAME
    replace_file(path, f"{now.isoformat()}\n")
    with suppress(OSError):
        path.chmod(0o644)  # The server's user must be able to read it, whatever root's umask is.


def is_permit_valid(permit: str, now: datetime) -> bool:
    """Return whether a permit is recent. A forgotten one must not apply to a later accident."""
    with suppress(ValueError, TypeError):
        return abs(now - datetime.fromisoformat(permit)) < PERMIT_LIFETIME
    return False


def _read_optional_file(path: Path) -> str:
    with suppress(TextError):
        return read_text(path).strip()
    return ""
