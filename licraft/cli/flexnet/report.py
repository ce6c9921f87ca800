"""The data model and text format of `lmstat` and `lmutil` reports, without any I/O.

Other tools parse this text, so every space matters. Names are printed verbatim, so callers must
first sanitize them with the `formatting` module.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import date, datetime

from licraft.cli.flexnet import formatting
from licraft.util.plurals import format_count

REFUSED = 'Cannot connect to license server system. (-15,570:111 "Connection refused")'
NO_DATA = "Cannot read data from license server system. (-16,287)"
_UNCOUNTED_LICENSE = "uncounted nodelocked license locked to NOTHING (hostid=ANY)"
"""FlexNet has only node-locked uncounted licenses, so parsers know no other wording."""


@dataclass(frozen=True, slots=True)
class FlexnetServer:
    """A license server in a report. `error` is FlexNet's message for a server that is down."""

    name: str
    port: int
    master: bool = False
    error: str = ""

    def __str__(self) -> str:
        return f"{self.name}/{self.port}"


@dataclass(frozen=True, slots=True)
class FlexnetHolder:
    """One checkout, as an `lmstat` report lists it among the users of a feature.

    For an offline checkout, `linger` is the pair (seconds left, total seconds).
    """

    user: str
    host: str
    server: FlexnetServer
    handle: int
    start: datetime
    count: int = 1
    display: str = ""
    linger: tuple[int, int] | None = None

    def format_line(self, version: str) -> str:
        """Format the checkout as one line of `lmstat` output."""
        seats = f", {_format_license_count(self.count)}" if self.count > 1 else ""
        linger = f"  (linger: {self.linger[0]} / {self.linger[1]})" if self.linger else ""
        return (
            f"    {self.user} {self.host} {self.display or self.host} (v{version}) ({self.server} "
            f"{self.handle}), start {formatting.format_start_time(self.start)}{seats}{linger}"
        )


@dataclass(frozen=True, slots=True)
class FlexnetReservation:
    """Seats that `lmstat` shows on a RESERVATION line.

    These are idle seats that only particular users or booked jobs may use. Seats in use are also
    shown this way if their holders cannot be listed.
    """

    count: int
    kind: str
    name: str
    server: FlexnetServer

    def format_line(self, version: str) -> str:
        """Format the reservation as one line of `lmstat` output."""
        word = "RESERVATION" if self.count == 1 else "RESERVATIONs"
        return f"        {self.count} {word} for {self.kind} {self.name} ({self.server})"


@dataclass(frozen=True, slots=True)
class FlexnetQueuedRequest:
    """A request that is waiting for seats. Its seats do not count as in use."""

    user: str
    host: str
    server: FlexnetServer
    handle: int
    wanted: int = 1
    display: str = ""
    count: int = field(default=0, init=False)

    def format_line(self, version: str) -> str:
        """Format the request as one line of `lmstat` output."""
        return (
            f"    {self.user} {self.host} {self.display or self.host} (v{version}) ({self.server} "
            f"{self.handle}) queued for {_format_license_count(self.wanted)}"
        )


@dataclass(frozen=True, slots=True)
class FeatureSection:
    """The section of an `lmstat` report that lists one feature and its users."""

    name: str
    version: str
    vendor: str
    expires: date | None
    issued: int | None
    """The licensed seats, or None if the feature is uncounted."""
    uses: list[FlexnetHolder | FlexnetReservation | FlexnetQueuedRequest] = field(
        default_factory=list
    )

    @property
    def in_use(self) -> int:
        """The number of seats that are held or reserved."""
        return sum(use.count for use in self.uses)

    def format_lines(self) -> Iterator[str]:
        """Yield the lines of the feature's section."""
        if self.issued is None:
            yield f"Users of {self.name}:  (Uncounted, node-locked)"
        else:
            yield (
                f"Users of {self.name}:  (Total of {_format_license_count(self.issued)} issued;"
                f"  Total of {_format_license_count(self.in_use)} in use)"
            )
        yield ""
        if self.uses:
            yield (
                f'  "{self.name}" v{self.version}, vendor: {self.vendor},'
                f" expiry: {formatting.format_license_date(self.expires)}"
            )
            yield f"  {_UNCOUNTED_LICENSE if self.issued is None else 'floating license'}"
            yield ""
            yield from (use.format_line(self.version) for use in self.uses)
            yield ""


@dataclass(frozen=True, slots=True)
class UnknownFeatureSection:
    """The section of an `lmstat` report for a requested feature that is not in any license."""

    name: str

    def format_lines(self) -> Iterator[str]:
        """Yield FlexNet's "No such feature exists" error."""
        error = f"Cannot get users of {self.name}: No such feature exists. (-5,222)"
        yield f"Users of {self.name}: {error}"
        yield ""


