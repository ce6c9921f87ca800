"""The parts of the archive that only Windows needs: its runtime and its launchers."""

import hashlib
import io
import re
import shutil
import zipfile
from pathlib import Path

import runtime
from tools import BuildError, install_wheels, run

PYTHON_VERSION = "3.14"
"""conda-forge has no 3.15 for Windows. licraft/ruff.toml allows only this version's syntax."""
SITE_PACKAGES = "Lib/site-packages"

_LIBRARIES = {
    "bzip2": ["libbz2.dll"],
    "libexpat": ["libexpat.dll"],
    "libffi": ["ffi-8.dll"],
    "liblzma": ["liblzma.dll"],
    "libmpdec": ["libmpdec-4.dll"],
    "libsqlite": ["sqlite3.dll"],
    "libzlib": ["zlib.dll"],
    "openssl": ["libcrypto-3-x64.dll", "libssl-3-x64.dll"],
    "python": [],
    "vc14_runtime": ["vcruntime140.dll", "vcruntime140_1.dll"],
    "zstd": ["zstd.dll"],
}
FILE_PATTERNS = {
    **{name: [f"runtime/{file}" for file in files] for name, files in _LIBRARIES.items()},
    "python": ["runtime/python*", "runtime/venvlauncher.exe", "runtime/DLLs/*"],
}
TARGET = runtime.Environment("windows", "win-64", PYTHON_VERSION, {*_LIBRARIES})
HOST = runtime.LINUX["x86_64"]._replace(name="windows-host", python_version=PYTHON_VERSION)
"""The same Python for Linux, which selects the wheels and compiles the bytecode."""

_SYSTEM_DLL = re.compile(
    r"(api-ms-win-(core|crt)-.*|advapi32|bcrypt|bcryptprimitives|crypt32|iphlpapi|kernel32|ntdll"
    r"|ole32|oleaut32|propsys|rpcrt4|shlwapi|user32|version|ws2_32)\.dll"
)
"""Present in every installation of Windows 10 and Windows Server 2016."""
_OPENSSL_DIR = rb"C:\Program Files\Common Files\ssl"

_DISTLIB = "distlib==0.4.5"
LAUNCHER = {
    "purl": f"pkg:pypi/{_DISTLIB.replace('==', '@')}",
    "license": "PSF-2.0",
    "files": ["bin/*"],
}
_LAUNCHER_SHA256 = "81a618f21cb87db9076134e70388b6e9cb7c2106739011b6a51772d22cae06b7"
_SHEBANG = b"#!<launcher_dir>\\..\\runtime\\python.exe -I\r\n"
"""Without -I, Python obeys variables such as PYTHONIOENCODING, which it reads before ._pth."""
_ENTRY_POINTS = {"licraft": "licraft.__main__", "lmutil": "licraft.cli.flexnet.entry_point"}
_SCRIPT = """\
import os, sys

# This is the launcher. importlib.metadata would keep it open, so that setup could not replace it.
del sys.path[0]
# Python reads these in spite of -I, and takes them for its own path.
for name in ("PYTHONEXECUTABLE", "__PYVENV_LAUNCHER__"):
    os.environ.pop(name, None)
# The installed command starts through a pyvenv.cfg, whose directory Python makes the prefix.
sys.prefix = sys.exec_prefix = sys.base_prefix
sys.executable = os.path.join(sys.prefix, "python.exe")
sys.argv[0] = sys.argv[0].removesuffix(".exe")
from {module} import main

sys.exit(main())
"""


