"""Build the source distributions and wheels of the server and the Python client, for PyPI."""

import os
import shutil
import sys
from pathlib import Path

from libraries import ROOT, progress, run
from publisher import Publisher, describe_python

UV = Path(sys.executable).with_name("uv")


def build(publisher: Publisher, work: Path) -> list[Path]:
    """Build the distributions in `work`, and return their paths.

    The pure Python wheel serves every Python and platform for which there is no compiled one.
    """
    source = work / "python"
    out = work / "pypi"
    # Only tracked files, so that no key or other stray file is published.
    for name in filter(None, run("git", "ls-files", "-z", at=ROOT).split("\0")):
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, source / name)
    describe_python(source, publisher)
    uv_build = UV, "build", "--python", sys.executable, "--no-create-gitignore", "--out-dir"
    # This builds each wheel from its source distribution, and so checks that one too.
    for project in "clients/python", ".":
        run(*uv_build, out, project, at=source, LICRAFT_COMPILE="0")
    if os.environ.get("LICRAFT_COMPILE", "1") == "1":
        progress("  compiling the server")
        run(*uv_build, work / "compiled", "--wheel", at=source)
        for wheel in work.glob("compiled/*-linux_*.whl"):
            tag_manylinux(wheel, out)
    return sorted(out.iterdir())


def tag_manylinux(wheel: Path, out: Path) -> None:
    """Copy a compiled wheel to `out`, tagged with the oldest glibc that it runs on.

    PyPI refuses the tag of a local build, such as linux_x86_64.
    """
    auditwheel = UV, "tool", "run", "--with", "patchelf", "auditwheel"
    run(*auditwheel, "repair", "--wheel-dir", out, wheel, at=wheel.parent)
