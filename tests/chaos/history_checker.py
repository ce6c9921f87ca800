"""Checks the history of a long chaos run against the guarantees in docs/internals/protocol.rst.

All functions are pure. A lost seat is excused only if, since the holder's last successful request,
no majority of servers was healthy for as long as a failover may take.
"""

import bisect
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from support.tokens.token_model import Use, exceeded_caps, group_charges, units_in_use

from chaos.history import (
    Audited,
    Checked,
    Count,
    Denied,
    Exited,
    Fault,
    Finding,
    Held,
    History,
    Order,
    Seen,
    Stalled,
)
from chaos.reports import FAR

SLACK_S = 2.0
ELECTION_S = 2.0
RECOVERY_TIMEOUT_S = 20.0
"""A server must serve again within this time after its last fault, even on a busy machine."""

MAX_GRANT_GAP_S = 20.0
"""A pool with a healthy majority must grant at least once in this time."""

DISK_ENDS_S = 15.0
KILLED = -9
_MAX_LISTED = 50

CHECKS: Mapping[str, str] = {
    "over-issue": "Holders never relied on more seats than exist",
    "caps": "Holders never relied on more seats of a product than its cap",
    "leveling": "The pool never charged the groups more than their programs can cost",
    "lost seats": "No holder lost a seat while a majority of servers was healthy",
    "grants": "A pool with a healthy majority keeps granting seats",
    "come back": "Every server serves again after its fault has ended",
    "processes": "No server exited unexpectedly, except on a full disk",
    "license": "No request was denied for a false reason",
    "orders": "Every acknowledged administrative change took effect exactly once",
    "table": "In the end every seat is in the table, and none in use",
    "audit": "The audit log is complete and identical on every server",
    "digests": "All servers have the same state, byte for byte",
    "logs": "No server logged an error that has no cause",
    "suite": "The test harness ran without errors",
}
"""The name of each check, and the guarantee that it verifies."""


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated guarantee. `at_s` is None if it did not happen at one specific time."""

    check: str
    at_s: float | None
    text: str


@dataclass(frozen=True, slots=True)
class Span:
    """A time interval."""

    from_s: float
    until_s: float

    @property
    def length_s(self) -> float:
        """The duration in seconds."""
        return self.until_s - self.from_s


@dataclass(frozen=True, slots=True)
class CheckResults:
    """The violations found in a run, and a line of statistics for each check."""

    violations: tuple[Violation, ...]
    figures: Mapping[str, str]
    unmade: frozenset[str] = frozenset()
    """The checks that an interrupted run did not reach."""

    def broken(self, check: str) -> list[Violation]:
        """The violations of one check."""
        return [violation for violation in self.violations if violation.check == check]


def check_history(history: History) -> CheckResults:
    """Check a history against the pool's guarantees."""
    whole = healthy_majority_spans(history)
    found = [
        *_over_issue(history),
        *_cap_violations(history),
        *_leveling_violations(history),
        *_lost_seat_violations(history, whole),
        *_grant_gap_violations(
            history, [span for s in whole for span in _subtract_spans(s, _drained(history))]
        ),
        *_recovery_violations(history),
        *_exits(history),
        *_denial_violations(history),
        *_admin_request_violations(history),
        *(Violation(f.check, f.at_s, f.text) for f in history.all(Finding)),
    ]
    if len(found) > _MAX_LISTED:
        more = len(found) - _MAX_LISTED
        found = [*found[:_MAX_LISTED], Violation("suite", None, f"and {more} more violations")]
    return CheckResults(tuple(found), _figures(history, whole), _skipped_checks(history))


def _skipped_checks(history: History) -> frozenset[str]:
    made = {checked.check for checked in history.all(Checked)}
    if history.all(Audited):
        made.add("orders")
    return frozenset({"table", "audit", "digests", "logs", "orders"} - made)


# --- When the pool must serve ---


