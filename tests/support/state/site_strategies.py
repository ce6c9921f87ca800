"""Hypothesis strategies for site policies, quota claims and pool-held seats.

The strategies inspect the state, so most commands are valid. Some are late or duplicated, as in
production.
"""

from dataclasses import replace

from hypothesis import strategies as st
from hypothesis.strategies import DrawFn

from licraft.core.client_identity import ClientIdentity
from licraft.core.licenses.license import LicenseCode
from licraft.core.log.commands import (
    Adopt,
    ClaimQuota,
    Command,
    EndBooking,
    EndClaims,
    EndOfflineCheckout,
    ExtendOfflineCheckout,
    HandOver,
    InstallPolicy,
    LendBooked,
    PlanBooking,
    RecountClaims,
    ReturnBooked,
    ServeFirst,
    ServerUp,
    StartBooking,
    StartOfflineCheckout,
)
from licraft.core.pool.policy import PolicyFile
from licraft.core.pool.state import PoolState
from licraft.core.seats.pool_held_seats import (
    HoldEndReason,
    HoldPurpose,
    booked_seats_id,
    job_step_checkout_id,
)
from licraft.core.state_version import LATEST_STATE_VERSION

CLIENTS = [
    ClientIdentity("ann", "ann", "ws1", 1, "cad"),
    ClientIdentity("bob", "bob", "ws2", 2, "cad"),
]
VERSIONS = ["2024", "2025", "2026.1"]
COUNTS = ["each ann", "together", "others"]
DAY_S = 86_400

some_ids = st.sampled_from("ABCDEF")
few = st.integers(1, 3)
late = st.sampled_from([0, 0, 0, 1])
clients = st.sampled_from(CLIENTS)
days_s = st.integers(0, 2).map(lambda days: days * DAY_S)


@st.composite
def marked_codes(draw: DrawFn, code: LicenseCode, number: int) -> LicenseCode:
    """Draw a license code that adds to the feature's other codes, possibly with a version and an
    overdraft.
    """
    replaces = draw(st.sampled_from(["", "", f"{code.feature}-{number - 1}"]))
    options = [("replaces", replaces), ("site", "north")]
    if draw(st.booleans()):
        options.append(("overdraft", str(draw(few))))
    version = draw(st.sampled_from([None, *VERSIONS]))
    id = f"{code.feature}-{number}"
    return replace(code, id=id, code=f"LIC1.{id}", version=version, options=tuple(options))


@st.composite
def site_decisions(draw: DrawFn, state: PoolState) -> Command:
    """Draw an administrator's command that installs a policy or moves a request to the front of the
    queue.
    """
    if draw(late):
        return ServeFirst(draw(some_ids), "1 of cad, ann@ws1")
    number = state.policy.number + 1 - draw(late)
    most = draw(st.sampled_from([(), (("*", 0),), (("c*d", 1), ("cam", 0))]))
    return InstallPolicy(PolicyFile(number, f"policy {number}", most), draw(st.booleans()))


def upgrades(state: PoolState) -> st.SearchStrategy[Command]:
    """Return a strategy for a server that restarts with the newest release."""
    servers = [(server.name, server.incarnation + 1) for server in state.servers.values()]
    return st.sampled_from(servers).map(
        lambda new: ServerUp(*new, 0.8, "nonce", LATEST_STATE_VERSION)
    )


@st.composite
def site_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw a command that `server` proposes on behalf of its clients."""
    kinds = [
        quota_claim_commands,
        quota_claim_commands,
        quota_backfill_commands,
        offline_checkout_commands,
        offline_update_commands,
        booking_commands,
        job_step_commands,
        job_step_commands,
        end_booking_commands,
    ]
    return draw(draw(st.sampled_from(kinds))(state, server))


@st.composite
def quota_claim_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw a command that takes or releases a quota claim."""
    held = sorted(state.quotas.claims)
    if held and draw(late):
        return EndClaims(server, (draw(st.sampled_from(held)), "none"))
    keys = draw(st.sampled_from([(), *[(key,) for key in COUNTS], tuple(COUNTS[:2])]))
    limits = tuple((key, draw(st.integers(1, 6))) for key in keys if draw(st.booleans()))
    reserved = draw(st.sampled_from([(), (("together", 3), ("others", 0)), (("others", 0),)]))
    version = draw(st.sampled_from([None, "", *VERSIONS]))
    return ClaimQuota(
        server,
        draw(some_ids),
        draw(features_of(state)),
        draw(few),
        state.quotas.policy + draw(late),
        keys,
        limits,
        reserved,
        version,
        draw(st.sampled_from([(), (("together", 2),)])) if version is not None else (),
        draw(st.sampled_from(["", "", *held])),
        draw(st.sampled_from([None, 2, 5])),
    )


