"""The tests of interruptions and of awkward callbacks can fail: they kill each of these mutants."""

import asyncio
import gc
import logging
import threading
import time
from unittest.mock import patch

import callback_program
import pytest
from callback_program import Program, asks, checks_in, looks, raises
from driver import Driver, ThreadDriver, cancel, close_elsewhere, ctrl_c, interrupt
from interrupted_calls import (
    agrees,
    checkin,
    checkin_in_thread,
    checkout,
    checkout_in_thread,
    follow,
    give_back,
    nothing,
    take,
    takes,
)
from simulation.mutants.mutation import Mutation
from support.runner.mutants import assert_killed
from unit.client.whole_pool import WholePool

from licraft.client import callbacks, loop_thread, sync_client
from licraft.client.async_client import AsyncClient
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.local.offline import OfflineSeatManager
from licraft.client.local.offline_calls import AsyncOfflineMethods
from licraft.client.loop_thread import LoopThread


async def released_by_its_caller(self, hold, *others):
    """Mutant: a checkin runs only as long as its caller waits."""
    held = [each for each in (hold, *others) if each.mark_checked_in()]
    for each in held:
        self._checkout_manager.stop_renewing(each)
    urls = dict.fromkeys(each.url for each in held)
    homes = [(url, [each.token for each in held if each.url == url]) for url in urls]
    return all(await asyncio.gather(*(self._checkout_manager.check_in(t, url) for url, t in homes)))


def not_taken_back(self, granting):
    """Mutant: a seat granted to a cancelled checkout stays in use."""
    granting.cancel()


def cancelled_too_late(self, call):
    """Mutant: a call is only cancelled, although it may already have completed."""
    self._call_soon(lambda: call.task.cancel())


def logged_at_once(self, level, text, args, context):
    """The client's thread calls the program's log handlers."""
    logging.getLogger("licraft.client").log(level, text, *args)


_look, _report, _tenure = (
    CheckoutManager._scan_checkouts,
    CheckoutManager._report_loss,
    HeldCheckout.current_validity,
)
_reading, _deadlock = threading.local(), threading.Event()


def looked_at_no_more(self):
    """Mutant: an exception during the keeper's tick stops all heartbeats."""
    try:
        _look(self)
    except Exception:
        self._next_tick.cancel()
        raise


def reported_twice(self, checkout, refusal=None):
    """Mutant: a loss is reported twice."""
    _report(self, checkout, refusal)
    _report(self, checkout, refusal)


def read_with_a_lock(self):
    """Reading a seat takes a lock, which a signal's handler may want as well."""
    if getattr(_reading, "locked", False):
        _deadlock.set()
        threading.Event().wait()  # This is what a lock does to the thread that already holds it.
    _reading.locked = True
    try:
        return _tenure(self)
    finally:
        _reading.locked = False


def never_own_thread():
    """A call from the client's own thread waits for that thread."""
    if threading.get_ident() in loop_thread.running_threads:
        _deadlock.set()
    return False


def run_until_deadlock(program):
    """Run a program, but wait for it only briefly once a mutant has reached its deadlock.

    A short timeout alone would also expire for a correct client on a busy machine.
    """
    thread, join = program._thread, program._thread.join

    def join_briefly(timeout_s):
        until_s = time.monotonic() + timeout_s
        while thread.is_alive() and not _deadlock.is_set() and time.monotonic() < until_s:
            join(0.01)
        join(0.5)

    with patch.object(thread, "join", join_briefly):
        program.run()


def log_to_a_window():
    """Run a program whose log handler waits for its main thread.

    If the client's own thread calls the handler, the two wait for each other until the handler
    times out. Only then is that timeout shortened.
    """

    def asks_impatiently(program):
        if loop_thread.is_in_loop_thread():
            callback_program.WAITS_S = 0.05
        asks(program)

    with patch.object(callback_program, "WAITS_S", callback_program.WAITS_S):
        Program("log", asks_impatiently).run()


def never_finished(self):
    """Mutant: an interrupted offline operation is never completed."""


