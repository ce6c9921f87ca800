"""The chart's values that a running pod rereads, so that changing them restarts nothing."""

from datetime import datetime
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from licraft.config.settings import MAX_SERVERS
from licraft.errors import SettingsError
from licraft.util.text_input import read_text

BOOTSTRAP_WINDOW_S = 15 * 60


class Bootstrap(Struct, frozen=True, rename="camel"):
    """The permission to create a pool. It expires, so reused or rolled back values are harmless."""

    allowed_at: Annotated[datetime, Meta(tz=True)] | None = None
    """The time of `helm install`, or of an administrator's later decision."""
    delay: bool = True
    """Whether the pods first wait until the seats of an earlier pool would have expired."""

    def is_allowed(self, now: datetime, delay_s: float) -> bool:
        """Whether the permission is valid. The `delay_s` that a pod must wait extends it."""
        if self.allowed_at is None:
            return False
        age_s = (now - self.allowed_at).total_seconds()
        # The clock of the machine that runs Helm may be ahead.
        return -BOOTSTRAP_WINDOW_S <= age_s <= BOOTSTRAP_WINDOW_S + delay_s


class DesiredPool(Struct, frozen=True):
    """The contents of `desired.json` in the chart's ConfigMap."""

    replicas: Annotated[int, Meta(ge=1, le=MAX_SERVERS)]
    bootstrap: Bootstrap
    https: bool = False
    """For the hook, which must reach the installed pods even if an upgrade changes this value."""


def read_desired_pool(path: Path) -> DesiredPool:
    """Read `desired.json`, or raise SettingsError."""
    try:
        return msgspec.json.decode(read_text(path), type=DesiredPool)
    except msgspec.DecodeError as error:
        raise SettingsError(str(path), [str(error)]) from None
