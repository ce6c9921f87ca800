"""The state of the model: one license, one policy, one list of holdings and one queue.

There are no servers. States are immutable, because the model keeps several of them when the
responses so far do not tell which of several permitted choices the pool has made.
"""

from math import inf

from consistency import sold
from consistency.sold import Claim
from consistency.vocabulary import (
    LEASE_HOURS,
    START_HOUR,
    Book,
    Checkout,
    Code,
    Request,
    Rule,
    Terse,
    replace,
    value,
)

DEFAULT_PRIORITY = 100


@value
class Timer(Terse):
    """Something may happen from `earliest_s` on, and must have happened by `latest_s`."""

    earliest_s: float
    latest_s: float


@value
class Holder(Terse):
    """A granted request. `doom` is the code with which its next heartbeat must fail."""

    request: Request
    since_hour: int
    time_limit: Rule | None
    has_timer: bool
    """Whether its feature had any `max_time` rule at the grant."""
    is_idle: bool = False
    doom: str = ""
    timeout: Timer | None = None


@value
class Holding(Terse):
    """Seats that are taken. A shared seat has several holders, and a lingering seat has none."""

    claim: Claim
    request: Request
    holders: tuple[Holder, ...]
    codes: frozenset[Code]
    """The codes that the pool may have chosen for it."""
    until_hour: float = inf
    job: tuple[str, str] | None = None
    """The ID and the feature of the booking that it draws from, as long as that lasts."""
    timeout: Timer | None = None
    lingers: bool = False
    is_outdated: bool = False
    """Whether the feature's valid codes have changed since the grant."""
    neighbors: frozenset[Code] = frozenset()
    """The codes that were valid before one with its application options ended."""
    replaced: frozenset[Code] = frozenset()
    """The codes with its application options that a renewal has named as it ended them."""
    heirs: frozenset[tuple] = frozenset()
    """The application options that it may count toward since its own were withdrawn."""
    assumed_version: float = 0
    """The version that it counts against since a code for an older one was added (licenses.rst)."""
    may_have_moved: bool = False
    """Whether it has been through a failover."""
    predates_policy: bool = False
    """Whether it was checked out before the current policy was installed."""
    old_tickets: frozenset[tuple[str, float]] = frozenset()
    """The prover and the last hour of each ticket that an offline seat had before a renewal."""

    def has_old_ticket(self, prover, hour):
        return any(its == prover != "" and hour < until for its, until in self.old_tickets)

    def may_escape(self, rule):
        return self.predates_policy and rule.needs_origin

    @property
    def is_booking(self):
        return isinstance(self.request, Book)

    @property
    def is_checkout(self):
        return isinstance(self.request, Checkout)

    @property
    def site(self):
        return self.claim.client.site

    @property
    def clients(self):
        return [holder.request.client for holder in self.holders] or [self.claim.client]

    def __repr__(self):
        who = "+".join(holder.request.id for holder in self.holders) or f"({self.request.id})"
        price = f" at {self.claim.price.id}" if self.claim.price else ""
        return f"{who}: {self.claim.count} {self.claim.feature}{price}"


@value
class Plan(Terse):
    """An advance booking that has no seats yet. The requests `ahead` were made before it."""

    request: Request
    from_hour: int
    ahead: frozenset[Request]
    retry_s: float = -inf
    """If it may have been denied for good, the time by which the pool has tried again."""

    @property
    def until_hour(self):
        return self.from_hour + self.request.hours


@value
class NamedUser(Terse):
    """An entry in a feature's list. `uses` are the user's claims since its codes last changed."""

    feature: str
    user: str
    first_used_hour: float = inf
    uses: frozenset[Claim] = frozenset()
    kinds: frozenset[tuple] = frozenset()
    """The sets of options for which the user may have a place."""
    provers: frozenset[str] = frozenset()
    """The vendor keys whose proofs the user has ever got."""
    removal: Timer | None = None
    removed_hour: float = inf
    free_hour: float = inf
    """The end of the vendor's waiting time, as of the removal."""


@value
class Site(Terse):
    """A site's limits, and its lease while it `is_cut_off`."""

    name: str
    floor: int = 0
    cap: float = inf
    lease_hours: int = LEASE_HOURS
    is_cut_off: bool = False
    lease: tuple[tuple[Code, float], ...] = ()
    """The seats that the site may grant, by code."""
    kept: tuple[tuple[str, int], ...] = ()
    """The seats that the parent keeps for it, by feature. They include any excess."""
    editions: frozenset[tuple[str, str]] = frozenset()
    """The features and editions of which it had seats when it was last seen connected."""


