"""A vendor's sales register: a CSV file with one row per license code sold.

Only the `customer`, `email` and `code` columns are authoritative. The others repeat the signed
fields for human readers, so editing them in a spreadsheet cannot change the terms of a sale. An
update locks the register, writes a temporary file and renames it, so after a crash the register has
either all new rows or none.
"""

import os
import shutil
import sys
import time
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

from licraft.core.licenses.license import REPLACES, LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.codes import format_limits, read_code
from licraft.licensing.customer_files import join_with_current_codes
from licraft.licensing.customer_names import make_customer_key
from licraft.licensing.keys import VendorPrivateKey, VendorPublicKey
from licraft.licensing.license_models import format_model, normalize_machine, shown_count
from licraft.licensing.lint import LicenseWarning, lint_license_code
from licraft.licensing.pasted_text import PREFIX
from licraft.licensing.pool_history import record_requests
from licraft.licensing.prices import format_price
from licraft.licensing.quoting import first_of, shown
from licraft.licensing.sale import Sale
from licraft.licensing.sale_endings import cancel_sale, move_to_machine, move_to_pool
from licraft.licensing.sales import SalesHistory
from licraft.licensing.spreadsheet import CsvSheet, make_empty_sheet, parse_possible_dates
from licraft.util.atomic_files import atomic_write
from licraft.util.file_kinds import FileKind, explain_wrong_file
from licraft.util.portable.locks import try_lock

MAX_REGISTER_BYTES = 64 * 1024 * 1024
LOCK_WAIT_S = 60.0

_HEADINGS = (
    *("customer", "id", "feature", "seats", "version", "starts", "expires", "replaces"),
    *("options", "pool", "pool_key", "sold", "code"),
)
_WORKBOOKS = (".xlsx", ".xls", ".ods", ".numbers")

WarningCallback = Callable[[str], None]
"""A callback that receives a one-line warning about a likely mistake."""


