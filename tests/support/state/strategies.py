"""Hypothesis strategies for the core: arbitrary values for the codec, and histories for `apply`.

A history is a log that the Raft engine might commit. It has proposals from the servers and the
leader, including late and duplicated entries.
"""

from datetime import date, timedelta

from hypothesis import strategies as st
from hypothesis.strategies import DrawFn, SearchStrategy

from licraft.core.apply import apply
from licraft.core.client_identity import ClientIdentity
from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.core.log.commands import (
    AcceptLease,
    AddAdministrator,
    AddAllocations,
    AddServer,
    Adopt,
    AssignUser,
    Audited,
    BindServer,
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
    FailLdapSync,
    FenceCheckout,
    ForgetMoves,
    ForgetTtl,
    FormPool,
    HandOver,
    InstallLicense,
    InstallPolicy,
    LendBooked,
    LogEntry,
    Member,
    MoveServer,
    OfferSeats,
    PlanBooking,
    PreferLeader,
    PromoteServer,
    PublishWaiters,
    ReadNames,
    Reclaim,
    RecordAlerts,
    RecordBackup,
    RecordFirstUse,
    RecordRefusedTokens,
    RecordRevocation,
    RecountClaims,
    Redistribute,
    RekeyClaim,
    Release,
    RemoveAdministrator,
    RemoveServer,
    RemoveUser,
    RenameClaim,
    RenewLease,
    ReportLicenseConflict,
    RequestHandover,
    RequestLoan,
    RestorePart,
    RestorePool,
    ReturnBooked,
    ServeFirst,
    ServerDown,
    ServerUp,
    SetBorrowing,
    SetClock,
    SetDistribution,
    SetLdapLogin,
    SetLeaderPriority,
    SetOldCa,
    SetPool,
    SetPublicUrl,
    SetWitness,
    SignalServer,
    StageLdapChanges,
    StartBooking,
    StartOfflineCheckout,
    SyncLdapGroups,
    TakePlaces,
)
from licraft.core.pool.policy import PolicyFile
from licraft.core.pool.state import PoolState
from licraft.core.rules import RULES
from licraft.core.seats.allocation_table import PendingBorrow
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, LendLevel
from licraft.core.site_records.uplink import NewCatalog
from licraft.core.state_version import LATEST_STATE_VERSION
from support.state.pools import FEATURES, NAMES, TODAY, form, noon
from support.state.site_strategies import marked_codes, site_commands, site_decisions, upgrades

MAX_STEPS = 60
NOBODY = ClientIdentity("", "", "", 0, "")


# Arbitrary values, which the codec must round-trip

texts = st.text(max_size=12)
integers = st.integers(-(2**70), 2**70)
reals = st.floats(allow_nan=False, allow_infinity=False)
dates = st.none() | st.dates(date(1970, 1, 1))
pairs = st.lists(st.tuples(texts, integers), max_size=3).map(tuple)

