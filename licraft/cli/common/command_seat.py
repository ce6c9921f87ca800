"""The seats of a command, which may end soon.

The first server grants them and takes them back by a plain request. The client of `licraft.client`
renews seats and finds other servers. It is loaded only for a command that runs on, or when the
first server does not do as it should. It goes on as the same program and with the same request, so
servers do not take the two for different ones.
"""

from __future__ import annotations

import os

from licraft.boottime import boottime
from licraft.cli.common.first_request import ANSWER_S, Reply, ask, this_program
from licraft.cli.common.holding import tell_end
from licraft.offline.folder import has_seats

TYPE_CHECKING = False  # As in `messages`.
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from types import TracebackType
    from typing import Any, Self

    from licraft.cli.common.chosen_pool import PoolOptions
    from licraft.client import Client, Seat, Seats

ALONE_S = 0.9
"""After so long the client takes over."""
FREE_S = 0.3
"""Free seats are granted within this time."""
FIRST_WAIT_S = 2.0
"""The longest wait of the first request: a proxy may keep it open after the command hangs up."""
CHECKIN_S = 1.5
"""How long the first server may take for a checkin."""
_LEAST_HEARTBEAT_S = 3.0
"""Seats that need heartbeats more often are the client's from the first look at them."""


class Granted:
    """A checkout that the first server has granted, before the client takes it over."""

    def __init__(self, reply: Reply) -> None:
        self.reply = reply
        self.facts = facts = reply.facts
        self.id: str = facts["id"]
        self.feature: str = facts["feature"]
        self.count: int = facts["count"]
        self.server: str = facts["server"]
        self.until: float = reply.sent_at + facts["ttl"]
        alone_s = ALONE_S if facts["heartbeat"] >= _LEAST_HEARTBEAT_S else 0.0
        self.take_over_at = reply.sent_at + alone_s


class CommandSeats:
    """The seats of one command, of one or more features; `with` gives them back at the end."""

    def __init__(
        self,
        pool: PoolOptions,
        wanted: Mapping[str, int],
        version: str | None,
        on_lost: Callable[[], object],
        grace_s: float,
    ) -> None:
        self._pool = pool
        self._wanted = wanted
        self._version = version
        self._on_lost = on_lost
        self._grace_s = grace_s
        self._program = this_program()
        self._id: str | None = None
        self._reply: Reply | None = None
        self._granted: Granted | None = None
        self._client: Client | None = None
        self._seats: Seats | None = None

    def ask_first(self, wait_s: float) -> None:
        """Ask the first server for one feature, for a moment, unless this machine may have it.

        If the command has to wait, the client repeats the request with the same id.
        """
        if len(self._wanted) > 1 or has_seats():
            return
        id = os.urandom(16).hex()
        ((feature, count),) = self._wanted.items()
        wish = {"feature": feature, "count": count, "version": self._version}
        wait_s = min(wait_s, FIRST_WAIT_S)
        reply = ask(
            self._pool,
            "POST",
            "/v1/authorizations",
            {**wish, **_booking(), "id": id, "client": self._program, "wait": wait_s},
            FREE_S if wait_s else ANSWER_S,
        )
        if reply is not None:
            self._id = id  # The server may have granted them, and lost the answer.
            self._granted = _granted(reply, wish)
            self._reply = reply

    def check_out(self, wait_s: float) -> None:
        """Have the client ask, if the first server has not granted the seats."""
        if self._granted:
            facts = self._granted.facts
            tell_end(self._granted.feature, facts.get("expires"), facts.get("expires_in_days"))
            return
        from licraft.cli.common.checking_out import check_out, explained

        # A request that waits for seats gets no answer at once, also from a server that works.
        is_silent = self._reply is not None and not (self._reply.status or wait_s)
        client = self._own_client(self._pool.urls[0] if is_silent else "")
        if self._reply is not None and not wait_s:
            from licraft.cli.common.taking_over import refusal_in

            if refusal := refusal_in(self._reply, self._wanted):
                raise explained(refusal, client, self._wanted)
        terms = wait_s, self._version, lambda _: self._on_lost(), self._grace_s, self._id
        self._seats = check_out(client, self._wanted, *terms)

    @property
    def checkouts(self) -> Sequence[Seat | Granted]:
        """The checkout of each feature, in the order of the command line."""
        return [self._granted] if self._granted else self._held()

    @property
    def invalid(self) -> Seat | None:
        """A seat that the command may not use now, preferably a lost one; None if all are valid."""
        found = [seat for seat in self._look() if not seat.valid]
        return max(found, key=lambda seat: seat.lost, default=None)

    @property
    def remaining(self) -> float:
        """Seconds for which all seats stay valid if no server renews them."""
        seats = self._look()
        if self._granted:
            return self._granted.until - boottime()
        return min(seat.remaining for seat in seats)

    def _look(self) -> list[Seat]:
        """The seats of the client, which takes over when the command has run for a while."""
        if self._granted and boottime() >= self._granted.take_over_at:
            self._take_over(self._granted)
        return self._held()

    def _held(self) -> list[Seat]:
        return list(self._seats.values()) if self._seats else []

    def _take_over(self, granted: Granted) -> None:
        from licraft.cli.common.taking_over import take_over

        keep = self._version, self._on_lost, self._grace_s
        self._seats = take_over(self._own_client(), granted.reply, *keep)
        self._granted = None

    def _own_client(self, silent: str = "") -> Client:
        if self._client is None:
            from licraft.cli.common.taking_over import client_of

            self._client = client_of(self._pool, self._program, silent)
        return self._client

    def _is_given_back(self, granted: Granted) -> bool:
        """Whether the first server has answered to a checkin."""
        tokens = {"tokens": [granted.facts["token"]]}
        reply = ask(self._pool, "POST", "/v1/checkins", tokens, CHECKIN_S)
        return reply is not None and "released" in reply.facts

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._granted and not self._is_given_back(self._granted):
            self._take_over(self._granted)
        if self._seats:
            self._seats.checkin()
        if self._client is not None:
            self._client.close()


def _booking() -> dict[str, str]:
    """The job whose step the command is; older servers refuse the field, so it is often absent."""
    job = os.environ.get("LICRAFT_BOOKING")
    return {"booking": job} if job else {}


def _granted(reply: Reply, wish: dict[str, Any]) -> Granted | None:
    """The checkout that a server has granted; None if it is incomplete or not as requested."""
    facts = reply.facts
    fits = all(facts.get(name) == wish[name] for name in ("feature", "count"))
    named = all(isinstance(facts.get(name), str) for name in ("id", "token", "server"))
    timed = all(isinstance(facts.get(name), int | float) for name in ("ttl", "heartbeat"))
    return Granted(reply) if fits and named and timed else None