def impaired_spans(history: History) -> dict[str, list[Span]]:
    """Return the intervals in which each server need not serve: from a fault until its recovery.

    A server is excused for at most `RECOVERY_TIMEOUT_S` after the fault. A stall of the test
    machine impairs all servers.
    """
    hurt: dict[str, list[Span]] = {name: [] for name in history.began.servers}
    for name, spans in hurt.items():
        for fault in history.faults:
            if name in fault.broken.hurt:
                spans.append(Span(fault.from_s, _recovery_time(history, name, fault)))
        spans += [Span(s.at_s - s.for_s, s.at_s + SLACK_S) for s in history.all(Stalled)]
    return hurt


def healthy_majority_spans(history: History) -> list[Span]:
    """Return the intervals in which a majority of the servers was healthy and able to serve."""
    begin_s, end_s = history.began.at_s, history.until_s
    majority = len(history.began.servers) // 2 + 1
    changes = [(end_s, -majority)]
    for spans in impaired_spans(history).values():
        for span in _merge_spans(spans):
            changes += [(span.from_s, -1), (span.until_s, 1)]
    well, since_s, found = len(history.began.servers), begin_s, []
    for at_s, change in sorted(changes):
        was_whole = well >= majority
        well += change
        if was_whole and well < majority and since_s < at_s:
            found.append(Span(since_s, min(at_s, end_s)))
        if not was_whole and well >= majority:
            since_s = at_s
        if at_s >= end_s:
            break
    return found


def _recovery_time(history: History, name: str, fault: Fault) -> float:
    """Return when a server was first seen serving after a fault, or else the deadline for that."""
    latest_s = fault.until_s + RECOVERY_TIMEOUT_S
    since = [seen for seen in history.all(Seen) if seen.server == name]
    before = [seen for seen in since if seen.at_s <= fault.until_s]
    # A fault may end before the monitor has seen any effect.
    after = [*before[-1:], *(seen for seen in since if fault.until_s < seen.at_s <= latest_s)]
    for seen in after:
        if seen.condition in ("serving", "draining"):
            return max(seen.at_s, fault.until_s)
    return latest_s


def _merge_spans(spans: Iterable[Span]) -> list[Span]:
    """Merge overlapping intervals."""
    found: list[Span] = []
    for span in sorted(spans, key=lambda span: span.from_s):
        if found and span.from_s <= found[-1].until_s:
            found[-1] = Span(found[-1].from_s, max(found[-1].until_s, span.until_s))
        else:
            found.append(span)
    return found


# --- The guarantees ---


@dataclass(frozen=True, slots=True)
class Limit:
    """The number of seats of a feature that exist from `at_s` on."""

    at_s: float
    seats: int


def limits(history: History, feature: str) -> list[Limit]:
    """Return how many seats may be relied on over time, based on the administrator's requests.

    A decrease applies once it is acknowledged, and an increase as soon as it is requested, because
    either number may be correct in between.
    """
    entitled = history.began.seats.get(feature, 0)
    found = [Limit(history.began.at_s, entitled)]
    about = [o for o in history.all(Order) if o.feature == feature and _is_resize(o)]
    for order in sorted(about, key=lambda order: order.sent_s):
        if not order.what.startswith("-"):
            found.append(Limit(order.sent_s, entitled))
        if order.deployed is not None:
            found.append(Limit(order.at_s, min(order.deployed, entitled)))
    return sorted(found, key=lambda limit: limit.at_s)


def held_over_time(history: History, feature: str) -> list[tuple[float, int]]:
    """Return a step function of the seats of a feature that the holders report relying on.

    It includes the price of the products that are paid with the feature.
    """
    changes: Counter[float] = Counter()
    for held in history.all(Held):
        if held.feature == feature and held.until_s > held.from_s:
            changes[held.from_s] += held.count
            changes[held.until_s] -= held.count
    before = 0
    for at_s, uses in _products_over_time(history, feature):
        units = units_in_use(uses)[feature]
        changes[at_s] += units - before
        before = units
    seats, found = 0, []
    for at_s in sorted(changes):
        seats += changes[at_s]
        found.append((at_s, seats))
    return found


