"""PEP 517 build backend that wraps setuptools and compiles the hot-path modules with mypyc.

Without a C compiler, on other systems than Linux, or with LICRAFT_COMPILE=0, the wheel contains the
same modules as plain Python. Editable installs are never compiled, so that edits take effect.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import sysconfig
from typing import Any

from setuptools import build_meta
from setuptools.build_meta import *  # noqa: F403  # the hooks that this module leaves as they are

TOOLS = ["mypy>=2.5", "setuptools", "msgspec", "httptools"]
"""Build requirements for compiling: mypyc, and the libraries whose types the compiled modules
use.
"""
ALLOWED = os.environ.pop("LICRAFT_COMPILE", "1") == "1"
"""The variable is removed because all hooks run `setup.py`, and only `build_wheel` may compile."""


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    """Return the requirements for building a wheel."""
    return [*build_meta.get_requires_for_build_wheel(config_settings), *(TOOLS if wanted() else [])]


def build_wheel(
    wheel_directory: str, config_settings: Any = None, metadata_directory: str | None = None
) -> str:
    """Build a wheel: `setup.py` compiles if LICRAFT_COMPILE is 1."""
    os.environ["LICRAFT_COMPILE"] = "1" if wanted() else "0"
    return build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)


def wanted() -> bool:
    """Return whether to compile: LICRAFT_COMPILE allows it, and a C compiler finds `Python.h`."""
    # Only Linux runs production servers. On Windows, `cc` may be MinGW, which setuptools won't use.
    if not ALLOWED or sys.platform != "linux":
        return False
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    command = [*compiler, f"-I{sysconfig.get_path('include')}", "-fsyntax-only", "-x", "c", "-"]
    try:
        tried = subprocess.run(command, input=b"#include <Python.h>\n", capture_output=True)
    except OSError:
        return False
    if tried.returncode != 0:
        print("licraft is not compiled: no C compiler with the headers of Python", file=sys.stderr)
    return tried.returncode == 0
