"""The known reasons why a cell misses its limit. Any other bad cell fails the run.

A cause applies only to the rows, faults and paths of its rules, and only up to a bound that follows
from its mechanism. Never widen a rule to make a cell pass: find out what the application waited
for. The causes A to E are fixed, and `test_table.py` has a mutant for each fix.
"""

from dataclasses import dataclass
from fnmatch import fnmatch

from failover.faults import SETUP_TTL_S
from failover.table import PATHS

CAUSES = {
    "F": "after a power failure, servers distrust their ledgers for a `ttl`",
    "G": "an edition that is added during a recovery blocks its feature until the recovery ends",
    "H": "a failed server may hold the seat, so the pool must wait for it to expire",
    "I": "a server fails just after it has fetched a paused application's checkout",
    "J": "a load balancer's health checks lag, and a request without `wait` gives up first",
}

_RECLAIM_S = 70.0
"""The `ttl` of 60 s, the lease of 3 s, the allowed clock drift, and one or two elections."""
_RECOVERY_S = 65.0
"""The `ttl` of 60 s, the lease and the drift."""
_BALANCED = PATHS[1:]
_SILENT_FAULTS = ("freeze-*", "unplug-*", "cut_peers-*")


@dataclass(frozen=True)
class Rule:
    """Excuses samples from `min_s` to `max_s`, but at most `max_samples` in a cell.

    `faults` are shell patterns.
    """

    cause: str
    rows: tuple[str, ...]
    faults: tuple[str, ...]
    max_s: float
    story: str = "steady"
    paths: tuple[str, ...] = PATHS
    outcome: str = "ok"
    max_samples: int | None = None
    min_s: float = 0.0

    def excuses(self, cell):
        bad = cell.bad_samples
        return (
            cell.row in self.rows
            and cell.path in self.paths
            and cell.run.story == self.story
            and any(fnmatch(cell.run.fault, pattern) for pattern in self.faults)
            and all(each.outcome == self.outcome for each in bad)
            and all(self.min_s <= round(each.seconds) <= self.max_s for each in bad)
            and len(bad) <= (self.max_samples or len(bad))
        )


RULES = (
    # A checkin before the first heartbeat frees nothing.
    Rule("F", ("waiter-early",), ("power-all",), _RECOVERY_S),
    Rule("F", ("waiter", "waiter-early"), ("single-power",), 1.02 * SETUP_TTL_S),
    # No holder can confirm an expired seat.
    Rule("F", ("paused",), ("power-all",), _RECOVERY_S, "long"),
    Rule("F", ("paused",), ("single-power",), 1.02 * SETUP_TTL_S, "long"),
    Rule("F", ("waiter-stranded",), ("license_in_recovery",), _RECOVERY_S),
    Rule("G", ("newcomer-wait", "woken"), ("license_in_recovery",), _RECOVERY_S),
    Rule("G", ("newcomer",), ("license_in_recovery",), 15.0, outcome="refused"),
    # The checkin cannot reach the holder's server.
    Rule("H", ("waiter-stranded",), ("kill-*", "crash_and_return-*", *_SILENT_FAULTS), _RECLAIM_S),
    # The seat is lent to the waiter's server before the pool has noticed that server's failure.
    Rule("H", ("waiter-early",), _SILENT_FAULTS, _RECLAIM_S),
    # The same, but the server returns after 10 s and passes the seat on.
    Rule("H", ("waiter-early",), ("stall-*",), 13.0),
    Rule("I", ("paused",), ("*-two_of_five",), _RECLAIM_S, "after", max_samples=1, min_s=60.0),
    # The Service has no ready pod until the first probe after an outage, which takes up to 2.5 s.
    Rule("J", ("newcomer",), ("power-all",), 1.0, "steady", ("service",), "refused", 9),
    # Each attempt reaches a frozen server, until the request is overdue and the last one times out.
    Rule("J", ("newcomer",), ("freeze-*", "stall-*"), 10.0, "steady", _BALANCED, "refused", 1),
)


def find_cause(cell):
    """Return the letter of a bad cell's cause, or None if it has no known cause."""
    return next((rule.cause for rule in RULES if rule.excuses(cell)), None)


def list_problems(result):
    """Describe what fails a run: bad cells without a cause, and duplicates that last too long."""
    cells = [cell for cell in result.cells if cell.verdict != "ok" and not find_cause(cell)]
    return [
        *(f"no known cause: {cell}" for cell in cells),
        *(f"lasting duplicate: {result.run} | {d.app}" for d in result.duplicates if d.is_overdue),
    ]
