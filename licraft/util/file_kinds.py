"""Recognition of a file that was given to the wrong command or setting.

Parsers decide what is valid. They come here after they have failed, or before they would turn any
text into nonsense. A message names the kind of file and never quotes it, because it may be secret.
"""

import re
import zlib
from contextlib import suppress
from enum import Enum
from pathlib import Path

from licraft.util.text_input import decode_text

HEAD_BYTES = 64 * 1024
"""Only this much of a file is examined."""

_CONTROL_CHARACTER = "[\x01-\x08\x0e-\x19\x1c-\x1f]"
_GZIP = b"\x1f\x8b"
_NEW_LICENSE = "ask your vendor for a licraft license; only options files can be imported"
_OLD_LOG = "licraft cannot import it; `licraft report` shows the pool's own usage"
_INSTALL = "install it with `licraft license install FILE`"
_COPY_TEXT = "copy the text that you need into a plain text file"
_UNPACK = "unpack it, and use the file that you need"


def _has_column(names: str) -> str:
    """Return a pattern that looks ahead in a line for one of these headings of a table."""
    return rf'(?=(?:.{{0,999}}?(?:[,;\t|]|  ))? ?"?(?i:{names})"? ?(?:$|[,;\t|]|  ))'


_REGISTER = f"^{_has_column('customer')}{_has_column('code')}"


