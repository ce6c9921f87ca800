"""Builds the C test programs in `clients/c/tests` and sends commands to them."""

import os
import shutil
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.real.expiring_ca import readable_by_wine
from support.runner.builds import build_shared

from licraft.provisioning.certificate_authority import create_ca, issue_certificate

ROOT = Path(__file__).parents[3]
SOURCES = ROOT / "clients/c"
STRICT = ["-g1", "-O0", "-std=c99", "-Wall", "-Wextra", "-Werror", "-pedantic"]
MEMORY = "-fsanitize=address,undefined", "-fno-sanitize-recover=all"
THREADS = ("-fsanitize=thread",)
LOAD_CURL_AT_RUNTIME = "-DLICRAFT_LOAD_CURL"
NO_CURL = "-DLICRAFT_NO_CURL"
SHIFTED = (
    str(SOURCES / "tests/shifted.c"),
    "-Wl,--wrap=clock_gettime,--wrap=gettimeofday,--wrap=gethostname,--wrap=getaddrinfo",
)
CAPTURE_TEXT: dict[str, Any] = {"capture_output": True, "text": True}
SLICE_S = 1.0
"""How long a request waits in a server's queue in these tests before the client resends it."""
CLOSE_S = 2.0
"""The timeout for closing a client in these tests."""


def build(folder: Path, name: str, *flags: str, proofs: str = "openssl") -> Path:
    """Compile a program in `clients/c`. Skip the test if the compiler or a library is missing.

    `folder` must be in pytest's base temporary directory, where programs with the same compiler
    options share the library's object file. `proofs` is the cryptography library, or "none".
    """
    header, library = {
        "openssl": ("openssl/evp.h", "-lcrypto"),
        "sodium": ("sodium.h", "-lsodium"),
        "none": ("stdio.h", "-lc"),
    }[proofs]
    flags = "-D_POSIX_C_SOURCE=200809L", f"-DLICRAFT_{proofs.upper()}", *flags
    _require_compiler(folder, header, flags)
    sources = [SOURCES / name]
    if '#include "../licraft.c"' not in sources[0].read_text("utf-8"):
        options = sorted(flag for flag in flags if flag.startswith(("-D", "-f")))
        compile_library = partial(_run_compiler, [*options, "-c", SOURCES / "licraft.c"])
        sources.append(build_shared(folder.parent, repr(options), compile_library) / "licraft.o")
    built = folder / Path(name).stem
    curl = "-ldl" if {LOAD_CURL_AT_RUNTIME, NO_CURL} & {*flags} else "-lcurl"
    _run_compiler([*flags, *sources, "-o", built, curl, library, "-lpthread"], folder)
    return built


def _require_compiler(folder: Path, header: str, flags: tuple[str, ...]) -> None:
    if shutil.which("cc") is None:
        pytest.skip("there is no C compiler")
    probe = ["cc", *flags, "-x", "c", "-", "-o", str(folder / "probe")]
    program = f"#include <curl/curl.h>\n#include <{header}>\nint main(void) {{ return 0; }}\n"
    if subprocess.run(probe, input=program, **CAPTURE_TEXT).returncode:
        pytest.skip(f"no sanitizers, or no libcurl4-openssl-dev libssl-dev libsodium-dev: {header}")


def _run_compiler(arguments: list[str | Path], folder: Path) -> None:
    done = subprocess.run(["cc", *STRICT, *arguments], cwd=folder, **CAPTURE_TEXT)
    assert done.returncode == 0, done.stderr


def build_once(base: Path, name: str, *flags: str) -> Path:
    """Like `build`, but cache the executable for the whole test run."""
    directory = build_shared(base, repr((name, flags)), lambda path: build(path, name, *flags))
    return directory / Path(name).stem


@pytest.fixture(scope="module", name="commands")
def commands_fixture(tmp_path_factory) -> Path:
    times = f"-DSLICE_S={SLICE_S}", f"-DCLOSE_S={CLOSE_S}"
    return build_once(tmp_path_factory.getbasetemp(), "tests/commands.c", *MEMORY, *times)


@pytest.fixture(scope="module", name="reader")
def reader_fixture(tmp_path_factory) -> Path:
    return build_once(tmp_path_factory.getbasetemp(), "tests/reader.c", *MEMORY)


class CProgram:
    """A running C test program that executes the commands it reads from stdin."""

    def __init__(self, program: Path, urls: list[str], token: str = "", **settings: object):
        arguments = [str(part) for pair in settings.items() for part in pair]
        known = {"LICRAFT_SERVERS": ",".join(urls), "LICRAFT_TOKEN": token, "USER": "ann"}
        self.process = subprocess.Popen(
            [str(program), *arguments],
            env=os.environ | known,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.lost: list[str] = []
        self.opened = self.line()

    def line(self) -> str:
        """Return the next output line, collecting reports of lost seats in `lost` along the way."""
        assert self.process.stdout is not None
        while (line := self.process.stdout.readline().strip()).startswith("lost"):
            self.lost.append(line)
        return line

    def tell(self, command: str):
        assert self.process.stdin is not None
        self.process.stdin.write(f"{command}\n")
        self.process.stdin.flush()

    def do(self, command: str) -> str:
        self.tell(command)
        return self.line()

    def close(self):
        """Make the program check in its seats and exit. Fail if a sanitizer reported an error."""
        if self.process.stdout.closed:
            return
        with suppress(BrokenPipeError):  # It may have exited already.
            self.process.stdin.close()
        watchdog = threading.Timer(60, self.process.kill)
        watchdog.start()
        try:
            with self.process.stdout, self.process.stderr:
                rest, found = self.process.stdout.read(), self.process.stderr.read()
        finally:
            watchdog.cancel()
        assert (self.process.wait(20), found) == (0, ""), found[-6000:]
        self.lost += [line for line in rest.splitlines() if line.startswith("lost")]


@pytest.fixture(name="begin")
def begin_fixture(commands, pool) -> Iterator:
    """A factory that starts the C test program against the scripted pool."""
    begun: list[CProgram] = []

    def begin(urls: list[str] | None = None, **settings: object) -> CProgram:
        begun.append(CProgram(commands, urls or pool.urls, "secret", **settings))
        return begun[-1]

    yield begin
    for program in begun:
        program.close()


class Authority:
    """A CA whose certificate is in `file`."""

    def __init__(self, file):
        self.now, self.file = datetime.now(UTC), file
        self.ca = readable_by_wine(lambda: create_ca("acme", self.now))
        file.write_text(self.ca.cert)

    def server_context(self, host="localhost", age_days=0) -> ssl.SSLContext:
        issued = self.now - timedelta(days=age_days)
        leaf = readable_by_wine(
            lambda: issue_certificate(self.ca, "alpha", host, issued, https=True)
        )
        file = self.file.with_suffix(".server")
        file.write_text(leaf.cert + leaf.key)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(file)
        return context


def run_reader(reader, *words, lines=()) -> list[str]:
    given = "".join(f"{line}\n" for line in lines)
    return subprocess.run(
        [reader, *words], input=given, **CAPTURE_TEXT, check=True
    ).stdout.splitlines()
