"""The selection of the sites that a parent's report covers, and its notes about them.

Each site's log is replayed by a builder of its own (`add_site`), which adds to the same totals.
Server names and checkout IDs may therefore be the same at several sites.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from licraft.reports.model.periods import ReportPeriod
from licraft.schema.usage_report import SiteUsageLog

_MAX_NAMED = 5
_MAX_NOTES_PER_SITE = 5


def find_known_end(site: SiteUsageLog) -> datetime | None:
    """Return the time at which a late site's open checkouts stop counting, or else None."""
    return datetime.fromisoformat(site.until) if site.is_late and site.until else None


def find_outdated_features(
    site: SiteUsageLog, open_seats: Iterable[tuple[str, int]]
) -> dict[str, datetime]:
    """Return the features whose open checkouts count only until the site's last upload.

    If a site has leased fewer seats than seem to be in use, some checkouts have ended since then,
    and another pool may be using their seats.
    """
    if site.until is None or not (site.is_late or site.leased is not None):
        return {}
    totals = Counter[str]()
    for feature, count in open_seats:
        totals[feature] += count
    until = datetime.fromisoformat(site.until)
    leased = site.leased or {}
    return {name: until for name, n in totals.items() if site.is_late or n > leased.get(name, 0)}


def can_affect(site: SiteUsageLog, period: ReportPeriod) -> bool:
    """Return whether a site's log has to be read for a report."""
    end = find_known_end(site)
    return bool(site.begin or site.until) and (end is None or end >= period.begin)


def list_first_events(sites: Iterable[SiteUsageLog]) -> list[datetime]:
    """Return the time of the first event of each site that has any."""
    return [datetime.fromisoformat(site.begin) for site in sites if site.begin]


def describe_missing_usage(sites: Iterable[SiteUsageLog], period: ReportPeriod) -> list[str]:
    """Return notes about the sites whose events do not cover the whole period."""

    def format_time(time: str) -> str:
        return f"{datetime.fromisoformat(time).astimezone(period.zone):%Y-%m-%d %H:%M}"

    late = []
    pruned = []
    for site in sites:
        if site.is_removed and not can_affect(site, period):
            continue
        end = find_known_end(site)
        if site.until is None:
            late.append(f"{site.site} (nothing uploaded yet)")
        elif end is not None and end < period.end:
            removed = ", removed" if site.is_removed else ""
            late.append(f"{site.site} (since {format_time(site.until)}{removed})")
        if site.is_pruned and any(time > period.begin for time in list_first_events([site])):
            pruned.append(f"{site.site} (before {format_time(site.begin or '')})")
    found = {"events are missing or late from": late, "old events have been deleted for": pruned}
    return [f"{text} {_name_sites(names)}" for text, names in found.items() if names]


def merge_site_notes(notes: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the notes of each site's own report, with the sites that each one is about."""
    sites = defaultdict[str, list[str]](list)
    for site, own in notes.items():
        for note in list(dict.fromkeys(own))[:_MAX_NOTES_PER_SITE]:
            sites[note].append(site)
    return [f"{_name_sites(names)}: {note}" for note, names in sites.items()]


def describe_leased_seats(parent: str) -> str:
    """Return the note for a report at a site, which has no license to compare its usage with."""
    return f"this pool leases its seats from {parent}: a report there says how many to buy"


def _name_sites(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_NAMED} more" if names[_MAX_NAMED:] else ""
    return f"{'sites' if names[1:] else 'site'} {', '.join(names[:_MAX_NAMED])}{more}"
