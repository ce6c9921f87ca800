"""Scripted log histories for cases that random histories rarely reach, or that take many steps."""

from collections import Counter
from dataclasses import replace
from datetime import timedelta

from support.state.pools import ALPHA, BETA, CAD, CAM, GAMMA, NAMES, TODAY, code, form, noon

from licraft.core.apply import apply
from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.counting.holder_seating import describe_class
from licraft.core.counting.withdrawn_terms import MAX_REMEMBERED, SoldTerms
from licraft.core.leveling import PROVED_BY
from licraft.core.licenses.license import (
    CANCELLATION_EXPIRES,
    CANCELS,
    LicenseCode,
    LicenseFile,
    pack_license,
)
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.log.commands import (
    AddAdministrator,
    AddAllocations,
    AddServer,
    AddSite,
    AddSiteSeats,
    Adopt,
    Audited,
    Borrow,
    ChangeBooking,
    ClaimQuota,
    Command,
    Drain,
    DropServer,
    EndBooking,
    EndBorrow,
    EndClaims,
    EndOfflineCheckout,
    ExpireAuditRecords,
    ExtendOfflineCheckout,
    ForgetTtl,
    HandOver,
    InstallLicense,
    InstallPolicy,
    LendBooked,
    LogEntry,
    Member,
    MoveServer,
    PlanBooking,
    PreferLeader,
    PromoteServer,
    PublishDemand,
    ReadNames,
    Reclaim,
    RecordAlerts,
    RecordBackup,
    RecordRefusedTokens,
    RecountClaims,
    Redistribute,
    Release,
    RemoveAdministrator,
    RemoveServer,
    RenewedSeats,
    RenewLease,
    RenewSite,
    RestorePool,
    ReturnBooked,
    ServeFirst,
    ServerDown,
    ServerUp,
    SetBorrowing,
    SetClock,
    SetDistribution,
    SetLeaderPriority,
    SetPool,
    SignalServer,
    StartBooking,
    StartOfflineCheckout,
)
from licraft.core.pool.administrators import MAX_ADMINISTRATORS
from licraft.core.pool.backup import extract_backup
from licraft.core.pool.policy import MAX_PAST_POLICIES, PolicyFile
from licraft.core.pool.state import LeaseEnd, PoolState
from licraft.core.prices import ProductClaim, ProductDemand, ProductUse
from licraft.core.rules.preconditions import digest_subjects
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, LendLevel
from licraft.core.seats.pool_held_seats import (
    HoldEndReason,
    HoldLimits,
    booked_seats_id,
    job_step_checkout_id,
)
from licraft.core.seats.quota import HolderNeeds
from licraft.core.site_records.sites import HolderReport, OwnSeats, SeatDemand, WaitingRequest
from licraft.core.state_version import LATEST_STATE_VERSION

ANN = ClientIdentity("c-1", "ann", "ws1", 17, "cad")
DAY_S = 86_400


class Story:
    """A pool of three that knows the newest version; `log` has its entries."""

    def __init__(
        self,
        *codes: LicenseCode,
        knows: int = LATEST_STATE_VERSION,
        licensed: bool = True,
        formed_at: int = 1,
    ) -> None:
        self.state = PoolState()
        self.log: list[LogEntry] = []
        self._serials: Counter[tuple[str, int]] = Counter()
        self._license = 0
        self.say(replace(form(), version=formed_at))
        for name in NAMES:
            self.say(ServerUp(name, 1, 0.8, "nonce", knows))
        if licensed:
            self.license(*codes)
        self.time(0)

    def say(self, *commands: Command, by: str = "") -> None:
        """Append an entry. `by` is the server that gives it a serial number."""
        incarnation = self.state.servers[by].incarnation if by else 0
        self._serials[by, incarnation] += 1
        serial = self._serials[by, incarnation] if by else 0
        self.log.append(LogEntry(by, incarnation, serial, commands))
        apply(self.state, len(self.log), self.log[-1])

    def ask(self, command: Command) -> None:
        """Append a change that an administrator requested."""
        self.say(Audited("admin 1", "10.0.0.1", command))

    def license(self, *codes: LicenseCode) -> None:
        """Install a license file."""
        self._license += 1
        text = " ".join(code.code for code in codes)
        file = LicenseFile("acme", self._license, f"{self._license}: {text}", codes)
        self.ask(InstallLicense(pack_license(file)))

    def time(self, days: float) -> None:
        """Renew the leases of all servers, this many days after the beginning."""
        wall_s = noon(TODAY) + round(days * DAY_S)
        for server in list(self.state.servers.values()):
            serial = server.lease_serial + 1
            self.say(RenewLease(server.name, server.incarnation, serial, {CAD: 1}, wall_s))

    def down(self, name: str) -> None:
        """Mark a server as down."""
        server = self.state.servers[name]
        self.say(ServerDown(name, server.incarnation, server.lease_serial))

    def reclaim(self, name: str) -> None:
        """Reclaim the seats of a server that is down."""
        self.say(Reclaim(name, self.state.servers[name].down_index))

    def up(self, name: str, knows: int = LATEST_STATE_VERSION) -> None:
        """Bring a server up again."""
        self.say(ServerUp(name, self.state.servers[name].incarnation + 1, 0.8, "nonce", knows))


def stories() -> list[list[LogEntry]]:
    """The logs of all stories."""
    told = (
        quota_claims,
        versions,
        offline,
        bookings,
        lost_steps,
        members,
        shares,
        borrows,
        clock,
        queues,
        pool_settings,
        changed_bookings,
        proved_seats,
        restored_pool,
        priority_and_backups,
        outage,
        replaced_licenses,
        renewed_editions,
        repriced_products,
        idle_seats,
        resold_edition,
        resold_edition_at_a_site,
        displaced_holders,
        limited_access,
        conditional_changes,
        expired_history,
        upgraded_pool,
        canceled_codes,
        carried_renewals,
        moved_steps,
        proved_group,
    )
    return [story().log for story in told]


