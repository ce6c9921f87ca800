"""`Client`: the blocking, thread-safe client.

The first call starts a daemon thread that runs an `AsyncClient` on a private event loop.

A forked child process starts its own thread on its first call, and sees its parent's seats as lost.
When the process exits, any seats that are still held are checked in, subject to a timeout.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from types import TracebackType
from typing import Any, Self, TypeVar

from licraft.client.argument_validation import (
    CallSite,
    SeatCallbacks,
    check_sync_callbacks,
    collect_callbacks,
    find_call_site,
    validate_client_arguments,
)
from licraft.client.async_client import AsyncClient
from licraft.client.callbacks import CallbackRunner
from licraft.client.checkout_future import CheckoutFuture
from licraft.client.checkouts.seats import REACQUIRE_POLL_S, HeldCheckout, SeatsView, SeatView
from licraft.client.clock import Clock, boottime
from licraft.client.decorator import with_seat
from licraft.client.local.offline_calls import OfflineMethods
from licraft.client.loop_thread import LoopThread, Undo, Work, is_in_loop_thread, running_threads
from licraft.client.network.configured_pools import ConnectionArgument, resolve_pools
from licraft.client.network.proxy import resolve_proxy
from licraft.client.network.servers import resolve_ca
from licraft.client.network.transport import Verify
from licraft.client.place import OnWaiting, report_queue_position
from licraft.client.proofs.proof import VendorKey
from licraft.client.typing_compat import P
from licraft.errors import ClientError

_ORPHAN_STOP_TIMEOUT_S = 3.0
_EXIT_PRIORITY = 1000

T = TypeVar("T")


class Seat(SeatView):
    """A seat checked out through a `Client`. A `with` block checks it in on exit."""

    def __init__(
        self, client: Client, checkout: HeldCheckout, call_site: CallSite | None = None
    ) -> None:
        super().__init__(checkout, call_site)
        self._client = client

    def wait_until_valid(self) -> None:
        """Pause while the client reacquires the expired seat, for `grace` or a minute after sleep.

        Return at once if the seat is valid. Raise SeatLost if it is lost or was checked in.
        """
        while not self.valid:
            if not self._is_being_reacquired():
                self.ensure()
            time.sleep(REACQUIRE_POLL_S)  # The background thread reacquires the seat.

    def checkin(self) -> bool:
        """Check the seat in, and return whether a server confirmed the checkin.

        Without a confirmation, the seat becomes available to others when its TTL expires. An
        offline or local seat needs none. Idempotent.
        """
        return self._client._check_in_seats(self)

    def __enter__(self) -> Self:
        self._checkout.in_with_block = True
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.checkin()


class Seats(SeatsView[Seat]):
    """The seats of several features, keyed by feature. A `with` block checks them in on exit."""

    def __init__(self, client: Client, seats: Iterable[Seat]) -> None:
        super().__init__(seats)
        self._client = client

    def wait_until_valid(self) -> None:
        """Pause until all the seats are valid. Raise SeatLost if one is lost or was checked in."""
        while not self.valid:
            for seat in self.values():
                seat.wait_until_valid()

    def checkin(self) -> bool:
        """Check in all the seats, and return whether the servers confirmed every checkin."""
        return self._client._check_in_seats(*self.values())

    def __enter__(self) -> Self:
        for seat in self.values():
            seat.__enter__()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.checkin()


class Client(OfflineMethods):
    """A blocking, thread-safe client for a pool of license servers.

    It takes the same arguments as `AsyncClient`, plus `call`. Use it in a `with` block: on exit,
    any seats that are still held are checked in, within `close_timeout_s`.

    Callbacks such as `on_lost`, and log handlers, run in background threads: in order, but a slow
    one does not hold up the next. To run them elsewhere, such as in a GUI's main thread, pass
    `call`: a function that receives each callback and arranges for it to run.

    Invalid `urls` raise InvalidRequest immediately. Other invalid arguments raise it at the latest
    when the client starts.
    """

    def __init__(
        self,
        urls: Sequence[str] | str | None = None,
        token: str | None = None,
        *,
        user: str | None = None,
        host: str | None = None,
        app: str | None = None,
        verify: Verify = None,
        connect_timeout_s: float = 1.0,
        read_timeout_s: float = 5.0,
        close_timeout_s: float = 3.0,
        clock: Clock = boottime,
        vendor_key: VendorKey = None,
        project: str | None = None,
        call: CallbackRunner | None = None,
        display: str | None = None,
        client_id: str | None = None,
        proxy: str | None = None,
        license: str | os.PathLike[str] | None = None,
        connection: ConnectionArgument = None,
    ) -> None:
        check_sync_callbacks(call=call)
        self._pools = resolve_pools(urls, token, connection, has_vendor_key=vendor_key is not None)
        self._close_timeout_s = close_timeout_s
        self._closed = False
        self._lock = threading.RLock()
        self._loop_thread: LoopThread | None = None
        self._seats_with_callbacks: set[SeatView] = set()
        self._callback_runner = call
        self._call_site = find_call_site()
        self._make_async_client = partial(
            AsyncClient,
            connection=self._pools,
            user=user,
            host=host,
            app=app,
            verify=resolve_ca(verify),
            connect_timeout_s=connect_timeout_s,
            read_timeout_s=read_timeout_s,
            close_timeout_s=close_timeout_s,
            clock=clock,
            vendor_key=vendor_key,
            project=project,
            display=display,
            client_id=client_id,
            license=license,
            proxy=os.environ.get("LICRAFT_PROXY", "") if proxy is None else proxy,
        )
        resolve_proxy(proxy)  # Report a bad value now, not at the first checkout.
        validate_client_arguments(self._make_async_client.keywords)
        _clients.add(self)

    def checkout(
        self,
        feature: str,
        count: int = 1,
        wait: float = 0.0,
        version: str | None = None,
        on_lost: Callable[[Seat], object] | None = None,
        id: str | None = None,
        grace: float = 0.0,
        on_suspended: Callable[[Seat, float], object] | None = None,
        on_resumed: Callable[[Seat], object] | None = None,
        on_waiting: OnWaiting | None = None,
        shared: bool = False,
        on_asked: Callable[[Seat, str, str], object] | None = None,
        on_ending: Callable[[Seat, float], object] | None = None,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> Seat:
        """Check out seats of a feature, either all or none, and return them as one `Seat`.

        * `feature`: the name of the feature in the license.
        * `count`: the number of seats.
        * `wait`: how many seconds to wait for free seats or for a server to respond. There is no
          upper limit.
        * `version`: the application's version, such as "2027.1". The checkout is denied if the
          license covers only older versions.
        * `options`: up to 8 options that the seats' license code must have, such as `{"edition":
          "pro"}`. Without it, the seats can come from any code of the feature.
        * `alternatives`: up to 15 further features in order of preference, such as `["lite"]`. The
          first one that is available is granted, with the same `count`, `version` and `options`,
          and `seat.feature` says which.
        * `id`: the checkout's ID, which administrators can see: 1 to 64 letters, digits and `. _ :
          -`. The default is random. Repeating an ID at the same URL returns the same checkout, not
          more seats, and the first `checkin()` then ends it for all callers. Another client that
          uses the ID is denied.
        * `grace`: how many seconds to keep trying to reacquire expired seats before they are lost.
          `seat.valid` is False meanwhile. With 0, each server is tried once, and only if this
          process or its machine was paused, or the seats were offline or local. After the machine
          has slept, unreachable servers are retried for at least a minute.
        * `shared`: share one checkout among all identical requests of this client that also set
          `shared`. The seats are returned when the last caller checks in.

        These callbacks are optional:

        * `on_lost(seat)` is called once if the seat is lost, and never for a seat that was checked
          in.
        * `on_suspended(seat, seconds_left)` is called when a renewal is one second overdue, while
          the seat is still valid. See also `Seat.until` and `Seat.idle`.
        * `on_resumed(seat)` is called when a renewal succeeds again, or an idle warning is over.
        * `on_asked(seat, by, note)` is called once when another user asks for the seat, which stays
          valid. The client also logs a warning. The other user enters `by` and `note`, so display
          them as plain text.
        * `on_ending(seat, seconds_left)` is called once before `Seat.ends_in` runs out, for example
          at a time limit. If it is not set, `on_asked` is called instead.
        * `on_waiting(place, usual_s)` is called when a queued request has a new position or reason
          for waiting, which is polled every 10 s. `place` is the position, an `int` starting at 1;
          with `alternatives`, it is the best one. `place.reason` is what the request waits for,
          such as "seats" or "limit", and `place.ahead` is the number of requests ahead of it that
          compete for seats. `usual_s` is how many seconds recent requests had to wait, or None.

        Raises NoSeatsAvailable, UnknownFeature, NotLicensed, LimitReached, NotAuthorized, NotProved
        or InvalidRequest, or PoolUnavailable if no server could handle the request. One client can
        hold at most 10,000 checkouts.
        """
        callbacks = collect_callbacks(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        arguments = feature, count, wait, version, id, grace, shared, options, alternatives
        return self._run_blocking(
            self._make_checkout_coroutine_function(arguments, callbacks, on_waiting),
            _check_in_unclaimed_seat,
        )

    def checkout_soon(
        self,
        feature: str,
        count: int = 1,
        wait: float = 0.0,
        version: str | None = None,
        on_lost: Callable[[Seat], object] | None = None,
        id: str | None = None,
        grace: float = 0.0,
        on_suspended: Callable[[Seat, float], object] | None = None,
        on_resumed: Callable[[Seat], object] | None = None,
        on_waiting: OnWaiting | None = None,
        shared: bool = False,
        on_asked: Callable[[Seat, str, str], object] | None = None,
        on_ending: Callable[[Seat, float], object] | None = None,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> Future[Seat]:
        """Start a checkout without blocking, and return a future for the seat.

        The arguments are the same as for `checkout`. This is meant for GUI applications, which can
        call `add_done_callback` or `cancel` on the future. Done callbacks run like `on_lost`.

        Canceling the future withdraws the request, and leaves no seat checked out.
        """
        callbacks = collect_callbacks(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        arguments = feature, count, wait, version, id, grace, shared, options, alternatives
        return CheckoutFuture(
            self._ensure_loop_thread(),
            self._make_checkout_coroutine_function(arguments, callbacks, on_waiting),
            _check_in_unclaimed_seat,
        )

    def _make_checkout_coroutine_function(
        self, arguments: tuple[Any, ...], callbacks: SeatCallbacks, on_waiting: OnWaiting | None
    ) -> Work[Seat]:
        """Return the coroutine function that performs a checkout in the loop thread."""
        check_sync_callbacks(on_waiting=on_waiting, **callbacks)
        call_site = find_call_site()

        async def take(client: AsyncClient) -> Seat:
            tell = on_waiting and partial(
                client._dispatch_callback, on_waiting, context=copy_context()
            )
            with report_queue_position(client, [arguments[0]], tell, arguments[-1]):
                checkout = await client.acquire(*arguments)
            seat = Seat(self, checkout, call_site)
            seat._register_callbacks(
                self._seats_with_callbacks, client._dispatch_callback, callbacks
            )
            return seat

        return take

    def checkout_all(
        self,
        features: Mapping[str, int],
        wait: float = 0.0,
        version: str | None = None,
        on_lost: Callable[[Seat], object] | None = None,
        id: str | None = None,
        grace: float = 0.0,
        on_suspended: Callable[[Seat, float], object] | None = None,
        on_resumed: Callable[[Seat], object] | None = None,
        on_asked: Callable[[Seat, str, str], object] | None = None,
        on_waiting: OnWaiting | None = None,
        on_ending: Callable[[Seat, float], object] | None = None,
        options: Mapping[str, str] | None = None,
    ) -> Seats:
        """Atomically check out seats of several features, such as {"cad": 1, "sim": 2}.

        No seats are held while the request waits. The result maps each feature to its seat. The
        other arguments and the errors are the same as for `checkout`; seat callbacks are called for
        each seat.

        This machine's local licenses and offline seats are used first, and the pool grants the
        rest. The request waits for one missing feature at a time, and `on_waiting` receives its
        position in that queue.
        """
        callbacks = collect_callbacks(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        check_sync_callbacks(on_waiting=on_waiting, **callbacks)
        call_site = find_call_site()

        async def take(client: AsyncClient) -> Seats:
            holds = await client._check_out_multiple_features(
                features, wait, version, id, grace, on_waiting, options
            )
            seats = Seats(self, [Seat(self, checkout, call_site) for checkout in holds])
            for seat in seats.values():
                seat._register_callbacks(
                    self._seats_with_callbacks, client._dispatch_callback, callbacks
                )
            return seats

        return self._run_blocking(
            take, lambda client, seats: client._check_in_seats(*seats.values())
        )

    def licensed(
        self,
        feature: str,
        count: int = 1,
        wait: float = 0.0,
        version: str | None = None,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Return a decorator that holds seats for the duration of each call of a function.

        Generator functions are rejected, because their body runs after the call has returned. Check
        out the seat inside the generator instead.
        """
        return with_seat(self, feature, count, wait, version, options, alternatives)

    def _check_in_seats(self, *seats: Seat) -> bool:
        """Check in seats, and return whether the servers confirmed the checkin."""
        _reset_clients_if_forked()
        # Seats inherited from a parent process appear as ended, and a closed client has already
        # checked in its seats.
        runner = self._loop_thread
        held = [
            seat
            for seat in seats
            if not (t := seat._current_validity()).has_ended
            or t.may_be_reacquired
            or seat._checkout.is_loss_unconfirmed
        ]
        if runner is None or self._closed or not held:
            return False
        try:
            return bool(runner.run_to_completion(lambda client: client._check_in_seats(*held)))
        except ClientError:
            return False  # The client was closed concurrently.

    def start(self) -> None:
        """Start the background thread now instead of on the first call."""
        if is_in_loop_thread():
            text = "a finalizer may only check seats in: it can run in the client's own thread"
            raise ClientError(text, "own_thread")
        with self._lock:
            if self._closed:
                raise ClientError("this client is closed", "closed")
            if self._loop_thread is not None:
                return
            runner = None
            try:
                runner = LoopThread(self._make_async_client, self._callback_runner)
                # Clean up if the application drops the client without closing it.
                weakref.finalize(
                    self, runner.close_unreferenced_client, repr(self), self._call_site
                ).atexit = False
                _register_worker_exit_hook()
                # A signal handler may have started or closed the client in the meantime.
                if self._loop_thread is None and not self._closed:
                    self._loop_thread = runner
            finally:
                if runner is not None and (self._closed or self._loop_thread is not runner):
                    runner.request_stop()

    def _ensure_loop_thread(self) -> LoopThread:
        """Return the client's loop thread, starting it if necessary."""
        _reset_clients_if_forked()
        runner = self._loop_thread
        if runner is None or is_in_loop_thread():
            self.start()
            runner = self._loop_thread
        if runner is None:
            raise ClientError("this client is closed", "closed")
        return runner

    def close(self) -> None:
        """Check in all seats that are still held, within `close_timeout_s`, and stop the thread.

        Also waits for running callbacks such as `on_lost`, because they may be saving the user's
        work. That wait ends after 30 s.

        Afterward, `checkin()` returns False, and requests raise ClientError with the code `closed`.
        """
        _reset_clients_if_forked()
        self._closed = True
        runner = self._loop_thread
        if runner is not None:
            runner.request_stop()  # first, in case this thread is interrupted below
            self._loop_thread = None
            runner.stop(self._close_timeout_s + 1.0)

    def _run_blocking(self, work: Work[T], undo: Undo[T] = None) -> T:
        return self._ensure_loop_thread().run_and_wait(work, undo)

    def _reset_after_fork(self) -> None:
        """Reset the client in a forked child, leaving its seats and connections to the parent.

        The inherited event loop shares its selector with the parent's loop, so garbage-collecting
        it would break the parent. The child therefore keeps a reference to the inherited loop, but
        never uses it.
        """
        self._lock = threading.RLock()
        if self._loop_thread is not None:
            _inherited_from_parent.append(self._loop_thread)
            self._loop_thread = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def __reduce__(self) -> tuple[Callable[[], Client], tuple[()]]:
        """Pickle only the constructor arguments.

        An unpickled copy, for example in a worker process, is therefore an independent client.
        """
        if type(self) is not Client:
            raise TypeError(f"a {type(self).__name__} cannot be copied or sent to another process")
        return partial(
            Client, *self._make_async_client.args, **self._make_async_client.keywords
        ), ()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._pools!r}>"


def _check_in_unclaimed_seat(client: AsyncClient, seat: Seat) -> Coroutine[Any, Any, bool]:
    """Check in a seat that was granted after its caller stopped waiting."""
    return client._check_in_seats(seat)


_clients: weakref.WeakSet[Client] = weakref.WeakSet()
_inherited_from_parent: list[LoopThread] = []
_worker_hook_pids: list[int] = []
"""Contains this process's PID if it is a worker whose exit hook has been registered."""
_current_pid = os.getpid()


def _reset_clients_if_forked() -> None:
    """Reset all clients after a fork by C code, which does not run Python's fork hooks."""
    if os.getpid() != _current_pid:
        _after_fork_in_child()


def _after_fork_in_child() -> None:
    global _current_pid
    _current_pid = os.getpid()
    _worker_hook_pids.clear()
    _inherited_from_parent.extend(running_threads.values())
    running_threads.clear()
    for client in list(_clients):
        client._reset_after_fork()


@atexit.register
def _close_all_clients() -> None:
    _reset_clients_if_forked()
    for runner in list(running_threads.values()):
        runner.request_stop()  # Stop all threads in parallel, because a server may hang.
    for client in list(_clients):
        client.close()
    # These threads belong to clients that the application dropped without closing.
    for runner in list(running_threads.values()):
        runner.stop(_ORPHAN_STOP_TIMEOUT_S)


def _register_worker_exit_hook() -> None:
    """Arrange to close all clients when a worker process exits, because workers skip `atexit`.

    `multiprocessing` has its own finalizer list for this, and Celery has a signal.
    """
    if _worker_hook_pids:
        return
    util, process = (sys.modules.get(f"multiprocessing.{part}") for part in ("util", "process"))
    if util and process and process.parent_process() is not None:
        util.Finalize(None, _close_all_clients, exitpriority=_EXIT_PRIORITY)
        _worker_hook_pids.append(os.getpid())
    if signals := sys.modules.get("celery.signals"):
        signals.worker_process_shutdown.connect(lambda **_: _close_all_clients(), weak=False)
        _worker_hook_pids.append(os.getpid())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
