"""The seats held for one `licraft exec` command, optimized for commands that exit quickly.

On the fast path, seats are checked out and checked in with direct requests to the first server.
The full client in `licraft.client`, which renews seats and fails over to other servers, is imported
only if the command keeps running or the first server does not respond as expected. The full client
reuses the same client identity and request id, so servers see one client and one request.
"""

import os
from contextlib import suppress
from types import SimpleNamespace

from licraft.cli.common.connection.fast_http import (
    RESPONSE_TIMEOUT_S,
    FastResponse,
    FastSession,
    new_client_identity,
)
from licraft.cli.common.views.held_seat_messages import warn_license_expiry
from licraft.offline.checkout_records import (
    LONG_TTL_S,
    CheckoutRecord,
    RecordedSeat,
    find_abandoned_records,
)
from licraft.offline.storage_directory import has_offline_seats
from licraft.util.job_environment import find_booking_name
from licraft.util.portable.uptime import boottime

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from types import TracebackType
    from typing import Any, Self

    from licraft.cli.common.connection.connection_settings import PoolOptions
    from licraft.client import Client, Seat, Seats

HANDOFF_AFTER_S = 0.9
"""The time after which a fast-path checkout is handed off to the full client."""
FREE_SEAT_TIMEOUT_S = 0.3
"""The time within which a server is expected to grant seats that are free."""
MAX_FAST_WAIT_S = 2.0
"""The longest queue wait of the fast-path request, which a proxy may keep open after we
disconnect.
"""
CHECKIN_TIMEOUT_S = 1.5
"""The timeout for a fast-path checkin."""
_MIN_HEARTBEAT_S = 3.0
"""Seats with a shorter heartbeat interval are handed off to the full client at the first poll."""


class FastCheckout:
    """A checkout obtained with a direct request, before `licraft.client` takes it over."""

    def __init__(self, reply: FastResponse) -> None:
        self.reply = reply
        self.fields = fields = reply.json_body
        self.id: str = fields["id"]
        self.feature: str = fields["feature"]
        self.count: int = fields["count"]
        self.server: str = fields["server"]
        self.paid: Any = SimpleNamespace(**fields["paid"]) if fields.get("paid") else None
        self.until: float = reply.sent_at + fields["ttl"]
        alone_s = HANDOFF_AFTER_S if fields["heartbeat"] >= _MIN_HEARTBEAT_S else 0.0
        self.handoff_at = reply.sent_at + alone_s

    def to_recorded_seat(self) -> RecordedSeat:
        """Return what another process needs to recover the seats."""
        return RecordedSeat(self.feature, self.count, self.reply.url, self.fields["token"])