@value
class State:
    hour: int = START_HOUR
    now_s: float = 0.0
    license: tuple[Code, ...] = ()
    policy: tuple[Rule, ...] = ()
    holdings: tuple[Holding, ...] = ()
    named_users: tuple[NamedUser, ...] = ()
    pending: tuple[Request, ...] = ()
    """The requests without a response, oldest first."""
    at_front: tuple[str, ...] = ()
    """The requests that were moved to the front, the last one first."""
    overtaken: tuple[str, ...] = ()
    """The ID of a waiting request for each time that a later one has taken seats that it needed."""
    outdated_requests: frozenset[Request] = frozenset()
    """Those that have waited through a change of the rules, but keep their list of alternatives."""
    sites: tuple[Site, ...] = ()
    island: str = ""
    """If this is the state of a site whose link is down, its name."""
    plans: tuple[Plan, ...] = ()
    retired: tuple[tuple[str, int], ...] = ()
    licensed_until: frozenset[tuple[str, bool, float]] = frozenset()
    """For the codes of replaced files: feature, whether it is a price, and its last day here."""
    has_one_server: bool = False
    allows_any_order: bool = False

    def __repr__(self):
        users = [f"{each.user} of {each.feature}" for each in self.named_users]
        pending = [request.id for request in self.pending]
        return f"hour {self.hour}, held {list(self.holdings)}, named {users}, pending {pending}"

    def find_site(self, name):
        return next((each for each in self.sites if each.name == name), None)

    # The license.

    @property
    def codes(self):
        return sold.valid_codes(self.license, self.hour // 24)

    def seat_codes(self, feature):
        return sold.seat_codes(self.codes, feature)

    def prices(self, feature, prover=""):
        """Return the price codes of a product, in the order in which they are tried."""
        codes = [code for code in self.codes if code.feature == feature and code.paid_with]

        def rank(code):
            alike = [each for each in codes if each.tariff == code.tariff]  # They are one price.
            alike = [each for each in alike if prover in ("", each.prover)] or alike
            return min((each.order, each.version, codes.index(each)) for each in alike)

        return sorted(codes, key=rank) if len(codes) > 1 else codes

    def capacity(self, feature):
        if self.island:
            lease = self.find_site(self.island).lease
            return sum(seats for code, seats in lease if code.feature == feature)
        return max(0, self.count_allowed(feature) - dict(self.retired).get(feature, 0))

    def count_allowed(self, feature):
        """Return the licensed seats, and the part of the overdraft that the policy allows."""
        codes = self.seat_codes(feature)
        allowed = [rule.seats for rule in self.rules("overdraft", feature)][:1]
        overdraft = min([sum(code.overdraft for code in codes), *allowed])
        return sum(code.count for code in codes) + overdraft

    def users_of(self, feature):
        return [each for each in self.named_users if each.feature == feature]

    def find_user(self, feature, user):
        return next((each for each in self.users_of(feature) if each.user == user), None)

    def count_places(self, feature):
        return sum(code.named_users for code in self.seat_codes(feature))

    # The policy.

    def rules(self, kinds, *features, client=None):
        """Return the rules of the space-separated kinds that apply now."""
        return [
            rule
            for rule in self.policy
            if rule.feature in features and rule.kind in kinds.split()
            if rule.applies_at(self.hour) and (client is None or rule.matches(client))
        ]

    def first_rule(self, kind, claim):
        """Return the rule that applies to a claim. A product's rules come before the units'."""
        for feature in (claim.feature, claim.counted):
            for rule in self.rules(kind, feature, client=claim.client):
                return rule
        return None

    def queue_position(self, request, claim):
        """Return a key that sorts requests in the order of the queue."""
        rule = self.first_rule("priority", claim)
        priority = rule.place if rule else DEFAULT_PRIORITY
        reserved = self.rules("reserve", claim.feature, claim.counted, client=claim.client)
        if any(rule.lend for rule in reserved):
            priority = 1
        if request.id in self.at_front:
            return 0, self.at_front.index(request.id)
        return priority, self.pending.index(request)

    # Holdings.

    def holdings_of(self, counted):
        return [each for each in self.holdings if each.claim.counted == counted]

    def held_by(self, id):
        """Return each holding of a request, with the request's entry in it."""
        held = [(each, h) for each in self.holdings for h in each.holders if h.request.id == id]
        return sorted(held, key=lambda pair: pair[0].claim.feature)

    def kept_by(self, id):
        """Return the same without the parts that a program has lost, which are left to time out."""
        return [(each, holder) for each, holder in self.held_by(id) if not holder.timeout]

    def steps_of(self, booking):
        key = booking.request.id, booking.claim.feature
        return [each for each in self.holdings if each.job == key]

    def count_taken(self, counted):
        """Return the seats that are not free. Those of job steps are part of their bookings."""
        return sold.charge(each.claim for each in self.holdings_of(counted) if not each.job)

    def claims_in_use(self, counted):
        """Return the claims on a feature, without the idle seats of bookings."""
        return [each.claim for each in self.holdings_of(counted) if not each.is_booking]

    def swap(self, old, new):
        """Return the state with one holding in place of another. Either may be None."""
        holdings = [each for each in self.holdings if each is not old] + [new] * bool(new)
        holdings.sort(key=lambda each: (each.request.id, each.claim.feature))
        return replace(self, holdings=tuple(holdings))

    def without(self, holdings):
        kept = tuple(each for each in self.holdings if each not in holdings)
        return replace(self, holdings=kept) if holdings else self

    def swap_user(self, old, new):
        users = [new if each is old else each for each in self.named_users] + [new] * (not old)
        return replace(self, named_users=tuple(filter(None, users)))

    def without_request(self, id):
        return replace(
            self,
            pending=tuple(each for each in self.pending if each.id != id),
            overtaken=tuple(each for each in self.overtaken if each != id),
            plans=tuple(each for each in self.plans if each.request.id != id),
        )

    def find_plan(self, request):
        return next((each for each in self.plans if each.request is request), None)

    def may_be_stalled(self, request):
        """Return whether an advance booking may be outside the queue, awaiting its next attempt."""
        return any(each.request is request and self.now_s <= each.retry_s for each in self.plans)

    def find_booked(self, id, feature):
        return next((each for each, _ in self.held_by(id) if each.claim.feature == feature), None)