def quota_claims() -> Story:
    """Limits and reservations of a policy, before and after servers have reported their existing
    checkouts.
    """
    pool = Story(code(12), code(4, feature=CAM))
    pool.ask(InstallPolicy(PolicyFile(1, "rules", (("c*x*d", 3), ("cam", 0), ("C*d*", 2))), True))
    pool.ask(InstallPolicy(pool.state.policy, True))
    pool.ask(InstallPolicy(PolicyFile(1, "others"), True))
    keys, limits, reserved = ("ann",), (("ann", 3),), (("cad team", 4), ("rest", 0))

    def take(id: str, count: int, *of: str, by: str = ALPHA, instead_of: str = "") -> None:
        wanted = ClaimQuota(by, id, CAD, count, 1, of or keys, limits, reserved)
        pool.say(replace(wanted, instead_of=instead_of), by=by)

    take("early", 1)
    begun = pool.state.quotas.recount_index
    pool.say(RecountClaims(ALPHA, begun, (("old", CAD, 1, keys),), False), by=ALPHA)
    for name in NAMES:
        pool.say(RecountClaims(name, begun, (), True), by=name)
    pool.say(RecountClaims(ALPHA, begun - 1, (), True), by=ALPHA)
    take("a", 2)
    take("a", 2, by=BETA)
    take("b", 1)
    take("b", 3, instead_of="a")
    pool.say(EndClaims(ALPHA, ("a", "none")), by=ALPHA)
    pool.say(EndClaims(BETA, ("a",)), by=BETA)
    take("c", 9, "rest")
    take("d", 8, "rest")
    take("e", 4, "cad team")
    pool.say(HandOver("e", CAD, 1, ANN, ALPHA, BETA, 1), by=ALPHA)
    pool.say(
        StartOfflineCheckout(ALPHA, "d", CAD, 2, ANN, pool.state.time_s + DAY_S, "lap7"), by=ALPHA
    )
    pool.down(BETA)
    pool.reclaim(BETA)
    pool.ask(InstallPolicy(PolicyFile(2, "none")))
    return pool


def versions() -> Story:
    """Codes for several versions: clients of newer versions are counted, and older clients can use
    any seat.
    """
    old = code(4, id="old", version="2024", replaces="")
    new = code(3, id="new", version="2026", replaces="", overdraft=1)
    pool = Story(old, new)

    def take(id: str, count: int, version: str, *newer: tuple[str, int], of: str = "") -> None:
        keys = (of,) if of else ()
        more = (keys, (), (), version, newer)
        pool.say(ClaimQuota(ALPHA, id, CAD, count, pool.state.quotas.policy, *more), by=ALPHA)

    take("a", 2, "2025")
    take("b", 1, "2026")
    take("c", 2, "2026.1")
    take("d", 1, "")
    take("d", 1, "", ("team", 1))
    take("e", 1, "2026", ("team", 1))
    pool.say(StartOfflineCheckout(ALPHA, "away", CAD, 1, ANN, pool.state.time_s, "lap7"), by=ALPHA)
    older = code(2, id="older", version="2023b", replaces="old")
    pool.license(new, older)
    take("f", 1, "2026")
    pool.say(HandOver("g", CAD, 1, ANN, ALPHA, BETA, 1), by=ALPHA)
    for name in NAMES:
        note = RecountClaims(
            name, pool.state.quotas.recount_index, ((f"h-{name}", CAD, 1, ()),), True
        )
        pool.say(note, by=name)
    take("f", 1, "2026")
    for text in ("2026 beta", "2026 rc 1", "2026 sp1", "winter", "2025b", "10.0", "9"):
        pool.license(new, code(2, id="next", version=text, replaces=""))
        take(f"with {text}", 1, "2026 beta 2")
    pool.license(code(5, version="9"), code(7, version="10"), code(8, version="9b"))
    return pool


def offline() -> Story:
    """Offline seats are checked out, renewed, checked in, written off, and expire."""
    pool = Story(code(12), code(6, feature=CAM))
    today_s = pool.state.time_s

    def keep(id: str, count: int, days: float, *group: object, by: str = ALPHA) -> None:
        until_s = today_s + round(days * DAY_S)
        pool.say(StartOfflineCheckout(by, id, CAD, count, ANN, until_s, "lap7", *group), by=by)

    keep("a", 1, 1)
    keep("a", 1, 1)
    keep("b", 9, 1)
    keep("b", 1, 2, "all", 2)
    keep("c", 2, 2, "all", 2, by=BETA)
    keep("c", 1, 2, "all", 2, by=BETA)
    keep("d", 1, 0.1, by=GAMMA)
    pool.say(ExtendOfflineCheckout("a", today_s + 3 * DAY_S))
    pool.say(ExtendOfflineCheckout("a", today_s + 2 * DAY_S))
    pool.say(ExtendOfflineCheckout("none", today_s))
    pool.say(EndOfflineCheckout("d", CAD, HoldEndReason.EXPIRED))
    pool.time(0.2)
    pool.say(ExtendOfflineCheckout("d", today_s + DAY_S))
    pool.say(EndOfflineCheckout("d", CAD, HoldEndReason.EXPIRED))
    pool.say(EndOfflineCheckout("b", CAD, HoldEndReason.RETURNED))
    pool.ask(EndOfflineCheckout("c", CAD, HoldEndReason.WRITTEN_OFF))
    pool.ask(EndOfflineCheckout("c", CAD, HoldEndReason.WRITTEN_OFF))
    pool.say(ExtendOfflineCheckout("c", today_s + 9 * DAY_S))
    pool.license(code(3))
    pool.say(EndOfflineCheckout("a", CAD, HoldEndReason.RETURNED))
    pool.time(4)
    pool.say(EndOfflineCheckout("c", CAD, HoldEndReason.EXPIRED))
    return pool


