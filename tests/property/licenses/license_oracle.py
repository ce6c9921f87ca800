"""A reference model of a pool's license: which file is installed, and what it grants on a day.

It imports only the standard library. It is compared with `core.licenses.license`, `core.apply` and
`server.license.manager`, and must not share their bugs: it represents files as lists of rows, and
days as numbers.
"""

from dataclasses import dataclass, field

VERSIONS = (None, "2025", "2026", "2026.2", "2026.10")
"""From the oldest to the newest: a code without a version is older than any with one."""


@dataclass(frozen=True)
class Code:
    """What one code says; `starts` and `expires` are days, both inclusive."""

    name: str
    id: str
    feature: str
    count: int
    signer: str = "vendor"
    version: str | None = None
    starts: int | None = None
    expires: int | None = None
    pool: str | None = None
    replaces: tuple[str, ...] | None = None
    """The ids of the codes that it replaces; None for a code of the first release."""


Share = tuple[tuple[str, int], ...] | None


@dataclass(frozen=True)
class File:
    """What one license file says."""

    pool: str | None
    sequence: int
    rows: tuple[tuple[Code, Share], ...]
    numbers: tuple[tuple[str, int], ...] = ()
    """The number of each vendor's own file, where that is not `sequence`."""

    def number(self, signer: str) -> int:
        """The number of the last file of a vendor; 0 if it has none of his codes."""
        signers = {code.signer for code, _ in self.rows}
        return dict(self.numbers).get(signer, self.sequence) if signer in signers else 0

    def of(self, *signers: str) -> list[tuple[Code, Share]]:
        """The rows of these vendors."""
        return [row for row in self.rows if row[0].signer in signers]


NOTHING = File(None, 0, ())


