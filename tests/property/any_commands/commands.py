"""Random commands for a given state. Most are valid for that state, and the rest are slightly
wrong.
"""

import string
from collections.abc import Callable, Iterable
from dataclasses import fields, is_dataclass, replace
from datetime import date, timedelta
from enum import StrEnum
from random import Random
from typing import Any

from licraft.core.client_identity import ClientIdentity
from licraft.core.leveling import make_member
from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.core.licenses.named_users import NamedUserList, Place, PlaceRequest
from licraft.core.log import commands as core
from licraft.core.log import commands as site
from licraft.core.log.commands import (
    AssignUser,
    ForgetTtl,
    RecordBackup,
    RecordFirstUse,
    RecordRefusedTokens,
    RekeyClaim,
    RemoveUser,
    RenameClaim,
    SetLdapLogin,
    SetLeaderPriority,
    SetOldCa,
    SetPool,
    TakePlaces,
)
from licraft.core.pool.ldap_groups import LdapGroupStatus, LdapLogin, LdapSync
from licraft.core.pool.policy import PolicyFile
from licraft.core.pool.state import PoolState, ServerState
from licraft.core.prices import Price, Product, ProductClaim, ProductDemand
from licraft.core.seats.allocation_table import AllocationTable, FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, LendLevel
from licraft.core.seats.pool_held_seats import (
    Booking,
    HoldEndReason,
    HoldLimits,
    HoldPurpose,
    JobStepSeats,
    PoolHeldSeats,
    booked_seats_id,
    job_of_checkout,
    job_step_checkout_id,
)

from . import site_scenes

SERVERS = ("gamma", "alpha", "beta")
FEATURES = ("cad", "old", "sim")
USERS = ("ann", "bob", "cy")
JOBS = ("4711", "4712")
CLIENT = ClientIdentity("c", "ann", "ws1", 1, "cad")
BEGIN_S = 1_800_000_000
FIRST_DAY = date(2027, 1, 15)
"""The day of `BEGIN_S`."""
PRICES = (
    Price("cad", 1),
    Price("cad", 0, ((1, 0), (4, 2))),
    Price("cad", 0, ((2, 1), (5, 3)), add_up=True),
)
DAY_S = 86_400


def member(name: str) -> core.Member:
    """A server with addresses of its own."""
    return core.Member(name, f"http://{name}", f"{name}:1")


def form_pool() -> core.FormPool:
    """The first command of a log."""
    members = tuple(map(member, SERVERS))
    return core.FormPool("acme", members, 3.0, 60.0, 0.01, "00" * 32, "key")


