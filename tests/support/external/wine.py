"""Wine, and an administrator's Windows workstation in it, with licraft installed by pip.

The workstation's `ssh.exe` is a stand-in, which relays its arguments and streams to Linux.
"""

import fcntl
import io
import json
import os
import shutil
import socketserver
import subprocess
import sys
import threading
import zipfile
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TOOLS = ("wine", "wineserver", "micromamba", "x86_64-w64-mingw32-gcc")
_PYTHON_VERSION = "3.14"
"""That of the archive for Windows, because conda-forge has no 3.15 for it."""

_RANDOM_SOURCE = """\
char __stdcall SystemFunction036(void *buffer, unsigned long length);
__declspec(dllexport) int ProcessPrng(void *buffer, unsigned long long length) {
    return SystemFunction036(buffer, length);
}
"""
"""Rust's libraries need this function of Windows 10, which Wine 8 does not have."""

_SITE_CUSTOMIZATION = """\
import socket, sys

# Wine 8 has neither WMI nor the keepalive options.
sys.modules["_wmi"] = None
for name in ("TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_KEEPCNT"):
    delattr(socket, name)

def hide_proc(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).replace("\\\\", "/").startswith("/proc"):
            raise FileNotFoundError(2, "No such file or directory", arguments[0])

sys.addaudithook(hide_proc)
"""

_SSH_SOURCE = """\
import json, os, socket, sys, threading

relay = socket.create_connection(("127.0.0.1", int(os.environ["SSH_RELAY_PORT"])))
relay.sendall(json.dumps(sys.argv[1:]).encode() + b"\\n")

def send_input():
    while data := os.read(0, 65536):
        relay.sendall(data)
    relay.shutdown(socket.SHUT_WR)

threading.Thread(target=send_input, daemon=True).start()
for line in relay.makefile("rb"):
    descriptor, value = json.loads(line)
    if descriptor is None:
        os._exit(value)
    os.write(descriptor, value.encode("latin-1"))
"""


class _SshRelay(socketserver.StreamRequestHandler):
    def handle(self):
        pipe = subprocess.PIPE
        command = ["ssh", *json.loads(self.rfile.readline())]
        process = subprocess.Popen(command, 0, None, pipe, pipe, pipe, env=self.server.environ)
        sending = threading.Lock()

        def send(*message):
            with sending:
                self.wfile.write(json.dumps(message).encode() + b"\n")

        def copy_input():
            with suppress(OSError, ValueError), process.stdin:
                while data := self.rfile.read1():
                    process.stdin.write(data)

        def copy_output(descriptor, stream):
            while data := stream.read(65536):
                send(descriptor, data.decode("latin-1"))

        with process:
            threading.Thread(target=copy_input, daemon=True).start()
            errors = threading.Thread(target=copy_output, args=(2, process.stderr))
            errors.start()
            copy_output(1, process.stdout)
            errors.join()
            send(None, process.wait())


