"""The Python client inside a host application: finalizers, log handlers, GUIs and event loops."""

import asyncio
import gc
import logging
import subprocess
import sys
import textwrap
import threading
import time
from concurrent.futures import CancelledError
from contextvars import ContextVar, copy_context
from queue import SimpleQueue

import pytest
from integration.helpers.client_fakes import Reply
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    ROOT,
    heartbeat_reply,
    problem,
)
from integration.helpers.client_responses import clock_fixture as clock_fixture
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

from licraft.client import (
    AsyncClient,
    Client,
    ClientError,
    Denied,
    InvalidRequest,
    NoSeatsAvailable,
    loop_thread,
    seat,
)
from licraft.client import default_client as program

user = ContextVar("user", default="nobody")


def in_use(pool):
    return sum(len(server.granted) for server in pool.members)


def revoke(pool, clock):
    """Make the first server revoke all seats, and advance the clock to the next heartbeat."""
    pool.members[0].plan(BEAT, heartbeat_reply("lost", code="removed"))
    clock.advance(20)


@pytest.fixture
def handler():
    """A function that registers a callback for every log record."""
    made = []

    def handle(emit):
        one = logging.Handler()
        one.emit = emit
        logging.getLogger().addHandler(one)
        made.append(one)

    yield handle
    for one in made:
        logging.getLogger().removeHandler(one)


# Finalizers, log handlers and callbacks


def test_finalizer_on_the_client_thread_does_not_block(pool):
    said = []
    with Client(pool.urls) as client:
        mine = client.checkout("cad")

        def finalize():
            said.append(mine.checkin())
            with pytest.raises(ClientError, match="finalizer") as refused:
                client.checkout("cad")
            said.append(refused.value.code)

        client._loop_thread.loop.call_soon_threadsafe(finalize)
        wait_for(lambda: len(said) == 2)
        assert said == [False, "own_thread"]
        wait_for(lambda: not in_use(pool))
        assert client.checkout("cad").valid


def test_finalizer_may_run_while_the_client_thread_starts(pool, monkeypatch):
    """At that point, the starting thread holds the client's lock and waits for the new thread."""
    client, said = Client(pool.urls), []

    class Teller(loop_thread.CallbackDispatcher):
        def __init__(self, call):
            super().__init__(call)
            with pytest.raises(ClientError, match="finalizer"):
                client.features()
            client.close()
            said.append("closed")

    monkeypatch.setattr(loop_thread, "CallbackDispatcher", Teller)
    with pytest.raises(ClientError) as refused:
        client.checkout("cad")
    assert (refused.value.code, said) == ("closed", ["closed"])


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_log_handler_may_raise_or_call_the_client(pool, clock, handler):
    told, logged = [], []
    with Client(pool.urls, clock=clock) as client:

        def emit(record):
            with client.checkout("cam"):
                logged.append(record.getMessage())
            raise RuntimeError("the window was closed")

        handler(emit)
        client.checkout("cad", on_lost=told.append)
        revoke(pool, clock)
        wait_for(lambda: told and logged)
        assert "revoked" in logged[0]
        with client.checkout("cad") as kept:
            clock.advance(20)
            wait_for(lambda: kept.remaining == 60)


def test_raising_log_handler_does_not_stop_the_application_event_loop(pool, clock, handler):
    """asyncio reports errors through the same log handler."""

    def emit(record):
        raise RuntimeError("the window was closed")

    def lost(seat):
        told.append(seat)
        raise ValueError("a program's own fault")

    async def main():
        async with AsyncClient(pool.urls, clock=clock) as client:
            client.kept = await client.checkout("cad", on_lost=lost)
            revoke(pool, clock)
            await asyncio.to_thread(wait_for, lambda: told)
            async with client.checkout("cad") as seat:
                clock.advance(20)
                await asyncio.to_thread(wait_for, lambda: seat.remaining == 60)

    told = []
    handler(emit)
    asyncio.run(main())