class Scene:
    """A random selection from the state for one command: a server, a feature, a borrow, pool-held
    seats.
    """

    def __init__(self, random: Random, state: PoolState, knows: int) -> None:
        """`knows` is the newest state version supported by servers that come up."""
        self.random = random
        self.state = state
        self.knows = knows
        self.new = f"x{state.index}"
        servers = state.servers.values()
        self.server = self.pick(
            [s for s in servers if s.is_active or random.random() < 0.2], next(iter(servers))
        )
        self.other = self.pick(state.servers.values())
        self.feature = self.pick(FEATURES if random.random() < 0.3 else state.table.features, "cad")
        self.seats = state.table.features.get(self.feature, FeatureSeats(self.feature))
        self.job = self.pick(JOBS)
        self.few = self.one_of(1, 1, 2, 4)
        has = self.seats.allocations.get(self.server.name, 0)
        self.some = self.one_of(has, random.randint(0, max(1, has)))
        self.often = random.random() < 0.7
        self.seldom = random.random() < 0.1

    def pick[T](self, values: Iterable[T], *otherwise: T) -> T:
        """Choose one of the values, or a fallback if there are none."""
        return self.random.choice([*values] or otherwise)

    def one_of[T](self, *values: T) -> T:
        return self.random.choice(values)

    @property
    def borrow(self) -> PendingBorrow:
        """An open borrow of the feature, if there is one."""
        unknown = PendingBorrow("none", self.server.name, 1, 1, BorrowReason.REQUEST, 1, False)
        return self.pick(self.seats.pending.values(), unknown)

    @property
    def silent(self) -> ServerState:
        """Return a server without a valid lease, if there is one."""
        return self.pick([s for s in self.state.servers.values() if not s.is_active], self.server)

    @property
    def lent(self) -> tuple[str, str, JobStepSeats]:
        """The checkout of a job's step with its feature, or any other."""
        steps = [
            (id, kept.feature, lent)
            for kept in self.state.pool_held.values()
            for id, lent in kept.lent.items()
        ]
        return self.pick(
            steps, (self.id, self.feature, JobStepSeats(self.server.name, self.few, CLIENT))
        )

    @property
    def id(self) -> str:
        """Return a checkout id. A few ids recur often."""
        return f"c{self.random.randrange(8)}"

    @property
    def away(self) -> str:
        """Return the id of some pool-held seats."""
        return self.pick(self.state.pool_held, self.id)

    @property
    def until_s(self) -> int:
        return self.state.time_s + self.one_of(10, DAY_S, 5 * DAY_S)

    @property
    def version(self) -> str | None:
        return self.one_of(None, "", "2024", "2025", "2026")

    @property
    def shares(self) -> tuple[tuple[str, int], ...]:
        """Seats for some servers."""
        chosen = self.random.sample(SERVERS, self.random.randint(0, 2))
        return tuple((name, self.random.randint(0, 4)) for name in chosen)

    @property
    def keys(self) -> tuple[str, ...]:
        """Return the quota counters that a checkout adds to."""
        return self.one_of((), ("a",), ("a", "b"))

    @property
    def product(self) -> Product | None:
        """Return the label of a checkout that was paid with units, if the pool supports prices."""
        if self.state.version < 4 or self.random.random() < 0.6:
            return None
        return Product("mesh", self.few, self.random.random() < 0.3)

    @property
    def product_demand(self) -> ProductDemand | None:
        """Return the claim for a product, which may have a cap and be leveled."""
        if self.state.version < 4 or self.random.random() < 0.3:
            return None
        claim, group = ProductClaim("mesh", self.few), self.one_of("", "ann", "ann", "bob")
        if group:
            claim = make_member("mesh", self.few, self.pick(PRICES), group)
        return ProductDemand(claim, cap=self.one_of(None, 6), owner=(group, ""))

    @property
    def saved(self) -> PoolState:
        """Return the backup of a pool with offline and booked seats."""
        kept = PoolHeldSeats(
            HoldPurpose.OFFLINE, "cad", self.few, CLIENT, self.until_s, self.until_s, "lap7"
        )
        booked = PoolHeldSeats(
            HoldPurpose.BOOKING, "sim", 2, CLIENT, self.until_s, self.until_s, "4711"
        )
        written_off = replace(kept, feature="unlicensed", count=0)
        features = {
            "cad": FeatureSeats("cad", retired=1, deployed=self.few, pool_held=self.few),
            "sim": FeatureSeats(
                "sim", deployed=2, pool_held=2, target={"alpha": 1}, own_target=True
            ),
        }
        return PoolState(
            "acme",
            table=AllocationTable(features),
            clock_s=BEGIN_S + self.one_of(0, DAY_S),
            pool_held={self.id: kept, booked_seats_id("4711", "sim"): booked, "lost": written_off},
            bookings={"4711": Booking({"sim": 2}, CLIENT, 0, 10, self.until_s, 1)},
        )

    def booked(self, held: bool) -> dict[str, int]:
        """The features of the job's booking, or of a new one."""
        known = self.state.bookings.get(self.job)
        if known is not None and known.is_held is held:
            return known.features
        some = self.random.sample(FEATURES, self.random.randint(1, 3))
        return {feature: self.random.randint(1, 2) for feature in some}

    def license(self) -> LicenseFile:
        """A newer license file; some codes begin or end within days."""
        sequence = self.state.license.sequence + 1
        codes = tuple(self._code(n) for n in range(self.random.randint(0, 6)))
        return LicenseFile("acme", sequence, f"file {self.new}", codes)

    def _code(self, number: int) -> LicenseCode:
        day = FIRST_DAY + timedelta(self.random.randint(-1, 12))
        by_name = (("replaces", self.one_of("", "k1")),)
        return LicenseCode(
            f"LIC1.{number}.x",
            f"k{number}",
            "vendor",
            self.pick(FEATURES),
            self.random.randint(0, 12),
            self.one_of(None, "2024", "2025", "2026"),
            expires=self.one_of(None, None, day),
            starts=self.one_of(None, None, day - timedelta(3)),
            options=self.one_of((), by_name, (*by_name, ("overdraft", "2"))),
            distribution=self.one_of(None, None, self.shares),
            named_users=self.one_of(0, 0, 1, 2) if self.state.version >= 4 else 0,
        )


