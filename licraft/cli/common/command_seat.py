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
    from collections.abc import Callable
    from types import TracebackType
    from typing import Any, Self

    from licraft.cli.common.chosen_pool import PoolOptions
    from licraft.client import Client, Seat

ALONE_S = 0.9
"""After so long the client takes over."""
FREE_S = 0.3
"""Free seats are granted within this time."""
CHECKIN_S = 1.5
"""How long the first server may take for a checkin."""
_LEAST_HEARTBEAT_S = 3.0
"""Seats that need heartbeats more often are the client's from the first look at them."""


class CommandSeat:
    """The seats of one command, as `exec` sees them; `with` gives them back at the end."""

    def __init__(
        self,
        pool: PoolOptions,
        feature: str,
        count: int,
        version: str | None,
        on_lost: Callable[[], object],
        grace_s: float,
    ) -> None:
        self._pool = pool
        self.feature = feature
        self.count = count
        self._version = version
        self._on_lost = on_lost
        self._grace_s = grace_s
        self._program = this_program()
        self._id: str | None = None
        self._reply: Reply | None = None
        self._granted: dict[str, Any] = {}
        self._client: Client | None = None
        self._seat: Seat | None = None

    def ask_first(self, wait_s: float) -> None:
        """Ask the first server for the seats, for a moment, unless this machine may have them.

        If they are to be waited for, the client does so with the same request.
        """
        if has_seats():
            return
        id = os.urandom(16).hex()
        wish = {"feature": self.feature, "count": self.count, "version": self._version}
        reply = ask(
            self._pool,
            "POST",
            "/v1/authorizations",
            {**wish, **_booking(), "id": id, "client": self._program, "wait": min(wait_s, 60.0)},
            FREE_S if wait_s else ANSWER_S,
        )
        if reply is not None:
            self._id = id  # The server may have granted them, and lost the answer.
            self._granted = _granted(reply, wish)
            self._reply = reply

    def check_out(self, wait_s: float) -> None:
        """Have the client ask, if the first server has not granted the seats."""
        if self._granted:
            days = self._granted.get("expires_in_days")
            tell_end(self.feature, self._granted.get("expires"), days)
            return
        from licraft.cli.common.checking_out import check_out, explained

        # A request that waits for seats gets no answer at once, also from a server that works.
        is_silent = self._reply is not None and not (self._reply.status or wait_s)
        client = self._own_client(self._pool.urls[0] if is_silent else "")
        if self._reply is not None and not wait_s:
            from licraft.cli.common.taking_over import refusal_in

            if refusal := refusal_in(self._reply):
                raise explained(refusal, client, {self.feature: self.count})
        wish = self.feature, self.count, wait_s, self._version, lambda _: self._on_lost()
        self._seat = check_out(client, *wish, self._grace_s, self._id)

    @property
    def id(self) -> str:
        """The checkout's id."""
        return self._seat.id if self._seat else str(self._granted["id"])

    @property
    def server(self) -> str:
        """The server that has the checkout."""
        return self._seat.server if self._seat else str(self._granted["server"])

    @property
    def valid(self) -> bool:
        """Whether the command may use the seats now."""
        seat = self._look()
        return seat is None or seat.valid

    @property
    def remaining(self) -> float:
        """Seconds for which the seats stay valid if no server renews them."""
        seat = self._look()
        return self._until() - boottime() if seat is None else seat.remaining

    @property
    def lost(self) -> bool:
        """Whether the seats were lost for good."""
        seat = self._look()
        return seat is not None and seat.lost

    @property
    def lost_detail(self) -> str | None:
        """Why the seats were lost, in words."""
        return self._seat.lost_detail if self._seat else None

    @property
    def last_gap(self) -> str | None:
        """Why new seats were last asked for, in words."""
        return self._seat.last_gap if self._seat else None

    def _until(self) -> float:
        assert self._reply is not None
        return self._reply.sent_at + float(self._granted["ttl"])

    def _look(self) -> Seat | None:
        """The seat of the client, which takes over when the command has run for a while."""
        if self._seat is None and self._reply is not None:
            alone_s = ALONE_S if self._granted["heartbeat"] >= _LEAST_HEARTBEAT_S else 0.0
            if boottime() >= self._reply.sent_at + alone_s:
                self._take_over(self._reply)
        return self._seat

    def _take_over(self, reply: Reply) -> Seat:
        from licraft.cli.common.taking_over import take_over

        keep = self._version, self._on_lost, self._grace_s
        self._seat = take_over(self._own_client(), reply, *keep)
        return self._seat

    def _own_client(self, silent: str = "") -> Client:
        if self._client is None:
            from licraft.cli.common.taking_over import client_of

            self._client = client_of(self._pool, self._program, silent)
        return self._client

    def _is_given_back(self) -> bool:
        """Whether the first server has answered to a checkin."""
        tokens = {"tokens": [self._granted["token"]]}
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
        if self._granted and self._seat is None and not self._is_given_back():
            assert self._reply is not None
            self._take_over(self._reply)
        if self._seat is not None:
            self._seat.checkin()
        if self._client is not None:
            self._client.close()


def _booking() -> dict[str, str]:
    """The job whose step the command is; older servers refuse the field, so it is often absent."""
    job = os.environ.get("LICRAFT_BOOKING")
    return {"booking": job} if job else {}


def _granted(reply: Reply, wish: dict[str, Any]) -> dict[str, Any]:
    """The checkout that a server has granted; empty if it is incomplete or not as requested."""
    facts = reply.facts
    fits = all(facts.get(name) == wish[name] for name in ("feature", "count"))
    named = all(isinstance(facts.get(name), str) for name in ("id", "token", "server"))
    timed = all(isinstance(facts.get(name), int | float) for name in ("ttl", "heartbeat"))
    return facts if fits and named and timed else {}
