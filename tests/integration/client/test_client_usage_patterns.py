"""Python client usage patterns: environment variables, decorators, callbacks and workers."""

import asyncio
import copy
import gc
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from types import SimpleNamespace

import pytest
from integration.helpers.client_fakes import Hang
from integration.helpers.client_responses import BEAT, GRANT, problem
from integration.helpers.client_responses import clock_fixture as clock_fixture
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

from licraft.client import (
    AsyncClient,
    Client,
    InvalidRequest,
    NoSeatsAvailable,
    SeatState,
    sync_client,
)
from licraft.testing import FakeClient


def test_servers_and_token_come_from_the_environment(pool, monkeypatch):
    monkeypatch.setenv("LICRAFT_SERVERS", ",".join(pool.urls))
    monkeypatch.setenv("LICRAFT_TOKEN", "from-the-site\r\nthe-older-token\n")
    with Client() as client, client.checkout("cad") as seat:
        assert seat.valid
    heads = [body["_head"].lower() for server in pool.members for _, body in server.requests]
    assert heads
    assert all("authorization: bearer from-the-site\r\n" in head for head in heads)


def test_single_server_can_be_a_string(pool):
    with Client(pool.urls[0]) as client, client.checkout("cad") as seat:
        assert seat.valid


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_without_any_server_the_message_names_the_variable(kind, monkeypatch):
    monkeypatch.delenv("LICRAFT_SERVERS", raising=False)
    with pytest.raises(InvalidRequest, match="set LICRAFT_SERVERS"):
        kind()


def test_a_decorated_function_has_a_seat_for_each_call(pool):
    with Client(pool.urls) as client:

        @client.licensed("cad", 2)
        def mesh(size: int, *, fine: bool = False) -> tuple[int, bool, int]:
            """Make a mesh."""
            return size, fine, sum(len(server.granted) for server in pool.members)

        assert mesh.__doc__ == "Make a mesh."
        assert mesh(3, fine=True) == (3, True, 1)
        wait_for(lambda: not any(server.granted for server in pool.members))
        with pytest.raises(InvalidRequest, match=r"AsyncClient\.licensed"):
            client.licensed("cad")(asyncio.sleep)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_decorator_rejects_generators_and_a_missing_feature(kind):
    def steps():
        yield

    async def waits():
        yield

    client = kind("http://127.0.0.1:1")
    for generator in (steps, waits):
        with pytest.raises(InvalidRequest, match="is a generator: check out a seat inside it"):
            client.licensed("cad")(generator)
    with pytest.raises(InvalidRequest, match="name the feature"):
        client.licensed(steps)


def test_decorated_function_checks_in_its_seat_when_it_raises(pool):
    async def main():
        async with AsyncClient(pool.urls) as client:

            @client.licensed("cad")
            async def solve():
                raise ValueError(sum(len(server.granted) for server in pool.members))

            with pytest.raises(ValueError, match="1"):
                await solve()
            with pytest.raises(InvalidRequest, match=r"use Client\.licensed"):
                client.licensed("cad")(len)

    asyncio.run(main())
    assert not any(server.granted for server in pool.members)


def test_a_program_is_warned_while_its_seat_is_still_valid(pool, clock):
    said = []
    with Client(pool.urls, clock=clock, read_timeout_s=0.2, connect_timeout_s=0.2) as client:
        seat = client.checkout(
            "cad",
            on_suspended=lambda seat, left_s: said.append(("away", seat.valid, left_s)),
            on_resumed=lambda seat: said.append(("back", seat.valid, seat.state)),
        )
        for server in pool.members:
            server.always[BEAT] = problem(503, "no_quorum")
        clock.advance(25)
        wait_for(lambda: said)
        kind, valid, left_s = said[0]
        assert (kind, valid) == ("away", True)
        assert 25 < left_s < 40
        for server in pool.members:
            server.always.clear()
        wait_for(lambda: clock.advance(0.5) or len(said) == 2)
        assert said[1] == ("back", True, SeatState.HELD)
        seat.checkin()


@pytest.mark.filterwarnings("ignore:(unclosed|loop is closed):ResourceWarning")
def test_unclosed_async_client_warns(pool):
    async def take():
        await AsyncClient(pool.urls).checkout("cad")

    def run():
        asyncio.run(take())
        gc.collect()

    with pytest.warns(ResourceWarning, match="never closed"):
        run()


def test_decorated_function_does_not_run_when_denied(pool):
    ran = threading.Event()
    for server in pool.members:
        server.always[GRANT] = problem(409, "no_seats")
    with Client(pool.urls) as client:
        run = client.licensed("none")(ran.set)
        with pytest.raises(NoSeatsAvailable):
            run()
    assert not ran.is_set()


WORKER = """
import multiprocessing, sys

from licraft.client import Client


def work(urls):
    Client(urls).checkout("cad")


if __name__ == "__main__":
    worker = multiprocessing.get_context(sys.argv[1]).Process(target=work, args=(sys.argv[2:],))
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)
"""


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_worker_process_checks_in_its_seats_at_exit(pool, tmp_path, method):
    program = tmp_path / "worker.py"
    program.write_text(WORKER)
    command = [sys.executable, str(program), method, *pool.urls]
    subprocess.run(command, check=True, timeout=60)
    assert sum(len(server.calls(GRANT)) for server in pool.members) == 1
    assert not any(server.granted for server in pool.members)


def held_in_a_copy(client):
    with client.checkout("cad") as seat:
        return seat.valid


def test_a_client_can_be_sent_to_worker_processes_and_a_seat_cannot(pool):
    with Client(pool.urls, "secret", app="meshes") as client, client.checkout("cad") as seat:
        with ProcessPoolExecutor(1, get_context("spawn")) as workers:
            assert workers.submit(held_in_a_copy, client).result(60)
        with pytest.raises(TypeError, match="check out one there"):
            pickle.dumps(seat)
    with pytest.raises(TypeError, match="FakeClient cannot be copied"):
        copy.copy(FakeClient())
    asked = [body for server in pool.members for body in server.calls(GRANT)]
    assert [body["client"]["app"] for body in asked] == ["meshes"] * 2
    assert all("authorization: bearer secret" in body["_head"].lower() for body in asked)


def test_a_checkout_can_be_a_task(pool):
    async def main():
        async with AsyncClient(pool.urls) as client:
            seat = await asyncio.create_task(client.checkout("cad"))
            assert seat.valid
            for server in pool.members:
                server.always[GRANT] = Hang()
            waiting = asyncio.create_task(client.checkout("cad", wait=60))
            await asyncio.sleep(0.1)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting

    asyncio.run(main())


def test_celery_worker_checks_in_its_seats_at_shutdown(pool, monkeypatch):
    """Celery workers exit with `os._exit`, but call the receivers of this signal first."""
    ends = []
    signal = SimpleNamespace(connect=lambda end, weak: ends.append(end))
    monkeypatch.setitem(
        sys.modules, "celery.signals", SimpleNamespace(worker_process_shutdown=signal)
    )
    monkeypatch.setattr(sync_client, "_worker_hook_pids", [])
    client = Client(pool.urls)
    client.checkout("cad")
    (end,) = ends
    end(sender=None)
    assert not any(server.granted for server in pool.members)