class Register:
    """A vendor's sales, stored in a CSV file.

    Safe for concurrent use by processes and threads.

    Methods return a new license code only after it has been written to the file. Any method may
    raise LicenseError.

    A crash does not corrupt the file. A code that renews or replaces another inherits each term
    that you do not give, unless you list it in `without`, as in `["version", "option:edition"]`.
    To remove the last day, give `expires="never"`.
    """

    def __init__(self, path: str | Path) -> None:
        self.path = Path(path)

    def sell(self, key: VendorPrivateKey, customer: str, **terms: Any) -> Sale:
        """Create a license code for a customer, and record the sale.

        `terms` are arguments of `make_code`, the customer's `email`, and `pool_history` from the
        customer's license request. A first sale for a pool needs `pool_key`, or `any_pool=True`.
        Repeating an order with the same `id` returns the same code.
        """
        return self._record_new_sales(
            lambda sales: [sales.sell(key, {**terms, "customer": customer})], terms
        )[0]

    def renew(self, key: VendorPrivateKey, old: str, expires: date | str, **terms: Any) -> Sale:
        """Renew the license code with the ID `old`.

        `terms` override the terms inherited from that code. If `expires` is a date, `old` may have
        been renewed before: its latest renewal is continued, or returned if it covers that date.

        A node-locked renewal that may allow less starts when the current code expires. The text in
        its `code.code` then has both codes, on separate lines, because the customer needs both.
        """
        order = {**terms, "renews": old, "expires": expires}
        return self._record_new_sales(lambda sales: [sales.sell(key, order)], order)[0]

    def move(self, key: VendorPrivateKey, old: str, machine: str) -> Sale:
        """Replace the node-locked code whose ID is `old` with one for another machine.

        `old` may be any code of the sale. Those for the old machine are canceled.
        """
        return self._record_new_sales(
            lambda sales: [move_to_machine(sales, key, old, normalize_machine(machine))], None
        )[0]

    def move_to_pool(
        self,
        key: VendorPrivateKey,
        pool_key: str,
        *,
        old: str | None = None,
        customer: str | None = None,
    ) -> list[Sale]:
        """Move the sale with the code `old`, or all sales of `customer`, to another pool.

        Return the codes for that pool, which have the same terms. The old ones are canceled.
        """
        return self._record_new_sales(
            lambda sales: move_to_pool(sales, key, pool_key, old, customer), None
        )

    def cancel(self, key: VendorPrivateKey, old: str, last_day: date | None = None) -> list[Sale]:
        """End the sale with the code `old`, including its renewals, at once or after `last_day`.

        Return the codes to send: those for the remaining days, and the signed cancellations.
        """
        with update_register(self.path, _issue_license_warning) as sales:
            return cancel_sale(sales, key, old, last_day)

    def upgrade(
        self,
        key: VendorPrivateKey,
        old: str,
        version: str,
        count: int | None = None,
        price: int | str | None = None,
    ) -> list[Sale]:
        """Replace the license code whose ID is `old` with one for a newer product version.

        If `count` is less than the old code's seats, a second code holds the remaining seats.
        `price` changes the price of a price code.
        """
        return self._record_new_sales(
            lambda sales: sales.upgrade(key, old, version, count, price), ["version", "price"]
        )

    def reissue(
        self,
        key: VendorPrivateKey,
        old_keys: Iterable[VendorPublicKey],
        customer: str | None = None,
    ) -> list[Sale]:
        """Sign the current codes of `old_keys` again with the new `key`, on the same terms.

        Return the current sales to one customer, or to all. Repeating the call adds no codes.
        """
        keys = list(old_keys)
        return self._record_new_sales(
            lambda sales: sales.reissue(key, keys, _issue_license_warning, customer), None
        )

    def record(self, customer: str, code: LicenseCode) -> Sale:
        """Record the sale of a license code that was not created through this sales register."""
        with update_register(self.path, _issue_license_warning) as sales:
            return sales.record_external_code(customer, code)

    def sales(self, customer: str | None = None) -> list[Sale]:
        """Return the sales to one customer, or all sales."""
        return read_sales(self.path, _issue_license_warning).list_sales(customer)

    def current_sales(self, customer: str) -> list[Sale]:
        """Return what belongs in a customer's license files: current codes and cancellations."""
        return read_sales(self.path, _issue_license_warning).list_current_sales(customer)

    def ending(self, days: int) -> list[Sale]:
        """Return the unrenewed, uncanceled sales that expire or expired within `days` of today."""
        return read_sales(self.path, _issue_license_warning).list_expiring(days)

    def _record_new_sales(
        self, sell: Callable[[SalesHistory], list[Sale]], intended: Collection[str] | None
    ) -> list[Sale]:
        with update_register(self.path, _issue_license_warning) as sales:
            made = sell(sales)
        if intended and ("without" in intended or "any_pool" in intended):
            intended = None  # The caller has asked for wider terms.
        for sale in made:
            review = sales.review_sale(sale, intended)
            for warning in (*lint_license_code(sale.code, sales.today), *review):
                warnings.warn(f"{sale.code.id}: {warning}", LicenseWarning, stacklevel=3)
        texts = (join_with_current_codes(s.code, sales.list_predecessors(s)) for s in made)
        return [
            replace(sale, code=replace(sale.code, code=text))
            for sale, text in zip(made, texts, strict=True)
        ]


def read_sales(path: Path, warn: WarningCallback) -> SalesHistory:
    """Read the sales in a register file. Raises LicenseError."""
    with _prefix_errors_with_path(path):
        return _parse_register(path, _read_register_bytes(path), warn)[1]