class ExecSeats:
    """The seats held for one `licraft exec` command, for one or more features.

    Leaving the `with` block checks the seats in.
    """

    def __init__(
        self,
        pool_options: PoolOptions,
        requested_seats: Mapping[str, int],
        version: str | None,
        on_lost: Callable[[], object],
        grace_s: float | None,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] = (),
    ) -> None:
        self._pool_options = pool_options
        self._requested_seats = requested_seats
        self._version = version
        self._options = options
        self._alternatives = [
            name for name in dict.fromkeys(alternatives) if name not in requested_seats
        ]
        self._on_lost = on_lost
        self._grace_s = grace_s
        """None to follow the pool's setting."""
        self._record = CheckoutRecord(pool_options.urls)
        self._session = FastSession(pool_options)
        self._identity = new_client_identity()
        self._id: str | None = None
        self._request: dict[str, Any] = {}
        self._reply: FastResponse | None = None
        self._granted: FastCheckout | None = None
        self._client: Client | None = None
        self._seats: Seats | None = None

    def try_fast_checkout(self, wait_s: float) -> None:
        """Try to check out the seats with one direct request to the pool's first server.

        This avoids the slow import of `licraft.client`. The request has a short timeout; if the
        seats require a longer wait, `licraft.client` later repeats the request with the same id. Do
        nothing if several features or any options are needed, or this machine has offline seats.
        """
        if len(self._requested_seats) > 1 or self._options or has_offline_seats():
            return
        if find_abandoned_records(self._pool_options.urls):
            return  # The full client recovers the seats of crashed processes.
        id = os.urandom(16).hex()
        ((feature, count),) = self._requested_seats.items()
        request: dict[str, Any] = {"feature": feature, "count": count, "version": self._version}
        if self._alternatives:
            request["alternatives"] = self._alternatives
        request |= {**_booking_request_field(), "id": id, "client": self._identity}
        wait_s = min(wait_s, MAX_FAST_WAIT_S)
        reply = self._session.post(
            "/v1/authorizations",
            {**request, "wait": wait_s},
            FREE_SEAT_TIMEOUT_S if wait_s else RESPONSE_TIMEOUT_S,
        )
        if reply is not None:
            self._id = id  # The seats may have been granted even if the response was lost.
            self._granted = _parse_fast_checkout(reply, request)
            self._request = request
            self._reply = reply
            self._save_server_list()

    def _save_server_list(self) -> None:
        """Remember the servers that have joined since the connection file was written."""
        known = self._pool_options.known
        if self._granted and known and not self._pool_options.given_urls and known.source.is_file():
            from licraft.offline.saved_servers import save_server_urls

            with suppress(KeyError, TypeError):
                if urls := [str(each["url"]) for each in self._granted.fields["servers"]["list"]]:
                    save_server_urls(known.connection, urls)

    def load_client(self) -> None:
        """Import what `check_out` needs. A signal during an import would leave modules broken."""
        if not self._granted:
            for name in ("common.client_checkout", "common.terminal.errors", "exec.client_handoff"):
                __import__(f"licraft.cli.{name}")

    def check_out(self, wait_s: float) -> None:
        """Check out the seats through `licraft.client`, unless `try_fast_checkout` got them."""
        if self._granted:
            fields = self._granted.fields
            warn_license_expiry(
                self._granted.feature, fields.get("expires"), fields.get("expires_in_days")
            )
            return
        from licraft.cli.common.client_checkout import check_out, clarify_oversized_request
        from licraft.cli.exec.client_handoff import parse_non_retryable_error, reacquire_with_grace

        # A queued request gets no immediate response, even from a healthy server.
        is_silent = self._reply is not None and not (self._reply.status or wait_s)
        # Only a license server's own error, which has a code, shows that no seats were granted.
        is_refused = self._reply and self._reply.status >= 400 and b'"code"' in self._reply.body
        client = self._ensure_client(
            self._pool_options.urls[0] if is_silent else "",
            None if is_refused else self._id,
            self._id,
        )
        reply = None if wait_s else self._reply
        if reply and reply.status in (401, 403) and self._pool_options.known:
            reply = None  # The client's error names the connection file.
        if reply and (refusal := parse_non_retryable_error(reply, self._requested_seats)):
            raise clarify_oversized_request(
                refusal, client, self._requested_seats, self._alternatives
            )
        terms = wait_s, self._version, lambda _: self._on_lost(), 0.0, None
        self._seats = check_out(
            client, self._requested_seats, *terms, self._options, self._alternatives
        )
        reacquire_with_grace(client, self._seats, self._grace_s)

    def start_record(self) -> str:
        """Record seats with a long TTL in case of a crash. Return the file's path, or ""."""
        if self._granted:
            ttls = [self._granted.fields["ttl"]]
        else:
            ttls = [s._checkout.ttl_s for s in self._list_seats_held_by_client() if not s.offline]
        if max(ttls, default=0) > LONG_TTL_S:
            self._record.save(self._list_recorded_seats())
        return self._record.path

    def update_record(self) -> None:
        """Record the current tokens. It creates no file, which the command would not lock."""
        if self._record.path:
            self._record.save(self._list_recorded_seats())

    def _list_recorded_seats(self) -> list[RecordedSeat]:
        if self._granted:
            return [self._granted.to_recorded_seat()]
        held = self._list_seats_held_by_client()
        return [seat._checkout.to_recorded_seat() for seat in held if not seat.offline]

    def describe_grace(self, seat: Seat) -> str:
        """Return for how long the client tries to replace an expired seat, such as `1h`."""
        from licraft.cli.exec.client_handoff import choose_grace_s
        from licraft.util.value_parsing import format_duration

        grace_s = choose_grace_s(seat._checkout, self._grace_s)
        if grace_s < 60:  # See `licraft.client.checkouts.absence`.
            return f"{format_duration(grace_s)}, or about a minute if this machine has slept"
        return format_duration(grace_s)

    @property
    def checkouts(self) -> Sequence[Seat | FastCheckout]:
        """The checkout of each feature, in command-line order."""
        return [self._granted] if self._granted else self._list_seats_held_by_client()

    @property
    def invalid_seat(self) -> Seat | None:
        """A seat that the command may not use now, or None if all seats are valid.

        If several seats are invalid, a permanently lost seat is returned in preference to the
        others.
        """
        found = [seat for seat in self._hand_off_if_due_and_list_seats() if not seat.valid]
        return max(found, key=lambda seat: seat.lost, default=None)

    @property
    def remaining_s(self) -> float:
        """The number of seconds for which all seats stay valid without renewal."""
        seats = self._hand_off_if_due_and_list_seats()
        if self._granted:
            return self._granted.until - boottime()
        return min(seat.remaining for seat in seats)

    def _hand_off_if_due_and_list_seats(self) -> list[Seat]:
        """Return the seats that `licraft.client` is renewing for the command.

        Seats that were checked out with a direct request (`try_fast_checkout`) need no renewal
        at first, so they are not listed. Once their handoff time has passed, this method hands them
        to `licraft.client` and includes them.
        """
        if self._granted and boottime() >= self._granted.handoff_at:
            self._hand_off_to_client(self._granted)
        return self._list_seats_held_by_client()

    def _list_seats_held_by_client(self) -> list[Seat]:
        return list(self._seats.values()) if self._seats else []

    def _hand_off_to_client(self, granted: FastCheckout) -> None:
        from licraft.cli.exec.client_handoff import hand_off_checkout

        keep = self._version, self._on_lost, self._grace_s
        self._seats = hand_off_checkout(self._ensure_client(), granted.reply, *keep)
        self._granted = None

    def _ensure_client(
        self,
        unresponsive_url: str = "",
        used_id: str | None = None,
        continued_id: str | None = None,
    ) -> Client:
        if self._client is None:
            from licraft.cli.exec.client_handoff import create_client_with_identity

            self._session.close()
            self._client = create_client_with_identity(
                self._pool_options, self._identity, unresponsive_url, used_id, continued_id
            )
        return self._client

    def _try_fast_checkin(self, granted: FastCheckout) -> bool:
        """Check in the seats with a direct request to the pool's first server.

        Return whether that server accepted the checkin.
        """
        reply = self._session.check_in(granted.fields["token"], CHECKIN_TIMEOUT_S)
        if reply is None or "released" not in reply.json_body:
            return False
        if reply.json_body.get("unknown") and granted.fields["ttl"] > LONG_TTL_S:
            exchange_s = 0.0 if "ends_in" in granted.fields else granted.fields["ttl"]
            self._record.leave_returned([granted.to_recorded_seat()], exchange_s)
        return True

    def _check_in_unreceived_seats(self) -> None:
        """Check in any seats whose grant was on its way when a signal ended the checkout.

        `licraft.client` does not do that for a request whose ID it was given.
        """
        retry = {**self._request, "retry": True}
        reply = self._session.post("/v1/authorizations", retry, CHECKIN_TIMEOUT_S)
        if reply is not None and (granted := _parse_fast_checkout(reply, retry)):
            self._try_fast_checkin(granted)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._granted and not self._try_fast_checkin(self._granted):
            self._hand_off_to_client(self._granted)
        if self._client is not None:
            from licraft.cli.exec.client_handoff import hand_off_record

            # After a failed checkin, such as during a shutdown, the next run recovers the seats.
            hand_off_record(self._client, self._record)
            if self._seats:
                self._seats.checkin()
            self._client.close()
        self._record.save([])
        is_signaled = isinstance(error, SystemExit | KeyboardInterrupt)
        if is_signaled and self._request and not (self._granted or self._seats):
            self._check_in_unreceived_seats()
        self._session.close()


def _booking_request_field() -> dict[str, str]:
    """Return the `booking` field for a checkout request, which only a batch job has."""
    job = find_booking_name()
    return {"booking": job} if job else {}


def _parse_fast_checkout(reply: FastResponse, request: dict[str, Any]) -> FastCheckout | None:
    """Return the checkout granted in `reply`.

    Return None if the response is incomplete or does not match `request`.
    """
    fields = reply.json_body
    choices = [request["feature"], *request.get("alternatives", ())]
    fits = fields.get("feature") in choices and fields.get("count") == request["count"]
    named = all(isinstance(fields.get(name), str) for name in ("id", "token", "server"))
    timed = all(isinstance(fields.get(name), int | float) for name in ("ttl", "heartbeat"))
    return FastCheckout(reply) if fits and named and timed else None
