"""A test harness for the replicated state machine, which checks the invariants after each entry.

The harness assigns log indices, serial numbers and lease renewal numbers as the servers would.
"""

from datetime import UTC, date, datetime

from licraft.core.apply import apply
from licraft.core.command_outcomes import CommandOutcome
from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.core.log.commands import (
    Borrow,
    Command,
    EndBorrow,
    FormPool,
    InstallLicense,
    LogEntry,
    Member,
    Reclaim,
    Release,
    RenewLease,
    RequestLoan,
    ServerDown,
    ServerUp,
)
from licraft.core.log.events import AppliedEntry
from licraft.core.pool.invariants import check_invariants
from licraft.core.pool.state import PoolState
from licraft.core.seat_distribution import parse_distribution
from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import BorrowReason, LendLevel

ALPHA, BETA, GAMMA = NAMES = ("alpha", "beta", "gamma")
CAD, CAM = FEATURES = ("cad", "cam")
TODAY = date(2026, 11, 21)


def noon(day: date) -> int:
    """Return the Unix time of noon (UTC) on `day`."""
    return int(datetime(day.year, day.month, day.day, 12, tzinfo=UTC).timestamp())


def form(names: tuple[str, ...] = NAMES, pool: str = "acme") -> FormPool:
    """Return the command that forms a pool of the named servers."""
    members = tuple(Member(n, f"http://{n}:7700", f"{n}:7800") for n in names)
    return FormPool(pool, members, lease_s=3.0, ttl_s=60.0, drift=0.01, secret="s3cret")


def code(
    count: int,
    distribution: str = "",
    feature: str = CAD,
    *,
    id: str = "",
    version: str | None = None,
    starts: date | None = None,
    expires: date | None = None,
    pool: str | None = None,
    trusted: bool = True,
    threshold: float | None = None,
    replaces: str | None = None,
    overdraft: int = 0,
) -> LicenseCode:
    """Return a license code for `count` seats, in the first release's format unless `replaces` is
    given.
    """
    options = {} if replaces is None else {"replaces": replaces}
    if overdraft:
        options["overdraft"] = str(overdraft)
    return LicenseCode(
        code=f"LIC1.{id or feature}-{count}.sig",
        id=id or f"{feature}-{count}",
        vendor="acme-software",
        feature=feature,
        count=count,
        version=version,
        starts=starts,
        expires=expires,
        pool=pool,
        options=tuple(options.items()),
        trusted=trusted,
        distribution=parse_distribution(distribution) if distribution else None,
        threshold=threshold,
    )


def license_file(sequence: int, *codes: LicenseCode, pool: str | None = None) -> LicenseFile:
    """Return a license file that contains `codes`."""
    return LicenseFile(pool, sequence, f"file {sequence}", codes)