@contextmanager
def update_register(path: Path, warn: WarningCallback) -> Iterator[SalesHistory]:
    """Lock a sales register file, and yield its sales for use in a `with` block.

    Sales added in the block are written to the file, unless the block raises an exception. The file
    is created if it does not exist. Raises LicenseError.
    """
    file = Path(os.path.realpath(path))
    with _prefix_errors_with_path(path):
        if file.suffix.lower() in _WORKBOOKS:
            raise LicenseError("a register must be a CSV file, not a workbook")
        lock = _lock_register(file)
    try:
        with _prefix_errors_with_path(path):
            data = _read_register_bytes(file) if file.exists() else b""
            sheet, sales = _parse_register(path, data, warn)
        known_emails = dict(sales.emails)
        yield sales
        saved = {make_customer_key(sale.customer) for sale in sales.unsaved.values()}
        for customer, email in sales.emails.items():
            if customer not in saved and email != known_emails.get(customer):
                warn(f"{shown(email)} is not saved without a new sale: enter it in {path}")
        if sales.unsaved:
            # Only an address adds the column, because scripts may rely on the others.
            if sales.emails and "email" not in sheet.headings:
                sheet = sheet.with_column("email")
            with _prefix_errors_with_path(path):
                _write_register(
                    file,
                    sheet.render_with_new_rows(
                        _sale_to_row(s, sales) for s in sales.unsaved.values()
                    ),
                )
            if sales.emails and "email" not in sheet.headings:
                warn(f"{path} has no column `email`, so no address was saved: add that heading")
        for warning in sales.review_orders():
            warn(warning)
        if sales.requests:
            for warning in record_requests(file, sales.requests, sales.today):
                warn(warning)
    finally:
        os.close(lock)


def _issue_license_warning(line: str) -> None:
    warnings.warn(line, LicenseWarning, stacklevel=2)


@contextmanager
def _prefix_errors_with_path(path: Path) -> Iterator[None]:
    """Re-raise license and OS errors as a LicenseError that starts with the register's path."""
    try:
        yield
    except LicenseError as error:
        raise LicenseError(f"{path}: {error}") from None
    except OSError as error:
        raise LicenseError(f"{path}: the register cannot be used: {error.strerror}") from error


# -- rows ---------------------------------------------------------------------------------


def _sale_to_row(sale: Sale, sales: SalesHistory) -> dict[str, object]:
    code = sale.code
    same = ("id", "feature", "version", "starts", "expires", "pool", "pool_key", "code")
    options = [f"{name}={value}" for name, value in code.options if name != REPLACES]
    # These get no column of their own, so that existing registers show them too.
    others = (format_model(code), format_price(code), format_limits(code))
    options += [f"({terms})" for terms in others if terms]
    return {
        **{name: getattr(code, name) for name in same},
        **{"customer": sale.customer, "seats": shown_count(code), "sold": sales.today},
        "email": sales.sale_emails[sales.key_of(code)],
        **{"replaces": " ".join(code.replaces or ()), "options": " ".join(options)},
        **({"seats": None, "expires": None} if code.cancels else {}),
    }


def _parse_register(
    path: Path, data: bytes, warn: WarningCallback
) -> tuple[CsvSheet, SalesHistory]:
    """Parse the bytes of a sales register.

    Raises LicenseError for a row that looks like a damaged sale.
    """
    try:
        sheet = CsvSheet(
            data if data.strip() else make_empty_sheet(_HEADINGS), ("customer", "code")
        )
    except LicenseError as error:
        raise LicenseError(
            explain_wrong_file(data, FileKind.SALES_REGISTER, FileKind.TABLE_WITH_CODES)
            or str(error)
        ) from None
    sales = SalesHistory(datetime.now(UTC).date())
    notes = []
    if sheet.is_encoding_guessed:
        notes.append('it is read as Windows-1252: if names look wrong, save it as "CSV UTF-8"')
    for number, row, cells in sheet.iter_rows():
        text = row.get("code", "")
        try:
            if PREFIX not in text and any(f"{PREFIX}." in cell for cell in cells):
                raise LicenseError("its license code is not in the column `code`")
            if PREFIX not in text and not (row.get("id") and row.get("feature")):
                continue  # A comment or a totals row.
            if not text or not row.get("customer"):
                missing = "customer" if text else "code"
                raise LicenseError(f"its `{missing}` is empty: fill it in, or delete the row")
            # Trust the vendor's own register here. Renewals and upgrades verify the signature.
            sale = Sale(row["customer"], replace(read_code(text, ()), trusted=True))
            sales.index_sale(sale, parse_possible_dates(row.get("sold", "")))
        except LicenseError as error:
            raise LicenseError(f"row {number}: {error}") from None
        if row.get("email"):
            sales.index_email(sale, row["email"])
        notes += (f"row {number}: {note}" for note in _find_edited_cells(row, sale.code))
    for note in first_of(notes):
        warn(f"{path}: {note}")
    return sheet, sales


