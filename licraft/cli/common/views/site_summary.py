"""Sentences about sites, for `licraft status`, `licraft top` and `licraft site`."""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from licraft.cli.common.terminal.output import join_names
from licraft.schema.site_status import ParentView, SiteFeatureView, SiteView

_MAX_FEATURES_NAMED = 3


def format_local_time(timestamp: str | None) -> str:
    """Format an API timestamp in this machine's time zone: `09:12 CET`, or `Monday 09:12 CET`."""
    if timestamp is None:
        return "an unknown time"
    time = datetime.fromisoformat(timestamp).astimezone()
    now = datetime.now().astimezone()
    day = "%A " if abs(time - now) < timedelta(days=6) else "%Y-%m-%d "
    return time.strftime(f"{'' if time.date() == now.date() else day}%H:%M %Z")


def format_leased_seats(features: Sequence[SiteFeatureView]) -> str:
    """Return `125 cad and 10 sim`, or `no seats`."""
    held = sorted((f for f in features if f.leased or f.uncounted), key=lambda f: -f.leased)
    names = [f"{'uncounted' if f.uncounted else f.leased} {f.feature}" for f in held]
    return join_names(names, _MAX_FEATURES_NAMED) or "no seats"


def describe_site(site: SiteView) -> str:
    """Describe a site as its parent sees it, in one line."""
    since = format_local_time(site.last_contact)
    match site.state:
        case "not_joined":
            text = "has not joined yet"
        case "connected":
            text = f"connected; {_describe_use(site.features)}"
        case "left":
            text = f"has left; `licraft site remove {site.name}` removes it"
        case "unreported":
            text = "no contact since this pool was restored"
        case "revoked":
            text = f"credential revoked; {_describe_time_alone(site.features)}"
        case "lease_ended":
            text = f"no contact since {since}; its lease has ended"
        case _:
            text = f"no contact since {since}; {_describe_time_alone(site.features)}"
    return "; ".join([f"{site.name}: {text}", *_describe_uncertain_seats(site)])


def _describe_uncertain_seats(site: SiteView) -> Iterator[str]:
    if site.withheld_until:
        yield f"seats that it may hold are withheld until {format_local_time(site.withheld_until)}"
    if earlier := [each for each in site.features if each.earlier]:
        seats = join_names([f"{f.earlier} {f.feature}" for f in earlier], _MAX_FEATURES_NAMED)
        until = format_local_time(max(each.earlier_until or "" for each in earlier) or None)
        yield f"its earlier pool keeps {seats} until {until}"
    if site.written_off:
        until = format_local_time(site.written_off_until)
        yield f"{site.written_off} written off, which it could use until {until}"


def describe_parent(link: ParentView) -> str:
    """Describe a site as it sees itself, in one line."""
    alone = _describe_time_alone(link.features)
    since = format_local_time(link.last_contact)
    match link.state:
        case "joining":
            text = "waiting for the first lease"
        case "connected":
            text = f"connected; {_describe_use(link.features)}"
        case "revoked":
            text = f"the parent refuses its credential; {alone}"
        case "superseded":
            text = f"another pool has its place; {alone}"
        case "leaving":
            text = f"leaving, so it grants no more seats; {_describe_use(link.features)}"
        case "left":
            text = "has left, and grants no seats until it joins again"
        case "lease_ended":
            text = f"no contact since {since}; its lease has ended, so it grants no seats"
        case "clock_unknown":
            text = "the age of its lease is unknown, so it grants no seats until the parent answers"
        case _:
            text = f"no contact since {since}; {alone}"
    return f"{link.site}, a site of {link.parent}: {text}"


def _describe_use(features: Sequence[SiteFeatureView]) -> str:
    text = f"leases {format_leased_seats(features)}"
    if any(each.leased for each in features):
        text += f", {sum(each.in_use for each in features if each.leased)} in use"
    return text


def _describe_time_alone(features: Sequence[SiteFeatureView]) -> str:
    """Say which seats a site can use without its parent, and when the first of them end."""
    usable = [each for each in features if each.until and each.ends_in]
    if not usable:
        return "has no seats"
    ends = sorted(each.until or "" for each in usable)
    first = format_local_time(ends[0])
    last = format_local_time(ends[-1])
    until = first if first == last else f"{first}, and with some until {last}"
    return f"runs on its own with {format_leased_seats(usable)} until {until}"