class Pool:
    """A replicated pool state, together with the log that produced it."""

    def __init__(self, names: tuple[str, ...] = NAMES, *, up: bool = True, knows: int = 1):
        """`knows` is the newest state version that the pool's servers support."""
        self._knows = knows
        self.state = PoolState()
        self.log: list[LogEntry] = []
        self._serials: dict[tuple[str, int], int] = {}
        self.now(form(names))
        if up:
            for name in names:
                self.up(name)

    def apply(self, entry: LogEntry) -> AppliedEntry:
        """Apply an entry at the next log index, and assert that the invariants still hold."""
        self.log.append(entry)
        applied = apply(self.state, len(self.log), entry)
        assert check_invariants(self.state) == []
        assert len(applied.outcomes) == len(entry.commands)
        return applied

    def now(self, command: Command) -> AppliedEntry:
        """Commit an idempotent command, which needs no serial number."""
        return self.apply(LogEntry("", 0, 0, (command,)))

    def ask(self, server: str, *commands: Command) -> AppliedEntry:
        """Commit `commands` as an entry from `server`, with that server's next serial number."""
        incarnation = self.state.servers[server].incarnation
        serial = self._serials.get((server, incarnation), 0) + 1
        self._serials[server, incarnation] = serial
        return self.apply(LogEntry(server, incarnation, serial, commands))

    def up(self, server: str, threshold: float = 0.8) -> AppliedEntry:
        """Mark `server` as up, with its next incarnation number."""
        incarnation = self.state.servers[server].incarnation + 1
        return self.now(
            ServerUp(server, incarnation, threshold, f"nonce-{len(self.log)}", self._knows)
        )

    def down(self, server: str) -> AppliedEntry:
        """Mark `server` as down, as the leader does."""
        member = self.state.servers[server]
        return self.now(ServerDown(server, member.incarnation, member.lease_serial))

    def reclaim(self, server: str) -> AppliedEntry:
        """Reclaim the seats of the down server `server`, as the leader does."""
        return self.now(Reclaim(server, self.state.servers[server].down_index))

    def renew(self, server: str, wall_s: int = 0, **in_use: int) -> AppliedEntry:
        """Renew the lease of `server`."""
        member = self.state.servers[server]
        serial = member.lease_serial + 1
        wall_s = wall_s or noon(TODAY)
        return self.now(RenewLease(server, member.incarnation, serial, in_use, wall_s))

    def install(self, *codes: LicenseCode) -> CommandOutcome:
        """Install a license file that contains `codes` and has the next sequence number."""
        newer = license_file(self.state.license.sequence + 1, *codes)
        (outcome,) = self.now(InstallLicense(newer)).outcomes
        return outcome

    def borrow(
        self,
        server: str,
        want: int,
        need: int | None = None,
        *,
        id: str = "",
        feature: str = CAD,
        reason: BorrowReason = BorrowReason.REQUEST,
        since: int = 0,
        hold: bool = False,
    ) -> CommandOutcome:
        """Commit a borrow request from `server`. The request's id defaults to `<server>-1`."""
        need = want if need is None else need
        id = id or f"{server}-1"
        command = Borrow(id, feature, server, want, need, reason, since, hold)
        (outcome,) = self.ask(server, command).outcomes
        return outcome

    def give(
        self,
        server: str,
        count: int,
        to: str,
        *,
        id: str = "",
        feature: str = CAD,
        level: LendLevel = LendLevel.SPARE,
        leader: bool = False,
    ) -> CommandOutcome:
        """Release seats from `server` to the borrower `to`, or to the free pool if `to` is
        empty.
        """
        borrow = (id or f"{to}-1") if to else ""
        command = Release(feature, server, count, to, borrow, level, leader)
        (outcome,) = self.ask(server, command).outcomes
        return outcome

    def solicit(
        self, giver: str, borrower: str, level: LendLevel = LendLevel.SPARE
    ) -> AppliedEntry:
        """Commit the leader's request that `giver` lend seats to `borrower`."""
        return self.now(RequestLoan(CAD, borrower, f"{borrower}-1", giver, level))

    def end(self, server: str, *, exhausted: bool, id: str = "") -> AppliedEntry:
        """End a borrow request of `server`."""
        return self.now(EndBorrow(CAD, server, id or f"{server}-1", exhausted))

    def feature(self, feature: str = CAD) -> FeatureSeats:
        """Return a feature's entry in the allocation table."""
        return self.state.table.features[feature]

    def pending(self, server: str, feature: str = CAD) -> PendingBorrow:
        """Return the pending borrow request of `server`."""
        return self.feature(feature).pending[server]

    def seats(self, feature: str = CAD) -> dict[str, int]:
        """Return the nonzero seat allocations by server. The key `free` stands for the free
        pool.
        """
        pool = self.feature(feature)
        parts = {"free": pool.free, **pool.allocations}
        return {holder: count for holder, count in parts.items() if count}


def licensed(
    count: int, distribution: str = "", names: tuple[str, ...] = NAMES, *, knows: int = 1
) -> Pool:
    """Return a pool whose servers are all up and share `count` seats of cad."""
    pool = Pool(names, knows=knows)
    for name in names:
        pool.renew(name)
    pool.install(code(count, distribution))
    return pool
