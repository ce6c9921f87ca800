"""The archive's Python runtime, from pinned conda-forge packages."""

import json
import re
import shutil
from pathlib import Path
from typing import Any, NamedTuple

from tools import HERE, BuildError, name_gnu_tool, run

PYTHON_VERSION = "3.15"
"""It gets security updates until October 2031."""
GLIBC_MINOR = 28
STDLIB = f"lib/python{PYTHON_VERSION}"
PYTHON = f"bin/python{PYTHON_VERSION}"

_LIBRARIES = {
    "bzip2": ["libbz2.so.1.0"],
    "icu": ["libicudata.so.78", "libicui18n.so.78", "libicuuc.so.78"],
    "libexpat": ["libexpat.so.1"],
    "libffi": ["libffi.so.8"],
    "libgcc": ["libgcc_s.so.1"],
    "liblzma": ["liblzma.so.5"],
    "libmpdec": ["libmpdec.so.4"],
    "libsqlite": ["libsqlite3.so.0"],
    "libstdcxx": ["libstdc++.so.6"],
    "libuuid": ["libuuid.so.1"],
    "libzlib": ["libz.so.1"],
    "openssl": ["libcrypto.so.3", "libssl.so.3"],
    "python": [],
    "zstd": ["libzstd.so.1"],
}
"""The packages in the archive, and their shared libraries."""
FILE_PATTERNS = {
    **{name: [f"runtime/lib/{file}" for file in files] for name, files in _LIBRARIES.items()},
    "python": ["runtime/bin/*", f"runtime/{STDLIB}/lib-dynload/*"],
}
"""Where each package's binaries are in the archive."""
UNUSED_MODULES = """
    __pycache__ site-packages config-* *.orig ensurepip idlelib pydoc_data test venv
    tkinter turtle* curses _tkinter.* _curses* readline.* _test* _xx* xx*
"""
_BUILT_IN_PREFIX = "/nonexistent"
"""OpenSSL loads CAs, its configuration and plugins from below the prefix that conda writes into it.

By default, that is the build directory, which any user might be able to create on a server.
"""


class Environment(NamedTuple):
    """A set of conda packages, which are pinned in the file conda-NAME.txt."""

    name: str
    platform: str
    python_version: str
    packages: set[str]


LINUX = {
    "x86_64": Environment("x86_64", "linux-64", PYTHON_VERSION, {*_LIBRARIES} - {"icu"}),
    # For ARM, every build of SQLite that this Python accepts needs ICU.
    "aarch64": Environment("aarch64", "linux-aarch64", PYTHON_VERSION, {*_LIBRARIES}),
}


def _run_micromamba(prefix: Path, environment: Environment, *arguments: str) -> str:
    return run(
        *("micromamba", "create", "--yes", "--override-channels", "--channel", "conda-forge"),
        *("--prefix", prefix, "--platform", environment.platform, *arguments),
        CONDA_OVERRIDE_GLIBC=f"2.{GLIBC_MINOR}",
        **({"CONDA_OVERRIDE_WIN": "10.0"} if environment.platform == "win-64" else {}),
    )


def _find_pin_file(environment: Environment) -> Path:
    return HERE / f"conda-{environment.name}.txt"


def _format_pin(package: dict[str, Any]) -> str:
    return "{name}={version}={build} {sha256}".format_map(package)


def _find_small_sqlite(platform: str) -> str:
    """Return the newest build of SQLite that does not need the large library ICU."""
    found = run(
        *("micromamba", "search", "--override-channels", "--channel", "conda-forge"),
        *("--platform", platform, "--json", "libsqlite"),
    )
    builds = json.loads(found)["result"]["pkgs"]
    small = (each for each in builds if not any(n.startswith("icu") for n in each["depends"]))
    return _format_pin(next(small)).split()[0]


def update_pins(scratch: Path, environment: Environment) -> None:
    """Pin the newest packages of an environment."""
    wanted = [f"python={environment.python_version}"]
    if "icu" not in environment.packages:
        wanted.append(_find_small_sqlite(environment.platform))
    wanted += environment.packages & {"libstdcxx"}  # Python itself does not depend on it.
    plan = json.loads(_run_micromamba(scratch, environment, "--dry-run", "--json", *wanted))
    linked = plan["actions"]["LINK"]
    pins = [_format_pin(each) for each in linked if each["name"] in environment.packages]
    file = _find_pin_file(environment)
    comment = file.read_text().splitlines()[0]
    file.write_text("\n".join([comment, *sorted(pins), ""]))


def create_environment(prefix: Path, environment: Environment) -> list[dict[str, Any]]:
    """Install the pinned packages in `prefix`, and return conda's record of each."""
    pins = _find_pin_file(environment).read_text().splitlines()[1:]
    options = ("--no-deps", "--no-pyc", "--relocate-prefix", _BUILT_IN_PREFIX)
    _run_micromamba(prefix, environment, *options, *(pin.split()[0] for pin in pins))
    records = [json.loads(file.read_text()) for file in sorted(prefix.glob("conda-meta/*.json"))]
    packages = [record for record in records if record["name"] in environment.packages]
    if differing := {*pins} ^ {*map(_format_pin, packages)}:
        raise BuildError(f"packages do not match their pinned checksums: {sorted(differing)}")
    return packages


def copy_runtime(prefix: Path, runtime: Path, environment: Environment) -> None:
    """Copy the parts of a conda environment that licraft needs, without symbolic links."""
    unused = shutil.ignore_patterns(*UNUSED_MODULES.split())
    shutil.copytree(prefix / STDLIB, runtime / STDLIB, ignore=unused)
    for package in environment.packages:
        for name in _LIBRARIES[package]:
            shutil.copy(prefix / "lib" / name, runtime / "lib")
    (runtime / "bin").mkdir()
    shutil.copy(prefix / PYTHON, runtime / "bin/python3")
    # The system's time zones get updates. The tzdata wheel remains as the fallback.
    zones = "share/zoneinfo"
    for file in (runtime / STDLIB).glob("_sysconfigdata*.py"):
        file.write_text(file.read_text().replace(f"{_BUILT_IN_PREFIX}/{zones}", f"/usr/{zones}"))


def strip_binaries(runtime: Path, architecture: str) -> None:
    """Remove the debug information from the files that have much of it."""
    patterns = ["bin/python3", "lib/libstdc++*", f"{STDLIB}/lib-dynload/*.so"]
    patterns += [f"{STDLIB}/site-packages/{name}/*.so" for name in ("uvloop", "yaml")]
    files = [file for pattern in patterns for file in runtime.glob(pattern)]
    run(name_gnu_tool("strip", architecture), "--strip-debug", *files)


def check_glibc_versions(runtime: Path) -> None:
    """Raise BuildError if a binary needs a newer glibc than the archive promises."""
    for file in (runtime / "bin/python3", *runtime.rglob("*.so"), *runtime.rglob("*.so.*")):
        minor = max(map(int, re.findall(rb"GLIBC_2\.(\d+)", file.read_bytes())), default=0)
        if minor > GLIBC_MINOR:
            raise BuildError(f"{file.name} needs glibc 2.{minor}: build the archive on Debian 12")