async def forgotten(self, pending_seat):
    """Mutant: the pool holds seats for a machine that has forgotten them."""
    self.files.forget(pending_seat.ticket.id)


async def read_on(self, coroutine):
    """Mutant: a closed client keeps reading events."""
    return await coroutine


MUTANTS = [
    Mutation(
        "a cancelled checkin",
        {(AsyncClient, "release"): released_by_its_caller},
        scenario=lambda: Driver(checkin, cancel).run(),
    ),
    Mutation(
        "a checkin while the client is closed",
        {(AsyncClient, "release"): released_by_its_caller},
        scenario=lambda: ThreadDriver(checkin_in_thread, close_elsewhere).run(),
    ),
    Mutation(
        "a cancelled checkout",
        {(AsyncClient, "_cancel_checkout"): not_taken_back},
        scenario=lambda: Driver(checkout, cancel).run(),
    ),
    Mutation(
        "an interrupted checkout",
        {(AsyncClient, "_cancel_checkout"): not_taken_back},
        scenario=lambda: Driver(checkout, interrupt).run(),
    ),
    Mutation(
        "Ctrl-C in a checkout",
        {(LoopThread, "cancel_call"): cancelled_too_late},
        scenario=lambda: ThreadDriver(checkout_in_thread, ctrl_c).run(),
    ),
    Mutation(
        "an interrupted return of offline seats",
        {(AsyncOfflineMethods, "_start_offline_recovery"): never_finished},
        scenario=lambda: Driver(give_back, cancel, before=takes, after=agrees).run(),
    ),
    Mutation(
        "offline seats that nobody got",
        {(OfflineSeatManager, "_return_orphaned_seats"): forgotten},
        scenario=lambda: Driver(take, cancel, before=nothing, after=agrees).run(),
    ),
    Mutation(
        "events after the end of a client",
        {(CheckoutManager, "run_unless_closed"): read_on},
        scenario=lambda: Driver(follow, cancel).run(),
    ),
    Mutation(
        "a loss that is told twice",
        {(CheckoutManager, "_report_loss"): reported_twice},
        scenario=lambda: Program("on_lost", looks).run(),
        killed_by="2 calls",
    ),
    Mutation(
        "a log handler that raises",
        {
            (callbacks.DispatchingLogger, "_log"): logged_at_once,
            (CheckoutManager, "_scan_checkouts"): looked_at_no_more,
        },
        scenario=lambda: Program("log", raises).run(),
    ),
    Mutation(
        "a log handler that waits for a window",
        {(callbacks.DispatchingLogger, "_log"): logged_at_once},
        scenario=log_to_a_window,
        killed_by="the callback waits for the client",
    ),
    Mutation(
        "a finalizer that checks in",
        {(loop_thread, "is_in_loop_thread"): never_own_thread},
        scenario=lambda: run_until_deadlock(Program("finalizer", checks_in)),
        killed_by="the program hangs",
    ),
    Mutation(
        "a signal's handler that checks in",
        {(HeldCheckout, "current_validity"): read_with_a_lock},
        scenario=lambda: run_until_deadlock(Program("signal", checks_in)),
        killed_by="the program hangs",
    ),
]


@pytest.fixture(autouse=True)
def _clean_up(monkeypatch):
    """End the programs and the pools that a mutant leaves behind."""
    pools, enter = [], WholePool.__aenter__

    async def enter_and_record(pool):
        pools.append(pool)
        return await enter(pool)

    monkeypatch.setattr(WholePool, "__aenter__", enter_and_record)
    yield
    if _deadlock.is_set():
        _deadlock.clear()
        # Python would wait for a deadlocked client when it exits.
        loop_thread.running_threads.clear()
        sync_client._clients.clear()
    for pool in pools:
        asyncio.run(pool.__aexit__(None, None, None))
    pools.clear()
    gc.collect()


@pytest.mark.mutant
@pytest.mark.filterwarnings("ignore:a seat of .* is no longer referenced")
@pytest.mark.filterwarnings(r"ignore:unclosed file .*\.lock:ResourceWarning")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_mutant_is_killed(mutant):
    assert_killed(mutant, mutant.scenario)
