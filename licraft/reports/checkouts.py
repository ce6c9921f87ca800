"""Follows the events of a pool, and lists the checkouts that were held in a period.

Most checkouts are a grant and a checkin at one server, and become a row at once. The events of the
others come from several servers, in any order. They are collected, and replayed in the order of
time once no more are expected. So memory holds only the listed rows and a day of such events.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from operator import attrgetter
from sys import intern

from licraft.monitoring.events import LINGERING
from licraft.people import is_user
from licraft.reports.calendar import Period
from licraft.reports.checkout_rows import CheckoutReport, CheckoutRow, Kind, Status
from licraft.reports.log_lines import LOOP_WINDOW_MS, Holder, Line
from licraft.reports.usage import Held

_ENDS: dict[str, Status] = {"returned": "returned", "expired": "expired", "revoked": "revoked"}
_OFFLINE_ENDS: dict[str, Status] = {**_ENDS, "written off": "written_off"}
_CHANGES = ("granted", "moved", "adopted", "offline")
_NOBODY = Holder()
_EARLIEST, _LATEST = datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC)
_LOOP_WINDOW = timedelta(milliseconds=LOOP_WINDOW_MS)
_LATE_EVENTS = timedelta(days=1)
"""A server that was cut off may deliver its events this late."""
_LATE_GAPS = timedelta(hours=1)
"""A gap is logged after the events that it lost, so one this long after the period may matter."""
_LISTING_LAG = timedelta(seconds=5)
"""The pool's list of checkouts may be missing those granted this long before it."""


@dataclass(slots=True)
class _Checkout:
    """A checkout during the replay of its events."""

    about: Line
    """The event that names the feature, the seats and the holder."""
    start: datetime | None
    servers: list[str]
    last_seen: datetime
    offline: bool = False
    offline_since: datetime | None = None


