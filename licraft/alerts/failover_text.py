"""The wording of a failover record, for notifications, logs and the command line."""

from datetime import UTC, datetime, tzinfo

from licraft.schema.failovers import ExpiredHolder, FailoverRecord
from licraft.util.plurals import format_count

_MAX_HOLDERS_NAMED = 3


def describe_failover(record: FailoverRecord, zone: tzinfo | None = UTC) -> str:
    """Return a record as a sentence, with times in `zone`, or in local time if that is None."""
    failed = datetime.fromisoformat(record.failed_at).astimezone(zone)

    def format_later_time(timestamp: str) -> str:
        time = datetime.fromisoformat(timestamp).astimezone(zone)
        return f"{time:%H:%M:%S}" if time.date() == failed.date() else f"{time:%Y-%m-%d %H:%M:%S}"

    verb = "was stopped" if record.planned else "failed"
    parts = [f"{record.server} {verb} at {failed:%Y-%m-%d %H:%M:%S %Z}"]
    if record.leader:
        parts.append(f"{record.leader} became leader at {format_later_time(record.leader_since)}")
    parts.append(_describe_checkouts(record))
    if record.returned_at:
        parts.append(f"{record.server} came back at {format_later_time(record.returned_at)}")
    return "; ".join(parts)


def _describe_checkouts(record: FailoverRecord) -> str:
    if record.checkouts is None:
        unknown = "it is not known how many checkouts it had, or whether any expired"
        if not record.moved:
            return unknown
        return f"at least {format_count(record.moved, 'checkout')} moved, but {unknown}"
    if not record.checkouts:
        return "it had no checkouts"
    parts = [f"{record.moved} of {format_count(record.checkouts, 'checkout')} moved"]
    if record.kept:
        parts.append(f"{record.kept} stayed on {record.server}")
    if record.ended:
        parts.append(f"{format_count(record.ended, 'was', 'were')} checked in")
    if record.pending:
        parts.append(f"{format_count(record.pending, 'is', 'are')} still held on {record.server}")
    if record.expired:
        parts.append(f"{record.expired} expired{_list_holders(record)}")
    elif not record.pending:
        parts.append("none expired" if record.final else "none has expired")
    return f"{', '.join(parts[:-1])}, and {parts[-1]}"


def _list_holders(record: FailoverRecord) -> str:
    names = [name for name in map(_format_holder, record.expired_holders) if name]
    del names[_MAX_HOLDERS_NAMED:]
    if not names:
        return ""
    more = (record.expired or 0) - len(names)
    return f" ({', '.join(names)}{f' and {more} more' if more else ''})"


def _format_holder(holder: ExpiredHolder) -> str:
    return " on ".join(filter(None, (holder.user, holder.host)))
