"""Random licenses, policies and operations.

This is swarm testing (Groce et al., 2012): each configuration has only a random subset of the
*traits*, so that a few of them meet often instead of all of them rarely. Counts are small, so that
every limit is reached.
"""

from dataclasses import dataclass, replace
from itertools import count
from math import inf

from consistency import vocabulary as v
from consistency.vocabulary import PARENT, RESELLER, SITES, VENDOR, Client, Code, Rule

USERS = ("ann", "bob", "cy", "dan")
HOSTS = ("ws1", "ws2")
LINGER_S = 15

LICENSE_TRAITS = (
    *("version", "edition", "signer", "unbound", "starts", "expires", "replaces", "overdraft"),
    *("share", "share_limit", "linger", "max_ttl", "offline_limit", "no_write_off", "uncounted"),
    *("named_users", "price", "tiers", "cap", "level", "add_up", "ways_to_pay", "min_idle"),
)
POLICY_TRAITS = (
    *("deny", "hours", "each", "each_host", "together", "reserve", "lend", "priority", "overtake"),
    *("offline_rule", "idle", "max_time", "self_release", "linger_rule", "overdraft_rule"),
)
REQUEST_TRAITS = (
    *("count", "proof", "multi", "alternatives", "instead_of", "wait", "offline", "booking"),
    *("renewal", "retry", "abandon"),
)
CHANGE_TRAITS = (
    *("new_license", "new_policy", "revoke", "user_list", "move_to_front", "restart", "failover"),
    *("drain", "clock"),
)
BASE_TRAITS = LICENSE_TRAITS + POLICY_TRAITS + REQUEST_TRAITS + CHANGE_TRAITS
ATTRIBUTES = {
    "project": ("dam", "bridge", ""),
    "address": ("10.0.0.1", "10.0.0.2"),
    "app": ("gui", "batch"),
    "display": (":0", ":1", ""),
}
"""What a rule can match besides users and hosts. Rules name the first value."""
TRAITS = (*BASE_TRAITS, *ATTRIBUTES, "dates", "version_rule", "in_advance", "resize", "retire")
FIRST_FULL_SEED = 100_000
"""Smaller seeds have only `BASE_TRAITS`, because tests rely on their exact configurations."""
SITE_TRAITS = ("floor", "site_cap", "link")

NEEDS = {
    "add_up": "level",
    **dict.fromkeys(("tiers", "cap", "level", "ways_to_pay"), "price"),
    **dict.fromkeys(("signer", "unbound", "max_ttl"), "proof"),
    **dict.fromkeys(("offline_limit", "no_write_off", "offline_rule"), "offline"),
    **dict.fromkeys(("lend", "priority", "overtake", "move_to_front"), "wait"),
    **dict.fromkeys(("starts", "expires", "hours", "max_time", "dates", "in_advance"), "clock"),
    "resize": "booking",
    "version_rule": "version",
    "share_limit": "share",
    "min_idle": "idle",
    "overdraft_rule": "overdraft",
    "user_list": "named_users",
}
"""Traits that have no effect without another one."""


@dataclass(frozen=True)
class Configuration:
    seed: int
    servers: int
    operations: tuple[v.Operation, ...]
    ends_empty: bool = True
    """Whether everyone leaves in the end, and all seats are checked out once more."""
    site_servers: tuple[int, ...] = ()
    serves_everyone: bool = False
    """Whether the waiting requests stay in the end, while the holders leave one by one."""
    ends_quiet: bool = False
    """Whether the servers get time in the end to return their idle seats."""
    is_lenient: bool = False
    """Whether requests may be served late and in any order. All other checks remain."""

    @property
    def has_unstarted_server(self):
        return self.servers > 1 and any(isinstance(o, v.StartLastServer) for o in self.operations)


