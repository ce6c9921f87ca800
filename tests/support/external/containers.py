"""Containers for the soak tests: Debian images, and machines that run systemd in them."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from support.real.processes import wait_for

ROOT = Path(__file__).resolve().parents[3]
SYSTEM_CA_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
LIMIT = 10_000

Podman = Callable[..., str]


def run(*command: str | Path, cwd: Path = ROOT, fails: bool | None = False) -> str:
    """Run a command and return its output. It must fail if `fails`; with None, any status is
    accepted.
    """
    done = subprocess.run(
        list(map(str, command)),
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert fails in (None, bool(done.returncode)), (
        f"{command}: {done.returncode}\n{done.stdout[-5000:]}"
    )
    return done.stdout


def soak(*programs: str) -> Callable[..., object]:
    """Mark a soak test, which is skipped without root or one of these programs."""
    lacking = [name for name in programs if not shutil.which(name)]
    reason = "needs root" if os.geteuid() else f"needs {', '.join(lacking)}"
    skip = pytest.mark.skipif(bool(os.geteuid() or lacking), reason=reason)
    return lambda test: pytest.mark.soak(pytest.mark.timeout(2400)(skip(test)))


@pytest.fixture(name="podman")
def podman_fixture(tmp_path, monkeypatch) -> Podman:
    """Podman, within the limits that this machine sets."""
    settings = tmp_path / "containers.conf"
    limits = f'default_ulimits = ["nofile={LIMIT}:{LIMIT}", "nproc={LIMIT}:{LIMIT}"]'
    settings.write_text(f'[containers]\n{limits}\n[engine]\nruntime = "runc"\n')
    monkeypatch.setenv("CONTAINERS_CONF", str(settings))
    return lambda *words, **more: run("podman", "--runtime", "runc", *words, **more)


def base_image(podman: Podman, folder: Path, suite: str, packages: Sequence[str]) -> str:
    """Return a Debian image with `packages`, building it once per machine."""
    name = f"localhost/licraft-test-{'-'.join([suite, *packages])}"
    if name not in podman("images", "--format", "{{.Repository}}").split():
        root = folder / suite
        include = f"--include={','.join(packages)}"
        run("debootstrap", "--variant=minbase", include, suite, root)
        run("tar", "-C", root, "-cf", folder / "root.tar", ".")
        podman("import", folder / "root.tar", name)
        shutil.rmtree(root)
    return name


def bare_machine(
    podman: Podman, folder: Path, packages: Sequence[str], *files: Path, options: Sequence[str] = ()
) -> contextlib.AbstractContextManager[Podman]:
    """Run commands on Debian 12 with systemd, no network, and these files in /srv."""
    base = base_image(podman, folder, "bookworm", ["systemd-sysv", "dbus", *packages])
    return booted_machine(podman, base, *files, options=options)


@contextlib.contextmanager
def booted_machine(
    podman: Podman, image: str, *files: Path, options: Sequence[str] = ()
) -> Iterator[Podman]:
    """Boot an image that has systemd, in its own network namespace and with these files in /srv."""
    # The capabilities that systemd needs to sandbox a service, and no other access to the host.
    may = ("--network=none", "--cap-add=SYS_ADMIN", "--cap-add=SYS_PTRACE")
    host = podman(
        "run", "--pull=never", "--detach", "--systemd=always", *may, *options, image, "/sbin/init"
    ).split()[-1]

    def inside(*words: str, **more: bool | None) -> str:
        return podman("exec", host, *words, **more)

    try:
        for file in files:
            podman("cp", file, f"{host}:/srv")
        state = ("systemctl", "is-system-running")
        wait_for(lambda: "running" in inside(*state, fails=None), 60, "the host has started")
        yield inside
    finally:
        print(inside("journalctl", "--no-pager", "--unit=licraft*", fails=None))
        podman("rm", "--force", host)