def bookings() -> Story:
    """A job plans and books seats; its steps check them out, move, and check them in."""
    pool = Story(code(12), code(6, feature=CAM))
    now_s, job = pool.state.time_s, "4711"
    seats = ((f"{job}-cad", CAD, 3), (f"{job}-cam", CAM, 1))

    def keep(*checkouts: tuple[str, str, int], name: str = job, planned: bool = False) -> None:
        pool.say(StartBooking(ALPHA, name, checkouts, ANN, 2 * DAY_S, planned), by=ALPHA)

    pool.say(PlanBooking(job, ((CAD, 3), (CAM, 1)), ANN, now_s + 60, DAY_S))
    pool.say(PlanBooking(job, ((CAD, 1),), ANN, now_s, DAY_S))
    keep(*seats)
    keep(*seats[:1], planned=True)
    keep(*seats, planned=True)
    keep(*seats, planned=True)
    keep(("x", CAD, 90), name="big")
    keep(("x", CAD, 1), ("y", CAD, 1), name="twice")
    keep(("z", CAD, 1), name="short")
    booking = pool.state.bookings[job]
    one, two = job_step_checkout_id(job, booking, "one"), job_step_checkout_id(job, booking, "two")

    def lend(id: str, count: int, by: str = BETA, feature: str = CAD) -> None:
        pool.say(LendBooked(by, id, feature, count, ANN), by=by)

    lend(one, 2)
    lend(one, 1, GAMMA)
    lend(two, 2)
    lend(two, 1)
    lend("4711@1.other", 1)
    lend("none@1.x", 1)
    lend(job_step_checkout_id(job, booking, "three"), 1, feature=CAM)
    pool.say(HandOver(one, CAD, 2, ANN, BETA, GAMMA, 1), by=BETA)
    pool.say(ReturnBooked(BETA, one, CAD), by=BETA)
    pool.say(ReturnBooked(GAMMA, one, CAD), by=GAMMA)
    pool.say(ReturnBooked(GAMMA, one, CAD), by=GAMMA)
    lend(one, 1, GAMMA)
    pool.say(EndBooking("short", HoldEndReason.EXPIRED))
    pool.say(EndBooking("short", HoldEndReason.RETURNED))
    pool.say(EndBooking(job, HoldEndReason.RETURNED))
    pool.say(EndBooking(job, HoldEndReason.RETURNED))
    return pool


def lost_steps() -> Story:
    """Steps of a booking with a quota claim lose their servers, and the license shrinks."""
    pool = Story(code(12), code(2, feature=CAM))
    pool.ask(InstallPolicy(PolicyFile(1, "rules"), True))
    for name in NAMES:
        pool.say(RecountClaims(name, pool.state.quotas.recount_index, (), True), by=name)
    pool.say(ClaimQuota(ALPHA, "j-cad", CAD, 4, 1, ("ann",), (("ann", 4),), ()), by=ALPHA)
    pool.say(StartBooking(ALPHA, "j", (("j-cad", CAD, 4),), ANN, DAY_S, False), by=ALPHA)
    steps = [
        job_step_checkout_id("j", pool.state.bookings["j"], str(number)) for number in range(4)
    ]
    for step, server in zip(steps, (BETA, BETA, GAMMA, ALPHA), strict=True):
        pool.say(LendBooked(server, step, CAD, 1, ANN), by=server)
    pool.down(BETA)
    down = pool.state.servers[BETA].down_index
    pool.say(Adopt(steps[0], CAD, 1, ANN, BETA, down - 1, GAMMA), by=GAMMA)
    pool.say(Adopt(steps[0], CAD, 1, ANN, BETA, down, GAMMA), by=GAMMA)
    pool.say(Adopt(steps[0], CAD, 1, ANN, BETA, down, ALPHA), by=ALPHA)
    pool.reclaim(BETA)
    pool.license(code(1), code(2, feature=CAM))
    late = job_step_checkout_id("j", pool.state.bookings["j"], "late")
    pool.say(LendBooked(ALPHA, late, CAD, 1, ANN), by=ALPHA)
    pool.time(2)
    pool.say(EndBooking("j", HoldEndReason.EXPIRED))
    pool.license()
    return pool


def members() -> Story:
    """Servers move, join, drain and leave."""
    pool = Story(code(9, "alpha:3^beta:3^gamma:3"))
    pool.ask(SetBorrowing(CAD, GAMMA, BorrowingLimits(floor=1)))
    delta = Member("delta", "http://delta:7700", "delta:7800")
    gamma = Member(GAMMA, "http://new:7700", "new:7800")
    pool.say(MoveServer(gamma), by=GAMMA)
    pool.say(MoveServer(gamma), by=GAMMA)
    pool.say(MoveServer(Member(ALPHA, "http://new:7700", "new:7800")), by=ALPHA)
    pool.say(MoveServer(gamma), by=ALPHA)
    pool.ask(AddServer(Member("near", "http://near:7700", "new:7800")))
    pool.ask(AddServer(delta))
    pool.ask(AddServer(delta))
    pool.ask(AddServer(Member("delta", "http://other:7700", "other:7800")))
    pool.say(PromoteServer("delta"))
    pool.up("delta", 1)
    pool.up("delta")
    pool.ask(PreferLeader("delta"))
    pool.ask(Drain(GAMMA, True))
    pool.ask(AddAllocations(CAD, -1, ""))
    pool.ask(AddAllocations(CAD, -1, GAMMA))
    pool.ask(AddAllocations(CAD, 1, GAMMA))
    pool.ask(RemoveServer(GAMMA))
    pool.ask(Drain(GAMMA, False))
    pool.time(0.01)
    pool.say(DropServer(GAMMA))
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.say(DropServer(GAMMA))
    pool.ask(AddServer(gamma))
    for number in range(7):
        pool.ask(AddServer(Member(f"s{number}", f"http://s{number}:7700", f"s{number}:7800")))
    for name in (ALPHA, BETA, "delta"):
        pool.ask(RemoveServer(name))
    return pool