def _products_over_time(history: History, paid_with: str) -> Iterator[tuple[float, list[Use]]]:
    """Yield the running programs that pay with a feature, whenever one starts or ends."""
    codes = {code.feature: code for code in history.began.prices if code.paid_with == paid_with}
    changes: dict[float, Counter[Use]] = defaultdict(Counter)
    for held in history.all(Held):
        if held.feature in codes and held.until_s > held.from_s:
            use = Use(codes[held.feature], held.count, held.user)
            changes[held.from_s][use] += 1
            changes[held.until_s][use] -= 1
    running: Counter[Use] = Counter()
    for at_s in sorted(changes):
        running += changes[at_s]
        yield at_s, list(running.elements())


def _cap_violations(history: History) -> list[Violation]:
    found = []
    for feature in history.began.seats:
        before: list[str] = []
        for at_s, uses in _products_over_time(history, feature):
            exceeded = exceeded_caps(history.began.prices, uses)
            found += [Violation("caps", at_s, text) for text in exceeded if not before]
            before = exceeded
    return found


def _most_leveled_units(history: History) -> Counter[str]:
    """Return what the groups would hold if all users ran their most expensive programs.

    This bound does not depend on when the pool learns that a program has ended.
    """
    users = {held.user for held in history.all(Held) if held.user}
    uses = []
    for code in history.began.prices:
        seats = int(str(code.price).split(",")[-1].partition(":")[0]) if code.add_up else 1
        uses += [Use(code, seats, user) for user in users]
    most: Counter[str] = Counter()
    for (feature, *_), charge in group_charges(uses).items():
        most[feature] += charge
    return most


def _leveling_violations(history: History) -> list[Violation]:
    most = _most_leveled_units(history)
    over = [count for count in history.all(Count) if count.leveled > most[count.feature]]
    return [
        Violation(
            "leveling", c.at_s, f"the groups held {c.leveled} {c.feature}, not {most[c.feature]}"
        )
        for c in over[:1]
    ]


def _over_issue(history: History) -> list[Violation]:
    found = []
    features = {held.feature for held in history.all(Held)} | set(history.began.seats)
    features -= {code.feature for code in history.began.prices}
    for feature in sorted(features):
        allowed = limits(history, feature)
        over = False
        for at_s, seats, there_are in _join_timelines(held_over_time(history, feature), allowed):
            if seats > there_are and not over:
                text = f"{seats} seats of {feature} were relied upon, {there_are} exist"
                found.append(Violation("over-issue", at_s, text))
            over = seats > there_are
    return found


def _join_timelines(
    held: Sequence[tuple[float, int]], allowed: Sequence[Limit]
) -> Iterable[tuple[float, int, int]]:
    """Yield (time, seats held, seats allowed) whenever either number changes."""
    moments = sorted({at_s for at_s, _ in held} | {limit.at_s for limit in allowed})
    held_s = [at_s for at_s, _ in held]
    limit_s = [limit.at_s for limit in allowed]
    for at_s in moments:
        i, j = bisect.bisect_right(held_s, at_s), bisect.bisect_right(limit_s, at_s)
        yield at_s, held[i - 1][1] if i else 0, allowed[max(0, j - 1)].seats


def failover_time_s(history: History) -> float:
    """Return how long a majority must be healthy for every holder to renew its seat.

    That is a third of the `ttl` until the next heartbeat, a lease until a dead server is marked
    down, and an election.
    """
    began = history.began
    return began.ttl_s / 3 + began.lease_s + ELECTION_S + SLACK_S


def _lost_seat_violations(history: History, whole: Sequence[Span]) -> list[Violation]:
    far_cut = [Span(f.from_s, f.until_s) for f in history.faults if f.broken.far_cut]
    return [
        Violation(
            "lost seats",
            held.until_s,
            f"a holder of {held.count} {held.feature} lost them ({held.lost}); it had last"
            f" been renewed {held.until_s - held.renewed_s:.1f} s before, by {held.server}",
        )
        for held in history.all(Held)
        if held.lost and not _excused(history, held, whole, far_cut)
    ]