any_code = st.builds(
    LicenseCode,
    code=texts,
    id=texts,
    vendor=texts,
    feature=texts,
    count=integers,
    version=st.none() | texts,
    starts=dates,
    expires=dates,
    pool=st.none() | texts,
    pool_key=st.none() | texts,
    options=st.lists(st.tuples(texts, texts), max_size=3).map(tuple),
    trusted=st.booleans(),
    distribution=st.none() | pairs,
    threshold=st.none() | reals,
)
any_license = st.builds(
    LicenseFile, st.none() | texts, integers, texts, st.lists(any_code, max_size=3).map(tuple)
)
any_member = st.builds(Member, texts, texts, texts)
any_client = st.builds(ClientIdentity, texts, texts, texts, integers, texts)
any_limits = st.builds(
    BorrowingLimits,
    st.none() | st.booleans(),
    st.none() | reals,
    st.none() | integers,
    st.none() | integers,
)
any_command: dict[type[Command], SearchStrategy[Command]] = {
    FormPool: st.builds(
        FormPool,
        texts,
        st.lists(any_member, max_size=3).map(tuple),
        reals,
        reals,
        reals,
        texts,
        texts,
    ),
    ServerUp: st.builds(ServerUp, texts, integers, reals, texts),
    RenewLease: st.builds(
        RenewLease,
        texts,
        integers,
        integers,
        st.dictionaries(texts, integers, max_size=3),
        integers,
    ),
    ServerDown: st.builds(ServerDown, texts, integers, integers),
    Reclaim: st.builds(Reclaim, texts, integers),
    Borrow: st.builds(
        Borrow,
        texts,
        texts,
        texts,
        integers,
        integers,
        st.sampled_from(BorrowReason),
        integers,
        st.booleans(),
    ),
    Release: st.builds(
        Release, texts, texts, integers, texts, texts, st.sampled_from(LendLevel), st.booleans()
    ),
    RequestLoan: st.builds(RequestLoan, texts, texts, texts, texts, st.sampled_from(LendLevel)),
    EndBorrow: st.builds(EndBorrow, texts, texts, texts, st.booleans()),
    RequestHandover: st.builds(RequestHandover, texts, texts, integers, texts, texts, integers),
    HandOver: st.builds(
        HandOver,
        texts,
        texts,
        integers,
        any_client,
        texts,
        texts,
        integers,
        st.booleans(),
        st.floats(0, 1e10),
    ),
    Adopt: st.builds(Adopt, texts, texts, integers, any_client, texts, integers, texts),
    FenceCheckout: st.builds(FenceCheckout, texts, texts, texts, st.booleans()),
    ForgetMoves: st.builds(ForgetMoves, integers),
    InstallLicense: st.builds(InstallLicense, any_license, st.none() | integers),
    ReportLicenseConflict: st.builds(ReportLicenseConflict, texts, integers, texts),
    PreferLeader: st.builds(PreferLeader, texts),
    AddServer: st.builds(AddServer, any_member),
    MoveServer: st.builds(MoveServer, any_member),
    BindServer: st.builds(BindServer, texts, st.integers(0, 3), texts),
    SetWitness: st.builds(SetWitness, texts, st.booleans()),
    PromoteServer: st.builds(PromoteServer, texts),
    RemoveServer: st.builds(RemoveServer, texts),
    DropServer: st.builds(DropServer, texts),
    Drain: st.builds(Drain, texts, st.booleans()),
    AddAllocations: st.builds(AddAllocations, texts, integers, texts),
    SetBorrowing: st.builds(
        SetBorrowing, texts, texts, any_limits, st.lists(texts, max_size=3).map(tuple)
    ),
    SetDistribution: st.builds(SetDistribution, texts, pairs),
    SetClock: st.builds(SetClock, integers),
    InstallPolicy: st.builds(InstallPolicy, st.builds(PolicyFile, integers, texts), st.booleans()),
    RestorePart: st.builds(RestorePart, integers, integers, st.builds(PoolState, texts)),
    RestorePool: st.builds(RestorePool, st.builds(PoolState, texts, clock_s=integers)),
    SetPool: st.builds(
        SetPool,
        st.none() | st.floats(0, 1e6),
        st.none() | texts,
        st.lists(st.tuples(texts, texts), max_size=2).map(tuple),
        st.none() | st.booleans(),
        st.none() | st.booleans(),
        st.none() | st.lists(texts, max_size=2).map(tuple),
        st.none() | st.lists(texts, max_size=2).map(tuple),
        st.none() | st.floats(0, 1e6),
        st.none() | st.floats(0, 1e6),
        st.none() | st.booleans(),
    ),
    SetLeaderPriority: st.builds(SetLeaderPriority, st.lists(texts, max_size=3).map(tuple)),
    RecordBackup: st.just(RecordBackup()),
    ReadNames: st.builds(ReadNames, texts),
    ExpireAuditRecords: st.builds(ExpireAuditRecords, texts, integers, texts),
    SignalServer: st.builds(SignalServer, texts, texts),
    AddAdministrator: st.builds(AddAdministrator, texts, texts, texts, st.none() | integers, texts),
    RecordRefusedTokens: st.builds(RecordRefusedTokens, texts, integers, texts),
    RemoveAdministrator: st.builds(RemoveAdministrator, texts),
    Redistribute: st.just(Redistribute()),
    SetPublicUrl: st.builds(SetPublicUrl, texts, st.sampled_from(["", "https://gateway/licenses"])),
    SetOldCa: st.builds(SetOldCa, st.sampled_from(["", "2027-01-18"])),
    ForgetTtl: st.builds(ForgetTtl, integers),
    RecordAlerts: st.builds(
        RecordAlerts,
        texts,
        st.lists(st.tuples(texts, texts), max_size=3).map(tuple),
        st.lists(texts, max_size=3).map(tuple),
        st.lists(st.tuples(texts, st.booleans()), max_size=3).map(tuple),
    ),
    ServeFirst: st.builds(ServeFirst, texts, texts),
    PublishWaiters: st.builds(PublishWaiters),
    OfferSeats: st.builds(OfferSeats),
    ClaimQuota: st.builds(ClaimQuota),
    RecountClaims: st.builds(RecountClaims),
    **{kind: st.builds(kind) for kind in (EndClaims, RenameClaim, RekeyClaim)},
    **{kind: st.builds(kind) for kind in (StageLdapChanges, SyncLdapGroups, FailLdapSync)},
    SetLdapLogin: st.builds(SetLdapLogin),
    **{
        kind: st.builds(kind)
        for kind in (StartOfflineCheckout, ExtendOfflineCheckout, EndOfflineCheckout, PlanBooking)
    },
    **{kind: st.builds(kind) for kind in (StartBooking, ChangeBooking, EndBooking)},
    **{kind: st.builds(kind) for kind in (LendBooked, ReturnBooked, TakePlaces)},
    **{kind: st.builds(kind, texts, texts) for kind in (AssignUser, RecordFirstUse, RemoveUser)},
    **{kind: st.builds(kind) for kind in RULES if kind.__module__.endswith((".sites", ".uplink"))},
    AcceptLease: st.builds(
        AcceptLease, catalog=st.none() | st.builds(NewCatalog, codes=st.tuples(any_code))
    ),
}