def shares() -> Story:
    """Allocation changes that are refused, and seats that retire while they are held."""
    pool = Story(code(9, "alpha:3^beta:3^gamma:3", threshold=0.5))
    for target in ((("alpha", 1), ("alpha", 2)), (("alpha", -1),), (("none", 1),), (("beta", 99),)):
        pool.ask(SetDistribution(CAD, target))
    pool.ask(SetDistribution(CAD, ((ALPHA, 1), (BETA, 8))))
    pool.ask(AddAllocations(CAD, -1, "none"))
    for limits in ({"threshold": 2.0}, {"floor": -1}, {"floor": 3, "cap": 2}, {"threshold": 0.9}):
        pool.ask(SetBorrowing(CAD, ALPHA, BorrowingLimits(**limits)))
    pool.ask(SetBorrowing(CAD, "none", BorrowingLimits(cap=2)))
    pool.ask(SetBorrowing(CAD, ALPHA, BorrowingLimits(), ("size",)))
    pool.ask(AddAllocations(CAD, -3, ALPHA))
    pool.say(HandOver("a", CAD, 2, ANN, ALPHA, BETA, 1), by=ALPHA)
    pool.say(
        StartOfflineCheckout(ALPHA, "b", CAD, 1, ANN, pool.state.time_s + DAY_S, "lap7"), by=ALPHA
    )
    pool.ask(ServeFirst("c-1", "1 of cad, ann@ws1"))
    pool.ask(ServeFirst("c-1", "1 of cad, ann@ws1"))
    return pool


def borrows() -> Story:
    """Borrows for waiting requests, at servers that also lend."""
    pool = Story(code(6, "alpha:2^beta:2^gamma:2"))

    def borrow(server: str, want: int, need: int, hold: bool = True) -> None:
        id = f"{server}-{len(pool.log)}"
        reason = BorrowReason.REQUEST if hold else BorrowReason.FAILOVER
        pool.say(Borrow(id, CAD, server, want, need, reason, 0, hold), by=server)

    borrow(BETA, 5, 3)
    borrow(GAMMA, 4, 2)
    pending = pool.state.table.features[CAD].pending
    since = pending[GAMMA].since
    give = (CAD, GAMMA, 1, BETA, pending[BETA].id, LendLevel.SPARE, False, False, 1, since + 1)
    pool.say(Release(*give), by=GAMMA)
    pool.say(EndBorrow(CAD, GAMMA, pending[GAMMA].id, True))
    pool.say(EndBorrow(CAD, BETA, pending[BETA].id, True))
    borrow(BETA, 2, 1, hold=False)
    borrow(ALPHA, 2, 1, hold=False)
    pool.say(EndBorrow(CAD, BETA, pending[BETA].id, True))
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    return pool


def clock() -> Story:
    """The clock jumps by days and an administrator sets it back; codes start and expire."""
    day = timedelta(days=1)
    pool = Story(
        code(4, starts=TODAY + 2 * day),
        code(3, feature=CAM, expires=TODAY + day),
        code(5, id="strange", trusted=False),
        code(5, id="elsewhere", pool="other"),
        replace(code(5, id="far"), pool_key="another"),
        knows=1,
    )
    pool.time(1)
    for name in NAMES:
        pool.up(name)
    pool.time(2)
    pool.time(3)
    pool.ask(SetClock(noon(TODAY + day)))
    pool.ask(SetClock(noon(TODAY + 9 * day)))
    pool.time(3.5)
    pool.time(40)
    pool.ask(SetClock(noon(TODAY)))
    return pool


def queues() -> Story:
    """More log index samples and more prioritized requests than the state can store."""
    pool = Story(code(3))
    pool.down(BETA)
    pool.down(GAMMA)
    now_s = pool.state.clock_s
    for begin in (1, 260):
        seconds = range(begin, begin + 259)
        pool.say(*(RenewLease(ALPHA, 1, n + 1, {}, now_s + n) for n in seconds))
    pool.say(*(ServeFirst(f"c-{number}", "") for number in range(102)))
    return pool


def pool_settings() -> Story:
    """Version 3: pool settings, administrators, notifications, signals and redistribution."""
    pool = Story(code(9, "alpha:3^beta:3^gamma:3"))
    contacts = (("", "help desk"), (CAD, "cad@example.com"))
    pool.ask(SetPool(600.0, "Acme", contacts, True, True, ("disk", "disk"), ("it@example.com",)))
    pool.ask(SetPool(ttl_s=0.001))
    pool.ask(SetPool(ttl_s=300.0, contacts=((CAD, ""),), public_names=False))
    pool.say(ForgetTtl(pool.state.ttl_index - 1))
    pool.say(ForgetTtl(pool.state.ttl_index))
    pool.ask(AddAdministrator("ann", "administers", "a" * 64))
    pool.ask(AddAdministrator("ann", "reads", "b" * 64))
    pool.ask(AddAdministrator("bob", "reads", "c" * 64))
    pool.ask(RemoveAdministrator("bob"))
    pool.ask(RemoveAdministrator("bob"))
    alerts = (("down beta", "beta is down"), ("disk", "the disk is full"))
    pool.say(RecordAlerts(ALPHA, begun=alerts), by=ALPHA)
    pool.say(RecordAlerts(ALPHA, told=(("down beta", False), ("unknown", False))), by=ALPHA)
    pool.say(RecordAlerts(ALPHA, over=("down beta", "unknown")), by=ALPHA)
    pool.say(RecordAlerts(ALPHA, told=(("down beta", True), ("disk", True))), by=ALPHA)
    pool.ask(SignalServer(BETA, "restart"))
    pool.ask(SignalServer("unknown", "stop"))
    pool.down(BETA)
    pool.reclaim(BETA)
    pool.up(BETA)
    pool.say(Redistribute())
    pool.ask(Drain(GAMMA, True))
    pool.ask(Drain(GAMMA, False))
    pool.say(Redistribute())
    return pool