def _release(s: Scene) -> core.Release:
    """A server lends to a borrower or, more often, releases the seats that it owes."""
    if s.often:
        owing = [
            (feature, name)
            for feature, seats in s.state.table.features.items()
            for name in seats.allocations
            if seats.max_seats_to_release(name)
        ]
        feature, name = s.pick(owing, (s.feature, s.server.name))
        return core.Release(feature, name, 9, "", "", LendLevel.OFFERED, False, True)
    to, level, turn = s.borrow, s.pick(LendLevel), s.one_of(0, s.state.index)
    parts = s.feature, s.server.name, s.some, to.server, to.id, level, s.seldom, False, s.few, turn
    return core.Release(*parts)


def _lend(s: Scene) -> site.LendBooked:
    """A step asks for a seat that its job has booked, if any job has booked some."""
    held = [
        (job_step_checkout_id(job, booking, s.id), feature)
        for job, booking in s.state.bookings.items()
        if booking.is_held
        for feature in booking.features
    ]
    id, feature = s.pick(held, (s.id, s.feature))
    entry, product = booked_seats_id(job_of_checkout(id), feature), None
    if (kept := s.state.pool_held.get(entry)) is not None and kept.product is not None:
        feature, product = kept.feature, kept.product._replace(seats=1)
    claim = site.ClaimQuota(
        *(s.server.name, id, feature, 1, s.state.quotas.policy, (), (), (), s.version, (), entry),
        terms=s.one_of(None, (("basic", 2, 2), ("pro", 1, 1))),
        sequence=s.state.license.sequence,
    )
    return site.LendBooked(s.server.name, id, feature, 1, CLIENT, product, s.one_of(None, claim))


def _place(s: Scene) -> PlaceRequest:
    feature = s.pick(s.state.named_users, "cad")
    classes = s.state.named_users.get(feature, NamedUserList()).classes
    places = tuple(Place(each.options, each.version, s.seldom) for each in classes if s.often)
    return PlaceRequest(feature, s.pick(USERS), places, s.one_of(classes, classes[:1]))


def _hold_limits(s: Scene) -> HoldLimits | None:
    strict = HoldLimits(2, s.seldom, (("a", 2),), s.one_of(None, ()), _place(s))
    return s.one_of(None, HoldLimits(), HoldLimits(vendor="v"), strict)


def _change(s: Scene) -> site.ChangeBooking:
    """A job wants more seats of some features, fewer of others, and another time."""
    known = s.state.bookings.get(s.job) or Booking({}, CLIENT, 0, 0, s.until_s)
    wanted = {
        feature: s.one_of(0, 1, 2, 2, 3)
        for feature in (*known.features, s.feature)
        if feature == s.feature or s.often
    }
    more = {name: count - known.features.get(name, 0) for name, count in wanted.items()}
    came = [(f"{s.new}.{name}", name, count) for name, count in more.items() if count > 0]
    return site.ChangeBooking(
        s.server.name,
        s.job,
        known.index,
        tuple(wanted.items()),
        s.one_of(None, s.until_s),
        tuple(came) if known.is_held else (),
    )


