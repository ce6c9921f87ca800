"""The archives and Debian packages of this checkout and of earlier releases.

To skip the builds, set SETUP_ARCHIVES to a directory with those of all versions.
"""

import os
import sys
from pathlib import Path

from support.external.archives import ROOT, build_archive, run
from support.runner.builds import build_shared

from licraft import __version__
from released.upgrade_fixtures import RELEASES

COMMITS = {version: commit for commit, version in RELEASES.items()}


def _check_out(version, source):
    run("git", "clone", "--quiet", "--no-checkout", ROOT, source)
    run("git", "-C", source, "checkout", "--quiet", COMMITS[version])
    return source


def find_archive(base, version):
    def build(directory):
        if version == __version__:
            return build_archive(directory, "--fast", "--deb", is_compiled=False)
        source = _check_out(version, directory / "source")
        environ = "env", f"PYTHONPATH={source}", "LICRAFT_COMPILE=0"
        command = sys.executable, source / "packaging/archive", "--fast", "--out", directory
        return run(*environ, *command)

    directory = os.environ.get("SETUP_ARCHIVES") or build_shared(base, f"setup {version}", build)
    return Path(directory, f"licraft-{version}-linux-x86_64.tar.gz")


def find_debian_package(base, version):
    def build(directory):
        """Up to 1.2, the package was a virtual environment on the distribution's Python."""
        environ = "env", "-C", _check_out(version, directory / "source"), "LICRAFT_COMPILE=0"
        run(*environ, "DPKG_DEB_COMPRESSOR_TYPE=none", "dpkg-buildpackage", "--no-sign", "-b", "-d")

    if version == __version__:
        directory = find_archive(base, version).parent
    else:
        directory = os.environ.get("SETUP_ARCHIVES") or build_shared(base, f"deb {version}", build)
    return next(Path(directory).glob(f"licraft_{version.replace('.dev', '~dev')}*_amd64.deb"))
