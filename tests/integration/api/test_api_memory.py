"""Clients that do not read, or never finish a request, cannot fill the HTTP server's memory."""

import asyncio
import gzip
import json
import socket
import struct

import pytest
from integration.helpers.api_fakes import (
    FakeLicenseServer,
    RawConnection,
    checkout,
    request,
    serving,
)
from support.polling import until

from licraft.api.concurrency_limit import MAX_CONCURRENT
from licraft.api.protocol import ConnectionLimits

pytestmark = pytest.mark.real_time

DOCUMENT = request("GET", "/v1/openapi.json")
SMALL_BUDGET = ConnectionLimits(buffered_bytes=1024 * 1024)


def buffered(server):
    return sum(c.transport.get_write_buffer_size() for c in server._shared.connections)


async def test_pipelined_requests_wait_while_one_large_response_is_unread():
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(DOCUMENT * 50)
        await until(lambda: buffered(server))
        held = buffered(server)
        sizes = {len((await wire.answer()).body) for _ in range(50)}
        assert held < 2 * max(sizes)
        assert len(sizes) == 1


@pytest.mark.parametrize(
    "data", [DOCUMENT * 20, request("POST", "/v1/checkins", b" " * 200_000)[:-1]], ids=["out", "in"]
)
async def test_the_oldest_large_buffers_make_room_and_small_ones_stay(data):
    async with serving(FakeLicenseServer(), limits=SMALL_BUDGET) as server:
        budget = server._shared.budget
        slow = await RawConnection.to(server.port)
        await slow.send(checkout()[:-1])
        crowd = []
        for _ in range(12):
            crowd.append(await RawConnection.to(server.port))
            await crowd[-1].send(data)
        await until(lambda: budget.evictions >= 7)
        assert budget.used_bytes <= SMALL_BUDGET.buffered_bytes
        await crowd[0].closed()
        await slow.send(b"}")
        assert (await slow.answer()).status == 201
        for wire in crowd:
            wire.writer.transport.abort()
        await until(lambda: budget.used_bytes == 0)


async def test_an_upload_may_be_larger_than_the_budget():
    async with serving(FakeLicenseServer(), limits=SMALL_BUDGET) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(request("PUT", "/v1/license", b"#" * 3 * SMALL_BUDGET.buffered_bytes))
        assert (await wire.answer()).status == 200


async def test_a_connection_whose_response_has_been_read_is_not_closed():
    async with serving(FakeLicenseServer(), limits=SMALL_BUDGET) as server:
        wires = [await RawConnection.to(server.port) for _ in range(12)]
        for wire in 2 * wires:
            await wire.send(DOCUMENT)
            assert (await wire.answer()).status == 200


async def test_a_pipelining_client_takes_turns_with_the_others():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        wire.writer.write(checkout() * 300)
        counts = {0}
        while service.calls < 300:
            await asyncio.sleep(0)
            counts.add(service.calls)
        assert min(counts - {0}) <= 257


async def test_only_a_few_lists_are_built_at_a_time_and_other_routes_go_on():
    service, may_finish, started = FakeLicenseServer(), asyncio.Event(), []
    list_checkouts = service.list_checkouts

    async def list_slowly(*arguments):
        started.append(arguments)
        await may_finish.wait()
        return await list_checkouts(*arguments)

    service.list_checkouts = list_slowly
    async with serving(service) as server:
        wires = [await RawConnection.to(server.port) for _ in range(3 * MAX_CONCURRENT)]
        for wire in wires:
            await wire.send(request("GET", "/v1/authorizations"))
        await until(lambda: len(server._shared.tasks) == len(wires))
        other = await RawConnection.to(server.port)
        await other.send(request("GET", "/v1/features"))
        assert (await other.answer()).status == 200
        assert len(started) == MAX_CONCURRENT
        for wire in wires[::2]:  # Running and waiting requests give up their turns.
            reset_on_close = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            wire.writer.get_extra_info("socket").setsockopt(*reset_on_close)
            wire.close()
        await until(lambda: len(server._shared.tasks) == len(wires) // 2)
        may_finish.set()
        assert {(await wire.answer()).status for wire in wires[1::2]} == {200}


async def test_responses_are_sent_uncompressed_while_the_compressor_is_behind(monkeypatch):
    monkeypatch.setattr("licraft.api.cors_compression._MAX_QUEUED", 1)
    async with serving(FakeLicenseServer()) as server:
        wires = [await RawConnection.to(server.port) for _ in range(4)]
        await until(lambda: len(server._shared.connections) == len(wires))
        for wire in wires:
            wire.writer.write(
                request("GET", "/v1/openapi.json", headers=("Accept-Encoding: gzip",))
            )
        answers = [await wire.answer() for wire in wires]
    plain = [a.body for a in answers if "content-encoding" not in a.headers]
    packed = [a.body for a in answers if "content-encoding" in a.headers]
    assert {*plain} == {gzip.decompress(body) for body in packed}


async def test_thousands_of_small_headers_are_refused():
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(request("GET", "/healthz", headers=tuple(f"{n}:" for n in range(3000))))
        answer = await wire.answer()
        assert answer.status == 400
        assert "at most 200 header fields" in json.loads(answer.body)["detail"]