def test_log_handler_that_waits_for_a_checkout_does_not_deadlock(pool, clock, handler):
    """For example, a handler that writes to a window while the GUI thread is in `checkout`."""
    returned, logged = threading.Event(), []
    handler(lambda record: (returned.wait(20), logged.append(record)))
    with Client(pool.urls, clock=clock) as client:
        client.checkout("cad", on_lost=lambda lost: None)
        revoke(pool, clock)
        pool.members[0].plan(GRANT, Reply(after_s=0.5, body=pool.members[0].authorization))
        assert client.checkout("cad").valid
        returned.set()
        wait_for(lambda: logged)


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_callbacks_and_log_records_run_in_the_context_of_their_checkout(pool, clock, handler, kind):
    told = []
    handler(lambda record: told.append(("log", user.get())))

    def lost(seat):
        told.append((seat.feature, user.get()))

    def plain():
        with Client(pool.urls, clock=clock) as client:
            for name, feature in (("ann", "cad"), ("bob", "sim")):
                context = copy_context()
                context.run(user.set, name)
                context.run(client.checkout, feature, on_lost=lost)
            revoke(pool, clock)
            wait_for(lambda: len(told) == 4)

    async def loop():
        async with AsyncClient(pool.urls, clock=clock) as client:

            async def request(name, feature):
                user.set(name)
                return await client.checkout(feature, on_lost=lost)

            kept = [await asyncio.create_task(request("ann", "cad"))]
            kept += [await asyncio.create_task(request("bob", "sim"))]
            revoke(pool, clock)
            await asyncio.to_thread(wait_for, lambda: len(told) == 4)

    asyncio.run(loop()) if kind == "async" else plain()
    assert sorted(told) == [("cad", "ann"), ("log", "ann"), ("log", "bob"), ("sim", "bob")]


def test_close_waits_for_running_callbacks(pool, clock):
    saved = []
    with Client(pool.urls, clock=clock) as client:
        kept = client.checkout("cad", on_lost=lambda lost: (time.sleep(0.5), saved.append(lost)))
        revoke(pool, clock)
        wait_for(lambda: not kept.valid)
    assert saved == [kept]


def test_close_waits_for_pending_checkins(pool):
    said = []
    for server in pool.members:
        server.always[CHECKIN] = Reply(200, {"released": [], "unknown": []}, after_s=0.3)
    client = Client(pool.urls)
    seats = [client.checkout("cad") for _ in range(5)]
    threads = [threading.Thread(target=lambda s=s: said.append(s.checkin())) for s in seats]
    for thread in threads:
        thread.start()
    wait_for(lambda: not any(s.valid for s in seats))
    client.close()
    for thread in threads:
        thread.join()
    assert said == [True] * 5
    checkins = [body["tokens"] for body in pool.members[0].calls(CHECKIN)]
    assert sorted(checkins) == sorted([each.token] for each in seats)
    assert not seats[0].checkin()


def test_sync_client_refuses_an_async_callback(pool):
    async def lost(seat):
        """Nobody would run this."""

    with Client(pool.urls) as client, pytest.raises(InvalidRequest, match="is async"):
        client.checkout("cad", on_lost=lost)


# Interruptions


_wait = loop_thread.SubmittedCall.wait


def interrupted(asked):
    """Simulate Ctrl-C just after the result has arrived."""
    _wait(asked)
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    "call",
    [
        lambda client, held: client.checkout("cad"),
        lambda client, held: client.checkout("cad", shared=True),
        lambda client, held: client.checkout("cam", id="job"),
        lambda client, held: held.checkin(),
    ],
)
def test_an_interrupted_call_leaves_no_seat_behind(pool, monkeypatch, call):
    with Client(pool.urls) as client:
        held = client.checkout("sim")
        monkeypatch.setattr(loop_thread.SubmittedCall, "wait", interrupted)
        with pytest.raises(KeyboardInterrupt):
            call(client, held)
        monkeypatch.undo()
        wait_for(lambda: in_use(pool) == held.valid)


def test_seat_is_checked_in_if_the_with_block_exit_was_interrupted(pool, clock):
    with Client(pool.urls, clock=clock) as client:
        client.checkout("cad").__enter__()
        clock.advance(20)
        wait_for(lambda: not in_use(pool))