def copy_runtime(prefix: Path, target: Path) -> None:
    """Copy the parts of a conda environment that licraft needs, and isolate the interpreter."""
    # Without _wmi, `platform` uses simpler calls, and a start does not wait for the WMI service.
    # `instrumented` is left over from the profiling run of Python's own build.
    others = "*_test.*", "_wmi.*", "instrumented", "winsound.*"
    unused = shutil.ignore_patterns(*runtime.UNUSED_MODULES.split(), *others)
    for name in ("DLLs", "Lib"):
        shutil.copytree(prefix / name, target / name, ignore=unused)
    stem = f"python{PYTHON_VERSION.replace('.', '')}"
    for name in ("python.exe", "python3.dll", f"{stem}.dll"):
        shutil.copy(prefix / name, target)
    # Setup puts this next to its copy of the launcher, and points it at the current release.
    shutil.copy(prefix / "Lib/venv/scripts/nt/venvlauncher.exe", target)
    for names in _LIBRARIES.values():
        for name in names:
            # Windows searches the directory of python.exe, whatever the PATH is.
            shutil.copy(prefix / "Library/bin" / name, target)
    # This is all of sys.path. Without `import site`, no .pth file or user directory extends it.
    (target / f"{stem}._pth").write_text(f"DLLs\nLib\n{SITE_PACKAGES}\n".replace("/", "\\"))
    _relocate_openssl_plugins(target / _LIBRARIES["openssl"][0])


def _relocate_openssl_plugins(library: Path) -> None:
    """Replace conda-forge's build directory, which any user could create on a drive D:."""
    content, count = re.subn(
        rb'[A-Z]:\\[ -~]+(\\(?:engines-3|ossl-modules)"?)(?=\0)',
        lambda found: (_OPENSSL_DIR + found[1]).ljust(len(found[0]), b"\0"),
        library.read_bytes(),
    )
    if not count or len(content) != library.stat().st_size:
        raise BuildError(f"cannot replace the plugin directories in {library.name}")
    library.write_bytes(content)


def allow_runtime(source: Path) -> None:
    """Let a copy of licraft's sources install on the runtime's version of Python."""
    file = source / "setup.cfg"
    file.write_text(re.sub(r"(?<=python_requires = >=)\S+", PYTHON_VERSION, file.read_text()))


def remove_development_files(site: Path) -> None:
    """Remove the wheels' tests, headers, static libraries and debug information."""
    for directory in [*site.glob("*/tests")]:
        shutil.rmtree(directory)
    for file in [path for path in site.rglob("*") if path.suffix in (".h", ".lib", ".pdb")]:
        file.unlink()


def write_launchers(directory: Path, python: Path, distlib: Path) -> None:
    """Write the commands, with the launcher of distlib, which is installed in `distlib`."""
    install_wheels(python, distlib, _DISTLIB)
    launcher = (distlib / "distlib/t64.exe").read_bytes()
    if hashlib.sha256(launcher).hexdigest() != _LAUNCHER_SHA256:
        raise BuildError(f"the launcher of {_DISTLIB} does not match its pinned checksum")
    directory.mkdir()
    for name, module in _ENTRY_POINTS.items():
        # A separate ZIP file has no offsets that depend on the length of the shebang line.
        script = io.BytesIO()
        with zipfile.ZipFile(script, "w") as archive:
            archive.writestr(zipfile.ZipInfo("__main__.py"), _SCRIPT.format(module=module))
        (directory / f"{name}.exe").write_bytes(launcher + _SHEBANG + script.getvalue())


def check_binaries(top: Path) -> None:
    """Raise BuildError if a binary imports a missing DLL, or has an unsafe OpenSSL directory."""
    # NumPy adds its own directory of DLLs to the search path.
    shared = [*top.glob("runtime/*.dll"), *top.glob(f"runtime/{SITE_PACKAGES}/*.libs/*.dll")]
    for file in (path for path in top.rglob("*") if path.suffix in (".dll", ".exe", ".pyd")):
        present = {dll.name.lower() for dll in (*shared, *file.parent.glob("*.dll"))}
        for name in re.findall(r"dll name: (\S+)", run("objdump", "-p", file, LC_ALL="C").lower()):
            if name not in present and not _SYSTEM_DLL.fullmatch(name):
                raise BuildError(f"{file.name} needs {name}, which is not in the archive")
        for path in re.findall(rb'(?:OPENSSL|ENGINES|MODULES)DIR: "([^"]*)"', file.read_bytes()):
            if not path.startswith(b"C:\\Program Files\\"):
                raise BuildError(f"{file.name} loads from {path.decode()}, which users may create")