any_command[RecordRevocation] = st.builds(RecordRevocation, texts, texts)
any_command[Audited] = st.builds(Audited, texts, texts, st.one_of(*any_command.values()))


def entries_of(commands: SearchStrategy[Command]) -> SearchStrategy[LogEntry]:
    """Return a strategy for log entries that contain one to three of `commands`."""
    return st.builds(
        LogEntry, texts, integers, integers, st.lists(commands, min_size=1, max_size=3).map(tuple)
    )


# Small value ranges, so that the state machines and histories often draw the same values

servers = st.sampled_from(NAMES)
features = st.sampled_from(FEATURES)
few = st.integers(0, 8)
seats = st.integers(1, 4)
bounds = st.none() | st.integers(0, 12)
shares = st.dictionaries(servers, few, max_size=3)
late = st.sampled_from([0, 0, 0, 1])
clients = st.sampled_from(
    [ClientIdentity("ann", "ann", "ws1", 1, "cad"), ClientIdentity("bob", "bob", "ws2", 2, "cad")]
)
record_ids = st.sampled_from("ABCDEF")
record_pauses_s = st.sampled_from([0.01, 0.24, 0.25, 0.3, 1.0, 5.0, 19.9, 20.1, 20.2, 100.0, 1e5])


# Histories: logs that a pool might commit


def plausible_codes(feature: str) -> SearchStrategy[LicenseCode]:
    """Return a strategy for codes of `feature`. Some have a distribution, and some expire soon."""
    days = st.none() | st.none() | st.integers(0, 4).map(lambda n: TODAY + timedelta(days=n))
    shares = st.dictionaries(servers, few, min_size=1).map(lambda d: tuple(d.items()))
    return st.builds(
        LicenseCode,
        code=st.just(f"LIC1.{feature}"),
        id=st.just(feature),
        vendor=st.just("acme-software"),
        feature=st.just(feature),
        count=st.integers(0, 24),
        expires=days,
        distribution=st.none() | shares,
    )


@st.composite
def installs(draw: DrawFn, state: PoolState, *, sites: bool = False) -> Command:
    """Draw the installation of a license file, which is usually newer and sometimes omits a
    feature.
    """
    sequence = state.license.sequence + draw(st.sampled_from([1, 1, 1, 0]))
    named = draw(st.sampled_from([FEATURES, FEATURES[:1], FEATURES[:1], ()]))
    codes = tuple(draw(plausible_codes(feature)) for feature in named)
    if sites:
        more = [draw(marked_codes(code, n)) for code in codes for n in range(draw(few) % 4)]
        codes = tuple(more) + codes * draw(st.booleans())
    pool = draw(st.sampled_from([None, None, None, "other"]))
    return InstallLicense(LicenseFile(pool, sequence, f"file {sequence} {len(codes)}", codes))


def open_borrows(state: PoolState) -> list[tuple[str, PendingBorrow]]:
    """Return every pending borrow request, with its feature."""
    return [(p.feature, b) for p in state.table.features.values() for b in p.pending.values()]


@st.composite
def moves(draw: DrawFn, state: PoolState, server: str, feature: str, *, adopts: bool) -> Command:
    """Draw a handover or an adoption by `server`. The same checkout id may move more than once."""
    id, count = draw(st.sampled_from("ABC")), draw(few)
    late = draw(st.sampled_from([0, 0, 0, 1]))
    other = state.servers[draw(st.sampled_from(list(state.servers)))]
    down = [s for s in state.servers.values() if s.down_index]
    if adopts and down:
        other = draw(st.sampled_from(down))
    if adopts:
        return Adopt(id, feature, count, NOBODY, other.name, other.down_index - late, server)
    return HandOver(id, feature, count, NOBODY, server, other.name, other.incarnation - late)


