"""Build the self-contained archive, and packages of it. See docs/operate/installation.rst."""

import argparse
import hashlib
import json
import os
import platform
import re
import shutil
import sys
import tempfile
import zipfile
from pathlib import Path

import licenses
import linux_packages
import runtime
import windows
from tools import ROOT, BuildError, install_wheels, name_gnu_tool, run

from licraft import __version__
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.errors import LicraftError
from licraft.licensing.keys import load_public_keys, public_text
from licraft.provisioning.archive import CHECKSUM_FILE, RELEASE_FILE, VENDOR_KEY_DIR
from licraft.reports.numpy_support import CPU_FLAG

SOURCES = "licraft packaging LICENSE README.rst pyproject.toml setup.cfg setup.py"
SITE_PACKAGES = f"runtime/{runtime.STDLIB}/site-packages"
RARELY_IMPORTED = "/(apprise|pygments|ldap3|oauthlib|markdown|pyasn1|pycparser|f2py|pydantic/v1)/"
VENDOR_KEY_README = """\
Vendors: put your public key here, as NAME.pub. Pools that are set up from this archive trust it.
"""


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="packaging/archive", description=__doc__)
    add = parser.add_argument
    add("--system", choices=("linux", "windows"), default="linux")
    add("--arch", default=platform.machine(), help=" or ".join(runtime.LINUX))
    add("--vendor-key", type=Path, action="append", default=[], help="a public key to include")
    add("--out", type=Path, default=ROOT / "dist")
    add("--rpm", action="store_true", help="also build an RPM")
    add("--deb", action="store_true", help="also build a Debian package")
    add("--release", "--rpm-release", type=int, default=1, help="the packages' build number")
    add("--fast", action="store_true", help="for tests: less compression and less bytecode")
    add("--update-pins", action="store_true", help="only pin the newest conda-forge packages")
    return parser.parse_args()


def check_options(options: argparse.Namespace) -> None:
    """Raise BuildError if there is no such package for the chosen system."""
    supported = ["x86_64"] if options.system == "windows" else [*runtime.LINUX]
    if options.arch not in supported:
        choices = " or ".join(supported)
        raise BuildError(f"--system {options.system} needs --arch {choices}, not {options.arch}")
    if options.system == "windows" and (options.rpm or options.deb):
        raise BuildError("--rpm and --deb are only for Linux: omit them or --system windows")
    if options.system == "windows" and platform.machine() != "x86_64":
        raise BuildError("--system windows needs an x86_64 build machine")


def add_vendor_keys(directory: Path, keys: list[Path]) -> None:
    """Copy the vendors' public keys, which may all have the same file name."""
    directory.mkdir(parents=True)
    (directory / "README.txt").write_text(VENDOR_KEY_README)
    for number, key in enumerate(keys, start=1):
        target = directory / f"{key.stem.lstrip('.')}.pub"
        if target.exists():
            target = target.with_stem(f"{target.stem}-{number}")
        target.write_text("".join(map(public_text, load_public_keys(key))), "utf-8")


def copy_sources(source: Path) -> None:
    """Copy licraft's sources, so that the build neither reads nor leaves stale files."""
    for name in SOURCES.split():
        if (ROOT / name).is_dir():
            ignored = shutil.ignore_patterns("__pycache__", "*.so")
            shutil.copytree(ROOT / name, source / name, ignore=ignored)
        else:
            shutil.copy(ROOT / name, source)


def compile_modules(source: Path, python: Path, headers: Path, architecture: str) -> None:
    """Compile the modules that setup.py lists, in place."""
    compiler = name_gnu_tool("gcc", architecture)
    run(compiler, "--version")
    environment = source.with_name("mypyc")
    run(python, "-m", "venv", "--without-pip", environment)
    site = environment / runtime.STDLIB / "site-packages"
    install_wheels(python, site, "mypy", "setuptools", "msgspec", "httptools")
    run(
        *(environment / "bin/python", "setup.py", "build_ext", "--inplace", f"-I{headers}"),
        cwd=source,
        LICRAFT_COMPILE="1",
        CC=compiler,
        LDSHARED=f"{compiler} -shared",
        CFLAGS=f"-DNDEBUG -fwrapv {os.environ.get('CFLAGS', '')}",
        SETUPTOOLS_EXT_SUFFIX=format_extension_suffix(architecture),
    )


