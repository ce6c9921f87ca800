"""Builds that all workers of a test run share, such as C programs and earlier releases."""

import fcntl
import hashlib
import shutil
from collections.abc import Callable
from pathlib import Path


def build_shared(base: Path, key: str, build: Callable[[Path], object]) -> Path:
    """Return the directory that `build` has filled for `key`. Tests must not change its files.

    `base` is pytest's base temporary directory. A failed build is retried by the next caller.
    """
    run_directory = base.parent if base.name.startswith("popen-gw") else base
    directory = run_directory / f"build-{hashlib.sha256(key.encode()).hexdigest()[:16]}"
    stamp = directory.with_suffix(".stamp")
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            build(directory)
            stamp.touch()
    return directory