@st.composite
def own_commands(draw: DrawFn, state: PoolState, server: str, number: int) -> Command:
    """Draw a command that `server` proposes for itself, such as to borrow, lend or withdraw a
    request.
    """
    feature = draw(st.sampled_from([*FEATURES[:1], *FEATURES]))
    kinds = ["borrow", "borrow", "give", "give", "return", "withdraw", "hand over", "adopt"]
    kind = draw(st.sampled_from(kinds))
    if kind in ("hand over", "adopt"):
        return draw(moves(state, server, feature, adopts=kind == "adopt"))
    pending = open_borrows(state)
    others = [(f, b) for f, b in pending if b.server != server]
    mine = [(f, b) for f, b in pending if b.server == server]
    if kind == "give" and others:
        feature, borrow = draw(st.sampled_from(others))
        level = draw(st.sampled_from(LendLevel))
        return Release(
            feature, server, draw(few), borrow.server, borrow.id, level, draw(st.booleans())
        )
    if kind == "withdraw" and mine:
        feature, borrow = draw(st.sampled_from(mine))
        return EndBorrow(feature, server, borrow.id, False)
    if kind == "return":
        due = draw(st.booleans())
        return Release(feature, server, draw(few), "", "", LendLevel.OFFERED, False, due)
    since = draw(st.sampled_from([0, 0, *(borrow.since for _, borrow in pending)]))
    want, need, reason = draw(st.integers(0, 16)), draw(few), draw(st.sampled_from(BorrowReason))
    id = f"{server}-{number}"
    return Borrow(id, feature, server, want, need, reason, since, draw(st.booleans()))


@st.composite
def membership_changes(draw: DrawFn) -> Command:
    """Draw a command that adds, promotes, removes or drops a server. Server names may repeat."""
    name = draw(st.sampled_from((*NAMES, "delta")))
    kind = draw(st.sampled_from(["add", "promote", "remove", "drop", "drop"]))
    if kind == "add":
        return AddServer(Member(name, f"http://{name}:7700", f"{name}:7800"))
    commands: dict[str, type[PromoteServer | RemoveServer | DropServer]] = {
        "promote": PromoteServer,
        "remove": RemoveServer,
        "drop": DropServer,
    }
    return commands[kind](name)


@st.composite
def unsequenced_commands(draw: DrawFn, state: PoolState) -> Command:
    """Draw a command without a serial number: a server lifecycle change, a leader task or a
    license.
    """
    late = draw(st.sampled_from([0, 0, 0, 1]))
    usual = ["renew", "down", "down", "next", "next", "borrow", "license", "prefer"]
    kind = draw(st.sampled_from([*usual, "members", "members"]))
    if kind == "members":
        return draw(membership_changes())
    server = state.servers[draw(st.sampled_from(list(state.servers)))]
    gone = [s for s in state.servers.values() if not s.is_active]
    pending = open_borrows(state)
    if kind == "license":
        return draw(installs(state))
    if kind == "borrow" and pending:
        feature, borrow = draw(st.sampled_from(pending))
        id = "none" if late else borrow.id
        if draw(st.booleans()):
            return EndBorrow(feature, borrow.server, id, True)
        level = draw(st.sampled_from(LendLevel))
        return RequestLoan(feature, borrow.server, id, draw(servers), level)
    if kind == "prefer":
        return PreferLeader(draw(servers))
    if kind == "down":
        return ServerDown(server.name, server.incarnation, server.lease_serial - late)
    if kind == "next":
        server = draw(st.sampled_from(gone)) if gone else server
        if gone and not server.reclaimed and draw(st.booleans()):
            return Reclaim(server.name, server.down_index - late)
        return ServerUp(server.name, server.incarnation + 1 - late, 0.8, "nonce")
    wall_s = noon(TODAY + timedelta(days=draw(st.integers(0, 5))))
    serial = server.lease_serial + 1 - late
    in_use = draw(st.dictionaries(st.sampled_from(FEATURES), few))
    return RenewLease(server.name, server.incarnation, serial, in_use, wall_s)


def maybe_audited(command: Command, number: int) -> Command:
    """Wrap an administrative command in `Audited` if `number` is even."""
    kinds = AddServer | RemoveServer | Drain | InstallLicense | PreferLeader
    by_somebody = isinstance(command, kinds) and number % 2 == 0
    return Audited(f"admin {number}", "10.0.0.1", command) if by_somebody else command


