"""The hierarchy of all exceptions that licraft raises.

The exit statuses below are those of the `licraft` command. Inside a server, a denial such as "no
seats" is a return value, not an exception; only the client library raises `Denied`.

    LicraftError
    |-- SettingsError          the configuration is invalid (exit status 2)
    |-- TextError              a user-supplied file is not readable text (exit status 2)
    |-- LicenseError           a license code or license file is invalid (exit status 4)
    |-- DataError              a file in the data directory is corrupt or unreadable
    |   `-- DiskError          ... because the disk is full or failed (exit status 70)
    |-- InvariantBroken        the state is inconsistent: the process must stop (70)
    |-- ProposalError          a command was proposed to the Raft engine ...
    |   |-- NotExecuted        ... and will never take effect: safe to retry
    |   |   |-- Overloaded     ... because too many commands are pending
    |   |   `-- TooLarge       ... because it exceeds the size limit of a log entry
    |   `-- OutcomeUnknown     ... and may take effect: retry only with the same serial
    |-- PeerUnreachable        another server in the pool did not respond
    `-- ClientError            raised by `licraft.client`
        |-- Denied             the pool denied the request (exit status 1)
        |   |-- NoSeatsAvailable
        |   |-- UnknownFeature
        |   |-- NotLicensed
        |   `-- LimitReached
        |-- NotProved          no server proved that its pool is licensed by the vendor
        |-- NotAuthorized      the access token is missing or wrong (exit status 5)
        |-- InvalidRequest     the request was malformed (exit status 2)
        |-- PoolUnavailable    no server could handle the request (exit status 3)
        `-- SeatLost           the seat may no longer be used
"""

from __future__ import annotations


class LicraftError(Exception):
    """Base class of all licraft exceptions."""

    cause: str = ""
    """A stable identifier that refines the error's `code`, such as `no_license`. Often empty."""


class SettingsError(LicraftError):
    """The configuration is invalid. `problems` has one line for each validation error."""

    def __init__(self, source: str, problems: list[str]) -> None:
        self.source = source
        self.problems = problems
        super().__init__("\n".join(f"{source}: {problem}" for problem in problems))


class TextError(LicraftError):
    """User-supplied text cannot be read. The message has the form `name: line N: detail`."""

    def __init__(self, detail: str, name: str = "", line: int | None = None) -> None:
        self.name = name
        self.detail = f"line {line}: {detail}" if line else detail
        super().__init__(f"{name}: {self.detail}" if name else self.detail)

    @property
    def missing(self) -> bool:
        """Whether the error occurred because the file does not exist."""
        return isinstance(self.__cause__, FileNotFoundError)


class LicenseError(LicraftError):
    """A license code or license file cannot be used. `code` is the HTTP API's error code.

    The client raises it with the code `invalid_license` or `stale_sequence`.
    """

    def __init__(self, detail: str, code: str = "invalid_license", cause: str = "") -> None:
        self.code = code
        self.cause = cause
        super().__init__(detail)


class DataError(LicraftError):
    """A file in the data directory is corrupt, locked or unreadable."""


class DiskError(DataError):
    """The disk is full or has failed. Fix the disk problem, then restart the server."""


class InvariantBroken(LicraftError):
    """A server's replicated state is inconsistent, so the server process must stop.

    It must not send any more responses, because they could be wrong.
    """


class ProposalError(LicraftError):
    """A command was proposed to the Raft log, but is not known to have taken effect."""


class NotExecuted(ProposalError):
    """A command proposed to the Raft log will never take effect, so a retry is safe."""


class Overloaded(NotExecuted):
    """A command was not proposed to the Raft log because too many others are pending.

    The caller should reduce its rate of commands.
    """


class TooLarge(NotExecuted):
    """The command exceeds the size limit of a Raft log entry, so retrying cannot succeed."""


class OutcomeUnknown(ProposalError):
    """A command proposed to the Raft log may or may not have taken effect.

    Retry it only with the same serial number, by which the pool recognizes a duplicate.
    """


class PeerUnreachable(LicraftError):
    """Another server in the pool did not respond in time."""


