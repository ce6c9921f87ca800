"""A reference model of one server's checkout ledger, in plain dicts and lists.

It imports only the standard library. It is compared with `server.seats.grants` and the ledger file,
and must not share their bugs: it scans everything on every call.
"""

from dataclasses import dataclass, field, replace

from licraft.core.client_identity import ClientIdentity

RETRY_S = 10.0
REWRITE_S = 3600.0


@dataclass(frozen=True)
class Row:
    """The seats that one client holds until `until_s`."""

    feature: str
    count: int
    client: ClientIdentity
    until_s: float


@dataclass(eq=False)
class Request:
    """A waiting request. `said` is its outcome."""

    id: str
    feature: str
    count: int
    client: ClientIdentity
    said: str = ""


@dataclass
class Disk:
    """The content of the ledger file."""

    incarnation: int
    boot: str
    rows: dict[str, Row]
    moved_index: int
    earliest_until_s: float
    """A process's first file counts the checkouts in its first batch as renewed at that moment."""
    first_batch: set[str]
    orderly: bool = False


@dataclass
class LedgerOracle:
    """The model of one server.

    `aside` has the checkouts that are being handed over, and `follows` says whether changes are
    written to disk. `begins_s` is the earliest time of the next attempt to create a file, and
    `rewrites_s` that of the next hourly rewrite.
    """

    ttl_s: float
    seats: dict[str, int]
    licensed: dict[str, bool]
    rewrites_s: float
    rows: dict[str, Row] = field(default_factory=dict)
    aside: dict[str, Row] = field(default_factory=dict)
    queue: list[Request] = field(default_factory=list)
    revoked: dict[str, ClientIdentity] = field(default_factory=dict)
    """The clients of revoked checkouts, by checkout id."""
    promised: dict[str, int] = field(default_factory=dict)
    acts: bool = True
    moved_index: int = 0
    saved_index: int = 0
    follows: bool = False
    has_had_file: bool = False
    disk: Disk | None = None
    begins_s: float = 0.0

    def in_use(self, feature: str) -> int:
        """The seats that somebody may rely on."""
        everything = [*self.rows.values(), *self.aside.values()]
        return sum(row.count for row in everything if row.feature == feature)

    def grantable(self, feature: str) -> int:
        """The seats that may be given to somebody."""
        if not self.licensed[feature]:
            return 0
        promised = self.promised.get(feature, 0)
        return max(0, self.seats[feature] - self.in_use(feature) - promised)

    def line(self, feature: str) -> list[Request]:
        """Return a feature's queue."""
        return [request for request in self.queue if request.feature == feature]

    def hold(self, now_s: float, id: str, feature: str, count: int, client: ClientIdentity):
        """Record a checkout that begins now."""
        self.rows[id] = Row(feature, count, client, now_s + self.ttl_s)
        self.revoked.pop(id, None)

    def receive(
        self, now_s: float, id: str, feature: str, count: int, client: ClientIdentity, another: str
    ):
        """Record an incoming checkout as of now, under the id `another` if a different client has
        its id here.
        """
        known = self.rows.get(id)
        if known is not None:
            if (known.feature, known.count, known.client[0]) == (feature, count, client[0]):
                self.hold(now_s, id, feature, count, known.client)
                return
            id = another
        self.hold(now_s, id, feature, count, client)

    def serve(self, now_s: float, feature: str):
        """Serve waiting requests strictly in order of arrival."""
        for request in self.line(feature):
            if request.count > self.grantable(feature) or not self.acts:
                return
            request.said = "granted"
            if request.id not in self.rows:  # The same client may have them meanwhile.
                self.hold(now_s, request.id, feature, request.count, request.client)
            self.queue.remove(request)

    def ends(self, now_s: float, id: str) -> bool:
        """End a checkout, and return whether it existed."""
        row = self.rows.pop(id, None)
        if row is not None:
            self.serve(now_s, row.feature)
        return row is not None

    def stays(self, now_s: float, id: str):
        """Cancel a handover. The checkout is renewed as of now, unless a newer one has its id."""
        row = self.aside.pop(id, None)
        if row is not None and id not in self.rows:
            self.hold(now_s, id, row.feature, row.count, row.client)
        elif row is not None:
            self.serve(now_s, row.feature)

    def write(self):
        """Write the current checkouts to disk."""
        if self.follows and self.disk is not None:
            self.disk.rows = {
                id: replace(row, until_s=max(row.until_s, self.disk.earliest_until_s))
                if id in self.disk.first_batch
                else row
                for id, row in {**self.aside, **self.rows}.items()
            }
            self.disk.moved_index = self.moved_index

    def rewrite(self):
        """Write a new file, in which every checkout has the time of its last renewal."""
        self.disk.first_batch = set()
        self.write()

    def forget(self):
        """Discard all checkouts, in memory and on disk."""
        self.rows.clear()
        self.aside.clear()
        self.disk, self.follows = None, False

    def begin(self, now_s: float, incarnation: int, boot: str, *, lost: bool) -> bool:
        """Start a new process after a crash that may have `lost` unwritten changes.

        Return whether it knows what the previous process had granted.
        """
        if not lost:
            self.write()
        disk, self.disk, self.follows = self.disk, None, False
        self.rows, self.aside, self.queue, self.revoked = {}, {}, [], {}
        self.promised, self.begins_s, self.rewrites_s = {}, 0.0, now_s + REWRITE_S
        known = (
            disk is not None
            and disk.incarnation == incarnation - 1
            and (disk.orderly or disk.boot == boot)
        )
        if known and disk is not None:
            for id, row in disk.rows.items():
                is_timed = disk.boot == boot
                self.rows[id] = row if is_timed else replace(row, until_s=now_s + self.ttl_s)
            self.saved_index = disk.moved_index
        self.has_had_file = known
        return known

    def follow(self, now_s: float, incarnation: int, boot: str, first_batch: set[str]):
        """Write changes to disk from now on, unless the last attempt was too recent."""
        if not self.follows and now_s >= self.begins_s:
            self.follows, self.begins_s = True, now_s + RETRY_S
            earliest_until_s = 0.0 if self.has_had_file else now_s + self.ttl_s
            self.has_had_file = True
            self.disk = Disk(incarnation, boot, {}, 0, earliest_until_s, first_batch)
            self.write()
        if self.follows and now_s >= self.rewrites_s:
            self.rewrites_s = now_s + REWRITE_S
            self.rewrite()