class CheckoutHistory:
    """The checkouts that were held at any time of a period."""

    def __init__(
        self, period: Period, feature: str = "", user: str = "", held: Held | None = None
    ) -> None:
        """List the checkouts of one feature and user, or of all.

        `held` are the checkouts that the pool has now; without it the log alone decides.
        """
        self._period = period
        self._begin, self._end = period.begin.astimezone(UTC), period.end.astimezone(UTC)
        self._feature, self._user = feature, user
        self._held = held
        listed = held.checkouts.items() if held else ()
        self._live = {id: line for id, line in listed if feature in ("", line.feature)}
        self._live_ends: dict[str, datetime] = {}
        """When the log last ended checkouts that the pool had listed just before."""
        self._grants: dict[str, Line] = {}
        """The checkouts that have only a grant so far."""
        self._histories: dict[str, list[Line]] = {}
        self._ended: deque[Line] = deque()
        """The ends in `_histories`, in the order of the log."""
        self._reclaims = defaultdict[str, list[datetime]](list)
        self._interruptions = defaultdict[str, list[datetime]](list)
        """When each server went down or came up: it may have lost its record."""
        self._gaps: list[datetime] = []
        self._rows: list[CheckoutRow] = []
        self._loops: dict[tuple[object, ...], CheckoutRow] = {}
        self._server_lists: dict[tuple[str, ...], tuple[str, ...]] = {}
        self._missing = 0
        self._unreadable: list[str] = []
        self._doubtful: list[datetime] = []
        """The last events of checkouts without an end that may have lasted into the period."""
        self._has_checkouts = self._has_names = False
        self.needs_earlier_events = False
        """Whether events before the first one could change the list."""

    @property
    def has_checkouts(self) -> bool:
        """Whether the feature was ever checked out in the events so far."""
        return self._has_checkouts

    def follow(self, lines: Iterable[Line]) -> datetime | None:
        """Take events in the order of the log; returns the time of the last one."""
        feature, grants, histories = self._feature, self._grants, self._histories
        line = None
        for line in lines:
            if feature and line.feature not in ("", feature):
                continue
            id, kind = line.checkout, line.kind
            if kind == "granted" and id not in grants and id not in histories:
                grants[id] = line
            elif kind in _ENDS:
                grant = grants.get(id)
                if grant is not None and self._is_simple(grant, line):
                    del grants[id]
                    self._close(_begin(grant), line.time, _ENDS[kind], line.reason)
                else:
                    self._collect(line)
            elif kind in _CHANGES:
                self._collect(line)
            elif kind == "summed":
                self._add_loop(line)
            else:
                self._follow_pool(line)
        return line.time if line else None

    def report(self, now: datetime, damaged: int = 0) -> CheckoutReport:
        """The list, once all events up to `now` are known; `damaged` lines could not be read."""
        now = now.astimezone(UTC)
        unlogged = {id: line for id, line in self._live.items() if id not in self._grants}
        for grant in self._grants.values():
            self._finish(_begin(grant), now)
        for id, history in self._histories.items():
            if (checkout := self._replay(history)) is not None:
                self._finish(checkout, now)
                unlogged.pop(id, None)
        hide_names = self._has_checkouts and not self._has_names
        for id, line in unlogged.items():
            if self._live_ends.get(id, _EARLIEST) < line.time:
                self._add_unlogged(line, now, hide_names=hide_names)
        self._rows.sort(key=lambda row: row.start or _EARLIEST)
        missing = self._missing + damaged
        return CheckoutReport(
            self._period.begin.isoformat(timespec="seconds"),
            self._period.end.isoformat(timespec="seconds"),
            missing,
            self._notes(missing, nameless=hide_names),
            self._rows,
        )

    # -- collecting events --------------------------------------------------------------------

    def _is_simple(self, grant: Line, end: Line) -> bool:
        """Whether no late event of another server can change a checkout with these two events."""
        reclaims = self._reclaims.get(grant.server)
        return (
            end.server == grant.server
            and end.kind != "expired"
            and not (reclaims and reclaims[-1] > grant.time)
        )

    def _collect(self, line: Line) -> None:
        id = line.checkout
        if id not in self._histories:
            grant = self._grants.pop(id, None)
            self._histories[id] = [grant] if grant is not None else []
        self._histories[id].append(line)
        if _status(line) is None:
            return
        self._ended.append(line)
        while line.time - self._ended[0].time > _LATE_EVENTS:
            end = self._ended.popleft()
            history = self._histories.get(end.checkout, ())
            if history and history[-1] is end:
                checkout = self._replay(self._histories.pop(end.checkout))
                if checkout is not None:  # That end was a late one, of a former server.
                    self._histories[end.checkout] = _events_of(checkout, history)

    def _follow_pool(self, line: Line) -> None:
        if line.kind in ("reclaimed", "server"):
            times = self._reclaims if line.kind == "reclaimed" else self._interruptions
            insort(times[line.other], line.time)
            # The log has no end for the checkouts that a server loses, only their grants.
            self.needs_earlier_events |= line.time >= self._begin
        elif line.kind == "missed":
            insort(self._gaps, line.time)
            self.needs_earlier_events |= line.time >= self._begin
            if not line.count:
                self._unreadable.append(line.text)
            elif self._begin <= line.time < self._end + _LATE_GAPS:
                self._missing += line.count

    def _add_loop(self, line: Line) -> None:
        self._note_holder(line)
        second = line.time.replace(microsecond=0)
        start = second - timedelta(seconds=second.timestamp() % _LOOP_WINDOW.seconds)
        end = start + _LOOP_WINDOW
        if start >= self._end or end <= self._begin or not self._is_wanted(line):
            return
        who = line.client or _NOBODY
        key = start, line.feature, line.count, line.server, who.user, who.host, who.app
        row = self._loops.get(key)
        if row is None:
            checkout = _Checkout(line, start, [line.server], end)
            row = self._loops[key] = self._add_row(checkout, end, "returned", None)
            row.kind, row.checkouts = "loop", 0
        row.checkouts += line.times
        row.seconds = round((row.seconds or 0.0) + line.seconds, 3)

    # -- replaying the events of one checkout ID -----------------------------------------------

    def _replay(self, history: list[Line]) -> _Checkout | None:
        """List the checkouts that ended; returns the one that did not. An ID may be used again."""
        current: _Checkout | None = None
        last_end: datetime | None = None
        for line in sorted(history, key=attrgetter("time")):
            if current and (lost := self._reclaimed_at(current)) and lost < line.time:
                self._close(current, lost, "lost")
                current, last_end = None, lost
            status = _status(line)
            if status is None:
                current = self._change(current, line, resumed=last_end is not None)
                continue
            if current is None:
                current = _begin_at_end(line)
                if last_end is not None and (current.start or _EARLIEST) < last_end:
                    current = None  # A server reports the end of a checkout that it had lost.
                    continue
                self._note_missing_grant(current, line.time)
            elif line.kind == "expired" and _has_left(current, line.server):
                continue  # That server was cut off, and did not know that the checkout had moved.
            elif line.kind != "offline" and line.server not in current.servers:
                current.servers.append(line.server)
            self._close(current, line.time, status, line.reason)
            current, last_end = None, line.time
        return current

    def _change(self, current: _Checkout | None, line: Line, *, resumed: bool) -> _Checkout:
        """The open checkout after a grant, a move, or the start of offline use."""
        if line.kind == "granted":
            if current is None:
                return _begin(line)
            if current.start is None and current.servers[:1] == [line.server]:
                # The clock of the server that it moved to is behind.
                current.about, current.start = line, line.time
                return current
            self._close_unknown(current, line.time)
            return _begin(line)
        if current is None:
            servers = [line.other] if line.other and not resumed else []
            current = _Checkout(line, line.time if resumed else None, servers, line.time)
            self._note_missing_grant(current, _LATEST)
        current.last_seen = line.time
        if line.kind == "offline":
            current.offline, current.offline_since = True, line.time
        elif current.servers[-1:] != [line.server]:
            current.servers.append(line.server)
        return current

    def _note_missing_grant(self, checkout: _Checkout, end: datetime) -> None:
        if end > self._begin and self._is_wanted(checkout.about):
            self.needs_earlier_events = True

    def _reclaimed_at(self, checkout: _Checkout) -> datetime | None:
        """When the pool took back the seats of the checkout's server, if it did."""
        if checkout.offline or not checkout.servers:
            return None
        return _first_after(self._reclaims.get(checkout.servers[-1], []), checkout.last_seen)

    # -- checkouts without an end in the log ---------------------------------------------------

    def _finish(self, checkout: _Checkout, now: datetime) -> None:
        """List a checkout whose end is not in the log."""
        live = self._live.get(checkout.about.checkout)
        if live is None and (lost := self._reclaimed_at(checkout)):
            self._close(checkout, lost, "lost")
        elif live is not None or self._is_open(checkout):
            if live is not None and live.server and checkout.servers[-1:] != [live.server]:
                checkout.servers.append(live.server)
            self._list_open(checkout, now)
        else:
            self._close_unknown(checkout, now)

    def _is_open(self, checkout: _Checkout) -> bool:
        """Whether a checkout that the pool has not listed is still held."""
        as_of = None
        if self._held is not None:
            if checkout.offline:
                as_of = max(filter(None, self._held.as_of.values()), default=None)
            else:  # A server that has left the pool holds nothing.
                as_of = self._held.as_of.get(checkout.servers[-1], _LATEST)
        if as_of is not None:
            return checkout.last_seen > as_of - _LISTING_LAG
        return _first_after(self._gaps, checkout.last_seen) is None

    def _close_unknown(self, checkout: _Checkout, until: datetime) -> None:
        """List a checkout that ended unnoticed before `until`: in a gap, or with its server.

        It was held until the first such occasion. Beyond that it gets a note, not a row: otherwise
        it would be in every later report.
        """
        self._note_holder(checkout.about)
        occasions = [self._gaps]
        if not checkout.offline:
            occasions.append(self._interruptions.get(checkout.servers[-1], []))
        firsts = [_first_after(times, checkout.last_seen) or until for times in occasions]
        if not self._begins_in_time(checkout) or not self._is_wanted(checkout.about):
            return
        if min(until, *firsts) >= self._begin:
            self._add_row(checkout, None, "unknown", None)
        elif until > self._begin and (
            self._held is None or any(_first_after(times, self._begin) for times in occasions)
        ):
            self._doubtful.append(checkout.last_seen)

    def _add_unlogged(self, line: Line, now: datetime, *, hide_names: bool) -> None:
        """List a checkout that the pool has, and whose grant is not among the events."""
        about = Line("", line.time, "", "", line.feature, line.count, line.checkout)
        about.client = None if hide_names else line.client
        checkout = _Checkout(about, line.time, [line.server] if line.server else [], line.time)
        if not line.server:
            checkout.offline, checkout.offline_since = True, line.time
        if line.time < now - _LISTING_LAG:
            self._note_missing_grant(checkout, _LATEST)
        self._list_open(checkout, now)

    def _list_open(self, checkout: _Checkout, now: datetime) -> None:
        self._note_holder(checkout.about)
        if self._begins_in_time(checkout) and self._is_wanted(checkout.about):
            self._add_row(checkout, None, "open", now)

    # -- rows ---------------------------------------------------------------------------------

    def _close(self, checkout: _Checkout, end: datetime, status: Status, reason: str = "") -> None:
        """List a checkout that has ended, if it was held in the period."""
        about, start = checkout.about, checkout.start
        if not self._has_names:
            self._note_holder(about)
        if about.checkout in self._live:
            self._live_ends[about.checkout] = end
        if end <= self._begin and (start is None or start < self._begin):
            return
        if self._begins_in_time(checkout) and self._is_wanted(about):
            row = self._add_row(checkout, end, status, end)
            row.reason = reason if status == "revoked" else ""

    def _note_holder(self, line: Line) -> None:
        who = line.client or _NOBODY
        self._has_checkouts = True
        self._has_names |= bool(who.user or who.host)

    def _begins_in_time(self, checkout: _Checkout) -> bool:
        """Whether a checkout began before the period's end, as far as the log shows."""
        if checkout.start is not None:
            return checkout.start < self._end
        # Its grant is older than the log, unless it was lost in a gap after the period.
        gap = _first_after(self._gaps, self._end)
        return gap is None or gap > checkout.about.time

    def _is_wanted(self, line: Line) -> bool:
        return not self._user or is_user(self._user, (line.client or _NOBODY).user)

    def _add_row(
        self, checkout: _Checkout, end: datetime | None, status: Status, held_until: datetime | None
    ) -> CheckoutRow:
        about, start = checkout.about, checkout.start
        who, servers = about.client or _NOBODY, tuple(checkout.servers)
        seconds = None
        if start is not None and held_until is not None:
            seconds = round(max(0.0, (held_until - start).total_seconds()), 3)
        job, is_step, _ = about.checkout.partition("@")
        kind: Kind = "online"
        if checkout.offline:
            kind = "offline"
        elif about.checkout.startswith(LINGERING):
            kind = "lingering"
        elif is_step:
            kind = "booked"
        # Millions of rows share a few thousand names.
        row = CheckoutRow(
            intern(about.feature),
            about.count,
            intern(who.user),
            intern(who.host),
            intern(who.app),
            start,
            end,
            seconds,
            status,
            kind,
            self._server_lists.setdefault(servers, servers),
            about.checkout,
            job if kind == "booked" else "",
            checkout.offline_since,
        )
        self._rows.append(row)
        return row

    def _notes(self, missing: int, *, nameless: bool) -> list[str]:
        notes = self._unreadable.copy()
        if missing:
            events = "up to 1 event is" if missing == 1 else f"up to {missing:,} events are"
            notes.insert(0, f"{events} missing in the log: the list may be incomplete")
        if count := len(self._doubtful):
            first = min(self._doubtful).astimezone(self._period.zone)
            which = "1 earlier checkout has" if count == 1 else f"{count:,} earlier checkouts have"
            notes.append(
                f"{which} no end in the log and may still have been held;"
                f" the list from {first:%Y-%m-%d} on has the details"
            )
        if nameless:
            notes.append(
                "the log has no names: programs sent none, or servers have `usage_names: false`"
            )
        return notes


