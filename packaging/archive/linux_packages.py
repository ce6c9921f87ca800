"""The RPM and the Debian package, which both install the archive's files in /opt/licraft."""

import argparse
import os
import re
import shlex
import shutil
from pathlib import Path

import runtime
from tools import HERE, ROOT, run

from licraft import __version__
from licraft.cli.deploy.targets import CREATE_USER_COMMAND
from licraft.provisioning.machine_directory import OPEN_DIRECTORY_SCRIPT
from licraft.reports.numpy_support import CPU_FLAG, OLD_CPU_PROBLEM

_VERSION = __version__.replace(".dev", "~dev")  # A tilde sorts before the release.
_GLIBC_VERSION = f"2.{runtime.GLIBC_MINOR}"
# Only x86 has the field `flags`.
_WARN_OF_OLD_CPU = (
    f"if grep -s ^flags /proc/cpuinfo | grep -qv {CPU_FLAG}; then "
    f"echo {shlex.quote(f'licraft: {OLD_CPU_PROBLEM}')} >&2; fi"
)
_DEBIAN_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_DEBIAN_FILES = {
    # As in 1.2. Where /lib links to /usr/lib, dpkg would warn about a move between the two.
    "lib/systemd/system": "config/licraft.service config/licraft-slurm.*",
    "lib/systemd/system/licraft.service.d": "packaging/archive/debian/configured.conf",
    "usr/libexec/licraft": "config/slurm/licraft-*",
    "usr/share/doc/licraft": "packaging/archive/debian/copyright",
    "usr/share/doc/licraft/examples": """
        config/*.yaml config/grafana config/haproxy config/nginx config/paddle
        config/pool-of-three config/prometheus
    """,
}
"""The patterns of the source files that the Debian package adds to each directory."""


def pack_rpm(top: Path, options: argparse.Namespace) -> Path:
    """Wrap the tree as an RPM, and return its path."""
    macros = {
        "_topdir": top.with_name("rpm"),
        "_binary_payload": f"w{1 if options.fast else 6}.gzdio",
        "tree": top,
        "licraft_release": options.release,
        "licraft_version": _VERSION,
        "glibc_version": _GLIBC_VERSION,
        "warn_of_old_cpu": _WARN_OF_OLD_CPU,
    }
    defines = [f"--define={name} {value}" for name, value in macros.items()]
    run("rpmbuild", "-bb", f"--target={options.arch}-linux", *defines, HERE / "licraft.spec")
    return next(top.parent.glob("rpm/RPMS/*/*.rpm"))


def pack_deb(top: Path, options: argparse.Namespace) -> Path:
    """Wrap the tree as a Debian package, with units and examples, and return its path."""
    root = top.with_name("deb")
    shutil.copytree(top, root / "opt/licraft", copy_function=os.link)
    for directory in ("DEBIAN", "etc/licraft", "usr/bin", *_DEBIAN_FILES):
        (root / directory).mkdir(parents=True, exist_ok=True)
    for directory, patterns in _DEBIAN_FILES.items():
        sources = [path for pattern in patterns.split() for path in ROOT.glob(pattern)]
        run("cp", "--recursive", "--dereference", *sources, root / directory)
    run("chmod", "--recursive", "u=rwX,go=rX", root / "lib", root / "usr")
    (root / "usr/bin/licraft").symlink_to("/opt/licraft/bin/licraft")

    values = {
        "VERSION": f"{_VERSION}-{options.release}",
        "ARCHITECTURE": _DEBIAN_ARCHITECTURES[options.arch],
        "SIZE_KB": run("du", "--summarize", "-k", root).split()[0],
        "GLIBC_VERSION": _GLIBC_VERSION,
        "WARN_OF_OLD_CPU": _WARN_OF_OLD_CPU,
        "CREATE_USER": CREATE_USER_COMMAND,
        "OPEN_DIRECTORY": OPEN_DIRECTORY_SCRIPT.rstrip(),
    }
    for name in ("control", "preinst", "postinst", "prerm", "postrm"):
        template = (HERE / "debian" / name).read_text()
        path = root / "DEBIAN" / name
        path.write_text(re.sub(r"@([A-Z_]+)@", lambda found: values[found[1]], template))
        path.chmod(0o644 if name == "control" else 0o755)
    package = top.with_name("licraft_{VERSION}_{ARCHITECTURE}.deb".format_map(values))
    compression = "-Zgzip", f"-z{1 if options.fast else 6}"
    run("dpkg-deb", "--build", "--root-owner-group", *compression, root, package)
    return package