@st.composite
def quota_backfill_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw a server's report of the checkouts that it granted before quotas applied."""
    held = draw(st.lists(some_ids, max_size=2, unique=True))
    keys = draw(st.sampled_from([(), ("together",)]))
    checkouts = tuple((id, draw(features_of(state)), draw(few), keys) for id in held)
    return RecountClaims(server, state.quotas.recount_index - draw(late), checkouts, not draw(late))


@st.composite
def offline_checkout_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw an offline checkout."""
    most = draw(st.none() | few)
    group, until_s = ("all" if most else ""), state.time_s + draw(days_s)
    id, feature, client = draw(some_ids), draw(features_of(state)), draw(clients)
    return StartOfflineCheckout(
        server, id, feature, draw(few), client, until_s, "lap7", group, most
    )


@st.composite
def offline_update_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw a command that extends, checks in or writes off an offline checkout."""
    away = [id for id, kept in state.pool_held.items() if kept.purpose is HoldPurpose.OFFLINE]
    id = draw(st.sampled_from(away or ["none"]))
    if draw(st.booleans()):
        return ExtendOfflineCheckout(id, state.time_s + draw(days_s))
    feature = state.pool_held[id].feature if away else "cad"
    return EndOfflineCheckout(id, feature, draw(st.sampled_from(HoldEndReason)))


@st.composite
def booking_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw a command that plans a booking, or that acquires the seats of a planned or a new
    booking.
    """
    planned = {job: booking for job, booking in state.bookings.items() if not booking.is_held}
    client, lasts_s = draw(clients), draw(days_s)
    if planned and draw(st.booleans()):
        job = draw(st.sampled_from(sorted(planned)))
        wanted = planned[job].features
    else:
        job = draw(st.sampled_from(["job1", "job2", "job3"]))
        names = sorted({draw(features_of(state)) for _ in range(draw(st.integers(1, 2)))})
        wanted = {name: draw(few) for name in names}
        if draw(late):
            return PlanBooking(job, tuple(wanted.items()), client, state.time_s, lasts_s)
    seats = tuple((f"{job}-{name}", name, count) for name, count in wanted.items())
    return StartBooking(server, job, seats, client, lasts_s, job in planned)


@st.composite
def job_step_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw a command by which a job step takes booked seats, returns them, or moves to another
    server.
    """
    steps = [
        (id, kept.feature, lent)
        for kept in state.pool_held.values()
        for id, lent in kept.lent.items()
        if lent.server == server or not state.servers[lent.server].is_active
    ]
    if steps and draw(st.booleans()):
        id, feature, lent = draw(st.sampled_from(steps))
        issuer = state.servers[lent.server]
        if issuer.down_index:
            down, count = issuer.down_index, lent.count
            return Adopt(id, feature, count, lent.client, issuer.name, down, server)
        to = state.servers[draw(st.sampled_from(sorted(state.servers)))]
        if to.name == server or draw(st.booleans()):
            return ReturnBooked(server, id, feature)
        return HandOver(id, feature, lent.count, lent.client, server, to.name, to.incarnation)
    held = {job: booking for job, booking in state.bookings.items() if booking.is_held}
    if not held:
        return draw(booking_commands(state, server))
    job = draw(st.sampled_from(sorted(held)))
    feature = draw(st.sampled_from(sorted(held[job].features)))
    idle = state.pool_held[booked_seats_id(job, feature)].idle_count
    id = job_step_checkout_id(job, held[job], draw(some_ids))
    return LendBooked(server, id, feature, draw(st.integers(1, 1 + idle)), draw(clients))


@st.composite
def end_booking_commands(draw: DrawFn, state: PoolState, server: str) -> Command:
    """Draw a command that ends a booking."""
    job = draw(st.sampled_from(sorted(state.bookings) or ["none"]))
    return EndBooking(job, draw(st.sampled_from([HoldEndReason.RETURNED, HoldEndReason.EXPIRED])))


def features_of(state: PoolState) -> st.SearchStrategy[str]:
    """Return a strategy for feature names: usually a licensed feature, and rarely an unlicensed
    one.
    """
    return st.sampled_from([*state.table.features, *state.table.features, "old"])
