"""Runs `licraft demo --simulate` on free ports."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from support.real.processes import free_demo_port, wait_for

_START_TIMEOUT_S = 60.0


class RunningDemo(NamedTuple):
    """A demo's process, its server URLs, and a function that returns its output."""

    process: subprocess.Popen[bytes]
    urls: list[str]
    read_output: Callable[[], str]


@contextmanager
def run_demo(directory: Path, *, simulate: bool = True) -> Iterator[RunningDemo]:
    """Run a demo with its files below `directory`, and kill it on exit."""
    port, output = free_demo_port(), directory / "output"
    environ = {key: value for key, value in os.environ.items() if not key.startswith("LICRAFT_")}
    options = ["--port", str(port), *["--simulate"] * simulate]
    with output.open("w") as file:
        process = subprocess.Popen(
            [sys.executable, "-m", "licraft", "demo", *options],
            env=environ | {"TMPDIR": str(directory)},
            stdout=file,
            stderr=subprocess.STDOUT,
        )
    try:
        wait_for(lambda: "Ctrl-C" in output.read_text(), _START_TIMEOUT_S, "the startup message")
        urls = [f"http://127.0.0.1:{port + number}" for number in range(3)]
        yield RunningDemo(process, urls, output.read_text)
    finally:
        process.kill()
        process.wait()
