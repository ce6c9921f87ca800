"""Reading and writing of license files, which list license codes in YAML.

    pool: acme                 # null or absent: any pool
    sequence: 7
    codes:
      - code: LIC1....
        distribution: alpha:40^beta:30^gamma:30
        borrowing_threshold: 0.8

A pool with codes from several vendors merges their files. It writes the sequence number of the
original file above each vendor's codes, as a comment so that all releases can read the result:

    # From license file number 7
    - code: LIC1....

`parse_license_file` reads a file that is already installed; codes with a bad signature are retained
but grant no seats. `read_license_file` reads a file that is about to be installed, and rejects such
codes. Both raise a one-line LicenseError that lists the first ten errors with their line numbers.
Reading the largest allowed file takes up to a second, so servers do it outside their event loop.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml

from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.core.seat_distribution import format_distribution, parse_distribution
from licraft.errors import LicenseError, TextError
from licraft.licensing.codes import (
    MAX_CODE_CHARS,
    describe_code,
    distrust,
    read_code,
    read_codes_in,
)
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.license_models import explain_local_code
from licraft.licensing.quoting import first_of, one_line, shown
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.util.file_kinds import FileKind, explain_wrong_file
from licraft.util.strict_yaml import YamlDocument, YamlError, read_document, repair_yaml
from licraft.util.text_input import decode_text
from licraft.util.value_parsing import NAME_DESCRIPTION, NAME_PATTERN

ADD_VENDOR_KEY_HINT = (
    "To trust a vendor, run `licraft setup --vendor-key FILE` on the server with its vendor.pub, "
    "or list that file in `vendor_keys` and reload the server"
)
MAX_CODES = 5_000
MAX_DISTRIBUTION_SERVERS = 64
"""The maximum number of servers in a distribution, including removed servers."""

MAX_SEQUENCE = 2**53 - 1
"""The largest integer that every JSON parser represents exactly."""

# Use libyaml if PyYAML was built with it: it writes 5,000 codes ten times faster. Its output
# matches PyYAML's for ASCII text, but it escapes other text.
_Dumper: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)

_TOO_LARGE = f"the license file is larger than {MAX_LICENSE_BYTES} bytes"
_ORIGIN_COMMENT = "# From license file number"
_ORIGIN_COMMENT_OR_CODE = re.compile(rf"^{_ORIGIN_COMMENT} (\d{{1,16}})$|^- code:", re.MULTILINE)
_FILE_KEYS = ("pool", "sequence", "codes")
_CODE_KEYS = ("code", "distribution", "borrowing_threshold", "threshold")


def decode_license_file(data: bytes, errors: str = "strict") -> str:
    """Decode the bytes of a license file. Raise LicenseError naming the first undecodable line."""
    try:
        return decode_text(data, "the license file", MAX_LICENSE_BYTES, errors)
    except TextError as error:
        raise LicenseError(explain_wrong_license(data) or str(error)) from None


def explain_wrong_license(content: bytes | str | Path) -> str:
    """Say what a file is instead of a license, or return "" if that is not known."""
    return explain_wrong_file(content, FileKind.LICENSE_FILE, FileKind.LICENSE_CODES)


def parse_license_file(text: str, keys: Iterable[VendorPublicKey]) -> LicenseFile:
    """Parse a license file.

    Each license code's `trusted` attribute says whether one of the vendor `keys` signed it.

    Raises LicenseError for invalid YAML, unknown or missing keys, malformed or duplicate codes, or
    a `distribution` that assigns more seats to the servers than its code grants.
    """
    return _parse_with_line_numbers(text, keys)[0]


def read_license_file(text: str, keys: Iterable[VendorPublicKey], pool: str) -> LicenseFile:
    """Parse and verify a license file that is about to be installed on `pool`.

    Raises LicenseError for everything that `parse_license_file` rejects, for a file meant for
    another pool, and for license codes that none of the vendor `keys` signed. Codes that have
    expired, start in the future or are bound to another pool are not errors: they are installed but
    grant no seats.
    """
    trusted_keys = tuple(keys)
    file, document = _parse_with_line_numbers(text, trusted_keys)
    if file.pool is not None and file.pool != pool:
        raise LicenseError(
            f"line {document.line_number('pool')}: the license file is for the pool "
            f"`{file.pool}`; this pool is `{pool}`. Ask the vendor for a file for this pool"
        )
    if not trusted_keys:
        raise LicenseError(
            f"this server has no vendor key to check license codes with. {ADD_VENDOR_KEY_HINT}"
        )
    # A pool's own file keeps a cancellation even after the key that signed it has been retired.
    has_trusted_code = any(code.trusted for code in file.codes)
    untrusted = (
        _format_entry_error(
            document,
            index,
            "code",
            f"{describe_code(code)}, id {code.id}, is not signed by a trusted vendor: "
            f"{distrust(code, trusted_keys)}",
        )
        for index, code in enumerate(file.codes)
        if not (code.trusted or (code.cancels and has_trusted_code))
    )
    _raise_if_errors(untrusted, cause="untrusted_vendor")
    return file


def write_license_file(
    pool: str | None,
    sequence: int,
    codes: Iterable[LicenseCode],
    numbers: Sequence[int] = (),
) -> str:
    """Return the text of a license file with the given license codes.

    `sequence` is the file's sequence number. If the file merges several vendors' files, `numbers`
    gives, for each code, the sequence number of the file it originally came from. Raises
    LicenseError for a node-locked or trial code.

    If `pool` is None, the file can be installed on any pool.
    """
    entries = []
    for code in codes:
        if code.is_local:
            raise LicenseError(explain_local_code(code))
        entry: dict[str, object] = {"code": code.code}
        if code.distribution is not None:
            entry["distribution"] = format_distribution(code.distribution)
        if code.threshold is not None:
            entry["borrowing_threshold"] = code.threshold
        entries.append(entry)
    document = {"pool": pool, "sequence": sequence, "codes": entries}
    text: str = yaml.dump(
        document,
        Dumper=_Dumper if pool is None or pool.isascii() else yaml.SafeDumper,
        sort_keys=False,
        allow_unicode=True,
        width=2 * MAX_CODE_CHARS,
    )
    if all(number == sequence for number in numbers):
        return text
    head, *rows = re.split("^(?=- code:)", text, flags=re.MULTILINE)
    noted = [
        row if number == before else f"{_ORIGIN_COMMENT} {number}\n{row}"
        for row, number, before in zip(rows, numbers, (None, *numbers), strict=False)
    ]
    return "".join([head, *noted])


def file_numbers(file: LicenseFile) -> list[int]:
    """Return, for each license code, the sequence number of the license file it came from.

    The numbers differ if a pool has merged the files of several vendors into one.
    """
    numbers = []
    number = file.sequence
    for found in _ORIGIN_COMMENT_OR_CODE.finditer(file.text):
        if found[1]:
            number = int(found[1])
        else:
            numbers.append(number)
    # The counts differ if the file is not formatted the way `write_license_file` writes it.
    return numbers if len(numbers) == len(file.codes) else [file.sequence] * len(file.codes)


def explain_local_license(text: str) -> str:
    """Explain why a pool cannot use a text that begins with local codes, or else return ""."""
    codes = read_codes_in(text[: 4 * MAX_CODE_CHARS])
    return next((explain_local_code(code) for code in codes if code.is_local), "")


def explain_refused_seat_setting(code: LicenseCode, setting: str) -> str:
    """Explain why a price code or an uncounted code cannot have a distribution or a threshold."""
    if code.is_uncounted:
        return (
            f"the code for {code.feature} is uncounted, so it cannot have a {setting}: every "
            "server grants its seats without a limit"
        )
    return (
        f"the price code for {code.feature} has no seats, so it cannot have a {setting}: set that "
        "for the code of the counted feature"
    )


class _FieldError(Exception):
    """A validation error for one key of a license file or of an entry in its `codes`."""

    def __init__(self, key: object, detail: str) -> None:
        self.key = key
        super().__init__(detail)


def _parse_with_line_numbers(
    text: str, keys: Iterable[VendorPublicKey]
) -> tuple[LicenseFile, YamlDocument]:
    """Parse a license file, and also return the YAML document, which provides line numbers."""
    try:
        document, value = _load_yaml(text)
    except LicenseError:
        if reason := explain_wrong_license(text) or explain_local_license(text):
            raise LicenseError(reason) from None
        raise
    trusted_keys = tuple(keys)
    try:
        _reject_unknown_keys(value, _FILE_KEYS, "the license file")
        pool = _validate_pool_name(value.get("pool"))
        sequence = _validate_sequence_number(value.get("sequence"))
        entries = _validate_license_code_list(value.get("codes"))
    except _FieldError as error:
        reason = f"line {document.line_number(error.key)}: {error}"
        raise LicenseError(
            explain_wrong_license(text) or explain_local_license(text) or reason
        ) from None
    codes = []
    faults = []
    for index, entry in enumerate(entries):
        try:
            codes.append(_parse_license_code_entry(entry, trusted_keys))
        except _FieldError as error:
            faults.append(_format_entry_error(document, index, error.key, str(error)))
    _raise_if_errors(faults)
    _raise_if_errors(_find_duplicate_license_codes(document, codes))
    if document.text != text or any("threshold" in entry for entry in entries):
        # Normalize the text that the pool stores, so that every release can read it.
        read = LicenseFile(pool, sequence, document.text, tuple(codes))
        text = write_license_file(pool, sequence, codes, file_numbers(read))
    return LicenseFile(pool=pool, sequence=sequence, text=text, codes=tuple(codes)), document


def _format_entry_error(document: YamlDocument, index: int, key: object, detail: str) -> str:
    """Prefix an error in an entry of `codes` with its line number and entry number."""
    return f"line {document.line_number('codes', index, key)}: code {index + 1}: {detail}"


def _load_yaml(text: str) -> tuple[YamlDocument, Mapping[object, object]]:
    """Parse the YAML of a license file, and return the document and its top-level mapping."""
    # Count characters first, to avoid the memory cost of encoding an oversized text.
    if len(text) > MAX_LICENSE_BYTES or len(text.encode("utf-8", "replace")) > MAX_LICENSE_BYTES:
        raise LicenseError(_TOO_LARGE)
    try:
        try:
            document = read_document(text)
        except YamlError:  # A repair takes almost as long as parsing, so it is not tried first.
            document = read_document(repair_yaml(text))
    except YamlError as error:
        raise LicenseError(
            f"the license file is not readable YAML: {one_line(str(error)).rstrip('?')}. "
            "Was it truncated or damaged in transit?"
        ) from None
    value = document.value
    if value is None:
        raise LicenseError("the license file is empty")
    if isinstance(value, str) and value.startswith("LIC1."):
        raise LicenseError(
            f"line {document.line_number()}: this is a license code, not a license file: add it "
            "with `licraft license add-code`, or create a file from it with `licraft vendor file`"
        )
    if not isinstance(value, dict):
        raise LicenseError(
            f"line {document.line_number()}: found no keys; expected a license file's keys pool, "
            "sequence, codes"
        )
    return document, value


def _validate_pool_name(value: object) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str) or not 1 <= len(value) <= 64 or not value.isprintable():
        raise _FieldError(
            "pool",
            f"`pool` is {shown(value)}; expected the pool's name (in quotes if it is a number)"
            " or null for any pool",
        )
    return value


def _validate_sequence_number(value: object) -> int:
    # In Python `True` is an int, but `sequence: yes` is a mistake.
    if not isinstance(value, int) or isinstance(value, bool) or not 1 <= value <= MAX_SEQUENCE:
        raise _FieldError(
            "sequence",
            f"`sequence` is {shown(value)}; expected a positive whole number, at most"
            f" {MAX_SEQUENCE}, greater than that of the file installed before",
        )
    return value


def _validate_license_code_list(value: object) -> list[Any]:
    if not isinstance(value, list):
        raise _FieldError("codes", f"`codes` is {shown(value)}; expected a list of license codes")
    if not value:
        raise _FieldError("codes", "`codes` is an empty list: the license file grants nothing")
    if len(value) > MAX_CODES:
        raise _FieldError(
            "codes", f"`codes` has {len(value)} entries; at most {MAX_CODES} are allowed"
        )
    return value


def _parse_license_code_entry(entry: object, keys: tuple[VendorPublicKey, ...]) -> LicenseCode:
    if not isinstance(entry, dict):
        raise _FieldError(None, f"it is {shown(entry)}; expected keys, the first of them `code:`")
    _reject_unknown_keys(entry, _CODE_KEYS, "it")
    text = entry.get("code")
    if not isinstance(text, str):
        raise _FieldError("code", f"its `code` is {shown(text)}; expected LIC1....")
    try:
        code = read_code(text, keys)
    except LicenseError as error:
        raise _FieldError("code", str(error)) from None
    if code.is_local:
        raise _FieldError("code", explain_local_code(code))
    for key in _CODE_KEYS[1:] if code.price or code.is_uncounted else ():
        if entry.get(key) is not None:
            raise _FieldError(key, explain_refused_seat_setting(code, f"`{key}`"))
    distribution = _validate_seat_distribution(entry.get("distribution"), code.count)
    threshold = _validate_borrowing_threshold(
        entry.get("borrowing_threshold", entry.get("threshold"))
    )
    return replace(code, distribution=distribution, threshold=threshold)


def _validate_seat_distribution(value: object, count: int) -> tuple[tuple[str, int], ...] | None:
    if value is None:
        return None
    if not isinstance(value, str) or value.count("^") >= MAX_DISTRIBUTION_SERVERS:
        raise _FieldError(
            "distribution", f"its `distribution` is {shown(value)}; expected alpha:40^beta:30"
        )
    try:
        distribution = parse_distribution(value)
    except ValueError as error:
        raise _FieldError("distribution", f"its `distribution`: {one_line(str(error))}") from None
    for server, _ in distribution:
        if not NAME_PATTERN.fullmatch(server):
            raise _FieldError(
                "distribution",
                f"its `distribution` names the server {shown(server)}; expected {NAME_DESCRIPTION}",
            )
    total = sum(seats for _, seats in distribution)
    if total > count:
        raise _FieldError(
            "distribution",
            f"its `distribution` adds up to {total} seats; the code has {count}",
        )
    return distribution


def _validate_borrowing_threshold(value: object) -> float | None:
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= 1:
        raise _FieldError(
            "borrowing_threshold",
            f"its `borrowing_threshold` is {shown(value)}; expected a number above 0, at most 1",
        )
    return float(value)


def _find_duplicate_license_codes(
    document: YamlDocument, codes: Iterable[LicenseCode]
) -> Iterable[str]:
    """Yield an error for each duplicate license code, whose seats would count twice.

    Codes from different vendors are not duplicates, even if they have the same ID.
    """
    first: dict[tuple[str, str], int] = {}
    for index, code in enumerate(codes):
        earlier = first.setdefault((code.vendor, code.id), index)
        if earlier != index:
            line = document.line_number("codes", earlier, "code")
            detail = (
                f"it has the same id, {code.id}, as code {earlier + 1} (line {line}); remove one"
            )
            yield _format_entry_error(document, index, "code", detail)


def _reject_unknown_keys(
    mapping: Mapping[Any, Any], known_names: tuple[str, ...], description: str
) -> None:
    unknown = [key for key in mapping if key not in known_names]
    if unknown:
        raise _FieldError(
            unknown[0],
            f"{description} has the unknown key {shown(unknown[0])}; expected "
            f"{', '.join(known_names)}",
        )


def _raise_if_errors(errors: Iterable[str], cause: str = "") -> None:
    """Raise a single LicenseError that lists the errors, if there are any."""
    if found := list(errors):
        raise LicenseError("; ".join(first_of(found)), cause=cause)