def changed_bookings() -> Story:
    """Version 3: held and planned bookings grow, shrink and are extended."""
    pool = Story(code(18), code(6, feature=CAM))
    now_s = pool.state.time_s
    pool.say(StartBooking(ALPHA, "j", (("j-cad", CAD, 3),), ANN, DAY_S, False), by=ALPHA)
    pool.say(PlanBooking("later", ((CAD, 3),), ANN, now_s + DAY_S, DAY_S))
    pool.say(
        LendBooked(BETA, job_step_checkout_id("j", pool.state.bookings["j"], "one"), CAD, 2, ANN),
        by=BETA,
    )

    def change(job: str, *features: tuple[str, int], **more: object) -> None:
        index = pool.state.bookings[job].index
        pool.say(ChangeBooking(ALPHA, job, index, features, **more), by=ALPHA)

    change("j", (CAD, 4))
    change("j", (CAD, 4), (CAM, 1), checkouts=(("more-cad", CAD, 1), ("more-cam", CAM, 1)))
    change("j", (CAD, 1))
    change("j", (CAD, 2), (CAM, 0), until_s=now_s + 2 * DAY_S)
    change("j", (CAD, 0))
    change("later", (CAM, 2), until_s=now_s + 3 * DAY_S)
    pool.say(ChangeBooking(ALPHA, "j", 1, ((CAD, 3),)), by=ALPHA)
    return pool


def proved_seats() -> Story:
    """Version 3: a limit on proved seats, and new fields of HandOver and ExtendOfflineCheckout."""
    pool = Story(code(12))
    now_s = pool.state.time_s

    def take(id: str, count: int) -> None:
        policy = pool.state.quotas.policy
        pool.say(ClaimQuota(ALPHA, id, CAD, count, policy, (), (), (), proofs=3), by=ALPHA)

    take("a", 2)
    take("b", 2)
    pool.say(StartOfflineCheckout(ALPHA, "away", CAD, 1, ANN, now_s + DAY_S, ""), by=ALPHA)
    take("away", 1)
    pool.say(ExtendOfflineCheckout("away", now_s + 2 * DAY_S, "lap7"))
    pool.say(HandOver("a", CAD, 2, ANN, ALPHA, BETA, 1, since_s=now_s - 0.5), by=ALPHA)
    pool.say(EndClaims(BETA, ("a",)), by=BETA)
    take("b", 2)
    return pool


def restored_pool() -> Story:
    """Version 3: a new pool is restored from a backup with settings, offline seats and bookings."""
    lost = changed_bookings()
    lost.say(
        StartOfflineCheckout(ALPHA, "away", CAD, 1, ANN, lost.state.time_s + DAY_S, "lap7"),
        by=ALPHA,
    )
    lost.ask(SetPool(600.0, "Acme", ((CAD, "cad@example.com"),), True))
    lost.ask(SetBorrowing(CAD, GAMMA, BorrowingLimits(floor=1)))
    lost.ask(SetDistribution(CAM, ((ALPHA, 1), (BETA, 4))))
    lost.time(0.1)
    saved = extract_backup(lost.state)
    pool = Story(licensed=False)
    pool.ask(RestorePool(replace(saved, pool="other")))
    pool.ask(RestorePool(saved))
    pool.license(code(18), code(6, feature=CAM))
    pool.ask(RestorePool(saved))
    return pool


def priority_and_backups() -> Story:
    """Version 6: a new pool's first use, grace, leader priority and backups."""
    pool = Story(code(9), formed_at=6)
    serial = pool.state.servers[ALPHA].lease_serial + 1
    pool.say(RenewLease(ALPHA, 1, serial, {CAD: 1}, pool.state.clock_s, first_use=True))
    pool.ask(SetPool(grace_s=7200.0, backup_interval_s=float(DAY_S)))
    pool.ask(PreferLeader(BETA))
    for servers in ((GAMMA,), (GAMMA,), (BETA, BETA), ("unknown",), (BETA, GAMMA)):
        pool.ask(SetLeaderPriority(servers))
    pool.time(0.1)
    pool.say(RecordBackup())
    pool.ask(SetPool(grace_s=0.0, backup_interval_s=0.0))
    return pool


def outage() -> Story:
    """Version 6: seats leave an absent server despite its floor, and go to former holders."""
    pool = Story(code(9, "alpha:3^beta:3^gamma:3"), formed_at=6)
    pool.ask(SetBorrowing(CAD, GAMMA, BorrowingLimits(floor=3)))
    pool.ask(SetBorrowing(CAD, BETA, BorrowingLimits(cap=3)))
    pool.down(GAMMA)
    pool.say(Adopt("a", CAD, 1, ANN, GAMMA, pool.state.servers[GAMMA].down_index, ALPHA), by=ALPHA)
    serial = pool.state.servers[BETA].lease_serial + 1
    renewal = RenewLease(BETA, 1, serial, {CAD: 3}, pool.state.clock_s)
    lease_end = LeaseEnd("boot", 63, pool.state.index)
    pool.say(replace(renewal, unconfirmed={CAD: 2}, lease_end=lease_end, resuming=(CAD,)))
    pool.reclaim(GAMMA)
    borrow = Borrow("b", CAD, BETA, 2, 2, BorrowReason.REQUEST, 0, False, ignores_limits=True)
    pool.say(borrow, by=BETA)
    pool.up(GAMMA)
    pool.say(Redistribute())
    pool.time(0.01)
    return pool