def _excused(history: History, held: Held, whole: Sequence[Span], far_cut: Sequence[Span]) -> bool:
    window = Span(held.renewed_s, held.until_s)
    if held.side == FAR and any(_overlap(window, span) > 0 for span in far_cut):
        return True
    longest_s = max((_overlap(window, span) for span in whole), default=0.0)
    # A server can end a seat before it expires. In that case the majority must have been healthy
    # for the entire window.
    return longest_s < min(failover_time_s(history), window.length_s - 0.1)


def _overlap(one: Span, other: Span) -> float:
    return min(one.until_s, other.until_s) - max(one.from_s, other.from_s)


def _drained(history: History) -> list[Span]:
    """Return the intervals in which every server was drained or impaired, so that none could
    grant.
    """
    away = impaired_spans(history)
    changes: list[tuple[float, int]] = []
    for name, spans in away.items():
        since_s: float | None = None
        for seen in (s for s in history.all(Seen) if s.server == name):
            if seen.condition == "draining" and since_s is None:
                since_s = seen.at_s
            elif seen.condition == "serving" and since_s is not None:
                spans.append(Span(since_s, seen.at_s))
                since_s = None
        if since_s is not None:
            spans.append(Span(since_s, history.until_s))
        for span in _merge_spans(spans):
            changes += [(span.from_s, 1), (span.until_s, -1)]
    found, count, begun_s = [], 0, 0.0
    for at_s, change in sorted(changes):
        if count == len(away):
            found.append(Span(begun_s, at_s))
        count, begun_s = count + change, at_s
    return found


def _subtract_spans(span: Span, others: Sequence[Span]) -> list[Span]:
    """Return the parts of `span` that `others` do not cover."""
    found, from_s = [], span.from_s
    for other in others:
        if other.from_s < span.until_s and other.until_s > from_s:
            found.append(Span(from_s, max(from_s, other.from_s)))
            from_s = min(other.until_s, span.until_s)
    return [s for s in (*found, Span(from_s, span.until_s)) if s.length_s > 0]


def _grant_gap_violations(history: History, whole: Sequence[Span]) -> list[Violation]:
    granted = sorted(held.from_s for held in history.all(Held))
    end_s = min([c.at_s for c in history.all(Checked)], default=history.until_s)
    found = []
    for span in whole:
        until_s = min(span.until_s, end_s)
        inside = granted[bisect.bisect(granted, span.from_s) : bisect.bisect(granted, until_s)]
        moments = [span.from_s, *inside, until_s]
        for before_s, after_s in pairwise(moments):
            if after_s - before_s > MAX_GRANT_GAP_S:
                text = f"nothing was granted for {after_s - before_s:.0f} s"
                found.append(Violation("grants", before_s, text))
    return found


def _recovery_violations(history: History) -> list[Violation]:
    """Report servers that did not recover in time, unless another fault hit them meanwhile."""
    found = []
    for fault in history.faults:
        limit_s = fault.until_s + RECOVERY_TIMEOUT_S
        for name in fault.broken.hurt:
            again = any(
                other is not fault and name in other.broken.hurt and other.until_s > fault.until_s
                for other in history.faults
                if other.from_s <= limit_s
            )
            late = _recovery_time(history, name, fault) >= limit_s and limit_s < history.until_s
            if late and not again and not _stalled(history, Span(fault.until_s, limit_s)):
                text = f"{name} did not serve {RECOVERY_TIMEOUT_S:g} s after: {fault.broken.text}"
                found.append(Violation("come back", limit_s, text))
    return found


def _stalled(history: History, span: Span) -> bool:
    stalls = (Span(s.at_s - s.for_s, s.at_s) for s in history.all(Stalled))
    return any(_overlap(stall, span) > 0 for stall in stalls)


def _exits(history: History) -> list[Violation]:
    end_s = min([c.at_s for c in history.all(Checked)], default=history.until_s)
    return [
        Violation("processes", e.at_s, f"{e.server} ended by itself with status {e.status}")
        for e in history.all(Exited)
        if e.at_s < end_s and not _is_expected_exit(history, e)
    ]


