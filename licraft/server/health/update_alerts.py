"""The pool's view of its license updates, and the alerts about them."""

from collections.abc import Iterable, Iterator
from urllib.parse import urlsplit

from licraft.alerts.alerts import make_alert
from licraft.schema.license_updates import VendorUpdates
from licraft.schema.pool import Concern
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count

FAILING_ALERT_AFTER_S = 3 * 86400.0


def merge_statuses(statuses: Iterable[VendorUpdates]) -> list[VendorUpdates]:
    """Return for each vendor the result of the server whose last successful check is the latest.

    One server that reaches the vendor is enough for the whole pool.
    """
    latest: dict[str, VendorUpdates] = {}
    for status in statuses:
        known = latest.setdefault(status.vendor, status)
        if (status.checked_at, bool(status.error)) > (known.checked_at, bool(known.error)):
            latest[status.vendor] = status
    return list(latest.values())


def update_alerts(statuses: Iterable[VendorUpdates], wall_s: float) -> Iterator[Concern]:
    """Yield an alert for each vendor whose update is held, or whose checks keep failing."""
    for status in statuses:
        source = _find_host(status.url)
        if status.held:
            first = status.held[0]
            more = len(status.held) - 1
            text = f"a license update from {source} is held: {first.feature}: {first.reason}"
            text += f" (and {format_count(more, 'more update')})" if more else ""
            codes = " ".join(sorted(id for held in status.held for id in held.codes))
            yield make_alert("license_update_held", text, status.vendor, codes=codes[:200])
        if "" < status.failing_since <= format_timestamp(wall_s - FAILING_ALERT_AFTER_S):
            last = f"; the last successful check was at {status.checked_at}"
            text = (
                f"license updates from {source} have failed since {status.failing_since}: "
                f"{status.error}{last if status.checked_at else ''}"
            )
            yield make_alert("license_updates_failing", text, status.vendor, detail=status.error)


def _find_host(url: str) -> str:
    try:
        return urlsplit(url).hostname or url
    except ValueError:
        return url
