"""Checks, in true time, the seats on which clients rely in all pools together.

1. A new grant never takes the seats in use above the license, in total or for a version or option.
   After a license has shrunk, the old one applies to a pool only for as long as it cannot know.
2. The parent keeps at least as many seats for a site as its clients rely on, and as its servers are
   ready to grant. This finds a fault even if nobody happens to take a seat that is counted twice.
3. Every pool's state satisfies its invariants, and is the same on all its servers.
"""

import asyncio
from bisect import bisect_right
from collections import Counter, deque
from dataclasses import dataclass
from typing import Generic, TypeVar

from licraft.core.codec import decode_entry
from licraft.core.commands import Command, RenewLease, unwrap_audited
from licraft.core.site_commands import AcceptLease, AddSiteSeats, RenewSite
from licraft.core.state import PoolState
from simulation.checkers.conserved import Conserved
from simulation.checkers.entry import Entry
from simulation.checkers.one_order import OneOrder
from simulation.holders import Hold, Holders, SafetyBroken
from simulation.sites.licenses import FEATURES, NEEDS, Need
from simulation.sites.offices import Office, OfficePool
from simulation.sites.plan import Plan
from simulation.trace import Trace, format_command

T = TypeVar("T")

_TRACED_CHARS = 300
_MOST_ENTRIES = 400
"""A pool that commits this many entries in ten seconds for a few clients is stuck in a loop."""


class History(Generic[T]):
    """The values that something has had over true time."""

    def __init__(self, first: T):
        self._times_s, self._values = [float("-inf")], [first]

    def record(self, now_s: float, value: T):
        """Note the value from now on."""
        if value != self._values[-1]:
            self._times_s.append(now_s)
            self._values.append(value)

    def since(self, time_s: float) -> list[T]:
        """Return the value at a time, and all later ones."""
        return self._values[bisect_right(self._times_s, time_s) - 1 :]


@dataclass
class Reliance:
    """A client's seats, which count toward the limits of all `needs`."""

    hold: Hold
    office: Office
    needs: tuple[Need, ...]
    granted_s: float

    @property
    def is_valid(self) -> bool:
        """Whether the client may use the seats now. A booking ends whenever its pool says so."""
        is_booking = "@" in self.hold.id
        return self.hold.relied_on and (not is_booking or self.hold.id in self.office.state.kept)


class ClientHolders(Holders):
    """Passes one client's seats on to the checker."""

    def __init__(self, checker: "CompanyChecker", office: Office, need: Need | None):
        super().__init__()
        self._checker, self._office, self._need = checker, office, need
        self.asked_s = 0.0
        """When the client began to ask for its current seats. They were not granted earlier."""

    def add(self, hold: Hold):
        needs = [Need(hold.feature)]
        if self._need is not None and self._need.feature == hold.feature:
            needs.append(self._need)
        self._checker.add(hold, self._office, tuple(needs), self.asked_s)


class CompanyChecker:
    """Sees every log entry of every pool and every grant, and stores the first violation."""

    def __init__(self, plan: Plan, offices: list[Office], trace: Trace, tally: Counter[str]):
        self._parent, *self._sites = offices
        self.trace, self._tally = trace, tally
        self._now = asyncio.get_running_loop().time
        self._lag_s = plan.timing.lease_s * (1 + plan.drift)
        """How far a server that grants seats can be behind its pool's log."""
        self.fault: SafetyBroken | None = None
        self._relied: dict[str, Reliance] = {}
        self._licenses = History(dict.fromkeys(NEEDS, 0))
        self._asked_s: dict[str, History[float]] = {}
        """For each site: when it asked for the lease that it has."""
        self._counted_s = 0.0
        """The last time at which the parent knew how many seats each site has."""
        self._kept: Counter[tuple[str, str]] | None = None
        """The most seats that the parent allows for, by site and feature."""

    def record_violation(self, text: str):
        """End the run with this message, unless there was an earlier one."""
        if self.fault is None:
            self.fault = SafetyBroken(f"{self._now():.3f} s: {text}")

    def watch(self, office: Office):
        """Check each entry that an office's new pool applies."""
        office.pool.log.on_applied = _PoolWatcher(self, office).check_entry

    def add(self, hold: Hold, office: Office, needs: tuple[Need, ...], asked_s: float):
        """Check seats that a client has been granted. A renewal changes nothing."""
        known, new = self._relied.get(hold.id), Reliance(hold, office, needs, self._now())
        if (known is not None and known.hold is hold) or not new.is_valid:
            return
        self._relied[hold.id] = new
        is_site = office is not self._parent
        self._tally["grants at sites" if is_site else "grants at the parent"] += 1
        known_s = asked_s - self._lag_s
        if is_site:
            known_s = self._history_of(office).since(known_s)[0] - self._lag_s
        for need in needs:
            using = [each for each in self._list_relied() if need in each.needs]
            count = sum(each.hold.count for each in using)
            licensed = max(seats[need] for seats in self._licenses.since(known_s))
            self._tally["every licensed seat relied on"] += count == licensed
            if count > licensed:
                who = ", ".join(f"{r.hold.id} {r.hold.count} at {r.office.name}" for r in using)
                self.record_violation(
                    f"{count} seats of {need} are relied on, {licensed} are licensed: {who}"
                )
        self._check_sites()

    def forget(self, office: Office, granted_since_s: float = 0.0):
        """Stop counting an office's seats, where docs/limits.rst assumes that nobody uses them."""
        for each in self._list_relied():
            if each.office is office and each.granted_s >= granted_since_s:
                each.hold.tenure = each.hold.tenure.after_checkin(each.hold.clock.now())

    def _list_relied(self) -> list[Reliance]:
        self._relied = {id: each for id, each in self._relied.items() if each.is_valid}
        return list(self._relied.values())

    def _history_of(self, site: Office) -> History[float]:
        return self._asked_s.setdefault(site.name, History(0.0))

    def note_lease(self, site: Office, asked_s: float):
        """Record that a site has a new lease, from a parent that knew the license at `asked_s`."""
        self._history_of(site).record(self._now(), asked_s)

    def find_informed_time_s(self) -> float:
        """Return the time of the newest license whose limits the parent can now pass on to a site.

        A restored parent cannot tell whether too many seats are out until all sites have reported.
        """
        return min(self._now(), self._counted_s)

    def note_parent_state(self, state: PoolState):
        """Record the license, and check that the parent has freed no seats that are in use."""
        is_counted = state.license.sequence and all(
            site.restored_limits is None for site in state.sites.values()
        )
        self._counted_s = float("inf") if is_counted else self.find_informed_time_s()
        self._kept = None
        if not state.license.sequence:
            return
        licensed = {need: need.count_licensed(state.license.codes) for need in NEEDS}
        self._licenses.record(self._now(), licensed)
        self._kept = Counter()
        for name, site in state.sites.items():
            for held in (state.kept[id] for id in site.leases):
                self._kept[name, held.feature] += held.count
            for feature in FEATURES if site.restored_limits is not None else ():
                self._kept[name, feature] += state.table.features[feature].withheld
        self._check_sites()
        for site in self._sites:
            self.check_servers(site)

    def check_servers(self, site: Office):
        """Check the seats in service at a site, if any up-to-date server would grant them."""
        if self._kept is None or site.state.uplink is None:
            return
        servers = [site.pool.server(name) for name in site.pool.running]
        for feature, seats in site.state.table.features.items():
            if seats.deployed > (kept := self._kept[site.name, feature]) and any(
                server.state.index == site.state.index
                and server.may_grant()
                and server.sites.leased.seconds_left(feature)
                for server in servers
            ):
                self.record_violation(
                    f"{seats.deployed} seats of {feature} are in service at {site.name}, for which "
                    f"the parent keeps {kept}"
                )

    def _check_sites(self):
        if self._kept is None:
            return
        relied = Counter[tuple[str, str]]()
        for each in self._list_relied():
            if each.office is not self._parent:
                relied[each.office.name, each.hold.feature] += each.hold.count
        for (site, feature), count in relied.items():
            if count > (kept := self._kept[site, feature]):
                who = [
                    each.hold.id
                    for each in self._relied.values()
                    if (each.office.name, each.hold.feature) == (site, feature)
                ]
                self.record_violation(
                    f"{count} seats of {feature} are relied on at {site}, for which the parent "
                    f"keeps {kept}: {', '.join(who)}"
                )


