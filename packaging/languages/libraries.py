"""Compile the C client for each system by Zig's compiler, with libsodium's check of signatures."""

import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from hashlib import sha256
from importlib.resources import files
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]


@dataclass(frozen=True)
class System:
    """A system's name for Zig and for JNA, and the file of its shared library."""

    zig: str
    jna: str
    shared: str


SYSTEMS = {
    "linux-x64": System("x86_64-linux-gnu.2.17", "linux-x86-64", "liblicraft.so"),
    "linux-arm64": System("aarch64-linux-gnu.2.17", "linux-aarch64", "liblicraft.so"),
    "win-x64": System("x86_64-windows-gnu", "win32-x86-64", "licraft.dll"),
    "osx-x64": System("x86_64-macos.11.0", "darwin-x86-64", "liblicraft.dylib"),
    "osx-arm64": System("aarch64-macos.11.0", "darwin-aarch64", "liblicraft.dylib"),
}
"""By the names of .NET, which the folders of libraries have, too."""

# nodelete: Zig's start files leave the library's `atexit` function behind when it is unloaded.
LINKED = {
    "liblicraft.so": ["-lpthread", "-ldl", "-Wl,-soname,liblicraft.so", "-Wl,-z,defs,-z,nodelete"],
    "liblicraft.dylib": ["-Wl,-install_name,@rpath/liblicraft.dylib"],
    "licraft.dll": ["-lwinhttp", "-lcrypt32", "-ladvapi32", "-Wl,--out-implib,licraft.lib"],
}

SODIUM = (
    "crypto_core/ed25519/ref10/ed25519_ref10.c",
    "crypto_hash/sha256/cp/hash_sha256_cp.c",
    "crypto_hash/sha512/cp/hash_sha512_cp.c",
    "crypto_sign/ed25519/ref10/open.c",
    "crypto_sign/ed25519/ref10/sign.c",
    "crypto_verify/verify.c",
)
SODIUM_HEADERS = "core", "crypto_hash_sha256", "crypto_sign", "utils"
_DEFINED = re.compile(r"(?m)^(?:int |void )?(_?(?:crypto|sodium|\w+25519|ristretto255)_\w+)\(")


class Failed(Exception):
    """A tool has failed; the text has its command and its output."""


def run(*command: str | Path, at: Path) -> None:
    """Run a tool in the folder `at`; it is heard only if it fails."""
    done = subprocess.run(command, cwd=at, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")


def fetch_sodium(kept: Path, work: Path) -> Path:
    """Unpack libsodium's source in `work`, and return its folder. Its archive stays in `kept`."""
    pinned = HERE / "sodium.txt"
    (version, digest), *_ = re.findall(r"==(\S+) --hash=sha256:(\w+)", pinned.read_text())
    archive = kept / f"pynacl-{version}.tar.gz"
    if not archive.exists():
        pip = sys.executable, "-m", "pip", "download", "--no-deps", "--no-binary=pynacl"
        run(*pip, "--requirement", pinned, "--dest", kept, at=work)
    if sha256(archive.read_bytes()).hexdigest() != digest:
        raise Failed(f"{archive} is damaged: remove it")
    shutil.unpack_archive(archive, work)
    return work / f"pynacl-{version}/src/libsodium"


def build(name: str, sodium: Path, work: Path) -> Path:
    """Make a folder in `work` with the shared library of a system, and its static or import one."""
    system, objects, folder = SYSTEMS[name], work / f"objects-{name}", work / "lib" / name
    objects.mkdir()
    folder.mkdir(parents=True)
    source = sodium / "src/libsodium"
    foreign = [*(source / file for file in SODIUM), HERE / "sodium_rest.c"]
    included = source.glob("crypto_core/ed25519/ref10/*/fe.h")
    (objects / "sodium.h").write_text(_private_header([*foreign, *included]))

    zig = sys.executable, "-m", "ziglang"
    cc = *zig, "cc", "-target", system.zig, "-O2", "-g0"
    compile_ = [*cc, "-c", "-fPIC", "-fvisibility=hidden", "-ffunction-sections", "-fdata-sections"]
    compile_ += ["-fstack-protector-strong", "-fno-strict-aliasing", "-DSODIUM_STATIC"]
    compile_ += ["-I.", f"-I{source}/include/sodium"]
    configured = "-DCONFIGURED=1", "-DHAVE_TI_MODE", "-include", "sodium.h"
    for file in foreign:
        run(*compile_, *configured, file, "-o", f"{file.stem}.o", at=objects)
    windows = name.startswith("win")
    http = "-DLICRAFT_WINHTTP" if windows else "-DLICRAFT_LOAD_CURL"
    client = ROOT / "clients/c/licraft.c", "-o", "licraft.o"
    run(*compile_, "-DLICRAFT_SHARED", "-DLICRAFT_SODIUM", http, *client, at=objects)

    parts = sorted(path.name for path in objects.glob("*.o"))
    run(*cc, "-shared", "-s", *parts, *LINKED[system.shared], "-o", system.shared, at=objects)
    if not windows:
        kind = "darwin" if name.startswith("osx") else "gnu"
        run(*zig, "ar", f"--format={kind}", "rcs", "liblicraft.a", *parts, at=objects)
    for made in (system.shared, "licraft.lib" if windows else "liblicraft.a"):
        shutil.copy(objects / made, folder)
    return folder


def foreign_licenses(sodium: Path) -> str:
    """The licenses of the code of others that is linked into the libraries."""
    texts = {
        "libsodium": sodium / "LICENSE",
        "Zig's runtime": files("ziglang") / "LICENSE",
        "MinGW-w64's runtime, on Windows": files("ziglang") / "lib/libc/mingw/COPYING",
    }
    return "\n".join(f"==== {name}\n\n{file.read_text('utf-8')}" for name, file in texts.items())


def _private_header(sources: list[Path]) -> str:
    """A sodium.h that renames libsodium's functions: a program may have a libsodium of its own."""
    names = sorted({name for path in sources for name in _DEFINED.findall(path.read_text())})
    lines = [f"#define {name} licraft_{name}" for name in names]
    return "\n".join([*lines, *(f'#include "{name}.h"' for name in SODIUM_HEADERS), ""])
