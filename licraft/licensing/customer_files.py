"""The files that a vendor mails to customers, built from the sales register.

A file has all of the customer's current codes, so that it can replace any earlier one. Applications
and pools read different formats, so a customer gets one file for all machines and one per pool.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime

from licraft.core.licenses.license import LicenseCode
from licraft.licensing.codes import describe_code, vendor_of
from licraft.licensing.customer_names import make_customer_key
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.license_checks import find_license_faults
from licraft.licensing.license_file import MAX_CODES, write_license_file
from licraft.licensing.price_checks import check_for_any_pool
from licraft.licensing.received_licenses import ADDITIVE_NOTE
from licraft.licensing.replacement_lists import may_share_pool
from licraft.licensing.sales import SalesHistory
from licraft.util.text_input import to_safe_line

_LOCAL_INSTRUCTIONS = """\
# Save this file, with a name that ends in .lic, in this directory:
#   Linux    ~/.config/licraft/licenses
#   Windows  %APPDATA%\\licraft\\licenses
#   macOS    ~/Library/Application Support/licraft/licenses
# Or save it anywhere, and set the environment variable LICRAFT_LICENSE to its path."""
_POOL_INSTRUCTIONS = """\
# This file is for your license servers. To install it, run:
#   licraft license {verb} FILE"""
MAX_FILE_BYTES = 1024 * 1024
"""The largest license file that the clients of every release read."""
_MAX_STEM_CHARS = 40
_WINDOWS_DEVICE = re.compile(r"con|prn|aux|nul|(com|lpt)\d")


@dataclass(frozen=True, slots=True)
class CustomerFile:
    """The name and the codes of one file for a customer.

    A pool's file that `is_complete` is a license file, which can replace the installed one.
    Otherwise it is a list of codes, which can only be added.
    """

    customer: str
    name: str
    codes: Sequence[LicenseCode]
    is_complete: bool = True

    def render(self, sequence: int) -> str:
        """Return the file's text. Only a pool's license file contains the `sequence` number."""
        title = _format_comment(f'Licensed to "{self.customer}"')
        if self.codes[0].is_local:
            return f"{title}\n{format_local_license(self.codes)}\n"
        verb = "install" if self.is_complete else "add-code"
        header = f"{title}\n{_POOL_INSTRUCTIONS.format(verb=verb)}"
        if not self.is_complete:
            return f"{_format_code_list(header, self.codes)}\n"
        body = write_license_file(None, sequence, self.codes)
        return "\n".join([header, ADDITIVE_NOTE, "#", *map(_describe_in_comment, self.codes), body])


def format_local_license(codes: Iterable[LicenseCode]) -> str:
    """Return the text of a file with node-locked or trial codes, for a customer to save."""
    return _format_code_list(_LOCAL_INSTRUCTIONS, codes)


def join_with_current_codes(code: LicenseCode, earlier: Iterable[LicenseCode]) -> str:
    """Return a code's text, after that of the `earlier` codes that a machine needs until it starts.

    A customer saves a local license over the old file.
    """
    today = datetime.now(UTC).date()
    is_waiting = code.is_local and (code.starts or today) > today
    current = (
        each.code
        for each in (earlier if is_waiting else ())
        if each.is_local and each.machine == code.machine and (each.expires or today) >= today
    )
    return "\n".join([*current, code.code])


def lint_local_license(codes: Sequence[LicenseCode], today: date) -> Iterator[str]:
    """Yield a warning for each code that would lock out a customer who has only this file."""
    valid = {
        (code.feature, code.machine)
        for code in codes
        if (code.starts or today) <= today <= (code.expires or today)
    }
    for code in codes:
        if (code.starts or today) > today and (code.feature, code.machine) not in valid:
            yield (
                f"{code.id} starts on {code.starts}, and the file has no code for {code.feature} "
                "until then: add the customer's current code, if there is one"
            )


def plan_customer_files(
    sales: SalesHistory, customer: str, keys: Sequence[VendorPublicKey], warn: Callable[[str], None]
) -> Iterator[CustomerFile]:
    """Yield the files with a customer's current codes. `keys` are the vendor's current keys."""
    local = []
    pooled = []
    for sale in sales.list_current_sales(customer):
        if sale.code.is_local:
            local.append(sale.code)
        # A pool rejects a file with a key that it no longer trusts, and keeps other keys' codes.
        elif vendor_of(sale.code, keys):
            pooled.append(sale.code)
        elif not (sale.code.cancels or sales.find_replacement_sales(sale)):
            warn(f"{sale.code.id} for {customer} is left out: this key did not sign it")
    if local:
        yield from _plan_local_files(customer, local)
    sold = [code for code in pooled if not code.cancels]
    if len({bool(code.pool_key) for code in sold}) > 1 and len(_group_by_pool(sold)) == 1:
        warn(f"the file for {customer} has bound and unbound codes: check that one pool uses both")
    if pooled:
        yield from _plan_pool_files(customer, pooled, sales.today)