class _PoolWatcher:
    """Checks the entries of one pool, and tells the company's checker what they have changed."""

    def __init__(self, checker: CompanyChecker, office: Office):
        self._checker, self._office = checker, office
        self._pool: OfficePool = office.pool
        self._checks = Conserved(), OneOrder()
        self._newest = self._accepted = 0
        self._asked_s: dict[int, float] = {}
        self._recent_s = deque[float](maxlen=_MOST_ENTRIES)

    def check_entry(self, server: str, index: int):
        log, commands = self._pool.log, ()
        if index > max(self._newest, log.base[0]) and (data := log.entry(index)):
            commands = tuple(map(unwrap_audited, decode_entry(data).commands))
        state = log.engines[server].machine.state
        entry = Entry(server, index, state, commands, self._newest)
        if entry.newest:
            self._newest, self._office.state = index, state
        if entry.newest and not entry.renews:
            told = (_format_command(c) for c in commands if not isinstance(c, RenewLease))
            self._checker.trace.tell(self._office.name, "; ".join(told), index)
            self._check_rate()
            if self._office.name == "parent":
                self._checker.note_parent_state(state)
            elif state.uplink is not None:
                self._follow_lease(state)
        if entry.newest and state.uplink is not None:
            self._checker.check_servers(self._office)
        for check in self._checks:
            if broken := check.check(entry):
                self._checker.record_violation(f"{self._office.name} at index {index}: {broken}")

    def _check_rate(self):
        recent_s = self._recent_s
        recent_s.append(self._pool.now())
        if len(recent_s) == _MOST_ENTRIES and recent_s[-1] < recent_s[0] + 10.0:
            self._checker.record_violation(f"{self._office.name} commits entries in a loop")

    def _follow_lease(self, state: PoolState):
        serial, accepted = state.uplink.serial, state.uplink.accepted
        if serial not in self._asked_s:
            self._asked_s[serial] = self._checker.find_informed_time_s()
        if accepted != self._accepted:
            self._accepted = accepted
            self._checker.note_lease(self._office, self._asked_s.get(accepted, 0.0))


def _format_command(command: Command) -> str:
    """Format a command for the trace, without the keys and catalogs that would drown the rest."""
    match command:
        case RenewSite(site=site, instance=instance, serial=serial):
            seats = ", ".join(
                f"{row.seat_class.feature} {row.seat_class.id[:4]} kept={row.kept} "
                f"offered={row.offered} for {row.length_s} s"
                for row in command.seats
            )
            return f"RenewSite({site}, {instance[:4]}, serial={serial}, {seats})"
        case AddSiteSeats(site=site, count=count, seat_class=each):
            return f"AddSiteSeats({site}, {count} of {each.feature} {each.id[:4]})"
        case AcceptLease(serial=serial, leases=leases):
            return f"AcceptLease(serial={serial}, {leases})"
    return format_command(command)[:_TRACED_CHARS]