class ClientError(LicraftError):
    """Base class of the `licraft.client` errors. `code` is the HTTP API's error code, or empty.

    The message is one line for people, and may be reworded between releases. Use `code` instead,
    which is stable. ClientError itself has the code `closed` after the client was closed,
    `own_thread` for a call from a finalizer, `other_loop` for a call from a second event loop, and
    `no_thread` if Python refuses to start the client's threads.
    """

    server: str | None = None
    """The URL of the server that returned the error, or None if no single server did."""
    field: str | None = None
    """The request field that the server rejected, if it named one."""

    def __init__(self, detail: str, code: str = "", cause: str = "") -> None:
        self.code = code
        self.cause = cause
        super().__init__(detail)


class Denied(ClientError):
    """The pool denied the request. Attributes that the response did not provide are None.

    Denied itself is raised for a code that has no subclass. For example, `not_found` means that no
    checkout has the given ID, and `exceeds_entitlement` that an administrator tried to distribute,
    add or retire too many seats.
    """

    feature: str | None = None
    """The requested feature (the first, with alternatives); None for a multi-feature checkout."""
    count: int | None = None
    """The number of seats that were requested."""
    in_use: int | None = None
    deployed: int | None = None
    """The number of seats in service, or only of those that the request could use."""
    waiting: int | None = None
    """The number of requests that are waiting for the feature at the responding server."""
    opens: str | None = None
    """When a feature with restricted hours is next available, such as `2026-12-24T06:00:00Z`."""
    use_parent: bool = False
    """Whether a site referred the request to its parent pool."""


class NoSeatsAvailable(Denied):
    """Too few seats of the feature are available.

    The code is `no_seats`. Pass `wait`, or ask the user to try again later.
    """


class UnknownFeature(Denied):
    """The pool has no license for a feature of this name.

    The code is `unknown_feature`.
    """


class NotLicensed(Denied):
    """The feature's license is expired, not yet valid, not trusted or for another version.

    The code is `not_licensed`. It is also raised if the license does not have the requested
    options, if no named user's place is free, or if a site has no lease. If a client without
    servers finds no usable node-locked or trial license, `cause` says why:

    * `no_license`: no file was found, or none with a name that ends in `.lic`.
    * `unreadable`: a file or directory is missing, too large, or cannot be read.
    * `damaged`: a code is incomplete or was changed. Ask for the file as an attachment.
    * `other_vendor`: the application's vendor did not sign the code.
    * `other_machine`: the code is for another machine, or most of this machine was replaced.
    * `other_feature`: the code is for another feature.
    * `other_terms`: the code does not cover the requested version, options or count.
    * `expired`, `not_started`: the code's last day has passed, or its first day has not come yet.
    * `canceled`: the code's cancellation is installed, or the application's `vendor_key` lists it.
    * `replaced`: another code for this machine replaces the code.
    * `pool_license`: the code is for a pool. Install it on a license server.
    * `unsupported`: the code has a restriction that only a newer application can check.
    * `trial_ended`: all days of the trial are used up.
    * `clock_set_back`: the machine's clock was set back.
    * `trial_not_saved`: the trial cannot start, because its record cannot be written anywhere.
    """


class LimitReached(Denied):
    """A limit, a reservation or an exclusion of the pool's policy forbids the request.

    The code is `limit_reached` or `excluded`. It is also raised at a built-in limit, such as 10,000
    checkouts per client.
    """


class NotProved(ClientError):
    """A server granted seats, but none proved that the vendor licensed its pool.

    The code is `not_proved`. The client has checked the seats in again.
    """


class NotAuthorized(ClientError):
    """The access token is missing or wrong.

    The code is `not_authorized`. It is also raised if the call requires the administrator token.
    """


class InvalidRequest(ClientError):
    """The request was malformed, or conflicts with the pool's state. The message says how.

    The code is `invalid_request`, `too_large` or empty.
    """


class PoolUnavailable(ClientError):
    """No server in the pool could handle the request.

    * `unreachable`: no server responds. Try again later.
    * `no_quorum`, `recovering`, `draining`, `overloaded`: servers respond, but none can grant seats
      right now. Retry in a few seconds, or pass `wait`.
    * `outcome_unknown`: a change may or may not have been applied.
    """


class SeatLost(ClientError):
    """The seat was lost or checked in, or is being reacquired, and may not be used.

    `Seat.ensure` raises it. The code is the seat's `lost_reason`, or `returned`.
    """