@dataclass
class LicenseOracle:
    """The installed file, all earlier files, and the pool's current day.

    In a pool with a server of the first release, all codes are interpreted as in that release.
    """

    pool: str
    servers: tuple[str, ...]
    current: File = NOTHING
    history: dict[int, File] = field(default_factory=dict)
    days: dict[str, int] = field(default_factory=dict)
    day: int = 0
    conflicts: set[str] = field(default_factory=set)
    first_release: bool = False

    # -- files --------------------------------------------------------------------------------

    def refuses(self, file: File, keys: set[str]) -> bool:
        """Whether a server with these vendors' keys may not install a file."""
        strange = any(code.signer not in keys for code, _ in file.rows)
        return strange or file.pool not in (None, self.pool)

    def needs_force(self, file: File, merged: File) -> bool:
        """Whether a file has no valid code. One that starts later counts, if none is lost."""
        statuses = {self.status(code) for code, _ in file.rows}
        removed = dict(self.current.rows).keys() - dict(merged.rows).keys()
        is_early = "not_started" in statuses and "valid" not in map(self.status, removed)
        return not ("valid" in statuses or is_early)

    def compare(self, file: File, installed: File, keys: set[str]) -> str:
        """Whether a file is newer than the installed one, the same, contradicts it or is older."""
        found = set()
        for signer in {code.signer for code, _ in file.rows}:
            if signer in keys:
                number, has = installed.number(signer), installed.of(signer)
                mine, rows = file.number(signer), file.of(signer)
            else:  # All that are unknown look alike.
                strange = {code.signer for code, _ in (*file.rows, *installed.rows)} - keys
                number, has = installed.sequence, installed.of(*strange)
                mine, rows = max(map(file.number, strange)), file.of(*strange)
            if mine != number:
                found.add("newer" if mine > number else "older")
            else:
                found.add("same" if rows == has else "contradicts")
        worst = ("older", "contradicts", "newer", "same")
        return next((how for how in worst if how in found), "same")

    def with_file(self, base: File, file: File) -> File | None:
        """The file that follows `base` when a vendor's file comes; None if that is not newer."""
        signers = {code.signer for code, _ in file.rows}
        others = {code.signer for code, _ in base.rows} - signers
        # Vendors are compared one by one as soon as one has a number of its own.
        if not others and all(base.number(code.signer) == base.sequence for code, _ in base.rows):
            return file
        how = self.compare(file, base, signers)
        if how != "newer":
            return base if how == "same" else None
        if not others and file.sequence > base.sequence:
            return file
        rows = (*base.of(*others), *file.rows)
        numbers = [(s, base.number(s)) for s in others] + [(s, file.number(s)) for s in signers]
        sequence = max(base.sequence + 1, file.sequence)
        return File(base.pool or file.pool, sequence, rows, tuple(sorted(numbers)))

    def commit(self, file: File, base: int) -> str:
        """Return the outcome of committing a file that is based on sequence number `base`."""
        if base != self.current.sequence:
            return "overtaken"
        if file.pool not in (None, self.pool):
            return "invalid_license"
        if (file.pool, file.sequence, file.rows) == (
            self.current.pool,
            self.current.sequence,
            self.current.rows,
        ):
            return "done"
        if file.sequence <= self.current.sequence:
            return "stale_sequence"
        self.current = self.history[file.sequence] = file
        self.conflicts.clear()
        return "done"

    def report_conflict(self, server: str, sequence: int, *, contradicts: bool):
        """A server reports that it has a different file with this number, or no longer has one."""
        if not contradicts:
            self.conflicts.discard(server)
        elif sequence == self.current.sequence:
            self.conflicts.add(server)

    def with_code(self, base: File, code: Code, share: Share) -> File:
        """The file that follows `base` with one code more: the next one of that code's vendor."""
        pool = base.pool if base.sequence else self.pool
        signers = {known.signer for known, _ in base.rows}
        numbers = {signer: base.number(signer) for signer in signers}
        numbers[code.signer] = base.number(code.signer) + 1
        rows = (*base.rows, (code, share))
        return File(pool, base.sequence + 1, rows, tuple(sorted(numbers.items())))

    # -- days ---------------------------------------------------------------------------------

    def report_day(self, server: str, day: int):
        """A server reports its date. The pool uses the median, and never goes back."""
        self.days[server] = day
        told = sorted(self.days.values())
        self.day = max(self.day, told[(len(told) - 1) // 2])

    # -- what is granted ------------------------------------------------------------------------

    def status(self, code: Code) -> str:
        """Return whether a code is valid, or why not, ignoring the other codes."""
        if code.pool not in (None, self.pool):
            return "other_pool"
        if code.starts is not None and self.day < code.starts:
            return "not_started"
        if code.expires is not None and self.day > code.expires:
            return "expired"
        return "valid"

    def counting(self, feature: str) -> list[tuple[Code, Share]]:
        """Return the effective codes of a feature: those that no other code replaces.

        A first-release code replaces the first-release codes of older versions.
        """
        rows = [row for row in self.current.rows if row[0].feature == feature]
        valid = [row for row in rows if self.status(row[0]) == "valid"]
        old = [code for code, _ in valid if self.first_release or code.replaces is None]
        newest = max((VERSIONS.index(code.version) for code in old), default=0)
        over = {code.id for code in old if VERSIONS.index(code.version) < newest}
        if not self.first_release:
            named = {id for code, _ in valid for id in code.replaces or ()}
            for _ in rows:
                named |= {id for code, _ in rows if code.id in named for id in code.replaces or ()}
            over |= named
        return [row for row in valid if row[0].id not in over]

    def grants(self, feature: str) -> tuple[int, str]:
        """Return a feature's seat count and status."""
        codes = [code for code, _ in self.current.rows if code.feature == feature]
        counting = self.counting(feature)
        if counting:
            return sum(code.count for code, _ in counting), "valid"
        return 0, self.status(codes[-1]) if codes else "removed"

    def versions(self, feature: str) -> tuple[tuple[str, int], ...]:
        """How many of the seats there are up to each version; those for all versions come last."""
        if self.first_release:
            return ()
        seats: dict[int, int] = {}
        for code, _ in self.counting(feature):
            place = VERSIONS.index(code.version) or len(VERSIONS)
            seats[place] = seats.get(place, 0) + code.count
        names = (*VERSIONS, "")
        return tuple((names[place] or "", seats[place]) for place in sorted(seats))

    def shared_out(self, feature: str) -> dict[str, int] | None:
        """Return the distribution that the codes specify, or None if they have none."""
        counting = self.counting(feature)
        if all(share is None for _, share in counting):
            return None
        seats = dict.fromkeys(self.servers, 0)
        evenly = sum(code.count for code, share in counting if share is None)
        for turn in range(evenly):
            seats[self.servers[turn % len(self.servers)]] += 1
        for _, share in counting:
            for server, count in share or ():
                seats[server] += count
        return seats

    def features(self) -> set[str]:
        """The features that the file names."""
        return {code.feature for code, _ in self.current.rows}