def _find_edited_cells(row: Mapping[str, str], code: LicenseCode) -> Iterator[str]:
    """Yield a warning for each edited cell that no longer matches its row's license code."""
    seats = row.get("seats", "")
    days = parse_possible_dates(row.get("expires", ""))
    if seats.isdecimal() and seats.lstrip("0") != str(shown_count(code) or ""):
        has = "is uncounted" if code.is_uncounted else f"has {code.count}"
        yield f"`seats` is {shown(seats)}, but the code {has}, and the code takes precedence"
    # Some spreadsheets write years with two digits.
    if days and f"{code.expires}"[2:] not in (f"{day}"[2:] for day in days):
        end = f"expires on {code.expires}" if code.expires else "never expires"
        yield (
            f"`expires` is {shown(row['expires'])}, but the code {end}, and the code takes "
            "precedence"
        )


# -- the file -----------------------------------------------------------------------------


def _read_register_bytes(path: Path) -> bytes:
    with path.open("rb") as file:
        return _check_size_limit(file.read(MAX_REGISTER_BYTES + 1))


def _check_size_limit(data: bytes) -> bytes:
    if len(data) > MAX_REGISTER_BYTES:
        raise LicenseError(
            f"a register is limited to {MAX_REGISTER_BYTES >> 20} MiB: move the rows of expired "
            "codes to another file"
        )
    return data


def _lock_register(path: Path) -> int:
    """Lock a sales register file, and return the file descriptor that holds the lock."""
    name = path.with_name(f".{path.name}.lock")
    # The lock file may belong to another user. Read access is enough to lock it, except on NFS.
    others = name.exists() and not os.access(name, os.W_OK)
    lock = os.open(name, os.O_RDONLY if others else os.O_RDWR | os.O_CREAT, 0o666)
    until = time.monotonic() + LOCK_WAIT_S
    try:
        while not try_lock(lock):
            if time.monotonic() >= until:
                raise LicenseError(f"another command has held the lock for {LOCK_WAIT_S:g} s")
            time.sleep(0.02)
    except BaseException:
        os.close(lock)
        raise
    return lock


def _write_register(path: Path, data: bytes) -> None:
    """Replace a sales register file atomically and durably."""
    # An open spreadsheet would later overwrite the new rows. Excel on Windows locks the file.
    for name in (f".~lock.{path.name}#", f"~${path.name}"):
        if path.with_name(name).exists():
            raise LicenseError(
                f"it is open in a spreadsheet: close it there, or else delete {name}"
            )
    try:
        with atomic_write(path, 0o666) as file:
            with suppress(FileNotFoundError):
                path.open("r+b").close()  # A rename would ignore that the file is read-only.
                shutil.copymode(path, file.name)
            if sys.platform != "win32":
                with suppress(OSError):  # Preserve the owner when root adds a row.
                    os.chown(file.name, path.stat().st_uid, path.stat().st_gid)
            file.write(_check_size_limit(data))
    except PermissionError:
        raise LicenseError("it cannot be written: is it read-only, or open in Excel?") from None
