"""The checkouts that a program holds: `Hold` is the client's own side, `SeatView` the program's.

The event loop that renews a checkout and the threads that ask about it share one `Hold`.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Hashable, Iterable, Iterator, Mapping
from contextvars import Context, copy_context
from typing import Any, NoReturn, Protocol, TypeVar

from msgspec import UNSET
from msgspec.structs import replace

from licraft.client.arguments import Functions, Place
from licraft.client.arguments import check_callbacks as check_callbacks  # as in version 0.1.0
from licraft.client.clock import Clock
from licraft.client.teller import guarded
from licraft.client.validity import SeatState, Tenure
from licraft.errors import SeatLost
from licraft.wire import Authorization

MAX_TTL_S = 366 * 86400.0
"""The longest time to live that is believed."""
FORKED = "forked"
"""The reason of a seat that is lost in a child process: the parent process has it."""

_CAUSES = {
    FORKED: "the parent process has it",
    "removed": "an administrator revoked the checkout",
    "not_licensed": "the license has expired",
    "unknown_feature": "the pool has no license for this feature any more",
    "no_seats": "the server failed, and the others have no seats left",
    "idle": "the program has not used it for too long",
    "time_limit": "the checkout has reached the time limit of the pool's policy",
    "released": "its user released it with `licraft release` or in the web UI",
}
"""The causes of the losses that a server tells by a code."""


class Tell(Protocol):
    """Has a function of the program called soon."""

    def __call__(
        self, function: Callable[..., object], *about: object, context: Context | None
    ) -> None: ...


class Hold:
    """One checkout and its tenure, safe to use from any thread.

    When its time has run out, `ask_again` gets a new checkout for its token, which takes its place.
    It is asked for up to `grace_s` seconds.

    Reading takes no lock: a signal handler or a finalizer may read while the thread that it has
    interrupted does.

    A child process made by fork has a copy of it, and no right to the seat: its parent may give
    the seat back at any time. In the child the tenure reads as lost.
    """

    def __init__(self, granted: Authorization, url: str, sent_at: float, clock: Clock) -> None:
        self.id = granted.id
        self.token = granted.token
        self.feature = granted.feature
        self.count = granted.count
        self.server = granted.server
        self.url = url
        self.heartbeat_ratio = _ratio(granted.heartbeat, granted.ttl)
        self.told_suspended = False
        self.ask_again: Callable[[str], Coroutine[Any, Any, Hold]] | None = None
        self.grace_s = 0.0
        self.token_refused = False
        self.last_gap = ""
        self.until: str | None = None
        self.expires = granted.expires or None
        self.expires_in_days = None if self.expires is None else granted.expires_in_days or 0
        self.version, self.options = granted.version or None, dict(granted.options or {})
        self.idle_after = granted.idle_after or None
        self.ends_at = None if granted.ends_in is UNSET else clock() + granted.ends_in
        """When the checkout reaches its time limit, if it has one."""
        self.idle_since: float | None = None
        self.told_idle = False
        self.told_asks: set[str] = set()
        self.shared: Hashable = None
        """The request of the parts of a program that share the checkout, or None."""
        self._tenure = Tenure(sent_at, granted.ttl)
        self.place: Place | None = None
        """The line of the program that has checked the seats out."""
        self.entered = False
        """Whether the program uses them within a `with`, which gives them back at its end."""
        self.told_forgotten = False
        self._over: tuple[Tenure, Tenure] | None = None
        self._views: list[weakref.ref[SeatView]] = []
        self._clock = clock
        self._lock = threading.RLock()
        self._pid = os.getpid()

    @property
    def heartbeat_s(self) -> float:
        """Seconds from one heartbeat to the next."""
        return self._tenure.ttl_s * self.heartbeat_ratio

    @property
    def ttl_s(self) -> float:
        """Seconds for which a renewal counts."""
        return self._tenure.ttl_s

    @property
    def valid_until(self) -> float:
        """When the seat is lost unless it is renewed before."""
        return self._tenure.valid_until

    def is_quiet(self, now: float) -> bool:
        """Whether the checkout is held, and its holder is to be told nothing; quick to ask."""
        tenure = self._tenure
        held = tenure.state is SeatState.HELD and not self.told_suspended
        held = held and self.idle_since is None
        return held and now < tenure.sent_at + tenure.ttl_s

    def tenure(self) -> Tenure:
        """The tenure now; one that was read as expired stays lost."""
        if os.getpid() != self._pid:
            return self._of_parent()
        while True:
            tenure, over = self._tenure, self._over
            if over is not None and over[0] is tenure:
                return over[1]
            now = tenure.at(self._clock())
            if now is tenure:
                return tenure
            self._over = tenure, now
            if self._tenure is tenure:  # else it was renewed just before
                return now

    def renewed(self, sent_at: float, ttl_s: float | None) -> Tenure:
        """Take note that a request sent at `sent_at` was answered with success just now."""
        return self._step(
            lambda t, now: t.renewed(now, sent_at, t.ttl_s if ttl_s is None else ttl_s)
        )

    def unanswered(self) -> Tenure:
        """Take note that no server renewed the checkout just now."""
        return self._step(lambda tenure, now: tenure.unanswered(now))

    def lost(self, reason: str) -> Tenure:
        """Take note that a server said just now that the checkout has ended."""
        detail = _CAUSES.get(reason, reason)
        return self._step(lambda tenure, now: tenure.lost(now, reason, detail))

    def given_up(self, detail: str) -> Tenure:
        """Take note that no new seats follow those whose time has run out."""
        return self._step(lambda tenure, now: tenure.given_up(now, detail))

    def replaced(self, new: Hold) -> bool:
        """Take the place of a checkout whose time has run out; return False if it is given up."""
        with self._lock:
            if not self.tenure().undecided:
                return False
            self.moved(new.url, new.id, new.token, new.server)
            self.heartbeat_ratio, self._tenure = new.heartbeat_ratio, new.tenure()
            self.expires, self.expires_in_days = new.expires, new.expires_in_days
            self.version, self.options, self.until = new.version, new.options, new.until
            self.idle_after, self.ends_at = new.idle_after, new.ends_at
            return True

    def returned(self) -> bool:
        """End the checkout, which its holder gives back; return whether it was held until now."""
        before = self.tenure()
        after = self._step(lambda tenure, now: tenure.returned(now))
        self.given_up("its time had run out when it was given back")
        return not before.ended and after.state is SeatState.RETURNED

    def moved(self, url: str, id: str, token: str, server: str | None) -> None:
        """Take note that the server at `url` has the checkout, under this id and token."""
        self.url, self.id, self.token = url, id, token
        self.server = server or self.server

    def remaining(self) -> float:
        """Seconds for which the seats stay valid if no server renews them; 0 when they ended."""
        tenure = self.tenure()
        return 0.0 if tenure.ended else max(0.0, tenure.valid_until - self._clock())

    def limited(self, ends_in: float | None) -> None:
        """Record the seconds until the time limit, as a server has just reported them."""
        self.ends_at = None if ends_in is None else self._clock() + ends_in

    def ends_in(self) -> float | None:
        """Seconds until the checkout reaches its time limit; None without one."""
        ends_at = self.ends_at
        return None if ends_at is None else max(0.0, ends_at - self._clock())

    def warn(self, by: str, note: str) -> None:
        """Warn of the time limit: by `on_ending`, or by `on_asked` where that is missing."""
        for view in self.views():
            if "on_ending" in view._functions:
                guarded(view._tell, "on_ending", self.ends_in() or 0.0)
            else:
                guarded(view._tell, "on_asked", by, note)

    def idle_s(self) -> float:
        """For how many seconds the program has not used the seats."""
        since = self.idle_since
        return 0.0 if since is None else max(0.0, self._clock() - since)

    def _step(self, step: Callable[[Tenure, float], Tenure]) -> Tenure:
        if os.getpid() != self._pid:
            return self._of_parent()
        with self._lock:
            before = self._tenure
            # The time is read under the lock, so that steps are in the order of their times.
            after = self._tenure = step(self.tenure(), self._clock())
            over = self._over
            if over is not None and over[0] is before and not after.ended:
                after = self._tenure = over[1]  # Another thread has seen its end meanwhile.
            return after

    def _of_parent(self) -> Tenure:
        """The tenure in a child process."""
        tenure = self._tenure
        if tenure.ended and not tenure.undecided:
            return tenure
        return replace(tenure, state=SeatState.LOST, reason=FORKED, detail=_CAUSES[FORKED])

    def add_view(self, view: SeatView) -> None:
        """Take note of an object by which the program uses the checkout."""
        self._views = [each for each in self._views if each() is not None] + [weakref.ref(view)]

    def views(self) -> list[SeatView]:
        """The objects by which the program still uses the checkout."""
        views = [view() for view in self._views]
        return [view for view in views if view is not None and not view._left]

    def is_forgotten(self) -> bool:
        """Whether the program had objects for the checkout, and nothing refers to them any more."""
        return bool(self._views) and not self.views()

    def tell(self, event: str, *about: object) -> None:
        """Have the functions called that the program has given for `on_lost` and the like."""
        for view in self.views():
            guarded(view._tell, event, *about)

    def context(self) -> Context | None:
        """The context in which the program has checked the seats out, if it uses them."""
        return next((view._context for view in self.views()), None)


def _ratio(heartbeat_s: float, ttl_s: float) -> float:
    """Heartbeat interval over time to live, kept between 1/20 and 1/2."""
    ratio = heartbeat_s / ttl_s if ttl_s > 0 else 1 / 3
    return min(max(ratio, 0.05), 0.5)


class SeatView:
    """The seats of one checkout, as the program sees them. Nothing here sends a request."""

    def __init__(self, hold: Hold, place: Place | None = None) -> None:
        self._hold = hold
        hold.place = place
        self._left = False
        self._context = copy_context()
        self._kept: set[SeatView] = set()
        self._functions: Functions = {}
        hold.add_view(self)

    def _listen(self, kept: set[SeatView], call: Tell, functions: Functions) -> None:
        """Have functions of the program called by `call`.

        The client keeps the seat with them, in `kept`. The work that renews the seat refers to it
        weakly, so that a client can be collected when its program has forgotten it.
        """
        self._kept, self._call = kept, call
        self._functions = {name: each for name, each in functions.items() if each is not None}
        if self._functions:
            kept.add(self)

    def _tell(self, event: str, *about: object) -> None:
        if event == "on_lost":
            self._kept.discard(self)
        if (function := self._functions.get(event)) is not None:
            self._call(function, self, *about, context=self._context)

    def _tenure(self) -> Tenure:
        """The tenure of this object: others may go on using a checkout that it has left."""
        tenure = self._hold.tenure()
        if self._left and not tenure.ended:
            return replace(tenure, state=SeatState.RETURNED)
        return tenure

    @property
    def id(self) -> str:
        """The checkout's id, as administrators see it."""
        return self._hold.id

    @property
    def token(self) -> str:
        """The secret that proves to servers who holds the checkout."""
        return self._hold.token

    @property
    def feature(self) -> str:
        """The licensed feature."""
        return self._hold.feature

    @property
    def count(self) -> int:
        """How many seats of the feature this checkout is for."""
        return self._hold.count

    @property
    def server(self) -> str:
        """The name of the server that has the checkout now."""
        return self._hold.server

    @property
    def state(self) -> SeatState:
        """HELD, SUSPENDED, LOST or RETURNED.

        A seat is suspended while no server answers, and while new seats are asked for in place of
        those whose time has run out. `valid` tells the two apart.
        """
        tenure = self._tenure()
        return SeatState.SUSPENDED if tenure.undecided else tenure.state

    @property
    def valid(self) -> bool:
        """Whether the seat may be used now."""
        return not self._tenure().ended

    @property
    def remaining(self) -> float:
        """Seconds for which the seat stays valid if no server renews it; 0 when it is not."""
        return 0.0 if self._left else self._hold.remaining()

    @property
    def ends_in(self) -> float | None:
        """Seconds until the pool's policy ends the checkout; None if it has no time limit."""
        return self._hold.ends_in()

    @property
    def lost(self) -> bool:
        """Whether the seat was lost for good; False if it was checked in."""
        return self.state is SeatState.LOST

    @property
    def lost_reason(self) -> str | None:
        """Why the seat is not valid (`expired`, `forked` or a server's code), or None."""
        return self._tenure().reason or None

    @property
    def lost_detail(self) -> str | None:
        """Why the seat was lost, in words: `this machine slept for 2 h`; or None."""
        return self._tenure().detail or None

    @property
    def last_gap(self) -> str | None:
        """Why new seats were last asked for in place of those before, in words, or None."""
        return self._hold.last_gap or None

    @property
    def offline(self) -> bool:
        """Whether this machine has taken the seat along: then it is valid without a server."""
        return self._hold.until is not None

    @property
    def until(self) -> str | None:
        """When an offline seat ends if no server renews it, as `2026-12-30T12:00:00Z`; or None."""
        return self._hold.until

    @property
    def expires(self) -> str | None:
        """The last day of the license, if that was within 30 days at the checkout, or None.

        With a `vendor_key`, it is that of the license code that was proved, whenever it is.
        """
        return self._hold.expires

    @property
    def version(self) -> str | None:
        """The newest version of the feature that is licensed, or None for any."""
        return self._hold.version

    @property
    def options(self) -> dict[str, str]:
        """The options that the vendor has written into the license code beside its seats."""
        return dict(self._hold.options)

    @property
    def expires_in_days(self) -> int | None:
        """The days from the checkout until then, 0 on the last day, or None."""
        return self._hold.expires_in_days

    def idle(self) -> float | None:
        """Say that the program does not use the seat for now; `used` ends that.

        Returns in how many seconds the pool takes the seat back, or None if it does not.
        """
        hold = self._hold
        if hold.idle_since is None:
            hold.idle_since = hold._clock()
        return None if hold.idle_after is None else max(0.0, hold.idle_after - hold.idle_s())

    def used(self) -> None:
        """Say that the program uses the seat again."""
        self._hold.idle_since = None

    def ensure(self) -> None:
        """Raise SeatLost unless the seat may be used now."""
        tenure = self._tenure()
        if tenure.state is SeatState.LOST:
            why = tenure.detail or "its time has run out, and new seats are asked for"
            raise SeatLost(f"the seat of {self.feature} was lost: {why}", tenure.reason)
        if tenure.ended:
            raise SeatLost(f"the seat of {self.feature} was checked in", "returned")

    def __reduce__(self) -> NoReturn:
        raise TypeError("a seat cannot be copied or sent to another process: check out one there")

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} {self.id} {self.feature} x{self.count}"
            f" at {self.server or 'this machine'}: {self.state}>"
        )


S = TypeVar("S", bound=SeatView)


class SeatsView(Mapping[str, S]):
    """The seats of several features that were checked out together, by feature."""

    def __init__(self, seats: Iterable[S]) -> None:
        self._seats = {seat.feature: seat for seat in seats}

    @property
    def valid(self) -> bool:
        """Whether all of them may be used now."""
        return all(seat.valid for seat in self._seats.values())

    def ensure(self) -> None:
        """Raise SeatLost unless all of them may be used now."""
        for seat in self._seats.values():
            seat.ensure()

    def __getitem__(self, feature: str) -> S:
        return self._seats[feature]

    def __iter__(self) -> Iterator[str]:
        return iter(self._seats)

    def __len__(self) -> int:
        return len(self._seats)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {list(self._seats.values())}>"
