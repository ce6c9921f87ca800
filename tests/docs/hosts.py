"""Hosts for pages that say `ssh alpha ...`: each is this machine with a file system of its own.

`put_on_path` makes commands `ssh` and `scp` that never leave this machine. A host begins with
this machine's files; what is written there, users and units too, only that host sees (overlayfs
on a tmpfs, in a mount namespace that ends with its last process). licraft is in /opt/licraft, as
after the block that installs the package, which needs an index.

On a host `systemctl` does to licraft what its unit file says: user and group, environment, state
directory, waiting until the server is ready, starting it again. It does not confine the server, and
nothing starts at boot. So that a page takes minutes, servers have a short `lease` and `ttl`.

Needs Linux and root. Runs as a program of its own, under the names of those commands. A page
runs them hundreds of times, so they import as little as they can.
"""

import os
import sys
import time
from pathlib import Path
lazy import contextlib
lazy import grp
lazy import pwd
lazy import shlex
lazy import signal
lazy import socket
lazy import subprocess
lazy import threading
lazy from collections.abc import Sequence

PLACE = "READERS_HOSTS"
"""The variable that names the folder of a page's hosts."""
SHORT = {"LICRAFT_LEASE": "2s", "LICRAFT_TTL": "8s"}

_INSIDE = ("systemctl", "journalctl")
_UNITS = Path("/etc/systemd/system")
_RUN = Path("/run/licraft-unit")
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_POLL_S = 0.05


def impossible() -> str:
    """Why this machine can have no hosts; nothing if it can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "hosts of their own need Linux and root"
    probe = subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False)
    return f"no mount namespaces: {probe.stderr.decode().strip()}" if probe.returncode else ""


def put_on_path(folder: Path) -> str:
    """Write the commands that reach hosts into `folder`; returns the PATH that finds them first."""
    folder.mkdir()
    _write_program(folder / "scp", f"{_this_program()} scp")
    (folder / "ssh").write_text(_SSH.replace("THIS_PROGRAM", _this_program()), encoding="utf-8")
    (folder / "ssh").chmod(0o755)
    return f"{folder}:{os.environ['PATH']}"


def _this_program() -> str:
    # Unlike a script, an imported module has cached bytecode.
    folder = str(Path(__file__).resolve().parent)
    program = f"import sys; sys.path.append({folder!r}); import hosts; sys.exit(hosts.main())"
    return shlex.join([sys.executable, "-I", "-S", "-c", program])


def _write_program(path: Path, command: str) -> None:
    path.write_text(f'#!/bin/sh\nexec {command} "$@"\n', encoding="utf-8")
    path.chmod(0o755)


# --- From outside ---

# Runs a command on a host, as root in its home, with nothing of the caller's environment.
_SSH = f"""#!/bin/sh
if [ "$1" = -T ]; then
    until [ "$1" = -- ]; do shift; done
    shift
fi
host=$1
shift
[ -e "${PLACE}/$host.made" ] || THIS_PROGRAM create "$host" || exit
exec env -i PATH={_PATH} HOME=/root LANG=C.UTF-8 \\
    {PLACE}="${PLACE}" READER_OF_PAGE="$READER_OF_PAGE" \\
    nsenter --mount="/proc/$(cat "${PLACE}/keeper")/ns/mnt" \\
    chroot "${PLACE}/$host/root" sh -c "cd /root && $*"
"""


def create(arguments: Sequence[str]) -> int:
    """Create a host, unless it exists."""
    _root(arguments[0])
    return 0


def scp(arguments: Sequence[str]) -> int:
    """Copy files to or from hosts; a target without a beginning `/` is below root's home."""
    options = [word for word in arguments if word.startswith("-")]
    return _within(["cp", *options, "--", *map(_place, arguments[len(options) :])])


def _place(word: str) -> str:
    host, colon, path = word.partition(":")
    if not colon:
        return str(Path(word).absolute())
    return f"{_root(host)}{path if path.startswith('/') else f'/root/{path}'}"


def _root(host: str) -> Path:
    """The file system of a host, made when it is first spoken of."""
    place = Path(os.environ[PLACE])
    root = place / host / "root"
    if not host.isalnum():
        raise SystemExit(f"{host!r} is no host: a name of letters and digits, without options")
    if not (place / "keeper").exists():
        _keep(place)
    if not (made_before := place / f"{host}.made").exists():
        made = _within(["sh", "-euc", _HOST, "sh", str(place / host)])
        made = made or _within([*shlex.split(_this_program()), "furnish", str(root)])
        if made:
            raise SystemExit(f"{host}: cannot be made")
        made_before.touch()
    return root