def replaced_licenses() -> Story:
    """Version 6: a distribution and the past licenses survive wrong files and a lost server."""
    first = code(9, "alpha:3^beta:3^gamma:3")
    bound = replace(code(2, feature=CAM), pool_key="another")
    pool = Story(first, bound, formed_at=6)
    pool.ask(SetDistribution(CAD, ((ALPHA, 1), (GAMMA, 8))))
    pool.license(first, code(2, "beta:2"))
    pool.license(code(11))
    pool.license(code(11, id="expired", expires=TODAY - timedelta(days=9)))
    pool.license(bound)
    pool.license(first, code(2, "beta:2"))
    pool.ask(RemoveServer(GAMMA))
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.say(DropServer(GAMMA))
    return pool


def renewed_editions() -> Story:
    """Version 6: claims for an edition across its renewal, and a shortened offline period."""
    basic = replace(code(6, id="basic", version="1"), options=(("edition", "basic"),))
    pro = replace(code(2, id="pro", version="2"), options=(("edition", "pro"),))
    renewal = replace(code(2, id="renewal", version="2"), options=(*pro.options, ("linger", "1h")))
    pool = Story(basic, pro, formed_at=6)

    def take(id: str, edition: LicenseCode) -> None:
        for name in NAMES:
            pool.say(RecountClaims(name, pool.state.quotas.recount_index, (), True), by=name)
        claim = ClaimQuota(
            *(ALPHA, id, CAD, 1, pool.state.quotas.policy, (), (), ()),
            terms=((terms_of_code(edition).key, edition.count, 0),),
            sequence=pool.state.license.sequence,
            sold=tuple((terms_of_code(each).key, each.count) for each in (basic, edition)),
        )
        pool.say(claim, by=ALPHA)

    take("a", pro)
    pool.license(basic, renewal)
    take("b", renewal)
    until_s = pool.state.time_s + DAY_S
    limits = HoldLimits(shortened="the policy allows 1 day")
    pool.say(
        StartOfflineCheckout(ALPHA, "a", CAD, 1, ANN, until_s, "lap7", limits=limits), by=ALPHA
    )
    pool.say(ExtendOfflineCheckout("a", until_s + DAY_S, limits=HoldLimits()))
    return pool


def repriced_products() -> Story:
    """Version 6: a cap across a change of units, and the new fields in reports about sites."""
    pool = Story(code(12), code(12, feature=CAM), formed_at=6)

    def take(id: str, units: str, *former_units: str, repriced_seats: int = 0) -> None:
        product = ProductClaim("solve", 1, f"price in {units}", repriced_seats=repriced_seats)
        claim = ClaimQuota(
            *(ALPHA, id, units, 2, pool.state.quotas.policy, (), (), ()),
            sequence=pool.state.license.sequence,
            product=ProductDemand(product, cap=3, former_units=former_units),
        )
        pool.say(claim, by=ALPHA)

    take("a", CAD)
    take("b", CAM, CAD, repriced_seats=2)
    take("b", CAM, CAD, repriced_seats=1)
    pool.ask(AddSite("north", "credential", {}))
    products = (ProductUse(CAD, "solve", "price in cad", 1, 2),)
    pool.say(RenewSite("north", "credential", "instance", 1, 0, (), 60, products=products))
    request = WaitingRequest("ticket", 1, 0, False, 500, True, OwnSeats(3, 2, ("a",), True))
    pool.say(PublishDemand(ALPHA, (SeatDemand(CAD, seats=1, requests=(request,)),)), by=ALPHA)
    return pool


def idle_seats() -> Story:
    """Version 7: a server returns idle seats, but not those of its floor."""
    pool = Story(code(9), formed_at=7)
    pool.ask(SetBorrowing(CAD, ALPHA, BorrowingLimits(floor=1)))
    pool.say(Release(CAD, ALPHA, 3, "", "", LendLevel.SPARE, True, idle=True), by=ALPHA)
    return pool


def _edition(name: str, version: str = "1") -> LicenseCode:
    return replace(code(6, id=name, version=version), options=(("edition", name),))


def _recount(pool: Story) -> None:
    for name in NAMES:
        pool.say(RecountClaims(name, pool.state.quotas.recount_index, (), True), by=name)


def resold_edition() -> Story:
    """Version 7: holders still run an edition that is withdrawn, and then sold again."""
    basic, pro = _edition("basic"), _edition("pro", "2")
    pool = Story(pro, formed_at=7)
    pool.license(basic)
    _recount(pool)
    claim = ClaimQuota(
        *(ALPHA, "a", CAD, 1, pool.state.quotas.policy, (), (), ()),
        terms=((terms_of_code(basic).key, basic.count, 0),),
        sequence=pool.state.license.sequence,
        succeeds=terms_of_code(pro).key,
    )
    pool.say(claim, by=ALPHA)
    pool.license(basic, pro)
    needs = {"b": HolderNeeds("2", terms_of_code(pro).key, ("signer",))}
    recount = RecountClaims(BETA, pool.state.quotas.recount_index, (("b", CAD, 1, ()),), True)
    pool.say(replace(recount, needs=needs), by=BETA)
    _recount(pool)
    pool.license(basic)
    return pool