def test_seat_is_reacquired_after_a_restore_from_a_checkpoint(pool, clock):
    with Client(pool.urls, clock=clock) as client, client.checkout("cad") as held:
        old = held.id
        clock.now = 5.0
        assert not held.valid
        wait_for(lambda: held.valid)
        assert held.id != old
        assert "checkpoint" in held.last_gap


# Event loops and processes


def test_client_does_not_use_the_gui_event_loop(pool, monkeypatch):
    def loop():
        raise AssertionError("this loop works in the window's thread only")

    monkeypatch.setattr(asyncio, "new_event_loop", loop)
    with Client(pool.urls) as client, client.checkout("cad") as held:
        assert held.valid


# A connection cannot be closed once its event loop has ended.
@pytest.mark.filterwarnings("ignore:(unclosed|loop is closed):ResourceWarning")
def test_async_client_can_move_to_a_new_event_loop(pool, clock):
    client, told = AsyncClient(pool.urls, clock=clock), []

    async def hold():
        return await client.checkout("cad", on_lost=told.append)

    async def go_on(kept):
        clock.advance(20)
        more = await asyncio.gather(client.checkout("sim"), client.checkout("sim"))
        await asyncio.to_thread(wait_for, lambda: kept.remaining == 60)
        with pytest.raises(ClientError, match="another event loop"):
            await asyncio.to_thread(asyncio.run, hold())
        await client.aclose()
        assert not any(each.valid for each in more)

    asyncio.run(go_on(asyncio.run(hold())))
    gc.collect()
    assert not in_use(pool)
    assert told == []


@pytest.mark.filterwarnings("ignore:(unclosed|loop is closed):ResourceWarning")
def test_async_client_requests_events_on_a_new_event_loop(pool):
    client = AsyncClient(pool.urls)

    async def subscribe():
        async with asyncio.timeout(10):
            await anext(client.events())

    for _ in range(2):
        with pytest.raises(Denied, match="no /v1/events"):  # The fake pool's response.
            asyncio.run(subscribe())
    asyncio.run(client.aclose())
    gc.collect()


def test_a_child_process_uses_an_async_client_for_seats_of_its_own(pool):
    program = """
        import asyncio, os, sys
        from licraft.client import AsyncClient
        client = AsyncClient(sys.argv[1:])

        async def child(parents):
            async with client.checkout("cad") as own:
                told = [parents.valid, parents.lost_reason, own.valid, own.id != parents.id]
            await client.aclose()
            os._exit(0 if told == [False, "forked", True, True] else 1)

        async def parent():
            seat = await client.checkout("cad")
            if not (pid := os.fork()):
                asyncio._set_running_loop(None)
                asyncio.run(child(seat))
            print(os.waitpid(pid, 0)[1], seat.valid, await seat.checkin())
            await client.aclose()

        asyncio.run(parent())
        """
    command = [sys.executable, "-c", textwrap.dedent(program), *pool.urls]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["0", "True", "True"], done.stderr
    assert not in_use(pool)


def test_unawaited_or_twice_awaited_checkout_is_reported(pool):
    async def main():
        async with AsyncClient(pool.urls) as client:
            with pytest.warns(RuntimeWarning, match=r"AsyncClient\.checkout.* never awaited"):
                client.checkout("cad")
            taking = client.checkout("cad")
            async with taking:
                with pytest.raises(RuntimeError, match="already awaited"):
                    await taking

    asyncio.run(main())


# Unreferenced seats and clients


