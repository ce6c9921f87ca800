"""The compiled build of `setup.py`, run on a package of three small modules."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]

HOT = {
    "sample/first/rules.py": "def describe() -> str:\n    return 'first'\n",
    "sample/second/rules.py": "def describe() -> str:\n    return 'second'\n",
    "sample/second/waiting.py": "async def describe() -> str:\n    return 'waited'\n",
}
PROGRAM = """
import asyncio
from sample import plain
from sample.first import rules as first
from sample.second import rules as second, waiting
print(first.describe(), second.describe(), asyncio.run(waiting.describe()))
print(*(module.__file__[-2:] for module in (first, second, waiting, plain)))
"""


@pytest.mark.gate
def test_exactly_the_hot_modules_are_compiled_even_if_two_have_the_same_file_name(tmp_path):
    packages = ("sample", "sample/first", "sample/second")
    files = HOT | {f"{package}/__init__.py": "" for package in packages} | {"sample/plain.py": ""}
    files["setup.cfg"] = "[metadata]\nname = sample\n[options]\npackages = find:\n"
    setup = (ROOT / "setup.py").read_text()
    files["setup.py"] = re.sub(r'(?s)HOT = """.*?"""', f"HOT = {' '.join(HOT)!r}", setup)
    files["built/sample/plain.so"] = "left by an earlier build, in which this module was hot"
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "packaging").mkdir()
    for path in ROOT.glob("packaging/mypyc*"):
        shutil.copy(path, tmp_path / "packaging")

    build = subprocess.run(
        [sys.executable, "setup.py", "-q", "build", "--build-lib", "built"],
        cwd=tmp_path,
        env=os.environ | {"LICRAFT_COMPILE": "1", "CFLAGS": "-O0"},
        capture_output=True,
        text=True,
    )
    assert build.returncode == 0, build.stdout + build.stderr
    assert "licraft: compiling 3 modules" in build.stderr
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path / "built")
    assert output == b"first second waited\nso so so py\n"

    # The build would only get slower if mypyc renamed these functions, so nothing else notices.
    code = "".join(path.read_text() for path in tmp_path.glob("build/*.batch.c"))
    unoptimized = " ".join(re.findall(r"(?m)^UNOPTIMIZED .*", code))
    assert unoptimized.count("top_level") == len(HOT)
    assert "generator_helper" in unoptimized
    assert "rules___describe" not in unoptimized


@pytest.mark.parametrize(
    ("settings", "compiles"),
    [
        pytest.param({"LICRAFT_COMPILE": "1"}, True, marks=pytest.mark.gate),
        ({"LICRAFT_COMPILE": "0"}, False),
        ({"LICRAFT_COMPILE": "1", "CC": "false"}, False),
    ],
)
def test_pip_is_asked_for_mypy_only_if_needed_and_before_it_is_used(tmp_path, settings, compiles):
    shutil.copy(ROOT / "setup.py", tmp_path)  # Without the modules, compiling would fail.
    hook = "import build_backend; print(build_backend.get_requires_for_build_wheel())"
    environ = os.environ | {"PYTHONPATH": str(ROOT / "packaging")} | settings
    output = subprocess.check_output([sys.executable, "-c", hook], cwd=tmp_path, env=environ)
    assert (b"mypy" in output.splitlines()[-1]) == compiles


@pytest.mark.gate
@pytest.mark.parametrize("system", ["linux", "darwin", "win32"])
def test_only_linux_compiles_although_a_compiler_is_there(system):
    hook = f"import build_backend, sys; sys.platform = {system!r}; print(build_backend.wanted())"
    environ = os.environ | {"PYTHONPATH": str(ROOT / "packaging"), "LICRAFT_COMPILE": "1"}
    output = subprocess.check_output([sys.executable, "-c", hook], env=environ, text=True)
    assert output == f"{system == 'linux'}\n"