def resold_edition_at_a_site() -> Story:
    """Version 7: a site leases more editions in turn than the parent remembers exactly."""
    editions = [_edition(f"e{number}") for number in range(MAX_REMEMBERED + 3)]
    pool = Story(editions[0], formed_at=7)
    pool.ask(AddSite("north", "credential", {}))

    def renew(edition: LicenseCode, count: int, **report) -> None:
        site = pool.state.sites["north"]
        (sold,) = SoldTerms(CAD, [edition], pool.state.editions).list_classes()
        if count and not site.leases:
            pool.say(AddSiteSeats(ALPHA, "north", "instance", "a", sold, count), by=ALPHA)
        seats = (RenewedSeats(sold, count, count, DAY_S, count),) if count else ()
        renewal = RenewSite(
            "north", "credential", "instance", site.serial + 1, site.serial, seats, 60
        )
        pool.say(replace(renewal, sequence=pool.state.license.sequence, **report))

    renew(editions[0], 0)
    renew(editions[0], 2)
    for edition in editions[1:]:
        pool.license(edition)
        _recount(pool)
        renew(edition, 2)
    pool.license(editions[0], editions[-2], editions[-1])
    _recount(pool)
    renew(editions[-1], 2, uncovered={CAD: 1})
    return pool


def displaced_holders() -> Story:
    """Version 8: holders in the pool and at a site run terms that no single code has anymore."""
    old, basic, pro = _edition("pro", "2"), _edition("basic", "2"), _edition("pro")
    pool = Story(old, formed_at=8)
    pool.ask(AddSite("north", "credential", {}))

    def take(id: str, edition: LicenseCode, *sold: LicenseCode) -> None:
        claim = ClaimQuota(
            *(ALPHA, id, CAD, 3, pool.state.quotas.policy, (), (), ()),
            version=edition.version,
            terms=((terms_of_code(edition).key, edition.count, 0),),
            sequence=pool.state.license.sequence,
            licensed=tuple((terms_of_code(each).key, each.count) for each in sold),
        )
        pool.say(claim, by=ALPHA)

    def renew(edition: LicenseCode, count: int, *running: LicenseCode) -> None:
        site = pool.state.sites["north"]
        (sold,) = SoldTerms(CAD, [edition], pool.state.editions).list_classes()
        if count and not site.leases:
            pool.say(AddSiteSeats(ALPHA, "north", "instance", "a", sold, count), by=ALPHA)
        seats = (RenewedSeats(sold, count, count, DAY_S, count),) if count else ()
        classes = SoldTerms(CAD, running, pool.state.editions).list_classes()
        runs = tuple(((describe_class(each),), 1) for each in classes)
        reports = {CAD: HolderReport(runs, ((sold.id, count),))} if running else {}
        renewal = RenewSite(
            "north", "credential", "instance", site.serial + 1, site.serial, seats, 60
        )
        pool.say(replace(renewal, sequence=pool.state.license.sequence, holders=reports))

    renew(old, 0)
    renew(old, 2)
    take("a", old)
    pool.license(basic, pro)
    _recount(pool)
    renew(basic, 2)
    renew(basic, 2, old)
    again = replace(old, id="again", count=5, options=(*old.options, ("cloud", "yes")))
    pool.license(basic, pro, again)
    _recount(pool)
    take("b", again, basic, pro, again)
    take("c", pro, basic, pro, again)
    return pool


def limited_access() -> Story:
    """Version 9: tokens that expire or belong to a person, hidden names, and new audit records."""
    pool = Story(code(3), formed_at=9)
    tomorrow_s = pool.state.time_s + DAY_S
    pool.ask(AddAdministrator("hank", "helpdesk", "a" * 64, expires_s=tomorrow_s))
    pool.ask(AddAdministrator("hank", "reads", "b" * 64))
    for subject in ("u-17", "u-18", "u-17"):
        pool.ask(AddAdministrator("erika", "reads", "c" * 64, tomorrow_s, subject))
    names = (f"n{number}" for number in range(MAX_ADMINISTRATORS))
    pool.say(*(AddAdministrator(name, "reads", "d" * 64) for name in names))
    pool.time(2)
    for name in ("hank", "ida", "joe"):
        pool.ask(AddAdministrator(name, "helpdesk", "e" * 64))
    pool.ask(SetPool(public=True, public_names=True, client_names=False))
    pool.ask(ReadNames("a usage report"))
    pool.ask(RecordRefusedTokens(ALPHA, 3, "the token has expired"))
    return pool


def conditional_changes() -> Story:
    """Version 9: each subject is changed twice on the same basis, and previews become outdated."""
    pool = Story(code(9), formed_at=9)
    file = LicenseFile("acme", 2, "2: again", (code(12),))
    for command in (
        InstallLicense(pack_license(file), rollback_to=1),
        InstallPolicy(PolicyFile(1, "rules")),
        SetPool(
            600.0, "Acme", (("", "desk"), (CAD, "lab")), True, True, ("disk",), ("a@b.example",)
        ),
        SetPool(grace_s=60.0, backup_interval_s=float(DAY_S), client_names=False),
        SetLeaderPriority((GAMMA,)),
        SetDistribution(CAD, ((ALPHA, 1), (BETA, 8))),
        SetBorrowing(CAD, ALPHA, BorrowingLimits(floor=1)),
        AddAllocations(CAD, -1, ""),
        AddAdministrator("ann", "reads", "a" * 64),
        RemoveAdministrator("ann"),
        AddSite("north", "credential", {}),
        ServeFirst("c-1", "1 of cad, ann@ws1"),
        SignalServer(BETA, "restart"),
        Drain(GAMMA, True),
    ):
        conditional = Audited("admin 2", "10.0.0.2", command, seen=pool.state.audit.count)
        pool.say(conditional)
        pool.say(conditional)
    until_s = pool.state.time_s + DAY_S
    pool.say(StartOfflineCheckout(ALPHA, "away", CAD, 1, ANN, until_s, "lap7"), by=ALPHA)
    pool.say(PlanBooking("job", ((CAD, 1),), ANN, until_s, DAY_S))
    for command in (
        Drain(GAMMA, False),
        EndBooking("job", HoldEndReason.RETURNED),
        EndOfflineCheckout("away", CAD, HoldEndReason.WRITTEN_OFF),
    ):
        digest = digest_subjects(pool.state, command)
        pool.say(Audited("admin 2", "10.0.0.2", command, digest=digest))
        pool.say(Audited("admin 2", "10.0.0.2", command, digest=digest))
    return pool


