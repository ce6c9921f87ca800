"""Access to /etc/licraft, which has both a server's secrets and the licenses of all users.

Users may pass through the directory to reach `licenses`, but may not list it.
"""

import errno
import os
import stat
import subprocess
from pathlib import Path

from licraft.offline.license_files import license_directories
from licraft.util.atomic_files import write_atomically

OPEN_DIRECTORY_SCRIPT = """\
if [ -n "$(find "$directory/" -maxdepth 0 ! -perm -o=x)" ]; then
    exposed='-mindepth 1 -maxdepth 1 ! -name licenses ! -type l -perm /o=rwx'
    find "$directory/" $exposed \\
        -exec chgrp "$(stat -L -c %g "$directory")" {} \\; -exec chmod g=o,o= {} \\;
    [ -n "$(find "$directory/" $exposed)" ] || chmod o+x "$directory"
fi
"""
"""Lets users pass through `$directory`. The Debian package's postinst includes it.

A file that only the closed directory has protected is first restricted to the directory's group.
"""


def write_for_all_users(name: str, content: bytes) -> Path:
    """Save a file in the machine's license directory, whatever the umask is. Raises OSError."""
    licenses = Path(license_directories()[1])
    for directory in (licenses.parent, licenses):
        if not directory.is_dir():
            directory.mkdir(parents=True)
            directory.chmod(0o755)
    if _is_closed(licenses.parent):
        subprocess.run(
            ["/bin/sh", "-ec", OPEN_DIRECTORY_SCRIPT],
            env={"PATH": os.defpath, "directory": str(licenses.parent)},
            capture_output=True,
            check=False,
        )
        if _is_closed(licenses.parent):
            raise OSError(errno.EACCES, f"users have no permission to enter {licenses.parent}")
    # With a group of its own, the administrator has chosen who may use the licenses.
    if _is_closed(licenses) and licenses.stat().st_gid in (0, licenses.parent.stat().st_gid):
        licenses.chmod(0o755)
    path = licenses / name
    write_atomically(path, content, 0o644)
    path.chmod(0o644)
    return path


def _is_closed(directory: Path) -> bool:
    return not directory.stat().st_mode & stat.S_IXOTH
