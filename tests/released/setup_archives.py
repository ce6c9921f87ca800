"""The archives of this checkout and of earlier releases.

To skip the builds, set SETUP_ARCHIVES to a directory with the archives of all versions.
"""

import os
import sys
from pathlib import Path

from support.external.archives import ROOT, build_archive, run
from support.runner.builds import build_shared

from licraft import __version__
from released.upgrade_fixtures import RELEASES

COMMITS = {version: commit for commit, version in RELEASES.items()}


def find_archive(base, version):
    def build(directory):
        if version == __version__:
            return build_archive(directory, "--fast", is_compiled=False)
        source = directory / "source"
        run("git", "clone", "--quiet", "--no-checkout", ROOT, source)
        run("git", "-C", source, "checkout", "--quiet", COMMITS[version])
        environ = "env", f"PYTHONPATH={source}", "LICRAFT_COMPILE=0"
        command = sys.executable, source / "packaging/archive", "--fast", "--out", directory
        return run(*environ, *command)

    directory = os.environ.get("SETUP_ARCHIVES") or build_shared(base, f"setup {version}", build)
    return Path(directory, f"licraft-{version}-linux-x86_64.tar.gz")
