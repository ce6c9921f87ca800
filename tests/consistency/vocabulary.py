"""The values that the generator, the model and the driver exchange.

Dates are day numbers. The pool clock is in hours since the start of day 0, and moves only when a
test sets it forward. Timers such as `ttl` and `linger` are in seconds of the servers' running time.
"""

from dataclasses import MISSING, dataclass, fields
from math import inf

START_HOUR = 12
TTL_S = 40
IDLE_S = 86_400
QUIET_S = 10
"""After this time without requests, the servers have returned their idle seats."""
EXPIRY_GRACE_DAYS = 2
VENDOR, RESELLER = "vendor", "reseller"
PARENT, SITES = "", ("lyon", "pune")
"""The names of the pools. A pool without sites is `PARENT` too."""
LEASE_HOURS = 72
APPLICATION_OPTIONS = ("edition", "support")

value = dataclass(frozen=True, repr=False)
entity = dataclass(frozen=True, repr=False, eq=False)


def replace(original, **changes):
    """Like `dataclasses.replace`, but several times as fast."""
    assert changes.keys() <= vars(original).keys()
    copy = object.__new__(type(original))
    vars(copy).update(vars(original), **changes)
    return copy


class Terse:
    """Prints only the fields that differ from their defaults, to keep traces readable."""

    def __repr__(self):
        shown = [
            str(given)
            if field.default is MISSING
            else f"{field.name}={getattr(given, 'id', given)}"
            for field in fields(self)
            if (given := getattr(self, field.name)) != field.default
        ]
        return f"{type(self).__name__}({', '.join(shown)})".replace("'", "")


@entity
class Code(Terse):
    """A license code (licenses.rst). A `count` of infinity is uncounted, or a price without cap."""

    id: str
    feature: str
    count: float
    signer: str = VENDOR
    is_bound: bool = True
    version: float = inf
    edition: str = ""
    starts: float = -inf
    expires: float = inf
    replaces: tuple[str, ...] = ()
    overdraft: int = 0
    share: tuple[str, ...] = ()
    share_limit: float = inf
    linger_s: int = 0
    min_idle_s: int = 0
    offline_hours: int = 30 * 24
    max_ttl_s: float = inf
    no_write_off: bool = False
    named_users: int = 0
    reassign_hours: int = 24
    paid_with: str = ""
    price: int | tuple[tuple[int, int], ...] = 0
    level: tuple[str, ...] = ()
    add_up: bool = False
    order: int = 1
    support: str = ""
    """A second option for the application, which no request asks for."""

    @property
    def prover(self):
        """The key that an application must trust to accept this code in a proof."""
        return self.signer if self.is_bound else None

    @property
    def application_options(self):
        return self.edition, self.support

    @property
    def options(self):
        """The options that make seats differ. An overdraft only adds more of the same."""
        sharing = self.share, self.share_limit
        return self.application_options, sharing, self.linger_s, self.min_idle_s, self.offline_hours

    @property
    def limits(self):
        return self.max_ttl_s, self.no_write_off

    @property
    def terms(self):
        return self.prover, self.version, self.options, self.limits, self.expires

    @property
    def tariff(self):
        """Price codes that agree in this are one price, and their caps add up."""
        cost = self.paid_with, self.price, self.level, self.add_up
        return self.feature, cost, self.version, self.options

    def cost(self, seats):
        """Return the units that seats cost, or infinity beyond the end of the price table."""
        if isinstance(self.price, int):
            return self.price * seats
        return next((units for most, units in self.price if seats <= most), inf)


@value
class Client:
    user: str
    host: str
    display: str = ""
    site: str = PARENT
    """The pool that the client's request goes to."""
    project: str = ""
    address: str = ""
    app: str = ""

    def __repr__(self):
        name = f"{self.user}@{self.host}{self.display}"
        parts = name, self.project, self.address, self.app, self.site and f"in {self.site}"
        return " ".join(filter(None, parts))

    def is_called(self, name):
        """Return whether an entry of a rule, such as `ann` or `project dam`, means this client."""
        attribute, _, given = name.rpartition(" ")
        return getattr(self, attribute) == given if attribute else name in (self.user, self.host)

    def group(self, attributes):
        """Return the client's sharing or leveling group, or None if an attribute is missing."""
        values = tuple(getattr(self, name) for name in attributes)
        return (attributes, values, self.site) if values and all(values) else None


@entity
class Rule(Terse):
    """A policy rule (policies.rst) for the clients in `names`, or else for everyone."""

    kind: str
    feature: str
    names: tuple[str, ...] = ()
    exempt: str = ""
    hours: tuple[int, int] | None = None
    each: int | None = None
    each_host: int | None = None
    together: int | None = None
    keep: int | None = None
    seats: int | None = None
    version: int | None = None
    lend: bool | None = None
    place: int | None = None
    time_s: int | None = None
    dates: tuple[int, int] | None = None

    @property
    def needs_origin(self):
        """Whether the rule may fail to match the checkouts that are older than its policy."""
        return any(name.startswith(("project ", "display ", "address ")) for name in self.names)

    @property
    def is_company_wide(self):
        """Whether the rule counts the seats of several users, which only the parent does."""
        if self.kind == "reserve":
            return not self.lend
        return bool(self.together or self.keep) and self.time_s != 0

    def matches(self, client):
        if client.site and self.is_company_wide:
            return False
        is_named = not self.names or any(map(client.is_called, self.names))
        return is_named and not (self.exempt and client.is_called(self.exempt))

    def applies_at(self, hour):
        if self.dates and not self.dates[0] <= hour // 24 <= self.dates[1]:
            return False
        return not self.hours or self.hours[0] <= hour % 24 < self.hours[1]


