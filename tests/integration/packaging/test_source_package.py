"""The source package has all that its own tests and documentation need."""

import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.gate

ROOT = Path(__file__).resolve().parents[3]
LEFT_OUT = {".gitignore"}
"""What only a clone needs."""
BUILD = "import setuptools.build_meta, sys; setuptools.build_meta.build_sdist(sys.argv[1])"


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a clone")
def test_source_package_contains_every_tracked_file(tmp_path):
    pytest.importorskip("setuptools")
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, check=True)
    tracked = {name for name in listed.stdout.decode().split("\0") if name}
    # Use a clean copy, because setuptools also includes files from its earlier listings.
    for name in tracked:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    build = [sys.executable, "-c", BUILD, "dist"]
    subprocess.run(build, cwd=tmp_path, capture_output=True, check=True)
    (package,) = (tmp_path / "dist").iterdir()
    with tarfile.open(package) as archive:
        packed = {file.name.partition("/")[2] for file in archive if file.isfile()}
    assert tracked - packed == LEFT_OUT