def format_extension_suffix(architecture: str) -> str:
    """Return how the names of the runtime's extension modules end."""
    return f".cpython-{runtime.PYTHON_VERSION.replace('.', '')}-{architecture}-linux-gnu.so"


def copy_compiled_modules(tree: Path, site: Path, architecture: str) -> None:
    """Copy the compiled modules of a source tree."""
    suffix = format_extension_suffix(architecture)
    modules = [*tree.glob(f"*{suffix}"), *tree.glob(f"licraft/**/*{suffix}")]
    if not modules:
        raise BuildError(f"setup.py has compiled no modules for {architecture}")
    for module in modules:
        shutil.copy(module, site / module.relative_to(tree))


def remove_unused_files(site: Path) -> None:
    """Remove tests, and the installer's scripts and records, which have paths of this machine."""
    for directory in (site / "bin", *site.glob("numpy/**/tests")):
        shutil.rmtree(directory)
    for pattern in (".lock", "*.dist-info/direct_url.json", "*.dist-info/uv_*.json"):
        for file in site.glob(pattern):
            file.unlink()


def write_launchers(directory: Path) -> None:
    """Write the commands, which start the archive's own Python."""
    directory.mkdir()
    setting = "\n_licraft_python="
    before, after = (ROOT / "packaging/bin/licraft").read_text().split(f"{setting}\n")
    for name in ("licraft", "lmutil"):
        (directory / name).write_text(f"{before}{setting}../runtime/bin/python3\n{after}")
        (directory / name).chmod(0o755)


def compile_bytecode(python: Path, top: Path, library: str, is_fast: bool) -> None:
    """Compile the Python files in the runtime's directory `library`."""
    # This bytecode stays valid when a copy changes the files' times, so Python never rewrites it.
    run(
        *(python, "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", "-s", top),
        *(("-x", RARELY_IMPORTED) if is_fast else ()),
        top / "runtime" / library,
    )


def write_release_files(top: Path, architecture: str, **fields: str) -> None:
    """Describe the release, normalize the files' modes, and write their checksums."""
    release = {
        "version": __version__,
        "architecture": architecture,
        "state_version": LATEST_STATE_VERSION,
        **fields,
    }
    (top / RELEASE_FILE).write_text(json.dumps(release) + "\n")
    lines = []
    for path in sorted(top.rglob("*")):
        path.chmod(0o755 if path.stat().st_mode & 0o100 else 0o644)
        if path.is_file() and path.parent.name != VENDOR_KEY_DIR:
            digest = hashlib.sha256(path.read_bytes()).hexdigest()
            lines.append(f"{digest}  {path.relative_to(top)}\n")
    (top / CHECKSUM_FILE).write_text("".join(lines), "utf-8")


def write_readme(path: Path) -> None:
    """Write the guide to one server, without the index entries that only Sphinx needs."""
    guide = (ROOT / "docs/start/one-server.rst").read_text("utf-8")
    path.write_text(re.sub(r"\.\. index::\n(?: .*\n)+\n", "", guide), "utf-8")


def build_linux_tree(top: Path, scratch: Path, options: argparse.Namespace) -> None:
    """Create the contents of the archive for Linux in the directory `top`."""
    architecture = options.arch
    add_vendor_keys(top / VENDOR_KEY_DIR, options.vendor_key)
    write_launchers(top / "bin")
    write_readme(top / "README")

    prefix = scratch / architecture
    packages = runtime.create_environment(prefix, runtime.LINUX[architecture])
    if architecture != platform.machine():
        runtime.create_environment(scratch / platform.machine(), runtime.LINUX[platform.machine()])
    python = scratch / platform.machine() / runtime.PYTHON
    runtime.copy_runtime(prefix, top / "runtime", runtime.LINUX[architecture])

    source = scratch / "source"
    site = top / SITE_PACKAGES
    copy_sources(source)
    # Without the platform, a newer build machine would get wheels that need a newer glibc.
    target = f"--python-platform={architecture}-manylinux_2_{runtime.GLIBC_MINOR}"
    install_wheels(python, site, target, f"licraft[ldap,notify] @ {source.as_uri()}")
    components = [*licenses.list_conda_components(packages, site)]
    licenses.write_licenses(top / "licenses", [*components, *licenses.list_wheel_components(site)])
    licenses.write_packages(top / "licenses", packages, runtime.FILE_PATTERNS)
    remove_unused_files(site)
    runtime.strip_binaries(top / "runtime", architecture)

    if os.environ.get("LICRAFT_COMPILE", "1") == "1":
        headers = prefix / f"include/python{runtime.PYTHON_VERSION}"
        compile_modules(source, python, headers, architecture)
        copy_compiled_modules(source, site, architecture)
    runtime.check_glibc_versions(top / "runtime")
    compile_bytecode(python, top, runtime.STDLIB, options.fast)
    needs = {"report_cpu_flag": CPU_FLAG} if architecture == "x86_64" else {}
    write_release_files(top, architecture, **needs)


