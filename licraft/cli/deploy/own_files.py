"""Which files are licraft's own, and the only code with which setup and deploy delete any.

A file is ours if a record has its checksum, if a release lists it, or if it has a name that licraft
writes in that kind of directory. Any other file stays, or is renamed if it is in the way. A
directory is deleted only once it is empty, except for a temporary one and a release's `runtime`.

The rules that `licraft deploy` applies on other machines are also here, as shell functions.
"""

import hashlib
import os
import re
import shutil
from collections.abc import Iterable
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path, PurePath

import click

from licraft.cli.common.terminal.output import join_names, print_message, sanitize_for_terminal
from licraft.cli.deploy.release import parse_checksums
from licraft.provisioning.archive import CHECKSUM_FILE, VENDOR_KEY_DIR
from licraft.provisioning.formed_marker import build_marker
from licraft.provisioning.pool_directory import POOL_SECRET_FILE, ConfiguredServer
from licraft.util.atomic_files import TEMPORARY_SUFFIX, write_atomically

ASIDE_INFIX = ".before-"
RECORD_PATTERN = ".installed-*.sha256"
"""Matches the `InstallRecord` of any pool."""
_ASIDE_TIME_FORMAT = "%Y%m%d-%H%M%S"
_MAX_LISTED_FILES = 50
_UNFINISHED = rf"(?:{re.escape(TEMPORARY_SUFFIX)})?"
_DATA_NAMES = rf"""(?:processes/[^/]+/)?(?:
    (?:journal|snapshot|record)(?:\.new)? | journal\.closed | record\.log | former\.log(?:\.1)?
    | audit\.log(?:\.\d+)? | (?:backup-space|ceilings|failovers|updates)\.json | (?:site-)?clock
    | pool\.(?:secret|lic) | license\.(?:yaml|previous) | accepted-tokens | confirmed-hosts
    | oidc-keys\.json | place | restored | lock | processes | usage(?:/earlier|/sites)?
    | usage/(?:.+/)?(?:usage-\d+-[\d-]{{10}}\.[a-z.\d]+ | status\.json | checkouts\.z)
){_UNFINISHED}"""
_POOL_NAMES = r"""(?:
    (?:ca|{server}(?:-https)?)\.(?:crt|key) | ca-(?:old|both)\.crt | outbound-ca\.crt
    | (?:admin|client)\.token | pool\.secret | vendor\.pub | {server}\.(?:yaml|lic)
    | {pool}\.{server}\.formed | setup\.json | allow-empty | ssh\.txt | data
)"""

SHELL_FUNCTIONS = f"""\
name_aside() {{
    aside="$1{ASIDE_INFIX}$(date -u +{_ASIDE_TIME_FORMAT})"
    while [ -e "$aside" ]; do aside=$aside-2; done
}}
add_to_record() {{
    {{ cat "$record" 2>/dev/null || :; printf '%s\\n' "$@"; }} | sort -u -o "$record"
}}
keep_unless_recorded() {{
    if [ -e "$1" ] && ! grep -qxF "$(sha256sum "$1")" "$record"; then
        name_aside "$1"
        cp -Pp "$1" "$aside"
        echo "licraft-kept $aside"
    fi
}}
delete_release() (
    [ ! -L "$1" ] && [ -f "$1/{CHECKSUM_FILE}" ] && cd "$1" || exit 0
    case $1 in *-"$(sha256sum <{CHECKSUM_FILE} | cut -c 1-12)") ;; *) exit 0 ;; esac
    rm -rf runtime {VENDOR_KEY_DIR}/*.pub
    cut -c 67- {CHECKSUM_FILE} | tr '\\n' '\\0' | xargs -0 rm -f --
    rm {CHECKSUM_FILE}
    cd ..
    find "./${{1##*/}}" -depth -type d -exec rmdir {{}} \\; 2>/dev/null || :
)
delete_temporary() {{ rm -rf "$@"; }}
"""
"""The same rules in shell. `name_aside` sets `$aside`, and `$record` is an `InstallRecord`."""


class InstallRecord:
    """The checksum of every file version that has been installed on a machine for one pool.

    Releases before 1.1 kept no record, so their files are ours only while they are up to date.
    """

    def __init__(self, directory: Path, server: ConfiguredServer) -> None:
        self.path = directory / format_record_name(server)
        self._lines = set((read_file(self.path) or b"").decode(errors="replace").splitlines())

    def add(self, files: Iterable[tuple[Path, bytes]]) -> None:
        """Accept these contents as ours, without saving the record."""
        self._lines.update(format_record_line(path, content) for path, content in files)

    def list_files(self) -> list[Path]:
        """Return the files that have a recorded content."""
        return sorted(filter(self.has, {Path(line[66:]) for line in self._lines}))

    def write(self, files: dict[Path, bytes], mode: int) -> None:
        """Record and install files, and set aside any others that they would replace."""
        self.add(files.items())
        write_atomically(self.path, "".join(f"{x}\n" for x in sorted(self._lines)).encode(), mode)
        for path, content in files.items():
            if read_file(path) != content:
                path.parent.mkdir(parents=True, exist_ok=True)
                write_file(path, content, mode, is_own=self.has(path))

    def has(self, path: Path) -> bool:
        """Return whether a file exists, and has a recorded content."""
        content = read_file(path)
        return content is not None and format_record_line(path, content) in self._lines


def format_record_name(server: ConfiguredServer) -> str:
    """Return the name of a pool's `InstallRecord`. Different pools often have the same name."""
    secret = server.referenced_files().get("pool_secret")
    digest = build_marker(server.settings, server.config.parent, secret).secret_digest
    return f".installed-{server.settings.pool}-{digest}.sha256"


