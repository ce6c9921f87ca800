"""Configurations in which the pool is full, requests wait, and the vendor renews the license.

Most requests of the general generator cannot be granted at all, or meet no other. Here, each seed
has a *theme*: a small license and policy under which some promises are hard to keep. Its requests
are licensed, and a few random traits are mixed in.
"""

from dataclasses import replace
from math import inf

from consistency import sold
from consistency import vocabulary as v
from consistency.generator import LINGER_S, Generator, SiteGenerator, add_needed_traits
from consistency.vocabulary import Rule

THEMES = {
    "queue": {"count"},
    "editions": {"edition", "proof", "count"},
    "shared editions": {"edition", "share"},
    "named editions": {"edition", "named_users", "count"},
    "reserved editions": {"edition", "reserve", "count"},
    "reserved versions": {"version", "version_rule", "proof"},
    "caps": {"cap", "reserve"},
    "booked caps": {"cap", "tiers", "resize"},
    "leveled versions": {"version", "level", "proof"},
    "offline": {"offline", "renewal", "expires"},
}
SITE_THEMES = {
    **{name: THEMES[name] for name in ("queue", "editions", "leveled versions", "offline")},
    "single seats": set(),
    "booked versions": {"version", "booking", "site_cap"},
}
"""Only the parent counts caps, reservations and named users."""
HISTORY_THEMES = {
    "editions": {"edition", "proof"},
    "versions": {"version", "proof"},
    "shared versions": {"edition", "version", "share"},
    "keys": {"signer", "proof"},
    "offline keys": {"signer", "proof", "offline", "renewal"},
    "named editions": {"edition", "version", "named_users"},
    "named keys": {"signer", "proof", "named_users"},
}
CHANCE_OF_OTHER_TRAITS = 0.04
FIRST_REQUESTS = 4
"""A configuration begins with this many requests, which fill the pool."""


def choose_busy_traits(source, themes, others):
    traits = {"wait", "new_license", *source.choice(list(themes.values()))}
    traits |= {each for each in ("edition", "version") if source.random() < 0.2}
    traits |= {each for each in others if source.random() < CHANCE_OF_OTHER_TRAITS}
    return add_needed_traits(traits)


