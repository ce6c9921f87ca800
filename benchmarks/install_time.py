"""Benchmark `pip install .` of a clean copy of the source in a new virtual environment.

All packages are downloaded beforehand, so the times do not depend on the network. A pure Python
installation shows how much of the time is pip's own. The exit status is 1 if a hot module is not
compiled, or if the compiled installation takes a minute or longer.

Usage: python -m benchmarks.install_time [--runs 1] [--json FILE]
"""

from __future__ import annotations

import configparser
import os
import re
import resource
import runpy
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.reporting import make_argument_parser, report_results

_ROOT = Path(__file__).resolve().parent.parent
_SOURCE_DIRECTORIES = ("licraft", "packaging")
_SOURCE_FILES = ("LICENSE", "MANIFEST.in", "README.rst", "pyproject.toml", "setup.cfg", "setup.py")
_COMPILED = "pip install ."
_VARIANTS = {_COMPILED: "1", "LICRAFT_COMPILE=0 pip install .": "0"}
_LIMIT_S = 60.0
_TIMEOUT_S = 900.0
_PRINT_UNCOMPILED = """
import importlib, sys
print(*(name for name in sys.argv[1:] if importlib.import_module(name).__file__.endswith(".py")))
"""


@dataclass(frozen=True, slots=True)
class Duration:
    """The wall time of a command, and the CPU time of all its processes."""

    wall_s: float
    cpu_s: float


def _run_pip(venv: Path, *arguments: str | Path, **settings: str) -> Duration:
    """Run the virtual environment's pip, and print its output only if it fails."""
    # `make bench` sets PYTHONPATH to an installed licraft, which pip must not see.
    environ = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    began_s, used_s = time.perf_counter(), _children_cpu_s()
    pip = subprocess.run(
        [venv / "bin/pip", "--disable-pip-version-check", "--no-cache-dir", *arguments],
        env=environ | settings,
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
    )
    if pip.returncode != 0:
        sys.exit(f"pip failed:\n{pip.stdout}{pip.stderr}")
    return Duration(time.perf_counter() - began_s, _children_cpu_s() - used_s)


def _children_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _create_venv(venv: Path) -> Path:
    subprocess.run([sys.executable, "-m", "venv", venv], check=True)
    return venv


def _download(packages: Path, venv: Path) -> Duration:
    """Download licraft's dependencies and build requirements, in their newest versions."""
    config = configparser.ConfigParser()
    config.read(_ROOT / "setup.cfg", encoding="utf-8")
    dependencies = config["options"]["install_requires"].strip().splitlines()
    tools = runpy.run_path(str(_ROOT / "packaging/build_backend.py"))["TOOLS"]
    # Some versions of pip need `wheel` to build PySyncObj, which comes as source.
    return _run_pip(venv, "download", "--dest", packages, *dependencies, *tools, "wheel")


def _install(directory: Path, packages: Path, compiling: str) -> Duration:
    """Time the installation of a clean copy, and verify a compiled one."""
    source, venv = directory / "source", _create_venv(directory / "venv")
    for name in _SOURCE_DIRECTORIES:
        ignored = shutil.ignore_patterns("__pycache__", "*.so")
        shutil.copytree(_ROOT / name, source / name, ignore=ignored)
    for name in _SOURCE_FILES:
        shutil.copy(_ROOT / name, source)
    arguments = ("install", "--no-index", "--find-links", packages, source)
    took = _run_pip(venv, *arguments, LICRAFT_COMPILE=compiling)
    if compiling == "1":
        paths = re.findall(r"(licraft/\S+)\.py", (source / "setup.py").read_text("utf-8"))
        modules = [path.replace("/", ".") for path in paths]
        command: list[str | Path] = [venv / "bin/python", "-I", "-c", _PRINT_UNCOMPILED, *modules]
        if uncompiled := subprocess.check_output(command, text=True).strip():
            sys.exit(f"not compiled (are gcc and the Python headers installed?): {uncompiled}")
    return took


def measure(runs: int) -> dict[str, Duration]:
    """Return the duration of the download, and the medians of interleaved installations."""
    installs: dict[str, list[Duration]] = {name: [] for name in _VARIANTS}
    with tempfile.TemporaryDirectory() as shared:
        packages = Path(shared, "packages")
        results = {"download": _download(packages, _create_venv(Path(shared, "venv")))}
        for _ in range(runs):
            for name, compiling in _VARIANTS.items():
                with tempfile.TemporaryDirectory() as directory:
                    installs[name].append(_install(Path(directory), packages, compiling))
    for name, durations in installs.items():
        results[name] = Duration(
            statistics.median(each.wall_s for each in durations),
            statistics.median(each.cpu_s for each in durations),
        )
    return results


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=1)
    options = parser.parse_args()
    found = measure(options.runs)
    rows = [[name, f"{took.wall_s:.1f}", f"{took.cpu_s:.1f}"] for name, took in found.items()]
    what = f"Seconds to install from downloaded packages, medians of {options.runs} runs:"
    results = {name: asdict(took) for name, took in found.items()}
    report_results(options, what, ["step", "wall", "CPU"], rows, results)
    if found[_COMPILED].wall_s >= _LIMIT_S:
        sys.exit(f"`{_COMPILED}` exceeded its limit of {_LIMIT_S:.0f} s")


if __name__ == "__main__":
    main()
