"""Checks, in true time, the seats on which clients rely in all pools together.

1. No grant goes beyond the license or the policy (see `terms`). After a change, the old ones apply
   to a pool only for as long as it cannot know.
2. The parent keeps at least as many seats for a site as its clients rely on, and as its servers are
   ready to grant. This finds a fault even if nobody happens to take a seat that is counted twice.
3. Every pool's state satisfies its invariants, and is the same on all its servers. No running
   checkout counts as released.
4. A program keeps its seats and its proof, unless faults hit its own pool, or cut that off for a
   whole lease. In the second case, it is warned. Nothing else makes a feature `not_licensed`.
"""

import asyncio
from bisect import bisect_right
from collections import Counter
from math import inf

from consistency import sold, wire

from licraft.core.codec import decode_entry
from licraft.core.log.commands import (
    AcceptLease,
    AddSiteSeats,
    Command,
    RenewLease,
    RenewSite,
    unwrap_audited,
)
from licraft.core.pool.state import PoolState
from licraft.schema.checkouts import Authorization
from simulation.checkers.conserved import Conserved
from simulation.checkers.entry import Entry
from simulation.checkers.live_claims import LiveClaims
from simulation.checkers.one_order import OneOrder
from simulation.holders import Hold, Holders, SafetyBroken
from simulation.sites.fairness import FairnessChecker
from simulation.sites.licenses import Need, PolicyAuthor, Vendor
from simulation.sites.offices import Office, OfficePool
from simulation.sites.plan import Plan
from simulation.sites.terms import (
    Reliance,
    Terms,
    build_claim,
    find_broken_rule,
    find_overleased,
    find_oversold,
)
from simulation.sites.wan import FloodDetector
from simulation.trace import Trace, format_command

_TRACED_CHARS = 300
_MOST_ENTRIES = 400
"""A pool that commits this many entries in ten seconds for a few requests is stuck in a loop."""


class History[T]:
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


class ClientHolders(Holders):
    """Passes one client's seats on to the checker."""

    def __init__(self, checker: CompanyChecker, office: Office, need: Need | None):
        super().__init__()
        self.checker, self.office, self.need = checker, office, need
        self.asked_s = 0.0
        """When the client began to ask for its current seats. They were not granted earlier."""
        self.answer: Authorization | None = None
        """The response to its last checkout."""

    def add(self, hold: Hold):
        self.checker.add(hold, self)


