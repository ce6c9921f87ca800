"""A single-process model of one feature's queue, written from `docs/administer/seats.rst`."""

from collections import Counter
from copy import deepcopy
from dataclasses import dataclass, field, replace
from itertools import combinations

GROUP = ("ann", "bob")


@dataclass(frozen=True)
class Rules:
    """What the policy says; `reserved` is a user and a number of seats."""

    each: int | None = None
    together: int | None = None
    reserved: tuple[str, int] | None = None
    lends: bool = False
    preferred: str = ""
    closed_to: str = ""
    overtakes: bool = False
    lingers_for: str = ""

    def limits(self, user: str) -> list[tuple[tuple[str, ...], int]]:
        """Return a user's limits, each as the users whose seats it counts and its maximum."""
        own = [((user,), self.each)] if self.each else []
        return own + ([(GROUP, self.together)] if self.together and user in GROUP else [])

    def place(self, user: str) -> int:
        if self.lends and self.reserved and self.reserved[0] == user:
            return 1
        return 5 if user == self.preferred else 100


@dataclass
class Request:
    """A request for seats; its `number` is its arrival time."""

    number: int
    user: str
    count: int
    is_booking: bool = False
    moved: int = 0
    """If it was moved to the front, a number that grows with each move."""


@dataclass
class Seat:
    """Seats in use by the requests with these numbers. Without any they linger."""

    user: str
    count: int
    programs: set[int]
    is_booking: bool = False


