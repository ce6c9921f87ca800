"""Merging of license files: one vendor's license codes are replaced, others are kept.

Vendors number their files independently, so a file's sequence number is compared only with that of
the same vendor's previous file. The pool's merged file gets a sequence number at least as high as
every vendor's. In a single-vendor pool the two numbers are equal, and the vendor's file is the
pool's file.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from enum import IntEnum

from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.license import (
    CANCELS_SINCE,
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_code_statuses,
)
from licraft.core.pool.state import PoolState
from licraft.errors import LicenseError
from licraft.licensing.cancellations import Cancellations, explain_foreign_key
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.license_checks import find_license_faults
from licraft.licensing.license_file import file_numbers, parse_license_file, write_license_file
from licraft.licensing.price_checks import raise_if_faults
from licraft.licensing.received_licenses import has_additive_note

_UNUSABLE = {
    CodeStatus.EXPIRED: "expired",
    CodeStatus.OTHER_POOL: "for another pool",
    CodeStatus.NOT_STARTED: "not started yet",
}


class FileComparison(IntEnum):
    """How a license file compares with the installed one: same, newer, conflicting, older.

    If a file has several vendors, each is compared separately. The overall result is whichever of
    their results has the highest enum value.
    """

    SAME = 0
    NEWER = 1
    CONFLICTING = 2
    """The file has the same sequence number as the installed one, but different codes."""
    OLDER = 3


@dataclass(slots=True)
class _VendorSection:
    """One vendor's part of a license file: its sequence number and its license codes."""

    number: int = 0
    codes: list[tuple[object, ...]] = field(default_factory=list)


def compare_with_installed(
    file: LicenseFile, installed: LicenseFile, keys: Sequence[VendorPublicKey]
) -> FileComparison:
    """Return how `file` compares with the pool's installed license file."""
    known = {code.code for code in installed.codes}
    canceled = Cancellations(installed.codes)
    if is_addition(file, installed) and all(c.code in known or c in canceled for c in file.codes):
        return FileComparison.SAME
    return _compare_by_vendor(file, installed, keys)[0]


def is_addition(file: LicenseFile, installed: LicenseFile) -> bool:
    """Return whether `file` says that its codes join the installed ones, and there are any."""
    return bool(installed.codes) and has_additive_note(file.text)


def merge_file(
    installed: LicenseFile, file: LicenseFile, keys: Sequence[VendorPublicKey], alone: bool = False
) -> LicenseFile:
    """Merge a vendor's license `file` into the pool's license file, and return the result.

    The license codes in `file` replace those of the same vendors. Other vendors' codes are kept
    unless `alone` is true. Raise `LicenseError` if `file` is not newer.

    If the pool has only ever had one vendor, there is nothing to merge. `file` is then returned
    unchecked, and the caller must verify that it is newer.
    """
    changed = {vendor_of(code, keys) for code in file.codes}
    numbers = file_numbers(installed)
    others = [
        (code, number)
        for code, number in zip(installed.codes, numbers, strict=True)
        if vendor_of(code, keys) not in changed
    ]
    if not others and all(number == installed.sequence for number in numbers):
        return file
    comparison, number = _compare_by_vendor(file, installed, keys)
    if comparison is FileComparison.SAME and not (alone and others):
        return installed
    if comparison > FileComparison.NEWER:
        whose = "of this vendor " + (
            "with other content " if comparison is FileComparison.CONFLICTING else ""
        )
        raise stale_sequence_error(file.sequence, number, whose)
    retained = [] if alone else others
    if not retained and file.sequence > installed.sequence:
        return file
    rows = [*retained, *zip(file.codes, file_numbers(file), strict=True)]
    return _build_license_file(
        installed.pool or file.pool, max(installed.sequence + 1, file.sequence), rows
    )


def describe_merge(
    installed: LicenseFile, file: LicenseFile, merged: LicenseFile, keys: Sequence[VendorPublicKey]
) -> str:
    """Say which part of the installed license a vendor's `file` replaces."""
    name = f"File {file.sequence}"
    if not installed.sequence:
        return f"{name} contains"
    own = {vendor_of(code, keys) for code in file.codes}
    if all(vendor_of(code, keys) in own for code in merged.codes):
        if file.sequence == installed.sequence:
            return f"{name} replaces the installed file"
        return f"{name} replaces file {installed.sequence}"
    if any(vendor_of(code, keys) in own for code in installed.codes):
        return f"{name} replaces only its own vendor's codes"
    return f"{name} is added beside the codes of other vendors"