class CompanyChecker:
    """Sees every log entry of every pool and every grant, and stores the first violation."""

    def __init__(
        self,
        plan: Plan,
        parent: Office,
        vendor: Vendor,
        policies: PolicyAuthor,
        trace: Trace,
        tally: Counter[str],
    ):
        self._plan, self._parent, self._vendor, self._policies = plan, parent, vendor, policies
        self.trace, self.tally = trace, tally
        self.fairness = FairnessChecker(plan.timing, parent, tally)
        self._now = asyncio.get_running_loop().time
        self._lag_s = plan.timing.lease_s * (1 + plan.drift)
        """How far a server that grants seats can be behind its pool's log."""
        self.fault: SafetyBroken | None = None
        self._relied: dict[str, Reliance] = {}
        self._terms = History(Terms())
        self._days: dict[Office, History[int]] = {}
        self._lapsed_s: dict[Office, float] = {}
        """For each site: when it last got a lease so late that the one before may have ended."""
        self._asked_s: dict[Office, History[float]] = {}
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
        self._days.setdefault(office, History(0))
        office.pool.log.on_applied = _PoolWatcher(self, office).check_entry

    @property
    def terms(self) -> Terms:
        """What the parent has now."""
        return self._terms.since(self._now())[-1]

    def add(self, hold: Hold, client: ClientHolders):
        """Check seats that a client has been granted. A renewal changes nothing."""
        known, office = self._relied.get(hold.id), client.office
        if known is not None and known.hold is hold:
            return
        days, terms = self._list_days(client), self._list_terms(client)
        claim = build_claim(hold, client.need, client.answer, self._vendor.signed)
        new = Reliance(hold, office, claim, self._now(), terms)
        if not new.is_valid:
            return
        self._relied.pop(hold.id, None)
        others = [each for each in self._list_relied() if each.claim.counted == claim.counted]
        self._relied[hold.id] = new
        self._count_grant(new, others)
        if fault := find_oversold(new, others, days):
            self.record_violation(f"beyond what was sold: {new}: {fault}, beside {others}")
        if rule := find_broken_rule(new, others):
            self.record_violation(f"against the policy: {new} breaks {rule}, beside {others}")
        self._check_sites()

    def _list_days(self, client: ClientHolders) -> list[int]:
        return self._days[client.office].since(client.asked_s - self._lag_s)

    def _list_terms(self, client: ClientHolders) -> list[Terms]:
        """Return the terms that a pool may have applied to a client's request."""
        known_s = client.asked_s - self._lag_s
        if client.office is not self._parent:
            known_s = self._history_of(client.office).since(known_s)[0] - self._lag_s
        return [each for each in self._terms.since(known_s) if each.codes]

    def judge_unlicensed(self, feature: str, client: ClientHolders, detail: str):
        """Check a denial that blames the license or the lease."""
        office, need = client.office, client.need
        need = need if need is not None and need.feature == feature else Need(feature)
        licenses = (
            sold.valid_codes(t.codes, day) for t in self._list_terms(client) for day in (0, 1)
        )
        if all(map(need.count_licensed, licenses)) and not self._has_excuse(office):
            self.record_violation(f"{office.name} denies {need}, which is licensed: {detail}")

    def _count_grant(self, new: Reliance, others: list[Reliance]):
        tally, claim, terms = self.tally, new.claim, new.terms[-1]
        tally["grants"] += 1
        tally[f"grants at {self._plan.timing.name} timing"] += 1
        in_use = sold.charge(each.claim for each in (new, *others))
        tally["grants of the last seat"] += in_use == Need(claim.counted).count_licensed(
            terms.valid_codes
        )
        if new.office is not self._parent:
            tally["grants at sites"] += 1
            tally["grants at sites with a proof"] += bool(claim.proof)
            tally["grants at sites of a product"] += bool(claim.price)
            tally["grants at sites under a policy rule"] += any(map(new.is_under, terms.rules))

    def judge_renewal(self, hold: Hold, *, has_proof: bool):
        """Check that a program's seats are still proved, unless their codes have changed."""
        self.tally["renewals of programs"] += 1
        held = self._relied.get(hold.id)
        if held is None or has_proof or not held.claim.proof:
            return
        all_terms = [*held.terms, *self._terms.since(held.granted_s)]
        days = {*self._days[held.office].since(held.granted_s), *(t.day for t in all_terms)}
        licenses = {sold.valid_codes(terms.codes, day) for terms in all_terms for day in days}
        has_changed = len({tuple(sold.seat_codes(codes, hold.feature)) for codes in licenses}) > 1
        if not (has_changed or self._has_excuse(held.office)):
            self.record_violation(f"a program has lost its proof: {held}")

    def judge_loss(self, hold: Hold, office: Office, *, was_warned: bool):
        """Check that docs/start/limits.rst allows the loss of seats that were renewed in time."""
        what = f"{hold.id} at {office.name} has lost its seats ({hold.tenure.reason or 'expired'})"
        if self._is_disturbed(office):
            self.tally["seats lost to faults in their own pool"] += 1
        elif not self._may_have_lapsed(office):
            self.record_violation(f"{what} while their lease could not have ended")
        elif not was_warned:
            self.record_violation(f"{what} without a warning")
        else:
            self.tally["seats lost with their lease, after a warning"] += 1

    def _has_excuse(self, office: Office) -> bool:
        return self._is_disturbed(office) or self._may_have_lapsed(office)

    def _is_disturbed(self, office: Office) -> bool:
        return office.faults.any_since(self._now() - 2 * self._plan.timing.ttl_s)

    def _may_have_lapsed(self, office: Office) -> bool:
        """Return whether faults have lately kept a site from renewing for about a whole lease."""
        since_s = self._now() - 2 * self._plan.timing.ttl_s
        is_connected = all(each.is_connected_since(since_s) for each in (office, self._parent))
        if office is self._parent or is_connected:
            return False
        return self._is_overdue(office) or self._lapsed_s.get(office, -inf) >= since_s

    def _is_overdue(self, site: Office) -> bool:
        age_s = self._now() - self._history_of(site).since(self._now())[0]
        return age_s > 0.85 * min(self._plan.timing.site_leases_s)

    def forget(self, office: Office, granted_since_s: float = 0.0):
        """Stop counting an office's seats, which docs/start/limits.rst assumes to be unused."""
        for each in self._list_relied():
            if each.office is office and each.granted_s >= granted_since_s:
                each.hold.tenure = each.hold.tenure.after_checkin(each.hold.clock.now())

    def is_relied_on(self, id: str) -> bool:
        """Return whether a client relies on the checkout `id`."""
        return id in self._relied and self._relied[id].is_valid

    def _list_relied(self) -> list[Reliance]:
        self._relied = {id: each for id, each in self._relied.items() if each.is_valid}
        return list(self._relied.values())

    def _history_of(self, site: Office) -> History[float]:
        return self._asked_s.setdefault(site, History(0.0))

    def note_lease(self, site: Office, asked_s: float):
        """Record that a site has a new lease, from a parent that knew the license at `asked_s`."""
        if self._is_overdue(site):
            self._lapsed_s[site] = self._now()
        self._history_of(site).record(self._now(), asked_s)
        leased = {self._vendor.signed[code.code]: code.count for code in site.state.license.codes}
        day = self._days[site].since(self._now())[-1]
        if fault := find_overleased(leased, day, self._terms.since(asked_s - self._lag_s)):
            self.record_violation(f"the lease of {site.name} is {fault}")

    def find_informed_time_s(self) -> float:
        """Return the time of the newest license whose limits the parent can now pass on to a site.

        A restored parent cannot tell whether too many seats are out until all sites have reported.
        """
        return min(self._now(), self._counted_s)

    def note_terms(self, office: Office):
        """Record the day on a pool's clock, and the parent's terms."""
        state = office.state
        day = max(0, min(1, (state.pool_day - wire.DAY_ZERO.date()).days))
        self._days[office].record(self._now(), day)
        if office is self._parent and state.license.sequence:
            codes = tuple(self._vendor.signed[code.code] for code in state.license.codes)
            rules = self._policies.written[state.policy.number]
            self._terms.record(self._now(), Terms(codes, day, rules))

    def note_parent_state(self, state: PoolState):
        """Check that the parent has freed no seats that are in use."""
        is_counted = state.license.sequence and all(
            site.restored_limits is None for site in state.sites.values()
        )
        self._counted_s = float("inf") if is_counted else self.find_informed_time_s()
        self._kept = None
        if not state.license.sequence:
            return
        self._kept = Counter()
        for name, site in state.sites.items():
            for held in (state.pool_held[id] for id in site.leases):
                self._kept[name, held.feature] += held.count
            for feature in state.table.features if site.restored_limits is not None else ():
                self._kept[name, feature] += state.table.features[feature].withheld
        self._check_sites()
        for site in self._days:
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
                and server.sites.leased_seats.seconds_left(feature)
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
        self._checks = Conserved(), OneOrder(), LiveClaims(self._pool, checker.is_relied_on)
        self._newest = self._accepted = 0
        self._asked_s: dict[int, float] = {}
        self._flood = FloodDetector(_MOST_ENTRIES, 10.0, checker.tally)

    def check_entry(self, server: str, index: int):
        log, commands = self._pool.log, ()
        if index > max(self._newest, log.base[0]) and (data := log.entry(index)):
            commands = tuple(map(unwrap_audited, decode_entry(data).commands))
        state = log.engines[server].machine.state
        entry = Entry(server, index, state, commands, self._newest)
        if entry.newest:
            self._newest, self._office.state = index, state
            self._checker.note_terms(self._office)
        if entry.newest and not entry.renews:
            told = (_format_command(c) for c in commands if not isinstance(c, RenewLease))
            self._checker.trace.tell(self._office.name, "; ".join(told), index)
            if self._flood.add_event():
                self._checker.record_violation(f"{self._office.name} commits entries in a loop")
            if self._office.name == "parent":
                self._checker.note_parent_state(state)
            elif state.uplink is not None:
                self._follow_lease(state)
        if entry.newest and state.uplink is not None:
            self._checker.check_servers(self._office)
        for check in self._checks:
            if broken := check.check(entry):
                self._checker.record_violation(f"{self._office.name} at index {index}: {broken}")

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