@dataclass
class Model:
    """The seats and the queue. `per_seat` programs of a user may share a seat."""

    licensed: int
    per_seat: int
    rules: Rules
    seats: list[Seat] = field(default_factory=list)
    waiting: list[Request] = field(default_factory=list)

    def queue(self) -> list[Request]:
        """The waiting requests in the documented order."""
        return sorted(self.waiting, key=lambda r: (-r.moved or self.rules.place(r.user), r.number))

    def used(self, users=None) -> int:
        return sum(seat.count for seat in self.seats if users is None or seat.user in users)

    def check_in(self, number: int):
        (seat,) = (seat for seat in self.seats if number in seat.programs)
        seat.programs.remove(number)
        if not seat.programs and (seat.is_booking or seat.user != self.rules.lingers_for):
            self.seats = [each for each in self.seats if each is not seat]

    # -- one request ------------------------------------------------------------------------

    def is_limited(self, request: Request, before=()) -> bool:
        """Whether a limit has no room for a request, after some others."""
        return bool(self.exceeded_limits(request, before))

    def exceeded_limits(self, request: Request, before):
        return [
            (users, most)
            for users, most in self.rules.limits(request.user)
            if self.used(users) + sum(r.count for r in (*before, request) if r.user in users) > most
        ]

    def awaited_limit(self, request: Request, before):
        """The limit whose room is set aside for a request: the smallest one that it exceeds."""
        limits = self.rules.limits(request.user)
        if not self.can_ever_fit(request) or any(request.count > most for _, most in limits):
            return None
        return min(self.exceeded_limits(request, before), key=lambda limit: limit[1], default=None)

    def is_behind_at_limit(self, request: Request, fitting=()) -> bool:
        """Whether the room in one of its limits is set aside for an earlier, larger request.

        The waiting requests in `fitting` have their room already.
        """
        if self.rules.overtakes and request.count == 1:
            return False
        queue = self.queue()
        return any(
            self.awaited_limit(earlier, [r for r in queue[:place] if r in fitting])
            in self.rules.limits(request.user)
            for place, earlier in enumerate(queue[: queue.index(request)])
            if earlier.user != self.rules.closed_to
            and (earlier.user == request.user or not self.has_own_seats(request))
        )

    def reserved(self) -> tuple[str, int]:
        return self.rules.reserved if self.rules.reserved and not self.rules.lends else ("", 0)

    def has_own_seats(self, request: Request) -> bool:
        owner, reserved = self.reserved()
        return request.user == owner and self.used([owner]) + request.count <= reserved

    def room(self, request: Request) -> int:
        """The free seats that are not reserved for somebody else."""
        owner, reserved = self.reserved()
        kept = max(0, reserved - self.used([owner])) if request.user != owner else 0
        return self.licensed - self.used() - kept

    def can_ever_fit(self, request: Request) -> bool:
        owner, reserved = self.reserved()
        return request.count <= self.licensed - (0 if request.user == owner else reserved)

    def reasons(self, request: Request) -> set[str]:
        """The reasons that a view may give for a waiting request."""
        if request.user == self.rules.closed_to:
            return {"hours"}
        lingers = any(seat.user == request.user and not seat.programs for seat in self.seats)
        needed = 0 if lingers else request.count
        is_kept = self.room(request) < needed <= self.licensed - self.used()
        competing = [r for r in self.queue() if r.user != self.rules.closed_to]
        found = {"limit"} if request in self.limited(competing) else set()
        if is_kept or not self.can_ever_fit(request):
            found.add("reservation")
        is_behind = self.queue()[0] is not request
        if is_behind or request.count > self.licensed - self.used():
            found.add("seats")
        return found

    def _reuse(self, request: Request) -> bool:
        """Give a request a seat that it may share, or that lingers for it."""
        own = [
            seat
            for seat in self.seats
            if (seat.user, seat.count, seat.is_booking) == (request.user, request.count, False)
        ]
        shared = next((seat for seat in own if 0 < len(seat.programs) < self.per_seat), None)
        lingering = [seat for seat in own if not seat.programs]
        if shared is not None and not request.is_booking:
            shared.programs.add(request.number)
            return True
        # Under a stricter policy, it also ends as few other lingering seats as let it fit.
        no_more = Request(0, request.user, 0)
        for ended, seat in enumerate(lingering):
            kept = [s for s in self.seats if all(s is not each for each in lingering[:ended])]
            after = replace(self, seats=kept)
            if not after.is_limited(no_more) and after.room(no_more) >= 0:
                self.seats = kept
                seat.programs.add(request.number)
                return True
        return False

    # -- the queue --------------------------------------------------------------------------

    def serve(self, passed_over=()) -> list[Request]:
        """Grant all that can be granted; returns these requests."""
        granted = []
        while (request := self._serve_one(passed_over)) is not None:
            self.waiting.remove(request)
            granted.append(request)
        return granted

    def _serve_one(self, passed_over) -> Request | None:
        holding_up: set[str] = set()
        for request in self.queue():
            if request.user == self.rules.closed_to:
                continue
            if self._reuse(request):
                return request
            if (
                request in passed_over
                or self.is_limited(request)
                or self.is_behind_at_limit(request)
            ):
                continue
            has_own = self.has_own_seats(request) and request.user not in holding_up
            may_pass = has_own or (self.rules.overtakes and request.count == 1)
            if request.count <= self.room(request) and (may_pass or not holding_up):
                seat = Seat(request.user, request.count, {request.number}, request.is_booking)
                self.seats.append(seat)
                return request
            if self.can_ever_fit(request):
                holding_up.add(request.user)
        return None

    def limited(self, queue=None) -> list[Request]:
        """The requests that a limit blocks, if all before them that it has room for are granted."""
        fitting, found = [], []
        for request in queue or self.queue():
            is_blocked = self.is_limited(request, fitting) or self.is_behind_at_limit(
                request, fitting
            )
            (found if is_blocked else fitting).append(request)
        return found

    def outcomes(self, were_limited: list[Request]):
        """Yield each allowed state after a change, with its grants.

        The seat whose checkin makes room in a limit may go to the next request before the limit's
        own ones are back in line. Among requests with the same limits the order holds.
        """
        limited = [request for request in self.queue() if request in were_limited]
        for size in range(len(limited) + 1):
            for late in combinations(limited, size):
                if all(
                    later in late or not self._have_same_limits(request, later)
                    for request in late
                    for later in limited[limited.index(request) :]
                ):
                    model = deepcopy(self)
                    yield model, model.serve(late) + model.serve()

    def _have_same_limits(self, one: Request, other: Request) -> bool:
        return self.rules.limits(one.user) == self.rules.limits(other.user)


def tally(requests) -> Counter:
    """Grants without their order among the requests of one user."""
    return Counter((request.user, request.count) for request in requests)