def test_unreferenced_seat_stays_checked_out_and_warns_at_the_next_heartbeat(pool, clock):
    with Client(pool.urls, clock=clock) as client:

        def forget():
            client.checkout("cad")
            beats = len(pool.members[0].calls(BEAT))
            clock.advance(20)
            wait_for(lambda: len(pool.members[0].calls(BEAT)) > beats)
            client._loop_thread.dispatcher.enqueue_internal_function(told.set)
            told.wait(20)

        told = threading.Event()
        with pytest.warns(ResourceWarning, match="is no longer referenced") as warned:
            forget()
        assert warned[0].filename == __file__
        told.clear()
        # As when a notebook cell is rerun. RuntimeWarning is shown by default.
        with pytest.warns(RuntimeWarning, match="is no longer referenced"):
            forget()
        assert in_use(pool) == 2


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_unreferenced_client_checks_in_its_seats_despite_reference_cycles(pool, kind):
    class Window:
        """A window that references its client, which references the window's callback."""

        def lost(self, seat):
            """Notify the user."""

    def plain():
        window = Window()
        window.client = Client(pool.urls)
        window.client.checkout("cad", on_lost=window.lost)

    async def request():
        window = Window()
        window.client = AsyncClient(pool.urls)
        await window.client.checkout("cad", on_lost=window.lost)

    def is_checked_in():
        gc.collect()  # Each time, because the client's thread may still be ending the checkout.
        return not in_use(pool)

    async def service():
        await request()
        gc.collect()
        await asyncio.to_thread(wait_for, lambda: not in_use(pool))
        # The pool sees the checkin before the client has read the response and disconnected.
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    def run(warned):
        asyncio.run(service()) if kind == "async" else plain()
        wait_for(is_checked_in)
        wait_for(lambda: any("never closed" in str(each.message) for each in warned))

    with pytest.warns(ResourceWarning, match="never closed") as warned:
        run(warned)


# GUI applications and plugins


def test_callbacks_run_on_the_gui_thread(pool, clock, handler):
    window, threads = SimpleQueue(), []
    handler(lambda record: threads.append(threading.current_thread()))
    with Client(pool.urls, clock=clock, call=window.put) as client:
        client.checkout("cad", on_lost=lambda lost: threads.append(threading.current_thread()))
        revoke(pool, clock)
        while len(threads) < 2:
            window.get(timeout=20)()
    assert set(threads) == {threading.current_thread()}


def test_checkout_soon_does_not_block_the_gui(pool):
    alpha, window = pool.members[0], SimpleQueue()
    with Client(pool.urls, call=window.put) as client:
        waiting, done = client.checkout_soon("cad"), []
        waiting.add_done_callback(done.append)
        assert waiting.result(20).valid
        window.get(timeout=20)()
        assert done == [waiting]

        alpha.plan(GRANT, problem(409, "no_seats"))
        with pytest.raises(NoSeatsAvailable):
            client.checkout_soon("cad").result(20)

        alpha.plan(GRANT, Reply(201, alpha.authorization, after_s=0.5))
        waiting = client.checkout_soon("sim", wait=60)
        wait_for(lambda: len(alpha.calls(GRANT)) == 3)
        assert waiting.cancel()
        with pytest.raises(CancelledError):
            waiting.result(20)
        wait_for(lambda: in_use(pool) == 1)
        waiting = client.checkout_soon("cad")
    assert waiting.done()


def test_shared_seat_is_checked_in_by_its_last_user(pool, clock):
    told = []
    with Client(pool.urls, clock=clock) as client:
        waiting = [client.checkout_soon("cad", shared=True, on_lost=told.append) for _ in range(3)]
        first, second, third = (one.result(20) for one in waiting)
        assert first.id == second.id == third.id
        with client.checkout("cad", 2, shared=True) as other:
            assert other.id != first.id
        with first:
            pass
        assert (str(first.state), first.valid, first.remaining) == ("returned", False, 0.0)
        assert second.valid
        revoke(pool, clock)
        wait_for(lambda: len(told) == 2)
        assert set(told) == {second, third}

        with client.checkout("cad", shared=True) as again:
            assert again.id != first.id
        assert again.id not in pool.members[0].granted


def test_seat_function_shares_one_seat_across_the_application(pool, monkeypatch):
    monkeypatch.setenv("LICRAFT_SERVERS", ",".join(pool.urls))
    held = None
    for _ in range(5):  # a notebook's cell
        held = seat("cad", wait=5)
        assert held.valid
        assert in_use(pool) == 1
    with held, seat("cad"):
        pass
    assert not in_use(pool)
    program._clients.popitem()[1].close()
