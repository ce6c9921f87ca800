"""Every exception that licraft raises, as one tree.

The exit statuses are those of the `licraft` commands. Inside a server, a denial such as "no seats"
is a value and no exception: only the client module raises `Denied`.

    LicraftError
    |-- SettingsError          the configuration is not usable (exit status 2)
    |-- TextError              a file that a person gave is no readable text (exit status 2)
    |-- LicenseError           a license code or file is not usable (exit status 4)
    |-- DataError              a file of the data directory is damaged or not readable
    |   `-- DiskError          ... because the disk refused or failed (exit status 70)
    |-- InvariantBroken        the state contradicts itself: the process must stop (70)
    |-- ProposalError          a command was handed to the engine ...
    |   |-- NotExecuted        ... and will certainly never take effect: safe to repeat
    |   |   |-- Overloaded     ... because too many commands wait already
    |   |   `-- TooLarge       ... because it has more bytes than an entry may have
    |   `-- OutcomeUnknown     ... and may or may not: repeat only with the same serial
    |-- PeerUnreachable        another server of the pool did not answer
    `-- ClientError            raised by `licraft.client`
        |-- Denied             the pool answered, and said no (exit status 1)
        |   |-- NoSeatsAvailable
        |   |-- UnknownFeature
        |   |-- NotLicensed
        |   `-- LimitReached
        |-- NotProved          no server proved that its pool is licensed by the vendor
        |-- NotAuthorized      the token is missing or wrong (exit status 5)
        |-- InvalidRequest     the request was malformed (exit status 2)
        |-- PoolUnavailable    no server could answer (exit status 3)
        `-- SeatLost           the seat may not be used any more
"""

from __future__ import annotations


class LicraftError(Exception):
    """Base of all exceptions of licraft."""

    cause: str = ""
    """A stable name that narrows the error's `code`, such as `no_license`; often empty."""


class SettingsError(LicraftError):
    """The configuration is not usable; `problems` has one line for each fault."""

    def __init__(self, source: str, problems: list[str]) -> None:
        self.source = source
        self.problems = problems
        super().__init__("\n".join(f"{source}: {problem}" for problem in problems))


class TextError(LicraftError):
    """A text that a person gave cannot be read; the message is `name: line N: detail`."""

    def __init__(self, detail: str, name: str = "", line: int | None = None) -> None:
        self.name = name
        self.detail = f"line {line}: {detail}" if line else detail
        super().__init__(f"{name}: {self.detail}" if name else self.detail)

    @property
    def missing(self) -> bool:
        """Whether there is no file of this name."""
        return isinstance(self.__cause__, FileNotFoundError)


class LicenseError(LicraftError):
    """A license code or license file cannot be used; `code` is the HTTP API's code for it."""

    def __init__(self, detail: str, code: str = "invalid_license", cause: str = "") -> None:
        self.code = code
        self.cause = cause
        super().__init__(detail)


class DataError(LicraftError):
    """A file of the data directory is damaged, locked or not readable."""


class DiskError(DataError):
    """The disk is full or failed; start the server again when that is mended."""


class InvariantBroken(LicraftError):
    """The replicated state contradicts itself; the process must stop before it answers."""


class ProposalError(LicraftError):
    """A command was proposed to the pool, and is not known to have taken effect."""


class NotExecuted(ProposalError):
    """The command will certainly never take effect; it is safe to propose it again."""


class Overloaded(NotExecuted):
    """The command was not proposed, because too many wait already; propose fewer."""


class TooLarge(NotExecuted):
    """The command has more bytes than an entry of the log may have; it never fits."""


class OutcomeUnknown(ProposalError):
    """The command may have taken effect; propose it again only with the same serial."""


class PeerUnreachable(LicraftError):
    """Another server of the pool did not answer in time."""


class ClientError(LicraftError):
    """Base of the errors of `licraft.client`; `code` is the HTTP API's code, or empty."""

    server: str | None = None
    """The URL of the server that said so; None if it was none, or several."""
    field: str | None = None
    """The field of the request that the server objected to, if it named one."""

    def __init__(self, detail: str, code: str = "", cause: str = "") -> None:
        self.code = code
        self.cause = cause
        super().__init__(detail)


class Denied(ClientError):
    """The pool has refused the request; the numbers are those of its answer, or None."""

    feature: str | None = None
    """The feature that a checkout was for; None if it was for several."""
    count: int | None = None
    """How many seats were asked for."""
    in_use: int | None = None
    deployed: int | None = None
    """How many seats are in service in the whole pool."""
    waiting: int | None = None
    """How many requests wait for seats of the feature."""
    opens: str | None = None
    """When the feature opens, if it is closed at some hours only: `2026-12-24T06:00:00Z`."""


class NoSeatsAvailable(Denied):
    """Every seat of the feature is in use."""


class UnknownFeature(Denied):
    """The pool has no license for a feature of this name."""


class NotLicensed(Denied):
    """The feature's license is expired, not yet valid, not trusted or for another version."""


class LimitReached(Denied):
    """A limit or an exclusion of the pool's policy forbids the request."""


class NotProved(ClientError):
    """No server that granted a seat proved that its pool is licensed; the seats were given back."""


class NotAuthorized(ClientError):
    """The access token is missing or wrong."""


class InvalidRequest(ClientError):
    """The request was malformed; the message names the field."""


class PoolUnavailable(ClientError):
    """No server of the pool could answer."""


class SeatLost(ClientError):
    """The seat was lost or checked in, and may not be used any more."""
