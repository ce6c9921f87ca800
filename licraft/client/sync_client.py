"""`Client`: check out seats of a pool and keep them, from any thread of a program.

A daemon thread runs an `AsyncClient` on an event loop of its own. The first call starts it.

A child process made by fork gets a thread of its own with its first call; the seats of its parent
read as lost there. When the program exits, the seats that are still held are checked in, within a
bounded time.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from types import TracebackType
from typing import Any, TypeVar

from licraft.client.arguments import (
    Functions,
    Place,
    check_client,
    check_plain_callbacks,
    functions,
    place_of_call,
)
from licraft.client.async_client import AsyncClient
from licraft.client.clock import Clock, boottime
from licraft.client.decorator import with_seat
from licraft.client.hints import P, Self
from licraft.client.offline_calls import OfflineCalls
from licraft.client.own_thread import OwnThread, Undo, Work, is_own_thread, running
from licraft.client.place import OnWaiting, place_told
from licraft.client.proof import VendorKey
from licraft.client.release_calls import ReleaseCalls
from licraft.client.seats import Hold, SeatsView, SeatView
from licraft.client.servers import given_ca, given_pool
from licraft.client.teller import Call
from licraft.client.transport import Verify
from licraft.client.waiting import Waiting
from licraft.errors import ClientError

_DROPPED_S = 3.0
_BEFORE_ALL = 1000

T = TypeVar("T")


class Seat(SeatView):
    """A seat held through a `Client`; `with` checks it in at the end."""

    def __init__(self, client: Client, hold: Hold, place: Place | None = None) -> None:
        super().__init__(hold, place)
        self._client = client

    def checkin(self) -> bool:
        """Give the seat back; return whether a server confirmed it.

        If none did, the seat is free for others when its time to live is over.
        """
        return self._client._give_back(self)

    def __enter__(self) -> Self:
        self._hold.entered = True
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.checkin()


class Seats(SeatsView[Seat]):
    """The seats of several features; `with` checks them in at the end."""

    def __init__(self, client: Client, seats: Iterable[Seat]) -> None:
        super().__init__(seats)
        self._client = client

    def checkin(self) -> bool:
        """Give all seats back; return whether servers confirmed it."""
        return self._client._give_back(*self.values())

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


class Client(OfflineCalls, ReleaseCalls):
    """A program's access to a pool of license servers, for use from any thread.

    The arguments are those of `AsyncClient`, and `call`. Use it with `with`: at the end, the seats
    that are still held are checked in, within `close_timeout_s`.

    Functions such as `on_lost`, and log lines, come from a thread of their own. With `call`, the
    client gives them to the program's own way to run a function, such as that of its window.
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
        call: Call | None = None,
        display: str | None = None,
        client_id: str | None = None,
    ) -> None:
        check_plain_callbacks(call=call)
        self._urls, token = given_pool(urls, token)
        self._close_timeout_s = close_timeout_s
        self._closed = False
        self._lock = threading.RLock()
        self._runner: OwnThread | None = None
        self._listening: set[SeatView] = set()
        self._run_by = call
        self._place = place_of_call()
        self._connect = partial(
            AsyncClient,
            self._urls,
            token,
            user=user,
            host=host,
            app=app,
            verify=given_ca(urls, verify),
            connect_timeout_s=connect_timeout_s,
            read_timeout_s=read_timeout_s,
            close_timeout_s=close_timeout_s,
            clock=clock,
            vendor_key=vendor_key,
            project=project,
            display=display,
            client_id=client_id,
        )
        check_client(self._connect.keywords)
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
    ) -> Seat:
        """Take seats of a feature, all or none of them, and return them as one `Seat`.

        feature: the name that the license has for it.
        count: how many seats.
        wait: for how many seconds to wait, for seats or for a server that answers.
        version: the program's version, such as "2027.1"; the license may be for older ones only.
        on_lost(seat): is called once if the seat is lost.
        id: names the checkout. Repeated at the same server, it returns the same seats, not more.
        grace: for how many seconds to ask for new seats when the time of these has run out, before
            they are lost; `seat.valid` is False meanwhile. With 0 each server is asked once, and
            only if this program or its machine stood still.
        on_suspended(seat, seconds_left): is called when no server renews the seat, still valid.
        on_resumed(seat): is called when a server renews it again.
        on_waiting(place, usual_s): is called with the place in the queue, from 1 on, whenever it
            or `place.reason` changes; and with the seconds that people have waited lately, or None.
        shared: use one seat with all parts of the program that ask for the same with `shared`.
        on_asked(seat, by, note): is called when a colleague asks for the seat, which stays.
        on_ending(seat, seconds_left): is called before a time limit of the pool's policy ends the
            checkout. Without it, `on_asked` is.

        Raises NoSeatsAvailable, UnknownFeature, NotLicensed, LimitReached, NotAuthorized,
        NotProved, InvalidRequest, or PoolUnavailable when no server could answer.
        """
        heard = functions(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        wish = feature, count, wait, version, id, grace, shared
        return self._call(self._take(wish, heard, on_waiting), _leave)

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
    ) -> Future[Seat]:
        """Take seats as `checkout` does, and return at once: a future for the seat.

        A program with a window goes on, gives the future a function with `add_done_callback`, and
        may `cancel` it. That function is called as `on_lost` is.
        """
        heard = functions(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        wish = feature, count, wait, version, id, grace, shared
        return Waiting(self._started(), self._take(wish, heard, on_waiting), _leave)

    def _take(
        self, wish: tuple[Any, ...], heard: Functions, on_waiting: OnWaiting | None
    ) -> Work[Seat]:
        """The work of a checkout, in the client's thread."""
        check_plain_callbacks(on_waiting=on_waiting, **heard)
        place = place_of_call()

        async def take(client: AsyncClient) -> Seat:
            tell = on_waiting and partial(client._tell, on_waiting, context=copy_context())
            with place_told(client, [wish[0]], tell):
                hold = await client.acquire(*wish)
            seat = Seat(self, hold, place)
            seat._listen(self._listening, client._tell, heard)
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
    ) -> Seats:
        """Take seats of several features, such as {"cad": 1, "sim": 2}: all of them or none.

        While it waits it holds none. Returns the seats by feature. The other arguments and the
        errors are those of `checkout`; functions are called for each seat. Raises Denied if the
        pool's servers are of a release that does not know this call.
        """
        heard = functions(on_lost, on_suspended, on_resumed, on_asked, on_ending)
        check_plain_callbacks(on_waiting=on_waiting, **heard)
        place = place_of_call()

        async def take(client: AsyncClient) -> Seats:
            holds = await client._acquire_all(features, wait, version, id, grace, on_waiting)
            seats = Seats(self, [Seat(self, hold, place) for hold in holds])
            for seat in seats.values():
                seat._listen(self._listening, client._tell, heard)
            return seats

        return self._call(take, lambda client, seats: client._give_back(*seats.values()))

    def licensed(
        self, feature: str, count: int = 1, wait: float = 0.0, version: str | None = None
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Decorate a function, so that each call has seats, and gives them back at its end."""
        return with_seat(self, feature, count, wait, version)

    def _give_back(self, *seats: Seat) -> bool:
        """Give seats back; return whether servers confirmed it."""
        _notice_fork()
        # A parent process's seat reads as ended here, and a closed client has returned its own.
        runner = self._runner
        held = [seat for seat in seats if not (t := seat._tenure()).ended or t.undecided]
        if runner is None or self._closed or not held:
            return False
        try:
            return bool(runner.see_to(lambda client: client._give_back(*held)))
        except ClientError:
            return False  # It was closed meanwhile.

    def start(self) -> None:
        """Start the thread now instead of with the first call."""
        if is_own_thread():
            text = "a finalizer may only check seats in: it can run in the client's own thread"
            raise ClientError(text, "own_thread")
        with self._lock:
            if self._closed:
                raise ClientError("this client is closed", "closed")
            if self._runner is not None:
                return
            runner = None
            try:
                runner = OwnThread(self._connect, self._run_by)
                # For a program that drops a client without closing it.
                weakref.finalize(self, runner.forget, repr(self), self._place).atexit = False
                _end_with_worker()
                # A signal handler may have called the client meanwhile, or closed it.
                if self._runner is None and not self._closed:
                    self._runner = runner
            finally:
                if runner is not None and (self._closed or self._runner is not runner):
                    runner.let_go()

    def _started(self) -> OwnThread:
        """The client's thread."""
        _notice_fork()
        runner = self._runner
        if runner is None or is_own_thread():
            self.start()
            runner = self._runner
        if runner is None:
            raise ClientError("this client is closed", "closed")
        return runner

    def close(self) -> None:
        """Check in all seats that are still held, within `close_timeout_s`; end the thread.

        It waits also for functions such as `on_lost` that have been called: they may save work.
        """
        _notice_fork()
        self._closed = True
        runner = self._runner
        if runner is not None:
            runner.let_go()  # whatever may interrupt this thread from here on
            self._runner = None
            runner.stop(self._close_timeout_s + 1.0)

    def _call(self, work: Work[T], undo: Undo[T] = None) -> T:
        return self._started().call(work, undo)

    def _forked(self) -> None:
        """Start afresh in a child process: thread, connections and seats are its parent's.

        The parent's loop is kept unused, for its selector is shared with the parent: to finalize
        it here would disturb the parent.
        """
        self._lock = threading.RLock()
        if self._runner is not None:
            _abandoned.append(self._runner)
            self._runner = None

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
        """A copy, in a worker process for example, is a client of its own with these arguments."""
        if type(self) is not Client:
            raise TypeError(f"a {type(self).__name__} cannot be copied or sent to another process")
        return partial(Client, *self._connect.args, **self._connect.keywords), ()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {', '.join(self._urls)}>"


def _leave(client: AsyncClient, seat: Seat) -> Coroutine[Any, Any, bool]:
    """Give back a seat that nobody has taken."""
    return client._give_back(seat)


_clients: weakref.WeakSet[Client] = weakref.WeakSet()
_abandoned: list[OwnThread] = []
_told_worker: list[int] = []
"""This process, if it is a worker that closes all clients before it ends."""
_process = os.getpid()


def _notice_fork() -> None:
    """Start afresh if this is a child that a program in C has forked: Python does not tell then."""
    if os.getpid() != _process:
        _after_fork_in_child()


def _after_fork_in_child() -> None:
    global _process
    _process = os.getpid()
    _told_worker.clear()
    _abandoned.extend(running.values())
    running.clear()
    for client in list(_clients):
        client._forked()


@atexit.register
def _close_all() -> None:
    _notice_fork()
    for runner in list(running.values()):
        runner.let_go()  # All begin at once: a server may hang.
    for client in list(_clients):
        client.close()
    # The clients that their program has dropped.
    for runner in list(running.values()):
        runner.stop(_DROPPED_S)


def _end_with_worker() -> None:
    """Close all clients at the end of a worker process, which runs nothing of `atexit`.

    `multiprocessing` has a list of its own for that, and Celery a signal.
    """
    if _told_worker:
        return
    util, process = (sys.modules.get(f"multiprocessing.{part}") for part in ("util", "process"))
    if util and process and process.parent_process() is not None:
        util.Finalize(None, _close_all, exitpriority=_BEFORE_ALL)
        _told_worker.append(os.getpid())
    if signals := sys.modules.get("celery.signals"):
        signals.worker_process_shutdown.connect(lambda **_: _close_all(), weak=False)
        _told_worker.append(os.getpid())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
