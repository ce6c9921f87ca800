"""The error of a background task is logged at once, even while the task is referenced."""

import asyncio
import gc
import socket
import ssl

import uvloop

from licraft.system.task_error_logging import log_loop_exception, log_task_failure


def test_an_error_is_logged_and_a_cancellation_is_not(caplog):
    async def fail():
        raise KeyError("notify")

    async def program():
        tasks = [
            log_task_failure(asyncio.create_task(work)) for work in (fail(), asyncio.sleep(60))
        ]
        await asyncio.sleep(0)
        tasks[1].cancel()
        await asyncio.wait(tasks)
        return [record.exc_info[0] for record in caplog.records]

    assert asyncio.run(program()) == [KeyError]


async def cancel_failing_handshake(turns, reply):
    """Cancel a TLS connection to a peer that replies and hangs up, after some turns of the loop."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        connecting = asyncio.create_task(asyncio.open_connection(*listening.getsockname(), ssl=tls))
        await asyncio.sleep(0)
        with listening.accept()[0] as peer:
            peer.sendall(reply)
            peer.shutdown(socket.SHUT_WR)
            for _ in range(turns):
                await asyncio.sleep(0)
            connecting.cancel()
            await asyncio.gather(connecting, return_exceptions=True)


def test_an_abandoned_handshake_is_not_logged_and_other_errors_are(caplog):
    async def fail():
        raise BrokenPipeError

    async def program():
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(log_loop_exception)
        for turns in range(5):
            await cancel_failing_handshake(turns, b"")
            await cancel_failing_handshake(turns, b"this is not TLS")
        await asyncio.wait([asyncio.create_task(fail())])
        loop.create_future().set_exception(KeyError("unread"))

    uvloop.run(program())
    gc.collect()
    assert {record.exc_info[0] for record in caplog.records} == {BrokenPipeError, KeyError}