def _install_policy(s: Scene) -> site.InstallPolicy:
    """A newer policy, which usually has an LDAP group if the pool supports them."""
    overdraft = s.one_of((), (("cad", 1),), (("*", 0),))
    policy = PolicyFile(s.state.policy.number + 1, s.new, overdraft)
    if s.state.version < site.SyncLdapGroups.SINCE or s.seldom:
        return site.InstallPolicy(policy, s.often)
    added = () if "design" in s.state.ldap.groups else ("design",)
    sync = LdapSync(s.state.ldap.batch, added, (LdapGroupStatus(),) * len(added))
    return site.InstallPolicy(replace(policy, ldap_groups=("design",)), s.often, sync)


PLAUSIBLE: dict[type[core.Command], Callable[[Scene], core.Command]] = {
    core.FormPool: lambda s: form_pool(),
    # Members
    core.AddServer: lambda s: core.AddServer(
        member(s.pick(s.state.past_names[-1:] * s.often, s.new))
    ),
    core.MoveServer: lambda s: core.MoveServer(
        replace(member(s.server.name), peer=f"{s.server.name}:{s.few}")
    ),
    core.SetPublicUrl: lambda s: core.SetPublicUrl(s.server.name, s.one_of("", "https://gateway")),
    core.BindServer: lambda s: core.BindServer(
        (last := [*s.state.servers.values()][-1]).name, last.generation, f"{s.few:x}"
    ),
    core.SetWitness: lambda s: core.SetWitness(s.server.name, not s.often),
    core.PromoteServer: lambda s: core.PromoteServer(s.silent.name),
    core.RemoveServer: lambda s: core.RemoveServer(s.server.name),
    core.DropServer: lambda s: core.DropServer(s.silent.name),
    core.Drain: lambda s: core.Drain(s.server.name, not s.often),
    core.PreferLeader: lambda s: core.PreferLeader(s.server.name),
    # Servers come and go
    core.ServerUp: lambda s: core.ServerUp(
        (up := s.silent).name, up.next_incarnation, 0.8, "nonce", s.knows
    ),
    core.RenewLease: lambda s: core.RenewLease(
        s.server.name,
        s.server.incarnation,
        s.server.lease_serial + 1,
        {s.feature: s.some},
        max(BEGIN_S, s.state.clock_s) + s.one_of(1, 5, 3600, DAY_S),
        waiting={s.feature: {"seats": (1, 2)}},
    ),
    core.ServerDown: lambda s: core.ServerDown(
        s.server.name, s.server.incarnation, s.server.lease_serial
    ),
    core.Reclaim: lambda s: core.Reclaim((down := s.silent).name, down.down_index),
    # Borrowing
    core.Borrow: lambda s: core.Borrow(
        s.new,
        s.feature,
        s.server.name,
        s.few,
        s.random.randint(0, 2),
        s.pick(BorrowReason),
        s.one_of(0, s.state.index),
        s.often,
        ignores_limits=s.state.index % 3 == 0,
    ),
    core.Release: _release,
    core.RequestLoan: lambda s: core.RequestLoan(
        s.feature, (borrow := s.borrow).server, borrow.id, s.other.name, s.pick(LendLevel)
    ),
    core.EndBorrow: lambda s: core.EndBorrow(
        s.feature, (borrow := s.borrow).server, borrow.id, s.often
    ),
    # Checkouts move
    core.RequestHandover: lambda s: core.RequestHandover(
        s.id, s.feature, s.few, s.server.name, s.other.name, s.other.incarnation
    ),
    core.HandOver: lambda s: core.HandOver(
        (step := s.lent)[0],
        step[1],
        s.one_of(0, step[2].count),
        CLIENT,
        step[2].server,
        s.other.name,
        s.other.incarnation,
        s.seldom,
        product=step[2].product or s.product,
    ),
    core.Adopt: lambda s: core.Adopt(
        (step := s.lent)[0],
        step[1],
        step[2].count,
        CLIENT,
        (down := s.pick([d for d in s.state.servers.values() if d.down_index], s.silent)).name,
        down.down_index,
        s.server.name,
        step[2].product or s.product,
    ),
    core.FenceCheckout: lambda s: core.FenceCheckout(
        s.one_of("a", "b"), s.server.name, s.one_of("", "c"), s.one_of(False, True)
    ),
    core.ForgetMoves: lambda s: core.ForgetMoves(s.random.randint(0, s.state.index)),
    # The license and the clock
    core.InstallLicense: lambda s: core.InstallLicense(
        s.license(), s.one_of(None, s.state.license.sequence)
    ),
    core.ReportLicenseConflict: lambda s: core.ReportLicenseConflict(
        s.server.name, s.state.license.sequence, s.one_of("", "other")
    ),
    core.SetClock: lambda s: core.SetClock(s.state.time_s - s.random.randint(0, 2 * DAY_S)),
    # Seat allocation
    core.SetDistribution: lambda s: core.SetDistribution(s.feature, s.shares),
    core.AddAllocations: lambda s: core.AddAllocations(
        s.feature, s.one_of(-2, -1, 1, 2), s.one_of("", s.server.name)
    ),
    core.SetBorrowing: lambda s: core.SetBorrowing(
        s.feature,
        s.one_of("", s.server.name),
        BorrowingLimits(
            s.one_of(None, False, True), s.one_of(None, 0.5), s.one_of(None, 1), s.one_of(None, 9)
        ),
        s.one_of((), ("floor",), ("enabled", "cap")),
    ),
    core.RecordRevocation: lambda s: core.RecordRevocation(s.id, "ann at ws1"),
    core.Audited: lambda s: core.Audited("admin 1", "10.0.0.1", s.pick(ORDERS)(s)),
    # A site's own rules
    site.InstallPolicy: _install_policy,
    site.StageLdapChanges: lambda s: site.StageLdapChanges(
        s.one_of("a", "b"), s.often, (("design", s.one_of("+ann", "+bob", "-ann\n+bob", "-bob")),)
    ),
    site.SyncLdapGroups: lambda s: site.SyncLdapGroups(
        s.state.ldap.revision,
        LdapSync(s.state.ldap.batch if s.often else "a", ("design",), (LdapGroupStatus(),)),
    ),
    site.FailLdapSync: lambda s: site.FailLdapSync(s.state.ldap.revision, "timed out"),
    SetLdapLogin: lambda s: SetLdapLogin(
        s.state.ldap_login, LdapLogin(s.server.name, (("5eb63b", "invalidCredentials"),))
    ),
    site.RestorePool: lambda s: site.RestorePool(
        s.one_of(s.saved, PoolState("acme")), s.one_of(None, BEGIN_S), s.one_of(None, None, 1)
    ),
    site.RestorePart: lambda s: site.RestorePart(
        s.state.restore_index, s.state.restore_parts - 1, s.one_of(s.saved, PoolState())
    ),
    SetPool: lambda s: SetPool(
        s.one_of(None, 1.0, 20.0, 600.0),
        s.one_of(None, s.new),
        s.one_of((), ((s.one_of("", "cad"), s.one_of("", s.new)),)),
        s.one_of(None, False, True),
        s.one_of(None, False, True),
        s.one_of(None, (), ("full", "full", s.new)),
        s.one_of(None, (), (f"{s.new}@example.com",)),
        backup_interval_s=s.one_of(None, 0.0, 86_400.0) if s.state.version >= 6 else None,
        client_names=s.one_of(None, False, True) if s.state.version >= 9 else None,
    ),
    SetLeaderPriority: lambda s: SetLeaderPriority(
        tuple(s.server.name for _ in range(s.one_of(1, 2)))
    ),
    RecordRefusedTokens: lambda s: RecordRefusedTokens(s.server.name, 1, s.new),
    RecordBackup: lambda s: RecordBackup(),
    core.ReadNames: lambda s: core.ReadNames("usage log"),
    core.ExpireAuditRecords: lambda s: core.ExpireAuditRecords(
        s.server.name, s.state.audit.count - s.one_of(0, 1), s.state.pool_day.isoformat()
    ),
    site.SignalServer: lambda s: site.SignalServer(s.server.name, "reload"),
    site.AddAdministrator: lambda s: site.AddAdministrator(
        s.one_of("erika", s.new), "reads", s.new
    ),
    site.RemoveAdministrator: lambda s: site.RemoveAdministrator(s.one_of("erika", s.new)),
    site.Redistribute: lambda s: site.Redistribute(),
    AssignUser: lambda s: AssignUser(s.pick(s.state.named_users, "cad"), s.pick(USERS)),
    RecordFirstUse: lambda s: RecordFirstUse(s.pick(s.state.named_users, "cad"), s.pick(USERS)),
    TakePlaces: lambda s: TakePlaces((_place(s),)),
    RemoveUser: lambda s: RemoveUser(s.pick(s.state.named_users, "cad"), s.pick(USERS)),
    SetOldCa: lambda s: SetOldCa(s.one_of("", "2027-01-18", "2027-02-30", "soon")),
    ForgetTtl: lambda s: ForgetTtl(s.state.ttl_index),
    site.RecordAlerts: lambda s: site.RecordAlerts(
        s.server.name,
        ((s.one_of("a", "b"), f"trouble {s.new}"),) if s.often else (),
        (s.one_of("a", "b"),) if s.seldom else (),
        ((s.one_of("a", "b"), s.seldom),),
    ),
    site.ServeFirst: lambda s: site.ServeFirst(s.id, "ann"),
    site.PublishWaiters: lambda s: site.PublishWaiters(
        s.server.name, ((s.one_of("a", "b"), s.one_of((), ((s.few, (s.state.index,)),))),)
    ),
    site.OfferSeats: lambda s: site.OfferSeats(
        s.server.name, (s.one_of("a", "b"),), s.one_of((), ("a",)), s.one_of(None, 0, s.state.index)
    ),
    site.ClaimQuota: lambda s: site.ClaimQuota(
        s.server.name,
        s.id,
        s.feature,
        s.few,
        s.state.quotas.policy,
        s.keys,
        s.one_of((), (("a", 2),)),
        s.one_of((), (("a", 1), ("rest", 0))),
        s.version,
        s.one_of((), (("b", 1),)),
        s.one_of("", s.id),
        s.one_of(None, 2),
        sequence=s.state.license.sequence,
        product=s.product_demand,
    ),
    site.RecountClaims: lambda s: site.RecountClaims(
        s.server.name,
        s.state.quotas.recount_index,
        ((id := s.id, s.feature, s.few * s.often, s.keys),),
        s.often,
        products={id: demand.claim} if (demand := s.product_demand) else {},
        users={s.pick(s.state.quotas.claims, "a"): (s.pick(USERS),)} if s.often else {},
    ),
    site.EndClaims: lambda s: site.EndClaims(s.server.name, (s.id, s.id)),
    RenameClaim: lambda s: RenameClaim(s.server.name, s.pick(s.state.quotas.claims, "a"), s.id),
    RekeyClaim: lambda s: RekeyClaim(
        s.server.name,
        s.id,
        s.feature,
        s.few,
        s.state.quotas.policy,
        s.keys,
        s.keys,
        s.one_of((), (("a", 2),)),
    ),
    # Pool-held seats
    site.StartOfflineCheckout: lambda s: site.StartOfflineCheckout(
        s.server.name,
        s.new,
        s.feature,
        s.few,
        CLIENT,
        s.until_s,
        "lap7",
        s.one_of("", "group"),
        s.one_of(None, 2),
        product=s.product,
        limits=_hold_limits(s),
    ),
    site.ExtendOfflineCheckout: lambda s: site.ExtendOfflineCheckout(
        s.away, s.until_s, limits=_hold_limits(s)
    ),
    site.EndOfflineCheckout: lambda s: site.EndOfflineCheckout(
        s.away, s.feature, HoldEndReason.WRITTEN_OFF if s.often else s.pick(HoldEndReason)
    ),
    site.PlanBooking: lambda s: site.PlanBooking(
        s.job, tuple(s.booked(True).items()), CLIENT, s.state.time_s + 10, s.one_of(10, DAY_S)
    ),
    site.StartBooking: lambda s: site.StartBooking(
        s.server.name,
        s.job,
        tuple((f"{s.new}.{name}", name, count) for name, count in s.booked(False).items()),
        CLIENT,
        s.one_of(10, DAY_S),
        s.job in s.state.bookings,
        {f"{s.new}.{s.feature}": product} if (product := s.product) else {},
    ),
    site.ChangeBooking: _change,
    site.EndBooking: lambda s: site.EndBooking(s.job, s.pick(HoldEndReason)),
    site.LendBooked: _lend,
    site.ReturnBooked: lambda s: site.ReturnBooked((step := s.lent)[2].server, step[0], step[1]),
    **site_scenes.PLAUSIBLE,
}
"""A generator for each command type."""