def _plan_local_files(customer: str, codes: Sequence[LicenseCode]) -> Iterator[CustomerFile]:
    # Clients before 0.5 ignore `replaces`, and use the first of the codes that last longest.
    replaced = {id for code in codes for id in code.replaces or ()}
    codes = sorted(codes, key=lambda code: code.id in replaced)
    stem = _make_file_stem(customer)
    whole = CustomerFile(customer, f"{stem}.lic", codes)
    if len(whole.render(0).encode()) <= MAX_FILE_BYTES:
        yield whole
        return
    by_machine: dict[str, list[LicenseCode]] = {}
    for code in codes:
        by_machine.setdefault(code.machine or "trial", []).append(code)
    for machine, own in by_machine.items():
        yield CustomerFile(customer, f"{stem}.{machine}.lic", own)


def _plan_pool_files(
    customer: str, codes: Sequence[LicenseCode], today: date
) -> Iterator[CustomerFile]:
    # A pool that the customer has left must not change the name of the current pool's file.
    sold = [code for code in codes if not code.cancels]
    groups = _group_by_pool(sold or codes)
    # A code without a pool key may be in use in any of several pools. Putting it in each pool's
    # file would multiply its seats, and a license file without it would remove them.
    is_certain = len(groups) == 1 or all(code.pool_key for code in sold)
    for code in (each for each in codes if each.cancels and sold):
        sharing = [own for own in groups.values() if all(may_share_pool(code, c) for c in own)]
        label = f"pool-{_hash_name(code.pool_key or '')}"
        for own in sharing or [groups.setdefault(label, [])]:
            own.append(code)
    for label, own in groups.items():
        # The units for a price may have been sold outside the register.
        faults = check_for_any_pool(find_license_faults, own, today)
        is_complete = is_certain and not faults and len(own) <= MAX_CODES
        yield CustomerFile(customer, f"{_make_file_stem(customer)}.{label}.lic", own, is_complete)


def _group_by_pool(codes: Sequence[LicenseCode]) -> dict[str, list[LicenseCode]]:
    """Group a customer's codes by their pool, under a label for the file's name."""
    names = {code.pool for code in codes}
    keys = {code.pool_key for code in codes}
    if len(names - {None}) < 2 and len(keys - {None}) < 2:
        return {"pool": list(codes)}
    groups: dict[str, list[LicenseCode]] = {}
    for code in codes:
        pool = code.pool_key or code.pool
        groups.setdefault(f"pool-{_hash_name(pool)}" if pool else "any-pool", []).append(code)
    return groups


def _make_file_stem(customer: str) -> str:
    """Return a name without dots that is safe in shells and on every file system.

    A name that loses characters gets a hash, so that no two customers share a file.
    """
    name = make_customer_key(customer)
    stem = "-".join(re.findall(r"[^\W_]+", name))[:_MAX_STEM_CHARS]
    if name.isascii() and stem.replace("-", " ") == name and not _WINDOWS_DEVICE.fullmatch(stem):
        return stem
    return f"{stem or 'customer'}_{_hash_name(name)}"


def _hash_name(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()[:10]


def _format_code_list(header: str, codes: Iterable[LicenseCode]) -> str:
    return "\n\n".join([header, *(f"{_describe_in_comment(code)}\n{code.code}" for code in codes)])


def _describe_in_comment(code: LicenseCode) -> str:
    if code.cancels:
        return _format_comment(f"{describe_code(code)}, which needs licraft 2.0 or later")
    parts = [
        describe_code(code),
        code.version and f"up to version {code.version}",
        code.starts and f"from {code.starts}",
        f"until {code.expires}" if code.expires else "no expiry date",
        code.pool and f"pool {code.pool}",
        code.pool_key and f"pool key {code.pool_key[:8]}...",
        f"ID {code.id}",
    ]
    return _format_comment(", ".join(part for part in parts if part))


def _format_comment(text: str) -> str:
    """Return one comment line, in which no reader finds the start of a license code."""
    return "# " + re.sub(r"(?i:LIC1)(?=\.)|(?<![A-Za-z0-9])ey(?=J)", r"\g<0> ", to_safe_line(text))
