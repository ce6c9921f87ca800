"""Commands that change the license file, and the clock by which it expires."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.licenses.license import LicenseFile
from licraft.core.log.commands.base import Command
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class InstallLicense(Command):
    """Install a license file whose signatures the proposing server has verified.

    If the new file was made by editing the pool's current file, `base` is the current file's
    sequence number. The command then has no effect if a different file has been installed in the
    meantime.
    """

    license: LicenseFile
    base: int | None = None
    rollback_to: int | None = field(default=None, metadata=added_in_version(9))
    """For the audit log: the earlier file whose codes are installed again."""


@dataclass(frozen=True, slots=True)
class ReportLicenseConflict(Command):
    """Report that a server's license file and the pool's differ but have the same number.

    The number is the file's sequence number. An empty `sha256` clears the report.
    """

    STORED_AS: ClassVar[str] = "LicenseConflict"

    server: str
    sequence: int
    sha256: str


@dataclass(frozen=True, slots=True)
class SetClock(Command):
    """Undo a wrong forward jump of the pool clock by setting it back toward `time_s`.

    The clock goes back by no more than the sum of its recent forward jumps.
    """

    SINCE: ClassVar[int] = 2

    time_s: int
