"""HTTP bodies that report the result of reloading a server's configuration files."""

from __future__ import annotations

from msgspec import Struct

OK = "ok"
FAILED = "failed"
SKIPPED = "skipped"


class ReloadStep(Struct, frozen=True):
    """The result of one step of a reload. A failed step does not prevent the other steps."""

    name: str
    """The setting that names the file, or the word configuration."""
    status: str
    """One of ok, failed or skipped."""
    detail: str = ""
    """Why the step failed or was skipped, or a remark; may be empty."""

    def __str__(self) -> str:
        return f"{self.name}: {self.status}" + (f": {self.detail}" if self.detail else "")


class ReloadReport(Struct):
    """Response of `POST /v1/servers/NAME/reload?report=true`."""

    server: str
    """The server that reloaded its files."""
    steps: list[ReloadStep]
    """The result of each step."""


def failed_steps(steps: list[ReloadStep]) -> list[ReloadStep]:
    """Return the reload steps that failed."""
    return [step for step in steps if step.status == FAILED]