# Operations.


@entity
class Operation(Terse):
    """Something that a user or an administrator does through the server with the number `at`."""

    at: int


@entity
class Request(Operation):
    """A request for all of `parts`, which maps features to seats.

    `proof` is the signer whose key the application has. `hours` is the duration of an offline seat
    or a booking. `job` and `instead_of` refer to earlier requests, like `Followup.target`.
    """

    id: str
    client: Client
    parts: dict[str, int]
    alternatives: tuple[str, ...] = ()
    version: int = 0
    edition: str = ""
    proof: str = ""
    waits: bool = False
    hours: int = 0
    job: str | int = ""
    instead_of: str | int = ""


class Checkout(Request):
    """Seats for a running program. With `job`, the program is a step of that booking."""


@entity
class TakeOffline(Request):
    """Seats for a machine without a network."""

    accepts_renewals: bool = True
    """False for a client of 0.5.1 or earlier, which verifies only a ticket's first code."""


class Book(Request):
    """Seats for the steps of a batch job."""


@entity
class BookInAdvance(Book):
    """A booking whose `hours` begin later. It then waits for its seats."""

    delay_hours: int = 4


@entity
class Enlarge(Book):
    """More seats for an earlier `booking`."""

    booking: str | int = ""


@entity
class Followup(Operation):
    """An operation on the request with the ID `target`.

    The generator cannot know which requests will be granted. It gives a number instead, with which
    the driver picks one of the requests that the operation can apply to.
    """

    target: str | int


class Checkin(Followup):
    """A program checks in all its seats."""


class Abandon(Followup):
    """A program dies without a checkin."""


class GoIdle(Followup):
    """A program reports from now on that it has been idle for `IDLE_S`."""


class Retry(Followup):
    """A running program's request arrives again."""


class LateRetry(Followup):
    """A retry arrives after its program has checked in."""


class Revoke(Followup):
    """An administrator revokes a program's checkout."""


class Release(Followup):
    """A user releases their own checkout from another machine."""


class Withdraw(Followup):
    """A waiting client disconnects."""


class MoveToFront(Followup):
    """An administrator moves a waiting request to the front of the queue."""


class GiveBack(Followup):
    """An offline seat is returned, or a booking is ended."""


class WriteOff(Followup):
    """An administrator frees an offline seat."""


@entity
class Renew(Followup):
    """An offline seat or a booking is to last for `hours` from now."""

    hours: int


@entity
class Reduce(Followup):
    """A booking gives up one seat of a feature."""

    feature: str


@entity
class Retire(Operation):
    """An administrator takes seats out of service, or puts them back if `seats` is negative."""

    feature: str
    seats: int


@entity
class InstallLicense(Operation):
    codes: tuple[Code, ...]


@entity
class InstallPolicy(Operation):
    rules: tuple[Rule, ...]
    on_one_line: bool = False


@entity
class AddUser(Operation):
    feature: str
    user: str


@entity
class RemoveUser(Operation):
    feature: str
    user: str


@entity
class SetLimits(Operation):
    """The parent's administrator sets a site's limits for all features."""

    name: str
    floor: int = 0
    cap: float = inf
    lease_hours: int = LEASE_HOURS


@entity
class PoolEvent(Operation):
    """Something that happens to one of the pools."""

    site: str = PARENT


class CutLink(PoolEvent):
    """Neither the site nor its clients can reach the parent."""


class RestoreLink(PoolEvent):
    """The link works again, and the site renews its lease."""


class Outage(PoolEvent):
    """A server is out of service for a moment."""


class Restart(Outage):
    """The server is killed, and starts again at once."""


class Failover(Outage):
    """The server is killed, and starts again when its clients have moved."""


class Drain(Outage):
    """The server is drained until its clients have moved."""


class StartLastServer(Operation):
    """The pool was formed without one of its servers, which now starts for the first time."""


@entity
class Sleep(Operation):
    seconds: int


@entity
class SetClockForward(Operation):
    hours: int


# What clients observe.


@value
class Seats(Terse):
    """What a response says about the seats of one feature. `proof` is the code in its proof."""

    feature: str
    version: float = inf
    edition: str = ""
    proof: Code | None = None
    paid_with: str = ""
    units: int = 0
    ttl_s: float = TTL_S
    until: float = inf
    support: str = ""


@entity
class Granted(Terse):
    id: str
    seats: tuple[Seats, ...]


@entity
class Denied(Terse):
    id: str
    code: str
    cause: str
    detail: str
    is_referral: bool = False
    """Whether a site has told the client to continue at the parent."""


@entity
class Lost(Terse):
    """A heartbeat has ended a program's checkout of one feature."""

    id: str
    feature: str
    code: str
    is_confirmed: bool


@value
class Reproved(Terse):
    """A heartbeat has brought another license code than before, or none."""

    id: str
    feature: str
    proof: Code | None


@entity
class Merged(Terse):
    """A heartbeat has moved a program to the seat of the request `into`."""

    id: str
    feature: str
    into: str


class Disagreement(AssertionError):
    """The pool did something that the manual rules out. `kind` groups similar failures."""

    def __init__(self, kind, detail=""):
        super().__init__(f"{kind}: {detail}")
        self.kind = kind