def expired_history() -> Story:
    """Version 9: past policies are restored, exceed their limit, and expire with the audit log."""
    lost = Story(code(3), formed_at=9)
    for number in (1, 2, 3):
        lost.ask(InstallPolicy(PolicyFile(number, f"lost {number}")))
    lost.ask(SetPool(client_names=False))
    pool = Story(licensed=False, formed_at=9)
    pool.ask(RestorePool(extract_backup(lost.state)))
    for number in (2, 4, 5):
        pool.ask(InstallPolicy(PolicyFile(number, f"rules {number}")))
    through = pool.state.audit.count
    pool.time(2)
    pool.ask(InstallPolicy(PolicyFile(6, "rules 6")))
    before = str(TODAY + timedelta(days=1))
    for number in (through + 9, through, through):
        pool.say(ExpireAuditRecords(ALPHA, number, before), by=ALPHA)
    pool.say(Audited("admin 2", "10.0.0.2", SetPool(shown_as="Acme"), seen=1))
    pool.say(*(InstallPolicy(PolicyFile(7 + n, "r")) for n in range(MAX_PAST_POLICIES + 1)))
    return pool


def upgraded_pool() -> Story:
    """Version 9: an old pool advances without its dead member, and later gets the new grace."""
    pool = Story(code(9), knows=5)
    pool.ask(InstallPolicy(PolicyFile(1, "rules")))
    pool.down(GAMMA)
    for name in NAMES:
        pool.up(name)
    for command in (InstallPolicy(PolicyFile(2, "others")), SetPool(shown_as="Acme")):
        pool.say(Audited("admin 2", "10.0.0.2", command, seen=1))
    return pool


def canceled_codes() -> Story:
    """Version 9: a cancellation is an expired code until the pool is upgraded."""
    canceled = code(1, feature=CAM, id="cancel", expires=CANCELLATION_EXPIRES)
    canceled = replace(canceled, options=((CANCELS, "sold"),))
    pool = Story(code(3), canceled, knows=8, formed_at=8)
    for name in NAMES:
        pool.up(name)
    pool.license(code(3), canceled)
    pool.license(code(3), canceled, code(2, feature=CAM))
    return pool


def carried_renewals() -> Story:
    """Version 9: a code is renewed with other editions, while its own edition is still sold."""

    def renewal(id: str, edition: str, old: str, **terms) -> LicenseCode:
        new = code(2, id=id, version="1", replaces=old, **terms)
        return replace(new, options=(("edition", edition), *new.options))

    first, other = renewal("first", "pro", "", expires=TODAY), renewal("other", "pro", "")
    second = renewal("second", "max", "first", starts=TODAY + timedelta(days=1))
    pool = Story(first, other, second, formed_at=9)
    _recount(pool)
    claim = ClaimQuota(
        *(ALPHA, "a", CAD, 3, pool.state.quotas.policy, (), (), ()),
        terms=((terms_of_code(first).key, 4, 0),),
        sequence=pool.state.license.sequence,
    )
    pool.say(claim, by=ALPHA)
    pool.time(2)
    _recount(pool)
    pool.license(other, renewal("third", "ultra", "second"))
    _recount(pool)
    return pool


def moved_steps() -> Story:
    """Version 9: a step keeps its origin, and is counted once with its booking."""
    pro = _edition("pro")
    pool = Story(_edition("basic"), pro, formed_at=9)
    terms = {"terms": ((terms_of_code(pro).key, 6, 0),), "sequence": pool.state.license.sequence}
    origin = ClientOrigin("bridge", "console", "10.1.2.7")
    pool.ask(InstallPolicy(PolicyFile(1, "rules"), True))
    _recount(pool)
    pool.say(ClaimQuota(ALPHA, "j-cad", CAD, 3, 1, ("ann",), (("ann", 4),), (), **terms), by=ALPHA)
    pool.say(StartBooking(ALPHA, "j", (("j-cad", CAD, 3),), ANN, DAY_S, False), by=ALPHA)
    step = job_step_checkout_id("j", pool.state.bookings["j"], "one")
    claim = ClaimQuota(
        BETA, step, CAD, 2, 1, (), (), (), instead_of=booked_seats_id("j", CAD), **terms
    )
    pool.say(LendBooked(BETA, step, CAD, 2, ANN, claim=claim, origin=origin), by=BETA)
    pool.say(HandOver(step, CAD, 2, ANN, BETA, GAMMA, 1, origin=origin), by=BETA)
    pool.down(GAMMA)
    down = pool.state.servers[GAMMA].down_index
    pool.say(Adopt(step, CAD, 2, ANN, GAMMA, down, ALPHA, origin=origin), by=ALPHA)
    pool.ask(InstallPolicy(PolicyFile(2, "others"), True))
    _recount(pool)
    pool.say(ReturnBooked(ALPHA, step, CAD), by=ALPHA)
    return pool


def proved_group() -> Story:
    """Version 9: leveled units keep their vendor key when they pass to another member."""
    pool = Story(code(12), formed_at=9)
    _recount(pool)
    for id, units, price in (("a", 3, 3), ("b", 0, 2)):
        product = ProductClaim("solve", 1, "price", group=f"ann{PROVED_BY}key", units=price)
        claim = ClaimQuota(
            *(ALPHA, id, CAD, units, pool.state.quotas.policy, (), (), ()),
            proofs=12,
            sequence=pool.state.license.sequence,
            product=ProductDemand(product, owner=("ann", "ws1")),
            signer="key",
        )
        pool.say(claim, by=ALPHA)
    pool.say(EndClaims(ALPHA, ("a",)), by=ALPHA)
    return pool