ORDERS = [
    PLAUSIBLE[kind]
    for kind in (
        *(core.AddServer, core.RemoveServer, core.Drain, core.PreferLeader, SetLeaderPriority),
        *(core.InstallLicense, core.SetClock, core.RecordRevocation),
        *(core.SetDistribution, core.AddAllocations, core.SetBorrowing),
        *(site.InstallPolicy, site.ServeFirst, site.EndOfflineCheckout, site.EndBooking),
    )
]
"""The commands that administrators request."""

FREQUENT = {
    **{core.ServerUp: 4, core.RenewLease: 4, core.Borrow: 2, core.Release: 4},
    **{
        site.LendBooked: 4,
        site.StartBooking: 2,
        site.ChangeBooking: 2,
        site.ClaimQuota: 2,
        site.StartOfflineCheckout: 2,
        site.EndOfflineCheckout: 2,
    },
    core.Adopt: 4,
    **site_scenes.FREQUENT,
    **{core.AddServer: 0.1, core.RemoveServer: 0.1, core.Drain: 0.3, core.ServerDown: 0.5},
    **{
        core.SetBorrowing: 0.2,
        core.AddAllocations: 0.3,
        core.ReportLicenseConflict: 0.2,
        core.RecordRevocation: 0.1,
    },
}
"""The weights of the commands that do not have the default frequency."""


