"""The release that `licraft deploy` installs: an archive on this machine, packed or unpacked."""

import hashlib
import re
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Annotated

import msgspec

from licraft.cli.common.parameters.input_files import expect_file
from licraft.cli.common.terminal.errors import CommandError
from licraft.licensing.keys import load_public_keys
from licraft.provisioning.archive import CHECKSUM_FILE, RELEASE_FILE, list_vendor_keys
from licraft.util.file_kinds import FileKind

_Word = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9._+-]{0,63}\Z")]
_BLOCK_KB = 4
_CHUNK_BYTES = 64 * 1024


class ReleaseInfo(msgspec.Struct, frozen=True):
    """The contents of an archive's release.json."""

    version: _Word
    architecture: _Word
    state_version: int
    system: _Word = "linux"
    report_cpu_flag: str = ""
    """The flag in /proc/cpuinfo without which the release cannot compute usage reports."""


class Release:
    """An unpacked archive. Each machine verifies the checksums of the copy that it receives."""

    def __init__(self, root: Path) -> None:
        """Read the archive's description. Raise CommandError if a file is missing."""
        self._root = root.resolve()
        try:
            self.info = msgspec.json.decode((root / RELEASE_FILE).read_bytes(), type=ReleaseInfo)
            checksums = (root / CHECKSUM_FILE).read_bytes()
            # Only listed files are sent: the pool directory, with ca.key, may be in here too.
            self.checksums = parse_checksums(checksums)
            self._files = [
                _join_below(self._root, name) for name in (CHECKSUM_FILE, *self.checksums)
            ]
            self.size_kb = sum(file.stat().st_size // 1024 + _BLOCK_KB for file in self._files)
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            raise CommandError(f"{root} is not a complete licraft archive: {error}") from None
        self.unlisted_files = [CHECKSUM_FILE]
        for key in list_vendor_keys(self._root):
            load_public_keys(key)
            self.unlisted_files.append(key.relative_to(self._root).as_posix())
            self._files.append(key)
        self.name = f"{self.info.version}-{hashlib.sha256(checksums).hexdigest()[:12]}"
        """Differs between builds of one version, such as those with a newer OpenSSL."""

    def write_tar(self, output: IO[bytes]) -> None:
        """Write the files as a tar stream, owned by root and readable by all users."""
        with tarfile.open(fileobj=output, mode="w|", format=tarfile.GNU_FORMAT) as tar:
            for path in self._files:
                status = path.stat()
                member = tarfile.TarInfo(path.relative_to(self._root).as_posix())
                member.size = status.st_size
                member.mode = 0o755 if path.parent.name == "bin" else 0o644
                with path.open("rb") as file:
                    tar.addfile(member, file)


def parse_checksums(content: bytes) -> dict[str, str]:
    """Return the digests in an archive's list of checksums, by file name. Raises ValueError."""
    listed = re.findall(r"^([0-9a-f]{64})  (.+)$", content.decode(), re.MULTILINE)
    return {name: digest for digest, name in listed}


@contextmanager
def unpack_archive(path: Path) -> Iterator[Path]:
    """Yield the root of an archive: `path` if it is a directory, and otherwise a temporary copy."""
    if path.is_dir():
        yield path
        return
    with (
        expect_file(path, FileKind.GZIP, FileKind.ZIP),
        tempfile.TemporaryDirectory(prefix="licraft-") as directory,
    ):
        try:
            _extract_files(path, Path(directory))
        except (OSError, EOFError, ValueError, tarfile.TarError, zlib.error) as error:
            if isinstance(error, OSError) and error.strerror:
                where = tempfile.gettempdir()
                raise CommandError(f"cannot unpack {path} in {where}: {error.strerror}") from None
            raise CommandError(f"{path} is damaged or not a tar file: download it again") from None
        found = [*Path(directory).glob(f"*/{RELEASE_FILE}")]
        if len(found) != 1:
            raise CommandError(f"{path} is not an archive licraft-VERSION-linux-ARCH.tar.gz")
        yield found[0].parent


def _extract_files(path: Path, directory: Path) -> None:
    with tarfile.open(path) as tar:
        for member in tar:
            if member.isfile() and (content := tar.extractfile(member)):
                target = _join_below(directory, member.name)
                target.parent.mkdir(parents=True, exist_ok=True)
                with target.open("wb") as file:
                    shutil.copyfileobj(content, file)
        while tar.fileobj.read(_CHUNK_BYTES):
            pass  # gzip verifies its checksum only at the end of the file.


def _join_below(root: Path, name: str) -> Path:
    relative = Path(name)
    if relative.anchor or ".." in relative.parts:
        raise ValueError(f"{name!r} is outside the archive")
    return root / relative
