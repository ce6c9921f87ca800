"""The pool's health verdict, which `status`, `check`, `top` and the web UI all show."""

from collections.abc import Iterable, Sequence
from typing import get_args

from licraft.alerts.alerts import needs_attention
from licraft.alerts.pool_alerts import collect_alerts
from licraft.schema.pool import Concern, HealthVerdict, PoolView, Severity
from licraft.util.plurals import format_count

_MAX_NAMES = 3

SUMMARIES = {
    "pool_unreachable": "No server responds",
    "no_leader": "The pool has no leader",
    "quorum_lost": "{names} cannot reach a quorum",
    "server_no_quorum": "{names} cannot reach a quorum",
    "restore_pending": "A backup is being restored",
    "no_license": "No license is installed",
    "parent_not_reached": "No lease from the parent pool {names} yet",
    "parent_lease_expiry": "The lease from the parent pool {names} has ended",
    "no_granting_server": "No server can grant seats",
    "no_usable_seats": "No seats can be granted",
    "lease_clock_unknown": "The age of the lease is unknown",
    "parent_refused": "The parent pool {names} refuses this site",
    "site_lease_expiry": "The lease of {sites} has ended",
    "more_sites": "The lease of a site has ended",
    "server_down": "{names} {are} down",
    "server_refused": "{names} {are} rejected by the other servers",
    "server_not_started": "{names} {are} not started yet",
    "server_unhealthy": "{names} {are} not healthy",
    "disk_full": "The disk of {names} is almost full",
    "ca_expiry": "The pool's CA certificate has expired",
    "certificate_expiry": "A certificate of {names} has expired",
    "client_ca_expiry": "The clients' old CA certificate has expired",
    "license_expiry": "A license for {names} has expired",
    "vendor_key_missing": "{names} {are} missing a vendor key",
    "token_guessable": "An access token is easy to guess",
}
"""The summary of each alert that can be critical. Those that affect the most users come first."""
_RANKS = {code: rank for rank, code in enumerate(SUMMARIES)}
_SEVERITIES = get_args(Severity)


def sort_by_severity(alerts: Iterable[Concern]) -> list[Concern]:
    """Return alerts with the most severe first."""

    def rank(alert: Concern) -> tuple[int, int]:
        order = _RANKS.get(alert.code, len(_RANKS)) if alert.severity == "critical" else 0
        return -_SEVERITIES.index(alert.severity), order

    return sorted(alerts, key=rank)


def judge_health(current_alerts: Iterable[Concern], *, name_sites: bool = True) -> HealthVerdict:
    """Return the verdict on a pool that has these alerts. It never quotes an alert's text."""
    alerts = sort_by_severity(filter(needs_attention, current_alerts))
    if not alerts:
        return HealthVerdict("ok", "Healthy")
    worst = alerts[0]
    if worst.severity != "critical":
        return HealthVerdict("warning", f"Healthy, {format_count(len(alerts), 'warning')}")
    alike = [each for each in alerts if (each.code, each.severity) == (worst.code, "critical")]
    names = list(dict.fromkeys(name for each in alike for name in _list_subjects(each)))
    listed = _format_names(names)
    sites = f"{'sites' if len(names) > 1 else 'site'} {listed}" if name_sites else "a site"
    template = SUMMARIES.get(worst.code, "There is a critical alert")
    summary = template.format(names=listed, sites=sites, are="are" if len(names) > 1 else "is")
    return HealthVerdict("critical", summary, worst.code)


def judge_pool(pool: PoolView, *, name_sites: bool = True) -> HealthVerdict:
    """Return the verdict on the alerts and server states in a pool's status."""
    return judge_health(collect_alerts(pool), name_sites=name_sites)


def read_verdict(pool: PoolView, alerts: Iterable[Concern] = ()) -> HealthVerdict:
    """Return a server's verdict, unless `alerts` that were collected elsewhere are more severe.

    The server's verdict also covers the alerts that guests do not get. Earlier releases send none.
    """
    verdicts = pool.health or judge_pool(pool), judge_health(alerts)
    return max(verdicts, key=lambda each: ("ok", "warning", "critical").index(each.severity))


def _list_subjects(alert: Concern) -> list[str]:
    return str(alert.params.get("features", alert.about)).split(",")


def _format_names(names: Sequence[str]) -> str:
    *first, last = names if len(names) <= _MAX_NAMES else [*names[: _MAX_NAMES - 1], "others"]
    return f"{', '.join(first)} and {last}" if first else last