def choose_traits(source, seed):
    offered = TRAITS if seed >= FIRST_FULL_SEED else BASE_TRAITS
    density = source.choice((0.1, 0.2, 0.3, 0.5))
    central = ("version", "edition", "count", "booking", "renewal", "new_license")
    traits = {each for each in offered if source.random() < density + 0.25 * (each in central)}
    return add_needed_traits(traits)


def add_needed_traits(traits):
    for trait, needed in NEEDS.items():
        if trait in traits:
            traits.add(needed)
    return frozenset(traits)


class Generator:
    """Draws values that have only the given traits.

    `cad` and `sim` have seats, which also pay for the products `flow` and `mesh`.
    """

    operation_count = 30

    def __init__(self, source, traits):
        self.random, self.traits = source, traits
        self.codes, self.hour = (), v.START_HOUR
        self._code_numbers, self._request_numbers = count(1), count(1)
        self.counted = ["cad"]
        if traits & {"multi", "alternatives", "ways_to_pay"}:
            self.counted.append("sim")
        self.products = ["flow", "mesh"][: self.pick(1, 2)] if "price" in traits else []
        self.features = self.counted + self.products
        self._named = [each for each in self.counted if self.uses("named_users", 0.8)]
        self._sim_has_price = self.uses("ways_to_pay", 0.3) and "sim" not in self._named
        self._share = self.pick(("user",), ("host",), ("user", "host"), ("user", "display"))
        self._level = self.pick(("user",), ("host",), ("user", "host"), ("user", "display"))
        self._favorite = self.pick(*self.features)
        self._clients = [
            Client(user, self.pick(*HOSTS), self.pick("", ":0", ":0"))
            for user in ("ann", *USERS[: self.pick(2, 3, 4)])
        ]
        self._attributes = [each for each in ATTRIBUTES if each in traits]
        self._clients = [
            replace(client, **{each: self.pick(*ATTRIBUTES[each]) for each in self._attributes})
            for client in self._clients
        ]

    def pick(self, *choices):
        return self.random.choice(choices)

    def uses(self, trait, chance=0.5):
        return trait in self.traits and self.random.random() < chance

    def _pick_feature(self):
        return self.pick(self._favorite, self.pick(*self.features))

    def _pick_server(self):
        return self.random.randrange(3)

    # Licenses.

    def make_license(self):
        codes = [self._make_seats(f) for f in self.counted for _ in range(self.pick(1, 2, 2))]
        for product in self.products + ["sim"] * self._sim_has_price:
            has_two = any(
                self.uses(trait) for trait in ("ways_to_pay", "version", "edition", "cap")
            )
            codes += [self._make_price(product) for _ in range(1 + has_two)]
        if self.uses("replaces"):
            old = self.pick(*codes)
            codes.append(replace(self._renew(old), replaces=(old.id,)))
        self.codes = tuple(codes)
        return self.codes

    def change_license(self):
        """Return the license with one code renewed, exchanged, added or removed."""
        old = self.pick(*self.codes)
        rest = [code for code in self.codes if code is not old]
        siblings = [c for c in rest if (c.feature, c.paid_with) == (old.feature, old.paid_with)]
        other = self._make_price(old.feature) if old.paid_with else self._make_seats(old.feature)
        changes = [[self._renew(old)], [self._renew(old)], [other]]
        if siblings:
            changes.append([])
        if len(siblings) < 2:
            changes.append([old, other])
            if "replaces" in self.traits:
                changes += [[old, replace(self._renew(old), replaces=(old.id,))]] * 2
        self.codes = (*rest, *self.pick(*changes))
        return self.codes

    def _renew(self, old):
        """Return a code with the same terms, except for its dates and its numbers."""
        return replace(
            old,
            id=f"c{next(self._code_numbers)}",
            count=old.count if old.count == inf else self.pick(1, 1, 2, 4),
            named_users=old.named_users and self.pick(1, 2, 3),
            price=self.pick(old.price, self._make_cost()) if old.paid_with else 0,
            **self._make_dates(),
        )

    def _make_dates(self):
        today = self.hour // 24
        starts = today + self.pick(0, 1, 2) if self.uses("starts", 0.3) else -inf
        expires = max(today, starts) + self.pick(0, 1, 2, 9) if self.uses("expires") else inf
        return {"starts": starts, "expires": expires}

    def _make_code(self, feature, seats, **terms):
        return Code(
            f"c{next(self._code_numbers)}",
            feature,
            seats,
            signer=RESELLER if self.uses("signer", 0.35) else VENDOR,
            is_bound=not self.uses("unbound", 0.3),
            version=self.pick(1, 2, 2, 3) if self.uses("version", 0.9) else inf,
            edition=self.pick("basic", "pro") if self.uses("edition", 0.9) else "",
            linger_s=LINGER_S if self.uses("linger", 0.7) else 0,
            offline_hours=self.pick(0, 30, 30) if self.uses("offline_limit") else 30 * 24,
            min_idle_s=2 * v.IDLE_S if self.uses("min_idle", 0.7) else 0,
            max_ttl_s=30 if self.uses("max_ttl") else inf,
            no_write_off=self.uses("no_write_off", 0.7),
            **self._make_dates(),
            **terms,
        )

    def _make_seats(self, feature):
        terms = {}
        seats = inf if self.uses("uncounted", 0.4) else self.pick(1, 1, 2, 2, 3, 4, 5)
        if seats < inf and self.uses("overdraft"):
            terms["overdraft"] = self.pick(1, 2)
        if self.uses("share", 0.8):
            terms["share"] = self.pick(*[self._share] * 4, ("user",))
            terms["share_limit"] = self.pick(2, 2, 3) if self.uses("share_limit", 0.8) else inf
        if feature in self._named:
            terms |= {"named_users": self.pick(1, 1, 2, 3), "reassign_hours": self.pick(0, 24)}
        return self._make_code(feature, seats, **terms)

    def _make_price(self, product):
        may_use_sim = not self._sim_has_price and self.uses("ways_to_pay")
        level = self._level if self.uses("level", 0.8) else ()
        return self._make_code(
            product,
            self.pick(1, 2, 3) if self.uses("cap", 0.7) else inf,
            paid_with="sim" if may_use_sim else "cad",
            price=self._make_cost(),
            level=level,
            add_up=bool(level) and self.uses("add_up", 0.7),
            order=2 if self.uses("ways_to_pay", 0.3) else 1,
        )

    def _make_cost(self):
        if self.uses("tiers", 0.7):
            return self.pick(((1, 1), (3, 2)), ((1, 2), (4, 3)), ((2, 1),))
        return self.pick(0, 1, 1, 1, 1, 2, 2, 3)

    # Policies.

    def make_policy(self):
        traits = [trait for trait in POLICY_TRAITS if self.uses(trait, 0.7)]
        traits += [trait for trait in ("each", "together", "reserve") if self.uses(trait, 0.2)]
        traits += ["version_rule"] * self.uses("version_rule", 0.7)
        self.random.shuffle(traits)
        return tuple(rule for trait in traits for rule in self._make_rules(trait))

    def _make_rules(self, trait):
        feature, number = self._pick_feature(), self.pick(1, 2, 2, 3)
        some = self.pick(("ann",), ("bob",), ("cy",), ("ann", "bob"), ("ws2",))
        if self._attributes and self.random.random() < 0.6:
            some = self.pick(*((f"{each} {ATTRIBUTES[each][0]}",) for each in self._attributes))
        most = self.pick((), (), some)
        today = self.hour // 24
        dates = self.pick((today, today), (today + 1, today + 2)) if self.uses("dates") else None
        hours = self.pick((6, 18), (0, 11), (14, 23))
        schedule = hours if self.uses("hours", 0.3) else None
        match trait:
            case "deny":
                allowed = [Rule("allow", feature, ("ws1",))] * self.pick(0, 1)
                return [*allowed, Rule("deny", feature, some)]
            case "hours":
                return [Rule("deny", feature, some, hours=hours)]
            case "each" | "each_host" | "together":
                exempt = self.pick("", "", "bob")
                return [
                    Rule("limit", feature, most, exempt, schedule, dates=dates, **{trait: number})
                ]
            case "reserve":
                version = 2 if self.uses("version", 0.2) else None
                keys = {"seats": self.pick(1, 1, 2), "version": version, "dates": dates}
                return [Rule("reserve", feature, some, "", schedule, **keys)]
            case "version_rule":
                return [Rule("reserve", "cad", some, seats=1, version=self.pick(2, 2, 3))]
            case "lend":
                return [Rule("reserve", feature, some, seats=1, lend=True)]
            case "priority":
                return [Rule("priority", feature, some, place=self.pick(5, 5, 200))]
            case "overtake":
                return [Rule("overtake", feature, most, seats=1)]
            case "offline_rule":
                limit = self.pick({}, {"together": 1}, {"together": 2}, {"keep": 1})
                time_s = self.pick(0, 30, 30, 200, 200) * 3600
                return [Rule("offline", feature, most, time_s=time_s, **limit)]
            case "idle" | "max_time":
                return [Rule(trait, feature, most, time_s=4 * 3600)]
            case "self_release":
                return [Rule(trait, feature, most)]
            case "linger_rule":
                return [Rule("linger", feature, most, time_s=LINGER_S)]
            case "overdraft_rule":
                return [Rule("overdraft", self.pick(*self.counted), seats=self.pick(0, 1))]

    def install_policy(self):
        return v.InstallPolicy(self._pick_server(), self.make_policy(), self.random.random() < 0.2)

    # Requests.

    def make_request(self, kind=v.Checkout, **more):
        features = [self._pick_feature()]
        others = [each for each in self.features if each not in features]
        if kind is not v.TakeOffline and self.uses("multi", 0.3):
            features.append(self.pick(*others))
        elif kind is v.Checkout:
            if self.uses("alternatives", 0.35):
                more["alternatives"] = (self.pick(*others),)
            if self.uses("instead_of", 0.25):
                more["instead_of"] = self.random.randrange(60)
        if not issubclass(kind, v.Book):
            more["version"] = self.pick(1, 1, 2, 2, 2, 3) if self.uses("version", 0.7) else 0
            more["edition"] = self.pick("basic", "pro") if self.uses("edition", 0.4) else ""
        if kind is v.Checkout:
            if self.uses("proof", 0.6):
                more["proof"] = RESELLER if self.uses("signer", 0.2) else VENDOR
            if self.uses("booking", 0.4):
                more["job"] = self.random.randrange(60)
        else:
            more["hours"] = self._pick_duration()
        return kind(
            self._pick_server(),
            f"r{next(self._request_numbers)}",
            self.pick(*self._clients),
            {each: self._pick_count(kind) for each in sorted(features)},
            waits=kind is not v.TakeOffline and self.uses("wait", 0.4),
            **more,
        )

    def _pick_count(self, kind):
        is_job = kind in (v.Book, v.BookInAdvance)
        return self.pick(1, 2, 2, 3) if is_job or self.uses("count", 0.4) else 1

    def _pick_duration(self):
        """The clock moves in multiples of 8 hours, so it never stops right at one of these ends."""
        return self.pick(10, 26, 26, 98)

    # Operations.

    def make_operation(self):
        at, target = self._pick_server(), self.random.randrange(60)
        named = self.pick(*self._named or self.counted), self.pick(*self._clients).user
        menu = [
            (None, 14, self.make_request),
            (None, 7, lambda: v.Checkin(at, target)),
            (None, 0.3, lambda: v.Sleep(at, LINGER_S + 3)),
            ("offline", 3, lambda: self.make_request(v.TakeOffline)),
            ("offline", 1, lambda: v.GiveBack(at, target)),
            ("offline", 0.7, lambda: v.WriteOff(at, target)),
            ("booking", 3, lambda: self.make_request(v.Book)),
            ("booking", 1, lambda: v.GiveBack(at, target)),
            ("in_advance", 3, self._book_in_advance),
            ("resize", 3, lambda: self.make_request(v.Enlarge, booking=target)),
            ("resize", 2, lambda: v.Reduce(at, target, self._pick_feature())),
            ("retire", 2, lambda: v.Retire(at, self.pick(*self.counted), self.pick(1, 1, 2, -1))),
            ("renewal", 3, lambda: v.Renew(at, target, self._pick_duration())),
            ("wait", 1, lambda: v.Withdraw(at, target)),
            ("move_to_front", 2, lambda: v.MoveToFront(at, target)),
            ("retry", 1, lambda: v.Retry(at, target)),
            ("retry", 2, lambda: v.LateRetry(at, target)),
            ("abandon", 1, lambda: v.Abandon(at, target)),
            ("idle", 2, lambda: v.GoIdle(at, target)),
            ("self_release", 2, lambda: v.Release(at, target)),
            ("revoke", 2, lambda: v.Revoke(at, target)),
            ("new_license", 3, lambda: v.InstallLicense(at, self.change_license())),
            ("new_policy", 2, self.install_policy),
            ("user_list", 1, lambda: v.AddUser(at, *named)),
            ("user_list", 1.5, lambda: v.RemoveUser(at, *named)),
            ("restart", 1, lambda: v.Restart(at)),
            ("failover", 1, lambda: v.Failover(at)),
            ("drain", 1, lambda: v.Drain(at)),
            ("clock", 2, self._set_clock_forward),
        ]
        offered = [entry for entry in menu if entry[0] is None or entry[0] in self.traits]
        _, weights, makers = zip(*offered, strict=True)
        return self.random.choices(makers, weights)[0]()

    def _book_in_advance(self):
        request = self.make_request(v.BookInAdvance, delay_hours=self.pick(4, 4, 12))
        return replace(request, waits=True)

    def _set_clock_forward(self):
        hours = self.pick(8, 16, 24, 48)
        self.hour += hours
        return v.SetClockForward(0, hours)