def build_windows_tree(top: Path, scratch: Path, options: argparse.Namespace) -> None:
    """Create the contents of the archive for Windows in the directory `top`."""
    add_vendor_keys(top / VENDOR_KEY_DIR, options.vendor_key)
    write_readme(top / "README.txt")
    packages = runtime.create_environment(scratch / "windows", windows.TARGET)
    runtime.create_environment(scratch / "host", windows.HOST)
    python = scratch / "host/bin/python3"
    windows.copy_runtime(scratch / "windows", top / "runtime")
    windows.write_launchers(top / "bin", python, scratch / "distlib")

    source = scratch / "source"
    site = top / "runtime" / windows.SITE_PACKAGES
    copy_sources(source)
    windows.allow_runtime(source)
    target = "--python-platform=x86_64-pc-windows-msvc"
    install_wheels(python, site, target, f"licraft[ldap,notify] @ {source.as_uri()}")
    components = [*licenses.list_conda_components(packages, site)]
    for directory in (site, scratch / "distlib"):
        components += licenses.list_wheel_components(directory)
    licenses.write_licenses(top / "licenses", components, licenses.WINDOWS_NOTES)
    licenses.write_packages(top / "licenses", packages, windows.FILE_PATTERNS, windows.LAUNCHER)
    remove_unused_files(site)
    windows.remove_development_files(site)
    for file in (top / "README.txt", *top.glob("*/README.txt")):
        file.write_text(file.read_text("utf-8"), "utf-8", newline="\r\n")

    windows.check_binaries(top)
    compile_bytecode(python, top, "Lib", options.fast)
    write_release_files(top, options.arch, system="windows")


def pack_zip(top: Path, options: argparse.Namespace) -> Path:
    """Pack the tree for Windows, and return the path of the ZIP file next to it."""
    path = top.with_name(f"{top.name}-windows-{options.arch}.zip")
    level = 1 if options.fast else 6
    with zipfile.ZipFile(
        path, "w", zipfile.ZIP_DEFLATED, compresslevel=level, strict_timestamps=False
    ) as archive:
        for file in sorted(filter(Path.is_file, top.rglob("*"))):
            archive.write(file, file.relative_to(top.parent))
    return path


def pack_archive(top: Path, options: argparse.Namespace) -> Path:
    """Pack the tree, and return the path of the archive next to it."""
    archive = top.with_name(f"{top.name}-linux-{options.arch}.tar.gz")
    run(
        *("tar", "--create", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"),
        f"--use-compress-program=gzip -n -{1 if options.fast else 6}",
        *("--file", archive, "--directory", top.parent, top.name),
    )
    return archive


def main() -> None:
    """Build the packages, and print their paths."""
    options = parse_arguments()
    check_options(options)
    os.umask(0o022)
    with tempfile.TemporaryDirectory(prefix="licraft-archive-") as directory:
        scratch = Path(directory)
        if options.update_pins:
            for environment in (*runtime.LINUX.values(), windows.TARGET, windows.HOST):
                runtime.update_pins(scratch / "unused", environment)
            return
        if options.rpm:
            run("rpmbuild", "--version")
        if options.deb:
            run("dpkg-deb", "--version")
        top = scratch / f"licraft-{__version__}"
        if options.system == "windows":
            build_windows_tree(top, scratch, options)
            packers = [pack_zip]
        else:
            build_linux_tree(top, scratch, options)
            packers = [pack_archive]
            packers += [linux_packages.pack_rpm] * options.rpm
            packers += [linux_packages.pack_deb] * options.deb
        options.out.mkdir(parents=True, exist_ok=True)
        for pack in packers:
            package = pack(top, options)
            print(shutil.move(package, options.out / package.name))


if __name__ == "__main__":
    try:
        main()
    except (BuildError, LicraftError) as error:
        sys.exit(f"cannot build the archive: {error}")