def format_record_line(path: PurePath, content: bytes) -> str:
    """Return a file's line in an `InstallRecord`, as sha256sum prints it."""
    return f"{hashlib.sha256(content).hexdigest()}  {path}"


def read_file(path: Path) -> bytes | None:
    """Return the content of a regular file, or None if there is none or it is unreadable."""
    with suppress(OSError):
        return path.read_bytes() if path.is_file() else None
    return None


def has_same_secret(directory: Path, other: Path) -> bool | None:
    """Return whether two pool or data directories are of one pool, or None if that is unknown."""
    one, two = (read_file(each / POOL_SECRET_FILE) for each in (directory, other))
    return one.strip() == two.strip() if one and two else None


def list_data_files(directory: Path) -> list[Path]:
    """Return what a server has written into its data directory, with the journal first."""
    paths = (path for path in _list_matching(directory, _DATA_NAMES) if not path.is_symlink())
    return sorted(paths, key=lambda path: path.name != "journal")


def list_pool_files(directory: Path, server: ConfiguredServer) -> list[Path]:
    """Return what setup has written into a pool directory, with the configuration last."""
    names = _POOL_NAMES.format(server=re.escape(server.name), pool=re.escape(server.settings.pool))
    return sorted(_list_matching(directory, names + _UNFINISHED), key=lambda p: p.suffix == ".yaml")


def list_release_files(release: Path) -> list[Path]:
    """Return the files of an installed release, whose name ends with their list's checksum.

    Windows refuses to delete the first one while the release is in use.
    """
    checksums = read_file(release / CHECKSUM_FILE) or b""
    digest = hashlib.sha256(checksums).hexdigest()[:12]
    if release.is_symlink() or not release.name.endswith(f"-{digest}"):
        return []
    listed = (release / name for name in parse_checksums(checksums))
    keys = (release / VENDOR_KEY_DIR).glob("*.pub")
    runtime = sorted((release / "runtime").rglob("*"), key=lambda path: path.name != "python.exe")
    return [*runtime, *listed, *keys, release / CHECKSUM_FILE]


def _list_matching(directory: Path, pattern: str) -> list[Path]:
    names = re.compile(pattern, re.VERBOSE)
    paths = sorted(directory.rglob("*"))
    return [path for path in paths if names.fullmatch(path.relative_to(directory).as_posix())]


def delete_files(
    paths: Iterable[Path], within: Path | None = None, *, ignore_errors: bool = False
) -> list[Path]:
    """Delete files and links in the given order, and return those that existed.

    Directories that are then empty are deleted too: those in `paths`, and up to `within`.
    """
    deleted = []
    directories = set()
    for path in paths:
        if path.is_dir() and not path.is_symlink():
            directories.add(path)
        elif os.path.lexists(path):
            with suppress(OSError) if ignore_errors else nullcontext():
                path.unlink()
                deleted.append(path)
    if within:
        parents = {each for x in {path.parent for path in deleted} for each in (x, *x.parents)}
        directories |= {within, *(each for each in parents if within in each.parents)}
    delete_empty_directories(directories)
    return deleted


def delete_empty_directories(directories: Iterable[Path]) -> None:
    """Delete those of the directories that have nothing but each other."""
    for directory in sorted(set(directories), reverse=True):
        with suppress(OSError):
            directory.rmdir()


def name_temporary(path: Path) -> Path:
    """Return the name under which a directory is built or taken apart."""
    return path.with_name(path.name + TEMPORARY_SUFFIX)


def delete_temporary(path: Path) -> None:
    """Delete the directory `name_temporary(path)` with all that it contains."""
    shutil.rmtree(name_temporary(path), ignore_errors=True)


def delete_copied(directory: Path) -> None:
    """Delete a directory that has been copied completely. An interruption leaves no half of it."""
    delete_temporary(directory)
    directory.rename(name_temporary(directory))
    delete_temporary(directory)


def name_aside(path: Path) -> Path:
    """Return an unused name for what is at `path` now."""
    name = f"{path}{ASIDE_INFIX}{datetime.now(UTC):{_ASIDE_TIME_FORMAT}}"
    while os.path.lexists(name):
        name += "-2"
    return Path(name)


def set_aside(path: Path) -> None:
    """Rename a file that is in the way, if it exists, and say so."""
    if os.path.lexists(path):
        print_message(describe_kept_file(path.rename(name_aside(path))))


def describe_kept_file(path: PurePath) -> str:
    """Return the message about a file that has been set aside."""
    name = path.name.rpartition(ASIDE_INFIX)[0]
    return f"kept the earlier {name} as {path}, because it may have your changes"


def write_file(path: Path, content: bytes, mode: int, *, is_own: bool) -> None:
    """Write a file. What is there is set aside, unless it `is_own` or has the same content."""
    if not is_own and read_file(path) != content:
        set_aside(path)
    write_atomically(path, content, mode)


def print_other_files(paths: Iterable[Path]) -> None:
    """List those of the paths that are files or links, as having stayed."""
    files = sorted(path for path in paths if path.is_symlink() or path.is_file())
    if files:
        click.echo("These files stay, because they may be yours or another pool's:")
    for path in files[:_MAX_LISTED_FILES]:
        click.echo(f"  {sanitize_for_terminal(str(path))}")
    if more := files[_MAX_LISTED_FILES:]:
        directories = join_names(sorted({str(path.parent) for path in more}))
        click.echo(f"  and {len(more)} more in {sanitize_for_terminal(directories)}")
