"""Programs of a release that hold one seat, and print what happens to it, one line each."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.real.processes import READY_S, ServerPool, wait_for

ROOT = Path(__file__).resolve().parents[2]
TODAY = "today"

PYTHON = """
import os, time
from licraft.client import Client, LicraftError

key = os.environ.get("VENDOR_KEY")
with Client(os.environ["LICRAFT_SERVERS"].split(","), vendor_key=key) as client:
    warn = lambda seat, by, note: print("warned:", note, flush=True)
    try:
        seat = client.checkout("cad", wait=30, on_asked=warn)
    except LicraftError as error:
        raise SystemExit(f"refused: {type(error).__name__}: {error}")
    print("granted", flush=True)
    while seat.valid:
        time.sleep(0.1)
    print("lost:", seat.lost_reason, seat.lost_detail, flush=True)
"""

C = r"""
#include "licraft.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(void) {
    licraft_settings settings = {.vendor_key = getenv("VENDOR_KEY")};
    licraft_error error;
    char shown[512] = "", text[512] = "";
    setvbuf(stdout, NULL, _IOLBF, 0);
    licraft_client *client = licraft_open(&settings, NULL);
    licraft_seat *seat = licraft_checkout(client, "cad", 1, 30, NULL, &error);
    if (!seat) return printf("refused: %d: %s\n", error.code, error.text), 1;
    for (puts("granted"); licraft_valid(seat, &error); usleep(100000)) { /* The API is polled. */
        licraft_text(seat, NULL, "ask", text, sizeof text);
        if (strcmp(text, shown)) printf("warned: %s\n", strcpy(shown, text));
    }
    printf("lost: %s\n", error.text);
    return 0;
}
"""

JOB = "echo granted; exec sleep 600"


class Programs:
    """Builds and starts programs. `close` kills those that are still running."""

    def __init__(self, directory: Path):
        self._directory = directory
        self._commands: dict[str, list[str]] = {}
        self._started: dict[str, tuple[subprocess.Popen, Path]] = {}

    def build(self, release: str, *kinds: str) -> list[str]:
        """Prepare a release's programs of the kinds "python", "c" and "exec". Return the names."""
        folder = self._directory / release
        if release == TODAY:
            folder.mkdir(exist_ok=True)
            python, sources = [sys.executable], ROOT / "clients/c"
        else:
            _extract(release, folder, "licraft", *(["clients/c"] if "c" in kinds else []))
            python = ["env", f"PYTHONPATH={folder}", sys.executable, "-P"]
            sources = folder / "clients/c"
        commands = {
            "python": [*python, "-c", PYTHON],
            "exec": [*python, "-m", "licraft", "exec", "--wait=30", "cad", "--", "sh", "-c", JOB],
            "c": [str(folder / "program")],
        }
        if "c" in kinds:
            (folder / "main.c").write_text(C)
            build = ["cc", "-DLICRAFT_OPENSSL", "-pthread", f"-I{sources}", "-o", "program"]
            files = ["main.c", sources / "licraft.c", "-lcurl", "-lcrypto"]
            subprocess.run([*build, *files], cwd=folder, check=True)
        self._commands |= {f"{kind} {release}": commands[kind] for kind in kinds}
        return [f"{kind} {release}" for kind in kinds]

    def start(self, names: list[str], *pools: ServerPool, vendor_key: str = "") -> None:
        """Start programs that list the servers of these pools, and verify proofs if given a key."""
        environ = os.environ | ({"VENDOR_KEY": vendor_key} if vendor_key else {})
        environ["LICRAFT_SERVERS"] = ",".join(url for p in pools for url in p.urls.values())
        for name in names:
            assert name not in self._started or self._started[name][0].poll() is not None
            path = self._directory / f"{name}.out"
            with path.open("w") as file:
                process = subprocess.Popen(
                    self._commands[name], env=environ, stdout=file, stderr=subprocess.STDOUT
                )
            self._started[name] = process, path

    def output(self, name: str) -> str:
        return self._started[name][1].read_text()

    def exit_status(self, name: str) -> int:
        return self._started[name][0].wait(READY_S)

    def running(self) -> list[str]:
        """Return the programs that have not exited. Each exits when it loses its seat."""
        return [name for name, (process, _) in self._started.items() if process.poll() is None]

    def wait_for_output(self, names: list[str], text: str) -> None:
        for name in names:
            wait_for(lambda name=name: text in self.output(name), READY_S, f"{name}: {text}")

    def close(self) -> None:
        for name, (process, _) in self._started.items():
            process.kill()
            process.wait()
            print(f"--- {name}\n{self.output(name)}")


def _extract(release: str, folder: Path, *paths: str) -> None:
    folder.mkdir()
    archive = ["git", "-C", ROOT, "archive", "--output", folder / "source.tar", release, *paths]
    if not shutil.which("git") or subprocess.run(archive, check=False).returncode:
        pytest.skip("needs the history of the repository")  # A source package has none.
    subprocess.run(["tar", "-xf", "source.tar"], cwd=folder, check=True)
