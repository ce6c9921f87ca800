"""Starts and controls the subprocesses that run the clients of a chaos test."""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

import msgspec

from chaos.reports import ClientConfig, HolderReport, Tally

PER_PROCESS = 500
END_S = 30.0
_TESTS = Path(__file__).parents[1]


class ClientProcesses:
    """Subprocesses that run holders or visitors. Leaving the context kills them."""

    def __init__(self, log: Path, module: str = "chaos.holders"):
        self._log = log
        self._module = module
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> ClientProcesses:
        return self

    def __exit__(self, *_: object):
        for process in self._processes:
            process.kill()
            process.wait()
            for pipe in (process.stdin, process.stdout):
                if pipe is not None:
                    pipe.close()

    def gather(self, orders: ClientConfig, enter: Sequence[str], environ: Mapping[str, str]):
        """Start the holders; `enter` is the command that enters their network."""
        path = os.pathsep.join([str(_TESTS), str(_TESTS.parent)])
        for start in range(0, len(orders.wishes), PER_PROCESS):
            part = msgspec.structs.replace(
                orders,
                wishes=orders.wishes[start : start + PER_PROCESS],
                seed=orders.seed + start,
                raw=0 if start else orders.raw,
            )
            with self._log.open("ab") as log:
                process = subprocess.Popen(
                    [*enter, sys.executable, "-m", self._module],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    env={**environ, "PYTHONPATH": path},
                )
            self._processes.append(process)
            self._send_line(process, msgspec.json.encode(part))

    def tally(self) -> Tally:
        """Return the seats that all clients hold now."""
        seats: Counter[str] = Counter()
        holding = 0
        for tally in self._request_from_all(b"tally", Tally):
            seats.update(tally.seats)
            holding += tally.holding
        return Tally(holding, dict(seats))

    def end(self) -> list[HolderReport]:
        """Make all holders check in their seats, and return their reports."""
        return [
            report for part in self._request_from_all(b"end", list[HolderReport]) for report in part
        ]

    def leave(self):
        """Make all visitors check in their seats, and wait until they have."""
        self._request_from_all(b"end", bool)

    def _request_from_all[T](self, command: bytes, answer: type[T]) -> list[T]:
        for process in self._processes:
            self._send_line(process, command)
        lines = [_pipe(process.stdout).readline() for process in self._processes]
        if not all(lines):
            end = self._log.read_text(encoding="utf-8", errors="replace")[-4000:]
            raise RuntimeError(f"a process of holders ended: {end}")
        return [msgspec.json.decode(line, type=answer) for line in lines]

    @staticmethod
    def _send_line(process: subprocess.Popen[bytes], line: bytes):
        pipe = _pipe(process.stdin)
        pipe.write(line + b"\n")
        pipe.flush()


def _pipe(pipe: IO[bytes] | None) -> IO[bytes]:
    assert pipe is not None
    return pipe
