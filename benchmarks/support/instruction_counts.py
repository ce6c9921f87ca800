"""Count a server's instructions for a checkout and its checkin, with Valgrind's callgrind.

One server runs in virtual time and gets HTTP requests without a socket, so the count does not
depend on the machine's load. It includes the ticks and the usage log, but not the kernel or TLS.
This file is also the program that runs under Valgrind, so it uses only what release 1.2 has too.
"""

import asyncio
import gc
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from itertools import batched, count
from pathlib import Path

from licraft.api.access import AccessControl, SharedTokens
from licraft.api.endpoint import Endpoint
from licraft.api.protocol import ConnectionLimits, HttpServerConnection, SharedConnectionState
from licraft.api.router import Router
from licraft.api.routes import ROUTES
from licraft.api.web_ui import WebUi
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.license_proofs import build_proof_nonce
from licraft.testing import InProcessPool, run_virtual

COUNTED_KINDS = ("plain", "proof")
_CLIENTS = 64
_CYCLES = 1024
_SETTLE_S = 2.5
"""Until the usage log is written. The instructions of as long a pause are subtracted."""
_TOKEN = re.compile(rb'"token":("[^"]+")')


def count_instructions(build: Path | None, profiles: Path | None = None) -> dict[str, float]:
    """Return the instructions per cycle of each kind, in this build or the one in a directory.

    `profiles` is a directory in which to keep callgrind's files.
    """
    environ = os.environ | {"PYTHONHASHSEED": "0", "PYTHONSAFEPATH": "1"}
    python = sys.executable
    if build and (build / "licraft").is_dir():
        environ["PYTHONPATH"] = str(build.resolve())
    elif build:
        python, environ["PYTHONPATH"] = str(build.absolute() / "bin/python"), ""
    with tempfile.TemporaryDirectory(prefix="licraft-bench-") as place:
        output = (profiles or Path(place)) / "callgrind"
        options = ["--instr-atstart=no", "--dump-before=getppid", f"--callgrind-out-file={output}"]
        command = ["valgrind", "-q", "--tool=callgrind", *options, python, __file__]
        subprocess.run(command, env=environ, check=True)
        # Each run ends three counts: of its preparation, its cycles and its pause.
        dumps = sorted(output.parent.glob("callgrind.*"), key=lambda each: int(each.suffix[1:]))
        runs = batched(map(_read_total, dumps[-3 * len(COUNTED_KINDS) :]), 3, strict=True)
        return {
            kind: (cycles - pause) / _CYCLES
            for kind, (_, cycles, pause) in zip(COUNTED_KINDS, runs, strict=True)
        }


def _read_total(dump: Path) -> int:
    return int(re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[0])


def _format_request(path: bytes, body: bytes) -> bytes:
    head = b"POST %b HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer client\r\n" % path
    return head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)


class _Transport(asyncio.Transport):
    """Collects a connection's responses."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.responses: list[bytes | bytearray | memoryview] = []

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.responses.append(data)

    def is_closing(self) -> bool:
        return False

    def resume_reading(self) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0


def _build_checkout(number: int, vendor: str | None) -> bytes:
    """Return a request with the fields that the Python client sends."""
    user = number % 2000
    client = {"id": f"{user:036}", "user": f"user{user:04}", "host": "ws12", "pid": 1, "app": "cad"}
    nonce = vendor and build_proof_nonce(f"{number:022}", [vendor])
    request = {"feature": "cad", "nonce": nonce, "count": 1, "wait": 0.0, "version": None}
    body = json.dumps({**request, "id": f"{number:036}", "client": client})
    return _format_request(b"/v1/authorizations", body.encode())


async def _connect(pool: InProcessPool) -> tuple[HttpServerConnection, _Transport]:
    server = pool.server(pool.leader)
    code = make_code(pool.key, count=1000, feature="cad", pool_key=server.state.pool_key)
    text = write_license_file(None, 1, [read_code(code, [pool.key.public])])
    await server.admin.change_handlers.install_license(text, alone=True, force=True)
    await pool.advance(3)
    access = AccessControl(SharedTokens.from_pair("admin", "client"))
    router = Router([Endpoint(route, server, access) for route in ROUTES], WebUi())
    shared = SharedConnectionState(router, ConnectionLimits(), server.flush_ledger)
    connection, transport = HttpServerConnection(shared), _Transport()
    connection.connection_made(transport)
    return connection, transport


def _start_counting() -> None:
    with subprocess.Popen(["vgdb", f"--pid={os.getpid()}", "instrumentation", "on"]) as switch:
        while switch.poll() is None:  # Valgrind takes commands only while the program runs.
            sum(range(1000))


async def _serve_cycles() -> None:
    async with InProcessPool(1) as pool:
        connection, transport = await _connect(pool)
        numbers = count()

        async def send(requests: Sequence[bytes]) -> bytes:
            transport.responses.clear()
            for request in requests:
                connection.data_received(request)
            await asyncio.sleep(0)
            return b"".join(transport.responses)

        async def run(kind: str) -> None:
            vendor = pool.key.public.fingerprint if kind == "proof" else None
            checkouts = [_build_checkout(next(numbers), vendor) for _ in range(_CYCLES)]
            proofs = checkins = 0
            os.getppid()  # Callgrind starts a new count here.
            for batch in batched(checkouts, _CLIENTS, strict=True):
                granted = await send(batch)
                proofs += granted.count(b'"proof":{')
                bodies = [b'{"tokens":[%b]}' % token for token in _TOKEN.findall(granted)]
                returned = await send([_format_request(b"/v1/checkins", body) for body in bodies])
                checkins += returned.count(b'"unknown":[]')
            await pool.advance(_SETTLE_S)
            os.getppid()
            await pool.advance(_SETTLE_S)
            os.getppid()
            if (checkins, proofs) != (_CYCLES, _CYCLES if vendor else 0):
                sys.exit(f"{kind}: {checkins} checkins and {proofs} proofs in {_CYCLES} cycles")

        gc.disable()  # As in a real server, which collects on a timer.
        for kind in COUNTED_KINDS:
            await run(kind)
        _start_counting()
        for kind in COUNTED_KINDS:
            await run(kind)


if __name__ == "__main__":
    run_virtual(_serve_cycles())