class FileKind(Enum):
    """A kind of file: its name, what to do with it, and the patterns for its text and its bytes.

    The first match names a file, so a kind comes before those that it may contain.
    """

    def __init__(self, noun: str, advice: str, pattern: str, magic: bytes = b"") -> None:
        self.noun = noun
        self.advice = advice
        self.pattern = pattern
        self.magic = magic

    BACKUP = (
        "a backup of a pool",
        "restore it with `licraft pool restore FILE`",
        "",
        _GZIP + rb"(?:.{0,2048}?[\0=])?pool/",
    )
    GZIP = "a compressed archive", _UNPACK, "", _GZIP
    PDF = "a PDF document", _COPY_TEXT, "", b"%PDF-"
    WORKBOOK = (
        "a workbook",
        'save it as "CSV UTF-8"',
        "",
        rb"PK\x03\x04.*?(?:xl/(?:work|_rels)|opendocument\.spreadsheet)",
    )
    OFFICE = (
        "an Office document",
        'save it as plain text, or a table as "CSV UTF-8"',
        "",
        rb"\xd0\xcf\x11\xe0|PK\x03\x04.*?(?:\[Content_Types\]\.xml|opendocument\.)",
    )
    ZIP = (
        "an archive, such as a ZIP file",
        _UNPACK,
        "",
        rb"PK\x03\x04|7z\xbc\xaf|Rar!\x1a|\xfd7zXZ|.{257}ustar[\0 ]",
    )
    IMAGE = "an image", "get the original text file", "", rb"\x89PNG|\xff\xd8\xff|GIF8[79]a"
    CONNECTION = (
        "a connection file",
        "install it on each desktop with `licraft connect FILE`",
        r"BEGIN\sLICRAFT\sCONNECTION",
    )
    SITE = (
        "a site file",
        "run `licraft site join FILE` at the site",
        r'(?:BEGIN|END)\sLICRAFT\sSITE|"credential" *:(?=[\s\S]{0,4096}"urls")',
    )
    VENDOR_PRIVATE_KEY = (
        "a private key for signing licenses (vendor.key)",
        "only the vendor may have it, for the option --key of `licraft vendor`",
        r"licraft vendor key \w+: PRIVATE|^MC4CAQAwBQYDK2Vw",
    )
    VENDOR_PUBLIC_KEY = (
        "a public key for verifying licenses (vendor.pub)",
        "list it in `vendor_keys` on the servers, or pass it with --pub",
        "BEGIN PUBLIC KEY",
    )
    TLS_KEY = (
        "a private key for TLS",
        "keep it secret, and name it as `key` in the configuration of its server",
        "BEGIN [A-Z ]{0,20}PRIVATE KEY",
    )
    CERTIFICATE = (
        "a certificate",
        "pass a CA's certificate with --ca, and name a server's as `cert` in its configuration",
        "BEGIN.(?:[A-Z0-9]{1,9}.)?CERTIFICATE",
        rb"0\x82..(?:0\x82|\x06\x09)",
    )
    STATEMENT = (
        "a usage statement",
        "send it to your vendor, who checks it with `licraft vendor verify`",
        r'"statement"\s*:\s*\{',
    )
    AUDIT_LOG = (
        "an audit log",
        "check it with `licraft audit verify FILE`",
        r'^\{"number":\d+,"index":',
    )
    USAGE_LOG = (
        "a usage log",
        "pass its directory to `licraft report usage --dir`",
        r'^\{(?=.{0,999}"time": ?")(?=.{0,999}"kind": ?")',
    )
    SALES_REGISTER = (
        "a vendor's sales register",
        "pass it to `licraft vendor` with --register",
        _REGISTER,
    )
    LICENSE_FILE = "a license file for licraft", _INSTALL, r'^[> {"]*sequence"? *: *\d'
    LOCAL_LICENSE = (
        "a node-locked or trial license",
        "run `licraft license install FILE` on the application's machine",
        r"^#.*set the environment variable LICRAFT_LICENSE",
    )
    LICENSE_CODES = (
        "a file of license codes",
        _INSTALL,
        rf"\A(?![\s\S]{{0,200}}?{_REGISTER})[\s\S]*?LIC1\.",
    )
    LICENSE_REQUEST = (
        "a license request",
        "send it to your vendor, who passes it to `licraft vendor code --pool-key`",
        r'^[> ]*pool key +[\w-]{43}|\A\s*\{(?![^{}]*"(?:count|feature)")[^{}]*"pool_key"',
    )
    ORDERS = (
        "a table of orders",
        "sign them with `licraft vendor sign FILE`",
        f"^(?!{_has_column('code|user|peak')})(?:{_has_column('renews')}|{_has_column('feature')}"
        f"{_has_column('count|seats|customer|expires')})"
        r'|\A[\s\[]*\{(?![^{}]*"(?:kind|user|users)")[^{}]*"(?:feature|renews)"\s*:',
    )
    POLICY = (
        "a policy",
        "install it with `licraft policy install FILE`",
        r"^rules *:|^number *: *\d",
    )
    CONFIGURATION = (
        "a server's configuration file",
        "start the server with `licraft run --config FILE`",
        r"\A(?=[\s\S]*^pool *:)[\s\S]*^(?:servers?|data_dir) *:",
    )
    MACHINE_ID = (
        "a machine ID",
        "send it to your vendor, who passes it to `licraft vendor code --machine`",
        r"(?:^|[^,;] )M1-[A-Z][0-9A-F]{8}-",
    )
    # The first two characters of these codes encode their type.
    OFFLINE_REQUEST = (
        "a request for offline seats",
        "pass it to `licraft offline answer` on a machine that reaches the pool",
        r'(?:^|")A[4-7][0-9A-Z]{3}(?: [0-9A-Z]{5}){4}',
    )
    OFFLINE_ANSWER = (
        "an answer to a request for offline seats",
        "pass it to `licraft offline accept` on the machine that made the request",
        r'(?:^|")(?:8[4-7][0-9A-Z]{3}(?: [0-9A-Z]{5}){4}|OFF1\.)',
    )
    OFFLINE_RETURN = (
        "a return code for offline seats",
        "pass it to `licraft offline return --text`",
        r'(?:^|")A[89AB][0-9A-Z]{3}(?: [0-9A-Z]{5}){4}',
    )
    TOKEN = (
        "a token file",
        "keep it secret, and pass it with --token-file",
        r"\A(?=[\s\S]{0,400}\Z)(?:#.*\n|\s)*(?:[A-Za-z0-9_-]{43}|[0-9a-f]{64}) *$",
    )
    RLM_LICENSE = (
        "an RLM license file",
        _NEW_LICENSE,
        r"^[ \t]*(?:LICENSE +\S+ +\S+ +[\d.]+ +\S+ +\w|HOST .*\n\s*ISV +\S)",
    )
    FLEXNET_LICENSE = (
        "a FlexNet license file",
        _NEW_LICENSE,
        r"^[ \t]*(?:(?:FEATURE|INCREMENT|PACKAGE)\s+\S+\s+\S+\s+\d+(?:\.\d*)?\s|USE_SERVER\b"
        r"|SERVER[ \t]+\S+[ \t]+(?:[0-9A-Fa-f]{8}|ANY\b|\w+=))",
    )
    SENTINEL_LICENSE = (
        "a Sentinel license file",
        _NEW_LICENSE,
        r"^\d\d? \S+ \S+ (?:LONG|SHORT) \w+ (?:NETWORK|STANDALONE)|^\*?[0-9A-Z]{40,}[ \t]*#",
    )
    FLEXNET_LOG = (
        "a FlexNet debug log",
        _OLD_LOG,
        r"^ ?\d\d?:\d\d:\d\d \([\w.-]+\) ",
    )
    RLM_LOG = (
        "an RLM debug or report log",
        _OLD_LOG,
        r"^\d\d/\d\d \d\d:\d\d(?::\d\d)? \([\w.-]+\) |^RLM Report Log Format",
    )
    LMSTAT = (
        "the output of lmstat or rlmstat",
        "licraft cannot import it; `licraft lmstat` prints the pool's own status",
        r"^(?:lmstat|lmutil) - |^Users of \S+: +\(|^License server status: |^\s?rlm status on ",
    )
    OPTIONS = (
        "a FlexNet or RLM options file",
        "convert it with `licraft policy import FILE`",
        r"^[ \t]*(?:(?i:(?:IN|EX)CLUDE\w*(?:[ \t]+\S+)?[ \t]+(?:USER|HOST|GROUP|INTERNET|PROJECT)"
        r"|(?:MAX|RESERVE)[ \t]+\d+[ \t]+\S+[ \t]+\w+[ \t])"
        r"|(?:(?:HOST_|INTERNET_)?GROUP|TIMEOUT(?:ALL)?|LINGER|(?:REPORT|DEBUG|NO)LOG"
        r"|GROUPCASEINSENSITIVE|MAX_BORROW_HOURS|BORROW_LOWWATER|ROAM_MAX_\w+) [^\s,;|])",
    )
    RESERVATIONS = (
        "a Sentinel reservation file",
        "convert it with `licraft policy import FILE`",
        r"^(?![\d-]+[T ]\d\d:|\d+:\d+:)[\w.-]+(?:,[\w.,]*)?:[\w .-]*: *\d+ *:",
    )
    USER_LIST = (
        "a list of users",
        "pass it to `licraft named-users add FEATURE --file`",
        r"\A" + _has_column("user|login|user ?name|samaccountname"),
    )
    RICH_TEXT = "a rich text document", "save it as plain text", r"\A\{\\rtf"
    HTML = (
        "a web page (HTML)",
        f"if a download failed, sign in and repeat it; otherwise {_COPY_TEXT}",
        r"(?i:\A\s*(?:<\?xml[^>]*>\s*)?<(?:!doctype html|html|head|body)\b)",
    )
    BINARY = "a binary file", "check that it is the right file, and that it is not damaged", ""
    # These kinds are only ever expected.
    USER_GROUPS = "a file of user groups", "", ""
    TABLE_WITH_CODES = "a table with license codes", "", r'[,;|\t]"?LIC1\.'