@st.composite
def admin_commands(draw: DrawFn, state: PoolState, number: int) -> Command:
    """Draw an audited administrative command that must take effect only once."""
    feature, server = draw(st.sampled_from([*FEATURES[:1], *FEATURES])), draw(servers)
    seats, anywhere = draw(few), draw(st.sampled_from(["", server]))
    kind = draw(
        st.sampled_from(["share", "share", "add", "add", "bound", "drain", "code", "clock", "rest"])
    )
    command: Command
    match kind:
        case "share":
            target = draw(st.dictionaries(servers, few))
            command = SetDistribution(feature, tuple(target.items()))
        case "add":
            command = AddAllocations(feature, draw(st.sampled_from([seats, -seats])), anywhere)
        case "bound":
            bounds = st.none() | few
            enabled = st.sampled_from([None, None, True, False])
            limits = BorrowingLimits(draw(enabled), None, draw(bounds), draw(bounds))
            defaults = draw(st.sets(st.sampled_from(["enabled", "floor", "cap"])))
            command = SetBorrowing(feature, anywhere, limits, tuple(sorted(defaults)))
        case "drain":
            command = Drain(server, draw(st.booleans()))
        case "clock":
            command = SetClock(noon(TODAY + timedelta(days=draw(st.integers(-1, 5)))))
        case "code":
            made = draw(installs(state))
            assert isinstance(made, InstallLicense)
            base = state.license.sequence - draw(st.sampled_from([0, 0, 1]))
            command = InstallLicense(made.license, base)
        case _:
            told = ReportLicenseConflict(
                server, state.license.sequence, draw(st.sampled_from(["", "a"]))
            )
            command = told if seats else RecordRevocation("A", "1 of cad")
    return Audited(f"admin {number}", "10.0.0.1", command)


@st.composite
def histories(
    draw: DrawFn, max_steps: int = MAX_STEPS, *, administered: bool = False, sites: bool = False
) -> list[LogEntry]:
    """Draw a log that starts with a three-server pool and a license.

    With `administered`, administrators also distribute and add seats, set borrowing limits and
    drain servers. With `sites`, the servers support the newest state version, from the start or
    after an upgrade, and use its commands.

    Any entry may be repeated later, as happens when a proposer retries an entry whose outcome is
    unknown.
    """
    state = PoolState()
    log: list[LogEntry] = []
    serials: dict[tuple[str, int], int] = {}

    def add(entry: LogEntry):
        log.append(entry)
        apply(state, len(log), entry)

    # Use a leader priority order that is not alphabetical, as a real pool might.
    add(LogEntry("", 0, 0, (form((NAMES[2], *NAMES[:2])),)))
    knows = draw(st.sampled_from([1, LATEST_STATE_VERSION])) if sites else 1
    add(LogEntry("", 0, 0, tuple(ServerUp(name, 1, 0.8, "nonce", knows) for name in NAMES)))
    code = draw(plausible_codes(FEATURES[0]))
    add(LogEntry("", 0, 0, (InstallLicense(LicenseFile(None, 1, "file 1", (code,))),)))
    kinds = ["own"] * 4 + ["duty"] * 3 + ["again"] + ["decision"] * (3 * administered)
    kinds += ["site"] * (8 * sites) + ["upgrade"] * sites
    for _ in range(draw(st.integers(0, max_steps))):
        kind = draw(st.sampled_from(kinds))
        if kind == "site" and state.version < LATEST_STATE_VERSION:
            kind = "upgrade"  # A command is proposed only when every server can read it.
        if kind == "again":
            add(draw(st.sampled_from(log)))
        elif kind == "upgrade":
            add(LogEntry("", 0, 0, (draw(upgrades(state)),)))
        elif kind == "duty":
            add(LogEntry("", 0, 0, (maybe_audited(draw(unsequenced_commands(state)), len(log)),)))
        else:
            server = draw(st.sampled_from(list(state.servers)))
            incarnation = state.servers[server].incarnation
            serial = serials.get((server, incarnation), 0) + 1
            serials[server, incarnation] = serial
            numbers = range(10 * len(log), 10 * len(log) + draw(st.integers(1, 3)))
            if kind == "site" and draw(st.integers(0, 7)) == 0:
                made = draw(st.one_of(site_decisions(state), installs(state, sites=True)))
                commands = [Audited("admin", "10.0.0.1", made)]
            elif kind == "site":
                commands = [draw(site_commands(state, server)) for _ in numbers]
            elif kind == "decision":
                commands = [draw(admin_commands(state, number)) for number in numbers]
            else:
                commands = [draw(own_commands(state, server, number)) for number in numbers]
            add(LogEntry(server, incarnation, serial, tuple(commands)))
    return log