class WinePrefix:
    """A Windows 10 of its own in `place`."""

    def __init__(self, place: Path) -> None:
        self._place = place
        self.drive = place / "wine/drive_c"
        self.home = self.drive / "Work of Zoë"
        self.environ = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("LICRAFT_", "PYTHON"))
        } | {
            "LC_ALL": "C.UTF-8",
            "LICRAFT_COMPILE": "0",
            "CONDA_OVERRIDE_WIN": "10.0",
            "WINEDEBUG": "-all",
            "WINEPREFIX": str(place / "wine"),
            # NumPy needs Microsoft's C runtime. The others would offer downloads or a debugger.
            "WINEDLLOVERRIDES": "ucrtbase=n,b;mscoree,mshtml,winedbg.exe=",
        }

    def boot(self) -> None:
        """Create the prefix, and add what Wine 8 is missing."""
        (self._place / "wine").mkdir()
        self._prepare("wineserver", "--persistent")
        self._prepare("wine", "wineboot", "--init")
        self._prepare("wine", "winecfg", "-v", "win10")
        self._compile(_RANDOM_SOURCE, "bcryptprimitives.dll", "-shared", "-ladvapi32")
        self.home.mkdir()

    def _compile(self, source: str, name: str, *options: str) -> None:
        (self._place / "source.c").write_text(source)
        self._prepare(TOOLS[-1], "source.c", *options, "-o", self.drive / "windows/system32" / name)

    def _install_from_conda(self, prefix: Path, *packages: str) -> None:
        conda = ["micromamba", "create", "--yes", "--channel=conda-forge", "--platform=win-64"]
        self._prepare(*conda, "--prefix", prefix, *packages)

    def run(self, *command: str | Path, status: int = 0) -> subprocess.CompletedProcess[bytes]:
        """Run a Windows program in `home`, and check its exit status."""
        done = subprocess.run(
            ["wine", *(f"Z:{word}" if isinstance(word, Path) else word for word in command)],
            cwd=self.home,
            env=self.environ,
            input=b"",
            capture_output=True,
            timeout=600,
        )
        output = (done.stdout + done.stderr).decode(errors="replace")
        print(">", *command, f"\n{output[-1500:]}", flush=True)
        assert (done.returncode, "Traceback" in output) == (status, False)
        return done

    def close(self) -> None:
        """End the processes of this prefix, and delete it."""
        subprocess.run(["wineserver", "--kill"], env=self.environ, check=False)
        shutil.rmtree(self._place / "wine", ignore_errors=True)

    def _prepare(self, *command: str | Path) -> None:
        # Wine's services would keep a pipe open.
        with (self._place / "setup.log").open("w+") as log:
            done = subprocess.run(
                command, cwd=self._place, env=self.environ, stdout=log, stderr=log, check=False
            )
            log.seek(0)
            assert done.returncode == 0, log.read()


class WindowsWorkstation(WinePrefix):
    """`ssh` on the PATH of `ssh_environ` serves this prefix's ssh commands."""

    def __init__(self, place: Path, ssh_environ: dict[str, str]) -> None:
        super().__init__(place)
        self._python = self.drive / "python"
        self._relay = socketserver.ThreadingTCPServer(("127.0.0.1", 0), _SshRelay)
        self._relay.environ = ssh_environ
        threading.Thread(target=self._relay.serve_forever, daemon=True).start()
        self.environ["SSH_RELAY_PORT"] = str(self._relay.server_address[1])
        self.environ["WINEPATH"] = r"C:\python\Scripts;C:\python\Library\bin;C:\python"

    def install(self) -> None:
        """Install Windows' Python, the dependencies, and then licraft's wheel with pip."""
        packages = self._python / "Lib/site-packages"
        uv = Path(sys.executable).with_name("uv")
        self.boot()
        self._install_from_conda(self._python, f"python={_PYTHON_VERSION}")
        target = ["--python-platform=x86_64-pc-windows-msvc", f"--python-version={_PYTHON_VERSION}"]
        target += ["--target", packages, "--constraint", ROOT / ".ci/constraints.txt"]
        self._prepare(uv, "pip", "install", *target, "--requirement", ROOT / "setup.cfg", "pip")
        with (ROOT / "setup.cfg").open() as lock:  # Builds share a directory in the source tree.
            fcntl.flock(lock, fcntl.LOCK_EX)
            self._prepare(uv, "build", "--out-dir=dist", ROOT)
        (packages / "sitecustomize.py").write_text(_SITE_CUSTOMIZATION)
        wheel = Path(shutil.copy(next(self._place.glob("dist/*.whl")), self.home))
        pip = ["-m", "pip", "install", "--no-index", "--no-deps", "--no-compile", wheel.name]
        self.run("python.exe", *pip, "--ignore-requires-python")
        # pip's launcher runs the archive at its own end.
        script = io.BytesIO()
        with zipfile.ZipFile(script, "w") as archive:
            archive.writestr("__main__.py", _SSH_SOURCE)
        launcher = (packages / "pip/_vendor/distlib/t64.exe").read_bytes()
        program = launcher + b"#!C:\\python\\python.exe\r\n" + script.getvalue()
        (self._python / "Scripts/ssh.exe").write_bytes(program)

    def close(self) -> None:
        """End the processes of this prefix, and delete it."""
        self._relay.shutdown()
        self._relay.server_close()
        super().close()