def _status(line: Line) -> Status | None:
    """How an event ends its checkout; None if it does not."""
    if line.kind == "offline":
        return _OFFLINE_ENDS.get(line.reason, "returned") if line.reason else None
    if line.kind == "expired" and line.id.startswith("saved.") and line.server != "saved":
        return "lost"  # It was open at the backup from which the pool was restored.
    return _ENDS.get(line.kind)


def _begin(grant: Line) -> _Checkout:
    return _Checkout(grant, grant.time, [grant.server], grant.time)


def _begin_at_end(end: Line) -> _Checkout:
    """A checkout of which the log has only the end."""
    if end.kind == "offline":
        return _Checkout(end, None, [], end.time, offline=True)
    try:
        start = end.time - timedelta(seconds=end.seconds)
    except OverflowError:
        return _Checkout(end, None, [end.server], end.time)
    return _Checkout(end, start, [end.server], end.time)


def _has_left(checkout: _Checkout, server: str) -> bool:
    """Whether a checkout was at a server, and is elsewhere now."""
    return server in checkout.servers and (checkout.offline or server != checkout.servers[-1])


def _events_of(checkout: _Checkout, history: Iterable[Line]) -> list[Line]:
    """The events of the last checkout in a history."""
    return [line for line in history if line.time >= checkout.about.time]


def _first_after(times: list[datetime], time: datetime) -> datetime | None:
    index = bisect_right(times, time)
    return times[index] if index < len(times) else None
