"""Drives `clients/c/tests/claims.c`, a test program for the C client's request and event API."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from integration.helpers.c_programs import (
    LOAD_CURL_AT_RUNTIME,
    MEMORY,
    SOURCES,
    STRICT,
    THREADS,
    build_once,
)

NOTHING, GRANTED, REFUSED, WARNING, RESUMED, ENDED, CLOSED, QUEUED, ASKED, CA_EXPIRING = range(10)
NO_SEATS, NOT_PROVED, INVALID, UNAVAILABLE, LOST, FAILED = 1, 5, 6, 7, 9, 10
NOT_LICENSED, DENIED = 3, 8
PATIENT_MS = 90_000  # Wine's first handshake is slow.
FAST_QUEUE_POLL = "-DPLACE_S=0.3"
FAST_REFRESH = "-DREFRESH_S=0.2"
LONG_MS = 30_000


class Report(NamedTuple):
    event: int
    code: int
    held: int
    tag: int
    left_ms: int
    ttl_ms: int
    place: int
    license_days: int
    server: str
    text: str


class EventDriver:
    """A running `claims.c` process, which has one C client and takes commands on stdin."""

    def __init__(self, command: list[str], environ: dict[str, str]):
        self.process = subprocess.Popen(
            command,
            env=environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
        )
        assert self.process.stdout.readline() == "8 696\n"

    def do(self, *words: object) -> str:
        self.process.stdin.write("\t".join(str(word) for word in words if word is not None) + "\n")
        self.process.stdin.flush()
        return self.process.stdout.readline().rstrip("\n") or self.process.stderr.read()

    def report(self, *words: object) -> Report:
        said = self.do(*words)
        assert "\t" in said, said
        *numbers, server, text = said.split("\t")
        return Report(*map(int, numbers), server, text)

    def request(self, features="cad", seat=0, count=1, wait_ms=0, version=None, options=None):
        """Request seats. `options` are separated by spaces."""
        if options is None:
            assert self.do("request", seat, features, count, wait_ms, version) == "1"
        else:
            assert self.do("with", seat, features, count, wait_ms, version or "", options) == "1"

    def request_any(self, feature, alternatives, seat=0, count=1, wait_ms=0, options=None):
        assert self.do("any", seat, feature, count, wait_ms, alternatives, options) == "1"

    def take_any(self, feature, alternatives, seat=0, **more) -> Report:
        self.request_any(feature, alternatives, seat, **more)
        return self.held(seat)

    def paid(self, feature=None, seat=0) -> tuple[str, int] | None:
        units, name = self.do("paid", seat, feature).split("\t")
        return None if (units, name) == ("-1", "") else (name, int(units))

    def take_offline(self, feature="cad", count=1, seconds=0, version="", options=None) -> Report:
        return self.report("offline", 0, feature, count, seconds, version, options)

    def return_offline(self, feature="cad") -> Report:
        return self.report("return", feature)

    def take(self, features="cad", seat=0, **more) -> Report:
        """Request seats and wait until the request is granted or denied."""
        self.request(features, seat, **more)
        return self.held(seat)

    def held(self, seat=0, wait_ms=LONG_MS) -> Report:
        return self.report("held", seat, wait_ms)

    def next(self, wait_ms=LONG_MS) -> Report:
        return self.report("next", wait_ms)

    def until(self, event: int) -> list[int]:
        """Read events up to and including `event`, and return them."""
        events = [self.next().event]
        while events[-1] not in (event, NOTHING):
            events.append(self.next().event)
        return events

    def text(self, name: str, feature=None, seat=0) -> str | None:
        length, text = self.do("text", seat, name, 1000, feature).split("\t")
        return None if length == "-1" else text

    def close(self):
        """Stop the process, and fail if a sanitizer reported an error."""
        if not self.process.stdin.closed:
            _, found = self.process.communicate(timeout=30)
            assert (self.process.returncode, found) == (0, ""), found[-6000:]


@pytest.fixture(scope="module", name="wine")
def wine_fixture(tmp_path_factory) -> Iterator[tuple[list[str], dict[str, str]]]:
    """Build the test program for Windows with WinHTTP, and set up a private Wine prefix."""
    compiler = "x86_64-w64-mingw32-gcc"
    if not all(map(shutil.which, (compiler, "wine", "wineserver"))):
        pytest.skip("there is no MinGW or no Wine: gcc-mingw-w64-x86-64 wine wine64")
    folder = tmp_path_factory.mktemp("wine")
    program, place = str(folder / "claims.exe"), folder / "prefix"
    sources = [str(SOURCES / "tests/claims.c"), str(SOURCES / "licraft.c")]
    flags = [*STRICT, FAST_QUEUE_POLL, "-DLICRAFT_WINHTTP", "-lwinhttp", "-lcrypt32"]
    subprocess.run([compiler, *sources, *flags, "-o", program], check=True)
    known = {"WINEPREFIX": str(place), "WINEDEBUG": "-all", "LC_ALL": "C.UTF-8"}
    known["WINEDLLOVERRIDES"] = "mscoree,mshtml="  # Otherwise Wine offers to download these.
    quiet = {"env": os.environ | known, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    place.mkdir()
    subprocess.run(["wineserver", "-p60"], **quiet, check=True)
    subprocess.run(["wine", "wineboot", "--init"], **quiet, check=True)
    yield ["wine", program], known
    subprocess.run(["wineserver", "--kill"], **quiet)  # Affects only this Wine prefix.
    shutil.rmtree(place, ignore_errors=True)


@pytest.fixture(
    name="kind",
    params=["memory", "threads", pytest.param("windows", marks=pytest.mark.soak)],
)
def kind_fixture(request) -> str:
    """The build variant of the test program: one of the sanitizers, or Windows."""
    return request.param


@pytest.fixture(name="claims")
def claims_fixture(kind, request, tmp_path_factory, tmp_path: Path) -> Iterator:
    """A factory that starts the test program. Uppercase keyword arguments are environment
    variables; the others are client settings.
    """
    if kind == "windows":
        command, known = request.getfixturevalue("wine")
    else:
        flags = (*MEMORY, LOAD_CURL_AT_RUNTIME) if kind == "memory" else THREADS
        built = build_once(
            tmp_path_factory.getbasetemp(), "tests/claims.c", *flags, FAST_QUEUE_POLL, FAST_REFRESH
        )
        command, known = [str(built)], {}
    begun: list[EventDriver] = []

    def begin(urls: list[str], **given: str) -> EventDriver:
        variables = {name: given.pop(name) for name in list(given) if name.isupper()}
        usual = {"LICRAFT_SERVERS": "", "LICRAFT_OFFLINE": str(tmp_path / "offline")}
        begun.append(program := EventDriver(command, os.environ | known | usual | variables))
        for name, value in {"servers": ",".join(urls), **given}.items():
            assert program.do("set", name, value.replace("\n", " ")) == "0"
        return program

    yield begin
    for program in begun:
        program.close()


def take(program, seat=0):
    program.request(seat=seat, wait_ms=PATIENT_MS)
    return program.held(seat, wait_ms=-1)