class BusyGenerator(Generator):
    operation_count = 20

    def __init__(self, source, traits):
        super().__init__(source, traits)
        self._favorite = self.pick(*self.products or ["cad"])
        self._has_support = self.uses("edition")
        self._operations = 0
        self._has_new_license = False

    def _pick_feature(self):
        return self.pick(self._favorite, super()._pick_feature())

    # Licenses.

    def make_license(self):
        kinds = 2 if self.traits & {"edition", "version"} else self.pick(1, 1, 2)
        codes = [self._make_kind("cad", number) for number in range(kinds)]
        codes += [self._make_kind(feature, 0) for feature in self.counted[1:]]
        for product in self.products:
            codes += [self._make_price(product) for _ in range(1 + self.uses("tiers", 0.8))]
        codes += [self._make_successor(c) for c in codes if c.expires < inf and self.pick(0, 1, 1)]
        self.codes = tuple(codes)
        return self.codes

    def _make_kind(self, feature, number):
        """Return the basic and older seats if `number` is 0, and otherwise the better ones."""
        code = self._make_seats(feature)
        seats = self.pick(1, 2, 2, 3) + len(self.products) + 6 * ("cap" in self.traits)
        return replace(
            code,
            count=seats if code.count < inf else inf,
            version=self.pick((1, 2), (1, 3))[number] if "version" in self.traits else inf,
            edition=("basic", "pro")[number] if "edition" in self.traits else "",
            support="2026" if self._has_support else "",
            named_users=code.named_users and self.pick(2, 3, 4),
        )

    def _make_successor(self, old):
        """Return a renewal that starts on the day after the last one of `old`."""
        new = self.pick(self._copy(old), self._change_one_term(old))
        return replace(new, starts=old.expires + 1, expires=old.expires + self.pick(1, 9, inf))

    def _copy(self, old, **changes):
        return replace(old, id=f"c{next(self._code_numbers)}", **changes)

    def _change_one_term(self, old):
        changes = [
            {"offline_hours": self.pick(20, 40, 60) * 24},
            self.pick(
                {"linger_s": 0 if old.linger_s else LINGER_S},
                {"min_idle_s": 0 if old.min_idle_s else 2 * v.IDLE_S},
            ),
        ]
        if old.count < inf:
            changes.append({"count": self.pick(1, max(1, old.count - 1), old.count + 1)})
        if old.support:
            changes += [{"support": str(int(old.support) + 1)}] * 2
        if old.edition:
            changes.append({"edition": "basic" if old.edition == "pro" else "pro"})
        if old.version < inf:
            changes.append({"version": old.version + 1})
        if old.paid_with:
            changes += [{"price": self._make_cost()}] * 4
        elif "share" in self.traits:
            changes.append({"share": () if old.share else self._share, "share_limit": inf})
        return self._copy(old, **self.pick(*changes))

    def change_license(self):
        """Return the license with one term of one code changed, or sometimes more."""
        if self.uses("renewal", 0.4):  # Not all offline seats and bookings can then be extended.
            self.codes = tuple(self._copy(code, count=1) for code in self.codes)
            return self.codes
        if self.random.random() < 0.15:
            return super().change_license()
        feature = self._pick_feature()
        old = self.pick(*[code for code in self.codes if code.feature == feature] or self.codes)
        self.codes = tuple(self._change_one_term(c) if c is old else c for c in self.codes)
        return self.codes

    # Policies.

    def _make_rules(self, trait):
        if trait == "version_rule":
            return [Rule("reserve", "cad", (self.pick(*self._clients).user,), seats=1, version=2)]
        return super()._make_rules(trait)

    # Requests and operations.

    def make_request(self, kind=v.Checkout, **more):
        request = super().make_request(kind, **more)
        valid = sold.valid_codes(self.codes, self.hour // 24)
        if codes := [code for code in valid if code.feature in request.parts]:
            code = self.pick(*codes)
            edition = request.edition and code.edition
            request = replace(request, version=min(request.version, code.version), edition=edition)
        if kind is v.TakeOffline:
            return replace(request, accepts_renewals=self.random.random() < 0.75)
        return replace(request, waits=self.uses("wait", 0.7))

    def make_operation(self):
        self._operations += 1
        if self._operations <= FIRST_REQUESTS:
            if self.uses("offline", 0.6):
                return self.make_request(v.TakeOffline)
            return self.make_request(v.Book if self.uses("booking") else v.Checkout)
        if self._has_new_license and self.uses("renewal", 0.7):
            operation = v.Renew(self._pick_server(), self.random.randrange(60), self.pick(98, 266))
        else:
            operation = super().make_operation()
        self._has_new_license = isinstance(operation, v.InstallLicense)
        return operation

    def _pick_count(self, kind):
        return self.pick(1, 2, 2, 2, 3) if kind is v.Book or self.uses("count", 0.35) else 1

    def _pick_duration(self):
        return self.pick(10, 26, 98, 98, 242)


class HistoryGenerator(BusyGenerator):
    """The vendor withdraws an edition, a version or a key that is in use, and sells it again."""

    operation_count = 34

    def __init__(self, source, traits):
        super().__init__(source, traits - {"new_license", "starts", "expires"})
        self._history = self._make_history()

    def make_operation(self):
        return next(self._history)

    def _make_history(self):
        while True:
            *others, old = sold.seat_codes(self.codes, "cad")
            for _ in range(self.pick(1, 2)):
                kind = v.TakeOffline if self.uses("offline") else v.Checkout
                yield self._ask_for(old, self.pick(*self._clients), 1, kind)
            others, substitutes = self._withdraw(others, old)
            yield self._sell(*others, *substitutes)
            yield from self._probe()
            kept = substitutes * (len(others) < 2 and self.pick(0, 1))
            changes = self.pick({}, {"offline_hours": 60 * 24})
            yield self._sell(*others, *kept, self._copy(old, replaces=(), **changes))
            yield from self._probe()

    def _withdraw(self, others, old):
        """Return the other codes afterward, and the code that takes the place of `old`, if any."""
        if old.support and self.pick(0, 0, 1):  # An ordinary renewal, while the other codes grow.
            renewal = self._copy(old, support=str(int(old.support) + 1), replaces=(old.id,))
            return [self._copy(code, count=code.count + 1) for code in others], [renewal]
        changes = [{"edition": "max"}] * (old.edition == "pro")
        changes += [{"version": 1}] * (1 < old.version < inf)
        if "signer" in self.traits or not changes:
            changes.append({"signer": v.RESELLER if old.signer == v.VENDOR else v.VENDOR})
        substitute = self._copy(old, replaces=self.pick((), (old.id,)), **self.pick(*changes))
        return others, [substitute] * (not others or self.pick(0, 1, 1, 1))

    def _sell(self, *codes):
        self.codes = (*(code for code in self.codes if code.feature != "cad"), *codes)
        return v.InstallLicense(self._pick_server(), self.codes)

    def _probe(self):
        """Between random operations, strangers ask for all seats of each code, or all but one."""
        if self.uses("renewal"):
            yield v.Renew(self._pick_server(), self.random.randrange(60), 98)
        for code in sold.seat_codes(self.codes, "cad")[::-1]:
            seats = 1 if code.count == inf else max(1, code.count - self.pick(0, 0, 1))
            request = self._ask_for(code, v.Client(self.pick("eve", "fay", "gus"), "ws3"), seats)
            yield from (request, v.Checkin(request.at, request.id))
        for _ in range(self.pick(0, 1, 3)):
            yield Generator.make_operation(self)

    def _ask_for(self, code, client, seats, kind=v.Checkout):
        return kind(
            self._pick_server(),
            f"r{next(self._request_numbers)}",
            client,
            {"cad": seats},
            version=self.pick(0, code.version, code.version) if code.version < inf else 0,
            edition=code.edition,
            proof=code.signer if kind is v.Checkout and self.uses("proof", 0.7) else "",
            hours=0 if kind is v.Checkout else 98,
        )


class BusySiteGenerator(BusyGenerator, SiteGenerator):
    operation_count = 13
