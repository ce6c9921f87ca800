"""How a program's functions are called: in order, in their context, and never in vain."""

import sys
import threading
import time
from contextvars import ContextVar, copy_context

import pytest

from licraft.client import teller as module
from licraft.client.teller import Teller

HANG_S = 60.0

user = ContextVar("user", default="nobody")


@pytest.fixture
def reported(monkeypatch):
    errors = []
    monkeypatch.setattr(threading, "excepthook", lambda args: errors.append(args.exc_value))
    return errors


def test_functions_are_called_in_order_and_each_in_its_context():
    teller, told = Teller(), []
    for name in ("ann", "bob", "eve"):
        context = copy_context()
        context.run(user.set, name)
        teller.tell(lambda at: told.append((at, user.get())), len(told), context=context)
        teller.tell(lambda: told.append(user.get()))
    assert teller.finish(HANG_S)
    assert [name for name in told if isinstance(name, tuple)] == [
        (0, n) for n in ("ann", "bob", "eve")
    ]
    assert told[1::2] == ["nobody"] * 3


def test_one_that_takes_long_holds_up_no_other():
    teller, closed, told = Teller(), threading.Event(), threading.Event()
    for _ in range(5):
        teller.tell(closed.wait)
    teller.tell(told.set)
    assert told.wait(HANG_S)
    assert not teller.finish(0.01)
    closed.set()
    assert teller.finish(HANG_S)


def test_without_memory_for_another_thread_each_is_called_all_the_same(monkeypatch):
    def start(thread):
        raise RuntimeError("can't start new thread")

    teller, told = Teller(), []
    monkeypatch.setattr(threading.Thread, "start", start)
    for number in range(5):
        teller.tell(lambda number: (time.sleep(2 * module.PATIENCE_S), told.append(number)), number)
    assert teller.finish(HANG_S)
    assert sorted(told) == [0, 1, 2, 3, 4]


def test_what_one_raises_is_reported_and_the_next_is_called(reported, monkeypatch):
    teller, told = Teller(), []
    teller.tell(lambda: 1 / 0)
    teller.tell(sys.exit, "no license")
    teller.tell(told.append, "next")
    assert teller.finish(HANG_S)
    assert told == ["next"]
    assert isinstance(reported[0], ZeroDivisionError)
    assert "have the main thread call it" in str(reported[1])


def test_a_function_that_ends_the_teller_does_not_wait_for_itself():
    teller, finished = Teller(), []
    teller.tell(lambda: finished.append(teller.finish(3600)))
    assert teller.finish(HANG_S)
    assert finished == [True]


def test_nor_does_the_programs_own_way_to_run_it(reported):
    ended, told = [], []

    def call(function):
        ended.append(teller.finish(3600))
        function()

    teller = Teller(call)
    teller.tell(told.append, "lost")
    assert teller.finish(HANG_S)
    assert (ended, told, reported) == ([True], ["lost"], [])


def test_the_program_may_run_the_functions_itself():
    posted = []
    teller = Teller(posted.append)
    teller.tell(lambda: posted.append(threading.current_thread()))
    assert teller.finish(HANG_S)
    (run,) = posted
    run()
    assert posted[1] is threading.current_thread()