def _keep(place: Path) -> None:
    """Have a mount namespace, and a process that keeps it until the page ends."""
    place.mkdir(exist_ok=True)
    script = 'mount -t tmpfs -o mode=755 hosts "$1" && touch "$1.ready" && exec sleep infinity'
    keeper = subprocess.Popen(
        ["unshare", "--mount", "--propagation", "private", "sh", "-c", script, "sh", str(place)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    while not place.with_name(f"{place.name}.ready").exists():
        if keeper.poll() is not None:
            raise SystemExit("no mount namespace for hosts")
        time.sleep(_POLL_S)
    (place / "keeper").write_text(str(keeper.pid), encoding="ascii")


_HOST = """
mkdir -p "$1/written" "$1/work" "$1/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/written,workdir=$1/work" "$1/root"
mount --rbind /proc "$1/root/proc"
mount --rbind /dev "$1/root/dev"
# Hide the connection files of this machine's root. Only the overlay changes.
chroot "$1/root" rm -rf /root/.config/licraft
"""


def furnish(arguments: Sequence[str]) -> int:
    """Put into a new host what a machine with systemd and licraft has."""
    root = Path(arguments[0])
    for name in _INSIDE:
        _write_program(root / "usr/local/sbin" / name, f"{_this_program()} {name}")
    (root / "opt/licraft/bin").mkdir(parents=True)
    _write_program(root / "opt/licraft/bin/licraft", f"{shlex.quote(sys.executable)} -m licraft")
    for folder in (Path(sys.executable).resolve().parents, Path(__file__).resolve().parents):
        for parent in folder:  # Python and this checkout may be in the home of root.
            inside = root / parent.relative_to("/")
            inside.chmod(inside.stat().st_mode | 0o111)
    return 0


def _within(command: Sequence[str]) -> int:
    """Run a command where the hosts' files are; returns its exit status."""
    keeper = (Path(os.environ[PLACE]) / "keeper").read_text(encoding="ascii")
    kept = {name: text for name, text in os.environ.items() if name.startswith("READER")}
    return subprocess.run(
        ["nsenter", f"--mount=/proc/{keeper}/ns/mnt", *command],
        env={"PATH": _PATH, "HOME": "/root", "LANG": "C.UTF-8", **kept},
        check=False,
    ).returncode


# --- On a host ---


def systemctl(arguments: Sequence[str]) -> int:
    """Do with the unit of licraft what is asked, as systemd would."""
    options = {word for word in arguments if word.startswith("-")}
    verb, *units = [word for word in arguments if word not in options]
    if "--user" in options:
        return 1
    if verb == "daemon-reload":
        return 0
    file = _UNITS / units[0] if units[0].endswith(".timer") else _unit_file(units[0])
    enabled = _RUN / f"{file.name}.enabled"
    if verb == "enable":
        _RUN.mkdir(exist_ok=True)
        enabled.touch()
    elif verb == "disable":
        enabled.unlink(missing_ok=True)
    elif verb == "is-enabled" and file.exists():
        print("enabled" if enabled.exists() else "disabled")
        return int(not enabled.exists())
    if file.suffix == ".timer":
        if verb == "is-active":
            print("active" if enabled.exists() else "inactive")
        return 0
    for name in units:
        if not _unit_file(name).exists():
            print(f"Unit {name}.service could not be found.", file=sys.stderr)
            return 5
    wait = "--no-block" not in options
    match verb:
        case "enable" | "disable":
            if "--now" not in options:
                return 0
            return _start(units[0], wait=wait) if verb == "enable" else _stop()
        case "start":
            return _start(units[0], wait=wait)
        case "stop":
            return _stop()
        case "restart":
            return _stop() or _start(units[0], wait=wait)
        case "cat":
            for path in (file, *sorted(Path(f"{file}.d").glob("*.conf"))):
                print(f"# {path}", path.read_text(encoding="utf-8"), sep="\n")
            return 0
        case "reset-failed":
            (_RUN / "failed").unlink(missing_ok=True)
            return 0
        case "reload":
            os.kill(int((_RUN / "server").read_text()), signal.SIGHUP)
            return 0
        case "is-active":
            print(_state())
            return 0 if _state() == "active" else 3
    print(f"systemctl {verb}: these hosts do not know that", file=sys.stderr)
    return 1


def journalctl(arguments: Sequence[str]) -> int:
    """Print the last lines that licraft wrote; `-u licraft` and `-n N` are understood."""
    count = int(arguments[arguments.index("-n") + 1]) if "-n" in arguments else 1000
    for line in (_RUN / "journal").read_text("utf-8", "replace").splitlines()[-count:]:
        print(line)
    return 0


def _unit_file(name: str) -> Path:
    return _UNITS / f"{name.removesuffix('.service')}.service"


def _unit(name: str) -> dict[str, list[str]]:
    """The keys of a unit file, each with all its values."""
    found: dict[str, list[str]] = {}
    text = _unit_file(name).read_text(encoding="utf-8").replace("%N", name)
    for line in text.replace("%S", "/var/lib").splitlines():
        key, equals, value = line.partition("=")
        if equals and not line.startswith(("#", ";")):
            found.setdefault(key, []).append(value)
    return found


def _state() -> str:
    supervisor = _RUN / "supervisor"
    if not supervisor.exists() or not Path("/proc", supervisor.read_text()).exists():
        return "failed" if (_RUN / "failed").exists() else "inactive"
    return "active" if (_RUN / "ready").exists() else "activating"


def _start(name: str, *, wait: bool) -> int:
    if _state() in ("active", "activating"):
        return 0
    unit = _unit(name)
    _RUN.mkdir(exist_ok=True)
    for left in ("ready", "failed"):
        (_RUN / left).unlink(missing_ok=True)
    for folder in unit.get("StateDirectory", ()):
        path = Path("/var/lib", folder)
        path.mkdir(exist_ok=True)
        path.chmod(int(unit["StateDirectoryMode"][0], 8))
        for each in (path, *path.rglob("*")):
            os.chown(each, *_owner(unit))
    with (_RUN / "journal").open("ab") as journal:
        supervisor = subprocess.Popen(
            [*shlex.split(_this_program()), "supervise", name],
            stdin=subprocess.DEVNULL,
            stdout=journal,
            stderr=journal,
            start_new_session=True,
        )
    (_RUN / "supervisor").write_text(str(supervisor.pid))
    deadline = time.monotonic() + float(unit["TimeoutStartSec"][0])
    while wait and not (_RUN / "ready").exists():
        if supervisor.poll() is not None or time.monotonic() > deadline:
            print(f"Job for {name}.service failed: see journalctl -u {name}", file=sys.stderr)
            return 1
        time.sleep(_POLL_S)
    return 0


def _stop() -> int:
    if _state() in ("active", "activating"):
        supervisor = int((_RUN / "supervisor").read_text())
        os.kill(supervisor, signal.SIGTERM)
        while Path("/proc", str(supervisor)).exists():
            time.sleep(_POLL_S)
    return 0


def _owner(unit: dict[str, list[str]]) -> tuple[int, int]:
    return pwd.getpwnam(unit["User"][0]).pw_uid, grp.getgrnam(unit["Group"][0]).gr_gid


def supervise(arguments: Sequence[str]) -> int:
    """Run a unit's server, again and again where it says so, until SIGTERM."""
    unit = _unit(arguments[0])
    user, group = _owner(unit)
    given = dict(text.split("=", 1) for text in unit.get("Environment", ()))
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    while not stopped.is_set():
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as told:
            told.bind("")
            told.settimeout(_POLL_S)
            server = subprocess.Popen(
                shlex.split(unit["ExecStart"][0]),
                env={
                    **{n: text for n, text in os.environ.items() if n.startswith("READER")},
                    "PATH": _PATH,
                    "NOTIFY_SOCKET": "@" + told.getsockname()[1:].decode(),
                    **SHORT,
                    **given,
                },
                cwd="/",
                user=user,
                group=group,
                extra_groups=[],
                umask=int(unit["UMask"][0], 8),
            )
            (_RUN / "server").write_text(str(server.pid))
            while server.poll() is None:
                if stopped.is_set():
                    server.terminate()
                    server.wait()
                with contextlib.suppress(TimeoutError):
                    if b"READY=1" in told.recv(4096):
                        (_RUN / "ready").touch()
        (_RUN / "ready").unlink(missing_ok=True)
        if stopped.is_set() or server.returncode == 0:
            break
        if str(server.returncode) in unit.get("RestartPreventExitStatus", ()):
            (_RUN / "failed").touch()
            return 1
        time.sleep(float(unit["RestartSec"][0]))
    return 0


def main() -> int:
    """Run the command that the first argument names."""
    programs = create, scp, furnish, systemctl, journalctl, supervise
    return {program.__name__: program for program in programs}[sys.argv[1]](sys.argv[2:])