def append_license_codes(
    installed: LicenseFile,
    codes: Sequence[LicenseCode],
    pool: str,
    keys: Sequence[VendorPublicKey],
    dropped: Collection[LicenseCode] = (),
    sequence: int = 0,
) -> LicenseFile:
    """Return the pool's next license file, with `codes` added and without the `dropped` ones.

    Raise `LicenseError` if the result is invalid.

    This also increments the sequence number of each code's vendor, to at least `sequence`.
    """
    parts = _split_by_vendor(installed, keys)
    numbers = {
        vendor: max(parts.get(vendor, _VendorSection()).number + 1, sequence)
        for vendor in {vendor_of(code, keys) for code in codes}
    }
    gone = {code.code for code in dropped}
    rows = [
        (known, numbers.get(vendor_of(known, keys), its))
        for known, its in zip(installed.codes, file_numbers(installed), strict=True)
        if known.code not in gone
    ]
    rows += ((code, numbers[vendor_of(code, keys)]) for code in codes)
    named = installed.pool if installed.sequence else pool
    return _build_license_file(named, max(installed.sequence + 1, sequence), rows)


def renumber_earlier_file(
    installed: LicenseFile, earlier: LicenseFile, keys: Sequence[VendorPublicKey]
) -> LicenseFile:
    """Return the pool's next file with the codes of `earlier`, or `installed` if it has them.

    A vendor whose codes change gets a new number. Otherwise a server that still has the unwanted
    file in `license_file` would install it again.
    """
    current = _split_by_vendor(installed, keys)
    wanted = _split_by_vendor(earlier, keys)
    numbers = {}
    for vendor, part in wanted.items():
        has = current.get(vendor, part)
        numbers[vendor] = has.number + (has.codes != part.codes)
    if numbers == {vendor: part.number for vendor, part in current.items()}:
        return installed
    rows = [(code, numbers[vendor_of(code, keys)]) for code in earlier.codes]
    return _build_license_file(earlier.pool, installed.sequence + 1, rows)


def apply_cancellations(
    installed: LicenseFile, file: LicenseFile, keys: Sequence[VendorPublicKey], state_version: int
) -> LicenseFile:
    """Return the pool's next `file` with all its cancellations, and without the canceled codes.

    Every change of the license passes through here, so no canceled code returns. The installed code
    for its remaining days stays instead. Raise `LicenseError` if `file` would change nothing else.

    Only a foreign key's cancellation is undone, by a `file` that has its code and does not have it.
    """
    had = {code.code: code for code in installed.codes if code.cancels and code.trusted}
    has = {code.code: code for code in file.codes if code.cancels and code.trusted}
    if state_version < CANCELS_SINCE:  # An older server could still roll it back.
        if has.keys() - had.keys():
            raise LicenseError(
                "a cancellation can be installed only when all servers run licraft 2.0 or later: "
                "finish the upgrade first"
            )
        return file
    earlier = Cancellations(had.values())
    for each in (each for code in file.codes for each in earlier.list_voiding(code)):
        if explain_foreign_key(each, file.codes, keys):
            had.pop(each.code, None)
    canceled = Cancellations((had | has).values())
    void = [code for code in file.codes if code in canceled]
    lost = [code for text, code in had.items() if text not in has]
    if not (void or lost or any(code.cancels and not code.trusted for code in file.codes)):
        return file
    rows = list(zip(file.codes, file_numbers(file), strict=True))
    old_rows = zip(installed.codes, file_numbers(installed), strict=True)
    numbers = {vendor_of(code, keys): number for code, number in (*old_rows, *rows)}
    rows = [
        (code, n) for code, n in rows if code.trusted or not code.cancels if code not in canceled
    ]
    lost += _find_remaining_days(installed, [code for code, _ in rows], void)
    rows += ((code, numbers[vendor_of(code, keys)]) for code in lost if code not in canceled)
    is_unchanged = {code for code, _ in rows} == set(installed.codes)
    if void and is_unchanged and file.sequence > installed.sequence:
        raise LicenseError(
            explain_foreign_key(canceled.list_voiding(void[0])[0], file.codes, keys)
            or f"the vendor has canceled the code {void[0].id} for {void[0].feature}, so it "
            "cannot be installed again: ask the vendor for a new code"
        )
    return _build_license_file(file.pool, file.sequence + (file is installed), rows)


def _find_remaining_days(
    installed: LicenseFile, kept: Sequence[LicenseCode], void: Sequence[LicenseCode]
) -> list[LicenseCode]:
    """Return the installed codes that replace `void` ones, and are missing from `kept`."""

    def list_replaced(code: LicenseCode) -> set[tuple[str, str, str]]:
        return {(code.vendor, code.feature, id) for id in code.replaces or () if not code.cancels}

    old, new = ({code.code for code in codes} for codes in (installed.codes, kept))
    # The seats of two replacements would add up.
    taken = {name for code in kept if code.code not in old for name in list_replaced(code)}
    names = {(code.vendor, code.feature, code.id) for code in void} - taken
    return [c for c in installed.codes if c.code not in new and names & list_replaced(c)]