def _is_expected_exit(history: History, exited: Exited) -> bool:
    """Return whether an injected fault explains a server's exit."""
    ends = {"kill": SLACK_S, "disk": DISK_ENDS_S}
    reason = "kill" if exited.status == KILLED else "disk"
    return any(
        fault.from_s <= exited.at_s <= fault.until_s + ends[reason]
        for fault in history.faults
        if exited.server in fault.broken.targets and fault.broken.kind.startswith(reason)
    )


EXPECTED_DENIALS = ("no_seats", "unavailable")


def _denial_violations(history: History) -> list[Violation]:
    return [
        Violation("license", denied.at_s, f"{denied.feature} was denied: {denied.code}")
        for denied in history.all(Denied)
        if denied.code not in EXPECTED_DENIALS
    ]


def _is_resize(order: Order) -> bool:
    return order.what[:1] in ("+", "-")


def _admin_request_violations(history: History) -> list[Violation]:
    """Check that each acknowledged change is in the audit log, and that none was applied twice.

    A response names a log index at or after that of its change, and requests are sent one at a
    time. So a change lies between the index in its own response and the index in the previous
    response. Each failed request may also appear in the audit log once.
    """
    audited = sorted(index for record in history.all(Audited) for index in record.indices)
    found: list[Violation] = []
    if not audited:
        return found
    before, unsure = 1, len(audited)  # Earlier changes are unknown.
    for order in sorted(history.all(Order), key=lambda order: order.sent_s):
        if order.code:
            unsure += 1
            continue
        between = bisect.bisect(audited, order.index) - bisect.bisect(audited, before)
        if not 1 <= between <= 1 + unsure:
            text = f"{order.what}: done at log index {order.index}, {between} times in the audit"
            found.append(Violation("orders", order.at_s, text))
        before, unsure = order.index, 0
    return found


# --- Figures ---


def _figures(history: History, whole: Sequence[Span]) -> dict[str, str]:
    held, orders, denied = history.all(Held), history.all(Order), history.all(Denied)
    lost = [h for h in held if h.lost]
    exits = history.all(Exited)
    figures = {
        "over-issue": ", ".join(_peak(history, feature) for feature in history.began.seats),
        "lost seats": f"{len(lost)} of {len(held)} holds were lost, with or without an excuse",
        "grants": f"{len(held)} grants; a majority was healthy {_part(history, whole)} of the time",
        "come back": f"{len(history.faults)} faults",
        "processes": f"{len(exits)} process exits",
        "license": ", ".join(f"{n} {code}" for code, n in Counter(d.code for d in denied).items())
        or "no denials",
        "orders": f"{sum(not o.code for o in orders)} of {len(orders)} orders were done",
    }
    stalls = history.all(Stalled)
    if stalls:
        longest_s = max(stall.for_s for stall in stalls)
        figures["suite"] = f"the machine stalled {len(stalls)} times, for {longest_s:.1f} s at most"
    return figures | {checked.check: checked.text for checked in history.all(Checked)}


def _peak(history: History, feature: str) -> str:
    most = max((seats for _, seats in held_over_time(history, feature)), default=0)
    return f"{most} of {history.began.seats[feature]} {feature} at most"


def _part(history: History, whole: Sequence[Span]) -> str:
    length_s = history.until_s - history.began.at_s
    return f"{sum(span.length_s for span in whole) / length_s:.0%}" if length_s else "0%"


def table(result: CheckResults) -> str:
    """Format the results as a table for a terminal."""
    rows = []
    for check, promise in CHECKS.items():
        broken = result.broken(check)
        kept = "not checked" if check in result.unmade else "kept"
        verdict = f"BROKEN {len(broken)}x" if broken else kept
        rows.append(f"{check:<12} {verdict:<12} {promise}")
        if result.figures.get(check):
            rows.append(f"{'':<25} {result.figures[check]}")
        rows += [f"{'':<12} VIOLATED: {violation.text}" for violation in broken]
    return "\n".join(rows)
