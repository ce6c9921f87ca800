"""The site file, which `licraft site add` prints and `licraft site join` reads.

It travels by email and through editors, so its contents are one PEM block: short lines without
spaces or quotation marks, which can be found inside other text. zlib's checksum reveals damage.
"""

import base64
import re
import ssl
import textwrap
import zlib
from pathlib import Path

import msgspec

from licraft.cli.common.parameters.input_files import (
    display_path,
    expect_file,
    read_delivered_text,
    reject_wrong_file,
)
from licraft.cli.common.terminal.errors import CommandError
from licraft.schema.sites import SiteFile
from licraft.util.file_kinds import FileKind
from licraft.util.outgoing_tls import create_outgoing_context
from licraft.util.text_input import extract_pem, read_pem

_LABEL = "LICRAFT SITE"
_MARKER = r'LICRAFT\sSITE|"urls"\s*:'
_MAX_FILE_BYTES = 1024 * 1024
_MAX_CA_CHARS = 65_536
_COPY_AGAIN = "copy the file that `licraft site add` printed again, or send it as an attachment"


def format_site_file(file: SiteFile) -> str:
    """Return the text of a site file."""
    # Without padding, the block has no `=`, which quoted-printable email would change.
    encoded = base64.b64encode(zlib.compress(msgspec.json.encode(file))).decode().rstrip("=")
    return "\n".join(
        [
            f"# The site {file.site} of the licraft pool {file.parent}. Keep this file secret.",
            "# At the site, run: licraft site join FILE",
            "# Editing these comments has no effect. For another address, add: --parent URL",
            *(f"# Parent: {url}" for url in file.urls),
            f"-----BEGIN {_LABEL}-----",
            *textwrap.wrap(encoded, 64),
            f"-----END {_LABEL}-----",
        ]
    )


def read_site_file(path: str) -> SiteFile:
    """Read a site file, or the JSON of `licraft site add --json`. Raises CommandError."""
    with expect_file(path, FileKind.SITE):
        return _parse_site_file(path)


def _parse_site_file(path: str) -> SiteFile:
    name = display_path(path)
    text = read_delivered_text(path, _MAX_FILE_BYTES, _MARKER)
    # These come from UTF-16 without a byte order mark, and from quoted-printable email.
    text = text.replace("\0", "").replace("=\n", "")
    blocks = set(_find_blocks(extract_pem(text), _LABEL))
    if len(blocks) > 1:
        raise CommandError(f"{name} contains {len(blocks)} site files: keep only one")
    if not blocks and '"urls"' in text:  # The web UI's JSON, perhaps quoted in a message
        text = re.sub(r"(?m)^[> ]+", "", text[text.find("{") : text.rfind("}") + 1 or None])
    if not blocks and not text.lstrip().startswith("{"):
        raise CommandError(f"{name} {_explain_missing_block(text)}")
    try:
        return msgspec.json.decode(_unpack(blocks.pop()) if blocks else text, type=SiteFile)
    except msgspec.ValidationError as error:
        raise CommandError(f"{name} is not a valid site file: {error}") from None
    except ValueError, zlib.error, msgspec.DecodeError, RecursionError:
        raise CommandError(f"{name} is damaged: {_COPY_AGAIN}") from None


def _find_blocks(pem: str, label: str) -> list[str]:
    return re.findall(f"-----BEGIN {label}-----[^-]*-----END {label}-----\n", pem)


def _unpack(block: str) -> bytes:
    encoded = "".join(block.split("-----")[2].split())
    decompressor = zlib.decompressobj()
    data = decompressor.decompress(base64.b64decode(f"{encoded}=="), _MAX_FILE_BYTES)
    if not decompressor.eof:
        raise ValueError("the block is incomplete")
    return data


def _explain_missing_block(text: str) -> str:
    if not text.strip():
        return "is empty: `licraft site add` prints nothing if it fails, so check its message"
    if _LABEL in text or "licraft site join" in text:
        return f"is incomplete, because its BEGIN or END line is missing: {_COPY_AGAIN}"
    return (
        "is not a site file: create a site file at the parent with `licraft site add NAME > FILE`"
    )


def read_ca_certificates(path: Path) -> str:
    """Return the certificates in a PEM file, and never a private key that it may also contain."""
    reject_wrong_file(path, FileKind.CERTIFICATE)
    pem = "".join(_find_blocks(read_pem(path, _MAX_FILE_BYTES), "CERTIFICATE"))
    if len(pem) > _MAX_CA_CHARS:
        raise CommandError(
            f"{path} has too many certificates for a site: use a file with only the parent's CA"
        )
    try:
        create_outgoing_context(pem, system_cas=False)
    except ValueError, TypeError, ssl.SSLError:
        raise CommandError(f"{path} has no valid CA certificate in PEM format") from None
    return pem
