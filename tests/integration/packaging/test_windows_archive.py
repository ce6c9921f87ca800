"""The contents of the archive for Windows. These tests run none of its programs."""

import hashlib
import io
import json
import re
import shutil
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.external.archives import ROOT, require_tools, run

from licraft import __version__
from licraft.core.state_version import LATEST_STATE_VERSION

pytestmark = pytest.mark.soak

BUILD = (sys.executable, ROOT / "packaging/archive", "--system", "windows")
SITE = "runtime/Lib/site-packages"


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, bytes]]:
    """The archive's files in their order, by their paths below the top directory."""
    require_tools("micromamba", "objdump", Path(sys.executable).with_name("uv"))
    out = tmp_path_factory.mktemp("windows-archive")
    run(sys.executable, "-m", "licraft", "vendor", "keygen", out)
    run(*BUILD, "--fast", "--out", out, "--vendor-key", out / "vendor.pub")
    top = f"licraft-{__version__}"
    with zipfile.ZipFile(out / f"{top}-windows-x86_64.zip") as archive:
        names = archive.namelist()
        assert all(name.startswith(f"{top}/") and len(name) <= 150 for name in names)
        assert len({name.lower() for name in names}) == len(names)
        yield {name.removeprefix(f"{top}/"): archive.read(name) for name in names}
    shutil.rmtree(out)


def test_the_release_is_described_and_has_checksums(files: dict[str, bytes]) -> None:
    assert [*files] == sorted(files, key=lambda name: name.split("/"))
    assert json.loads(files["release.json"]) == {
        "version": __version__,
        "architecture": "x86_64",
        "state_version": LATEST_STATE_VERSION,
        "system": "windows",
    }
    assert files["SHA256SUMS"].decode().splitlines() == [
        f"{hashlib.sha256(content).hexdigest()}  {name}"
        for name, content in files.items()
        if not name.startswith(("SHA256SUMS", "vendor-keys/"))
    ]
    assert b"BEGIN PUBLIC KEY" in files["vendor-keys/vendor.pub"]
    assert files["README.txt"].count(b"\r\n") == files["README.txt"].count(b"\n") > 0
    for name in ("distlib", "ldap3", "openssl", "python", "vc14_runtime"):
        assert f"\n{name} ".encode() in files["licenses/README.txt"]
        assert any(path.startswith(f"licenses/{name}/") for path in files)


@pytest.mark.parametrize("name", ["licraft", "lmutil"])
def test_a_launcher_starts_the_python_next_to_its_directory(
    files: dict[str, bytes], name: str
) -> None:
    launcher = files[f"bin/{name}.exe"]
    assert b"#!<launcher_dir>\\..\\runtime\\python.exe -I\r\n" in launcher
    assert "runtime/venvlauncher.exe" in files  # It stands in for that Python after setup.
    with zipfile.ZipFile(io.BytesIO(launcher)) as script:
        source = script.read("__main__.py").decode()
    (module,) = re.findall(r"from (\S+) import main", source)
    assert f"{name.title()}.py = {module}:main" in (ROOT / "setup.cfg").read_text()


def test_the_runtime_is_isolated_and_only_for_windows(files: dict[str, bytes]) -> None:
    assert files["runtime/python314._pth"].split() == [b"DLLs", b"Lib", b"Lib\\site-packages"]
    assert {"runtime/python.exe", f"{SITE}/apprise/__init__.py"} <= {*files}
    bytecode = files[f"{SITE}/licraft/__pycache__/__main__.cpython-314.pyc"]
    assert bytecode[4] == 1  # The flags of an unchecked hash.
    unwanted = r"\.(so|h|lib|pdb)$|/(bin|Scripts|pip|tests?|uvloop)/|tkinter|ucrtbase|api-ms-"
    assert [name for name in files if re.search(unwanted, name)] == []
    assert [name for name, content in files.items() if b"/licraft-archive-" in content] == []
    plugins = re.findall(
        rb"[ -~]+\\(?:engines-3|ossl-modules)", files["runtime/libcrypto-3-x64.dll"]
    )
    assert plugins
    assert all(b"C:\\Program Files\\" in path for path in plugins)


def test_a_missing_dll_fails_the_build(files: dict[str, bytes], tmp_path: Path) -> None:
    (tmp_path / "runtime").mkdir()
    (tmp_path / "runtime/zlib.dll").write_bytes(files["runtime/zlib.dll"])
    check = (
        "import pathlib, sys; sys.path.insert(0, sys.argv[1]); import windows;"
        "windows.check_binaries(pathlib.Path(sys.argv[2]))"
    )
    output = run(sys.executable, "-c", check, ROOT / "packaging/archive", tmp_path, status=1)
    assert "zlib.dll needs vcruntime140.dll" in output


@pytest.mark.parametrize("option", ["--arch=aarch64", "--rpm", "--deb"])
def test_an_option_for_linux_is_refused(option: str) -> None:
    (line,) = run(*BUILD, option, status=1).splitlines()
    assert option.partition("=")[0] in line