@dataclass(frozen=True, slots=True)
class LicenseServerSystem:
    """A pool's servers and vendors, which FlexNet calls a license server system."""

    servers: list[FlexnetServer]
    release: str
    license_file: str
    vendors: list[str]

    @property
    def master(self) -> FlexnetServer:
        """The server shown as FlexNet's master: the leader, or else the first server."""
        return next((server for server in self.servers if server.master), self.servers[0])

    def format_server_lines(self) -> Iterator[str]:
        """Yield the "License server status" section."""
        listed = ",".join(f"{server.port}@{server.name}" for server in self.servers)
        yield f"License server status: {listed}"
        yield f"    License file(s) on {self.master.name}: {self.license_file}:"
        yield ""
        for server in self.servers:
            state = f"license server UP {'(MASTER) ' if server.master else ''}v{self.release}"
            yield f"{server.name:>10}: {server.error or state}"
        yield ""

    def format_vendor_lines(self) -> Iterator[str]:
        """Yield the "Vendor daemon status" section."""
        yield f"Vendor daemon status (on {self.master.name}):"
        yield ""
        for vendor in self.vendors:
            yield f" {vendor:>9}: UP v{self.release}"


@dataclass(frozen=True, slots=True)
class LicenseLine:
    """One license of the license file, as `lmstat -i` and `lmcksum` list it."""

    feature: str
    version: str
    count: int | None
    """None if the license is uncounted."""
    vendor: str
    expires: date | None

    @property
    def _count_text(self) -> str:
        return "uncounted" if self.count is None else str(self.count)

    def format_table_row(self) -> str:
        """Format the license as a row of the `lmstat -i` table."""
        cells = ((self.feature, 31), (self.version, 11), (self._count_text, 12), (self.vendor, 13))
        return (
            " ".join(text.ljust(width) for text, width in cells)
            + f" {formatting.format_license_date(self.expires)}"
        )

    def format_increment_line(self) -> str:
        """Format the license as an INCREMENT line of a FlexNet license file."""
        end = formatting.format_license_date(self.expires) if self.expires else "permanent"
        return f"INCREMENT {self.feature} {self.vendor} {self.version} {end} {self._count_text}"


def format_banner(tool: str = "lmstat", program: str = "lmutil") -> str:
    """Return the copyright line that a tool prints first."""
    return f"{program} - Copyright (c) 2026 The licraft authors. FlexNet {tool}-compatible output."


def format_report_header(now: datetime) -> Iterator[str]:
    """Yield the lines that start every `lmstat` report."""
    yield format_banner()
    yield f"Flexible License Manager status on {formatting.format_report_time(now)}"
    yield ""


def format_feature_usage(
    features: Iterable[FeatureSection | UnknownFeatureSection], title: str = "Feature usage info:"
) -> Iterator[str]:
    """Yield `title`, followed by the section of each feature."""
    yield title
    yield ""
    for feature in features:
        yield from feature.format_lines()


def join_pool_sections(sections: Iterable[Iterable[str]]) -> Iterator[str]:
    """Yield the report sections of several pools, separated by a line of dashes."""
    for number, section in enumerate(sections):
        if number:
            yield from ("", "", "-" * 76)
        yield from section


def format_license_table(licenses: Iterable[LicenseLine]) -> Iterator[str]:
    """Yield the table that `lmstat -i` prints."""
    yield "NOTE: lmstat -i does not give information from the server,"
    yield "      but only reads the license file.  For this reason, "
    yield "      lmstat -a is recommended instead."
    yield ""
    yield "Feature                         Version     #licenses    Vendor        Expires"
    yield "_______                         _________   _________    ______        ________"
    yield from (license.format_table_row() for license in licenses)


def format_lmcksum(servers: list[FlexnetServer], licenses: Iterable[LicenseLine]) -> Iterator[str]:
    """Yield the output of `lmcksum`, which consists of license file lines.

    Some tools read expiry dates from these lines.
    """
    licenses = list(licenses)
    lines = [
        *(f"SERVER {server.name} ANY {server.port}" for server in servers),
        *(f"VENDOR {vendor}" for vendor in dict.fromkeys(each.vendor for each in licenses)),
        *(license.format_increment_line() for license in licenses),
        "(overall file checksum)",
    ]
    yield format_banner("lmcksum", "lmcksum")
    yield f'lmcksum: using license file "{servers[0].port}@{servers[0].name}"'
    yield ""
    yield from (f"\t{number:3}: {line}" for number, line in enumerate(lines, start=1))


def format_lmdiag(
    feature: FeatureSection, server: FlexnetServer, starts: date | None = None, error: str = ""
) -> Iterator[str]:
    """Yield the `lmdiag` section for a feature.

    `error` says why a checkout would fail now, if it would.
    """
    ends = formatting.format_license_date(feature.expires)
    first = f"starts: {formatting.format_license_date(starts)},   " if starts else ""
    yield f'"{feature.name}" v{feature.version}, vendor: {feature.vendor}, expiry: {ends}'
    yield f"License server: {server.name}"
    yield f"floating license  {first}expires: {ends}"
    yield ""
    yield f"This license cannot be checked out: {error}" if error else _CHECKOUT_POSSIBLE


_CHECKOUT_POSSIBLE = "This license can be checked out"


def _format_license_count(count: int) -> str:
    return format_count(count, "license")
