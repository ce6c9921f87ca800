"""Revoking an access token ends the long-running requests that were authorized with it."""

import asyncio

import pytest
from integration.helpers.api_fakes import (
    ADMIN,
    CLIENT,
    TOKENS,
    FakeLicenseServer,
    RawConnection,
    request,
    serving,
)
from support.polling import until

from licraft.api.access import SharedTokens

pytestmark = pytest.mark.real_time

OTHERS = SharedTokens.from_pair(admin=ADMIN, client="another-client-token")
WAITING = b'{"feature":"wait"}'
GRANTED = b'{"feature":"cads"}'  # same length, so the headers are identical
SHORT_S = 0.2


class EndlessServer(FakeLicenseServer):
    """A fake server whose event stream never ends and whose `serve_first` never returns."""

    async def _events(self, last):
        while True:
            yield b"event: granted\ndata: {}\n\n"
            await asyncio.sleep(0.01)

    async def move_to_front_of_queue(self, id):
        await asyncio.Event().wait()


async def start_request(server, *call, token):
    """Send a request without reading the response, and return the connection."""
    wire = await RawConnection.to(server.port)
    await wire.send(request(*call, token=token))
    return wire


async def test_stream_ends_when_its_token_is_revoked():
    async with serving(EndlessServer(), tokens=TOKENS) as server:
        wire = await start_request(server, "GET", "/v1/events", token=CLIENT)
        other = await start_request(server, "GET", "/v1/events", token=ADMIN)
        for each in (wire, other):
            await each.reader.readuntil(b"event: granted")
        server.set_tokens(TOKENS)
        await wire.reader.readuntil(b"event: granted")
        server.set_tokens(OTHERS)
        async with asyncio.timeout(20):
            await wire.reader.readuntil(b"\r\n0\r\n\r\n")
        await wire.send(request("GET", "/v1/pool", token=CLIENT))
        assert (await wire.answer()).status == 401
        await other.reader.readuntil(b"event: granted")
        for each in (wire, other):
            each.close()


@pytest.mark.parametrize("known", [True, False])
async def test_waiting_checkout_is_cancelled_when_its_token_is_revoked(known):
    service = EndlessServer()
    async with serving(service, tokens=TOKENS) as server:
        for token in (CLIENT, ADMIN) if known else ():
            before = await start_request(server, "POST", "/v1/authorizations", GRANTED, token=token)
            assert (await before.answer()).status == 201
            before.close()
        wires = [
            await start_request(server, "POST", "/v1/authorizations", WAITING, token=token)
            for token in (CLIENT, ADMIN)
        ]
        await until(lambda: len(service.waiting) == len(wires))
        server.set_tokens(OTHERS)
        assert (await wires[0].answer()).status == 401
        assert sorted(future.cancelled() for future in service.waiting) == [False, True]
        for wire in wires:
            wire.close()


async def test_interrupted_change_reports_an_unknown_outcome():
    async with serving(EndlessServer(), tokens=TOKENS) as server:
        wire = await start_request(server, "POST", "/v1/queue/x/first", token=ADMIN)
        with pytest.raises(TimeoutError):
            await wire.answer(SHORT_S)
        server.set_tokens(SharedTokens.from_pair(admin="another-admin-token", client=CLIENT))
        answer = await wire.answer()
        assert (answer.status, b"outcome_unknown" in answer.body) == (503, True)
        wire.close()