def explain_unusable_file(file: LicenseFile, merged: LicenseFile, state: PoolState) -> str:
    """Return why a vendor's `file` has nothing that this pool can use, or else "".

    Codes that start later are usable, unless the pool gives up valid ones for them. A single
    expired code is how a vendor withdraws the codes that the pool has from it.
    """
    if merged.sequence <= state.license.sequence or state.is_restore_pending:
        return ""
    # After an outage, the pool clock lags, and catches up with a new code's start date.
    wall_day = datetime.fromtimestamp(state.median_wall_clock_s, UTC).date()

    def find_status(code: LicenseCode) -> CodeStatus:
        day = max(state.pool_day, min(wall_day, code.starts or date.min))
        return code.status(state.pool, day, state.pool_key)

    installed = state.license.codes
    statuses = Counter(map(find_status, file.codes))
    is_known = any(code.vendor == new.vendor for new in file.codes[:1] for code in installed)
    cancels = any(code.cancels and find_status(code) is CodeStatus.EXPIRED for code in file.codes)
    if cancels or (is_known and statuses == {CodeStatus.EXPIRED: 1}):
        return ""
    kept = {code.code for code in merged.codes}
    removed = {find_status(code) for code in installed if code.code not in kept}
    if CodeStatus.VALID in statuses or (
        CodeStatus.NOT_STARTED in statuses and CodeStatus.VALID not in removed
    ):
        return ""
    reasons = ", ".join(
        f"{statuses[each]} {text}" for each, text in _UNUSABLE.items() if statuses[each]
    )
    return f"no code in this file is valid in this pool today ({reasons})"


def count_seats_by_options(state: PoolState, file: LicenseFile) -> dict[str, Counter[str]]:
    """Count each feature's current and future seats by their options, except replaced codes."""
    statuses = license_code_statuses(
        file, state.pool, state.pool_day, state.pool_key, state.version
    )
    codes = [
        code
        for code, status in zip(file.codes, statuses, strict=True)
        if status in (CodeStatus.VALID, CodeStatus.NOT_STARTED)
    ]
    replaced = {(code.feature, id) for code in codes for id in code.replaces or ()}
    found: dict[str, Counter[str]] = {}
    for code in codes:
        if code.price is None and (code.feature, code.id) not in replaced:
            options = ", ".join(map("=".join, sorted(code.program_options.items()))) or "no options"
            found.setdefault(code.feature, Counter())[options] += code.count
    return found


def reject_license_faults(file: LicenseFile, state: PoolState) -> None:
    """Raise `LicenseError` if the codes in `file` cannot work together in this pool.

    `file` is the pool's merged file, because one vendor may set a price in another's units.
    """
    raise_if_faults(find_license_faults(file, state.pool, state.pool_day, state.pool_key))


def stale_sequence_error(sequence: int, installed: int, whose: str = "") -> LicenseError:
    """Build the error for a file whose sequence number is not higher than the installed file's."""
    return LicenseError(
        f"sequence {sequence} is not newer: the pool has {installed} {whose}installed; ask the "
        f"vendor for a file numbered {installed + 1} or more. Adding a code uses up a number: if "
        f"this is the vendor's latest file, change its `sequence` to {installed + 1}",
        DenialCode.STALE_SEQUENCE,
    )


def _compare_by_vendor(
    file: LicenseFile, pools: LicenseFile, keys: Sequence[VendorPublicKey]
) -> tuple[FileComparison, int]:
    """Compare `file` with the pool's license file, one vendor at a time.

    Return the overall result, and the installed sequence number of the vendor that determined it.
    """
    canceled = Cancellations(pools.codes)
    installed = _split_by_vendor(pools, keys, canceled)
    found = []
    for vendor, part in _split_by_vendor(file, keys, canceled).items():
        has = installed.get(vendor, _VendorSection())
        # Codes that no key verifies may come from several vendors, so use the pool's sequence
        # number.
        number = has.number if vendor else pools.sequence
        if part.number != number:
            comparison = FileComparison.NEWER if part.number > number else FileComparison.OLDER
        else:
            comparison = (
                FileComparison.SAME if part.codes == has.codes else FileComparison.CONFLICTING
            )
        found.append((comparison, number))
    return max(found, default=(FileComparison.SAME, 0))


def _split_by_vendor(
    file: LicenseFile, keys: Sequence[VendorPublicKey], applied: Cancellations | None = None
) -> dict[str, _VendorSection]:
    """Split a license file into one section per vendor.

    The `applied` cancellations and their codes are left out: a file means the same without them.
    """
    parts: dict[str, _VendorSection] = {}
    for code, number in zip(file.codes, file_numbers(file), strict=True):
        part = parts.setdefault(vendor_of(code, keys), _VendorSection())
        part.number = max(part.number, number)
        if applied is None or not (code in applied or applied.has_cancellation(code)):
            part.codes.append((code.code, code.distribution, code.threshold))
    return parts


def _build_license_file(
    pool: str | None, sequence: int, rows: Sequence[tuple[LicenseCode, int]]
) -> LicenseFile:
    codes = tuple(code for code, _ in rows)
    text = write_license_file(pool, sequence, codes, [number for _, number in rows])
    # Check syntax only: the other codes were verified when installed, possibly with another
    # server's keys.
    parse_license_file(text, ())
    return LicenseFile(pool, sequence, text, codes)
