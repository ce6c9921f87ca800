"""The self-contained archive of licraft, which `make archive` builds (packaging/archive).

An archive has only directories and regular files. Its checksums cover all of them except the vendor
keys, so that a vendor can add a key to a finished archive.
"""

import sys
from pathlib import Path

RELEASE_FILE = "release.json"
CHECKSUM_FILE = "SHA256SUMS"
VENDOR_KEY_DIR = "vendor-keys"


def find_own_archive() -> Path | None:
    """Return the unpacked archive that this process runs from, or None if there is none."""
    runtime = Path(sys.prefix)
    is_archive = runtime.name == "runtime" and (runtime.parent / RELEASE_FILE).is_file()
    return runtime.parent if is_archive else None


def list_vendor_keys(archive: Path | None = None) -> list[Path]:
    """Return the vendors' public keys in an unpacked archive, by default in this process's own."""
    root = archive or find_own_archive()
    # macOS adds a file ._NAME for each file that it packs.
    return sorted((root / VENDOR_KEY_DIR).glob("[!.]*.pub")) if root else []