def identify_file(content: bytes | str | Path, *expected: FileKind) -> FileKind | None:
    """Return the kind of a file, if it is known. A text that fits an `expected` kind is of that."""
    head = _read_head(content)
    if not head:  # Servers keep looking for a license file that does not exist yet.
        return None
    for kind in FileKind:
        if kind.magic and re.match(kind.magic, head, re.DOTALL):
            return kind
    # Dropping the NULs decodes UTF-16 without a byte order mark.
    text = decode_text(head, "", len(head), "replace").replace("\0", "").lstrip("\ufeff")
    for kind in (*expected, *FileKind):
        if kind.pattern and re.search(kind.pattern, text, re.MULTILINE):
            return kind
    is_binary = len(re.findall(_CONTROL_CHARACTER, text)) > 2 + len(text) // 50
    return FileKind.BINARY if is_binary else None


def explain_wrong_file(content: bytes | str | Path, *expected: FileKind) -> str:
    """Say what a file is and what to do with it, or return "" if it is unknown or as expected.

    The message names only the first `expected` kind.
    """
    kind = identify_file(content, *expected)
    if kind is None or kind in expected:
        return ""
    return f"this is {kind.noun}, not {expected[0].noun}: {kind.advice}"


def _read_head(content: bytes | str | Path) -> bytes:
    """Return the start of a file. That of a gzip file is its magic number and its unpacked data."""
    head = b""
    if isinstance(content, Path):
        with suppress(OSError):
            if content.is_file():  # Reading a pipe would block, or take its data from the parser.
                with content.open("rb") as file:
                    head = file.read(HEAD_BYTES)
    elif isinstance(content, str):
        head = content[:HEAD_BYTES].encode("utf-8", "replace")
    else:
        head = content[:HEAD_BYTES]
    if head.startswith(_GZIP):
        with suppress(zlib.error):
            return _GZIP + zlib.decompressobj(wbits=31).decompress(head, HEAD_BYTES)
    return head