# Slightly wrong commands

_ODD: dict[type[Any], tuple[Any, ...]] = {
    str: ("", "nobody", "@", "4711@1.x", "ä" * 300, string.printable),
    int: (0, -1, 1, 7, 100_000, 2**31, -(2**63), 10**299, 10**400),
    float: (0.0, -1.0, 0.5, 1e300),
}


def corrupted(random: Random, value: Any) -> Any:
    """Return a value with one part replaced: unknown, empty, huge, late or duplicated."""
    if isinstance(value, bool):
        return not value
    if isinstance(value, StrEnum):
        return random.choice(list(type(value)))
    if isinstance(value, int) and random.random() < 0.5:
        return value + random.choice((-1, 1))
    if type(value) in _ODD:
        return random.choice(_ODD[type(value)])
    if isinstance(value, dict):
        return {corrupted(random, name): corrupted(random, part) for name, part in value.items()}
    if isinstance(value, tuple) and value:
        place = random.randrange(len(value))
        part = value[place]
        return random.choice(
            (
                (),
                (*value, part),
                (*value[:place], corrupted(random, part), *value[place + 1 :]),
            )
        )
    if is_dataclass(value) and fields(value):
        changed = random.choice([field.name for field in fields(value)])
        return replace(value, **{changed: corrupted(random, getattr(value, changed))})
    return value