class SiteGenerator(Generator):
    """Spreads clients and outages over a parent and its sites, and changes limits and links."""

    operation_count = 20

    def __init__(self, source, traits):
        super().__init__(source, traits)
        self.servers = dict.fromkeys((PARENT, *SITES), 1)
        self._largest = self.pick(*self.servers)
        self.servers[self._largest] = self.pick(*[1] * 7, 3)
        homes = source.sample(list(self.servers), 3) + source.choices(list(self.servers), k=2)
        self._clients = [replace(each, site=homes.pop(0)) for each in self._clients]
        self._cut_off = set()

    def set_limits(self, name):
        cap = self.pick(0, 1, 2, 2, 3, 4) if self.uses("site_cap", 0.6) else inf
        floor = min(cap, self.pick(1, 1, 2, 3)) if self.uses("floor", 0.6) else 0
        return v.SetLimits(self._pick_server(), name, floor, cap, self.pick(v.LEASE_HOURS, 240))

    def make_operation(self):
        if self.uses("link", 0.12):
            name = self.pick(*SITES, *sorted(self._cut_off))
            self._cut_off ^= {name}
            return (v.CutLink if name in self._cut_off else v.RestoreLink)(0, name)
        if self.uses("floor", 0.03) or self.uses("site_cap", 0.03):
            return self.set_limits(self.pick(*SITES))
        operation = super().make_operation()
        if isinstance(operation, v.Outage):
            is_restart = isinstance(operation, v.Restart)
            return replace(
                operation, site=self.pick(*self.servers) if is_restart else self._largest
            )
        return operation
