"""The results of a server's reload."""

from __future__ import annotations

from msgspec import Struct

OK, FAILED, SKIPPED = "ok", "failed", "skipped"


class ReloadStep(Struct, frozen=True):
    """One step of a reload. A failed step does not stop the others."""

    name: str
    status: str  # ok | failed | skipped
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.name}: {self.status}" + (f": {self.detail}" if self.detail else "")


class ReloadReport(Struct):
    """`POST /v1/servers/NAME/reload?report=true`; a server of an earlier release has no steps."""

    server: str
    steps: list[ReloadStep]


def failures(steps: list[ReloadStep]) -> list[ReloadStep]:
    """The steps that failed."""
    return [step for step in steps if step.status == FAILED]
