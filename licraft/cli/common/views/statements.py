"""Reading and printing of usage statements, for the administrator's and the vendor's commands."""

from pathlib import Path

import click

from licraft.cli.common.parameters.input_files import expect_file, prefix_license_errors, read_text
from licraft.cli.common.terminal.output import Columns, print_table, sanitize_for_terminal
from licraft.licensing.statements import MAX_FILE_BYTES, VerifiedStatement, read_statements
from licraft.schema.usage_statement import (
    GAP_DESCRIPTIONS,
    LicensedPeriod,
    StatementFeature,
    StatementProduct,
    StatementVersion,
    UsageStatement,
)
from licraft.util.file_kinds import FileKind
from licraft.util.headings import name_heading

_FEATURE_COLUMNS: Columns[StatementFeature] = {
    "FEATURE": lambda use: use.feature,
    "LICENSED": lambda use: _format_licensed(use.licensed),
    "PEAK": lambda use: use.peak,
    "SEAT-HOURS": lambda use: use.seat_hours,
    "PEAK ABOVE": lambda use: use.peak_above,
    "SEAT-HOURS ABOVE": lambda use: use.seat_hours_above,
}
_PRODUCT_COLUMNS: Columns[tuple[str, StatementProduct]] = {
    "PRODUCT": lambda row: row[1].product,
    "PAID WITH": lambda row: row[0],
    "PEAK": lambda row: row[1].peak,
    "SEAT-HOURS": lambda row: row[1].seat_hours,
    "UNIT-HOURS": lambda row: row[1].unit_hours,
}
_VERSION_COLUMNS: Columns[tuple[str, StatementVersion]] = {
    "FEATURE": lambda row: row[0],
    "VERSION": lambda row: f"{row[1].product} {row[1].version or '-'}".lstrip(),
    "SEAT-HOURS": lambda row: row[1].seat_hours,
}


def read_statement_file(path: Path | str) -> list[VerifiedStatement]:
    """Return the statements in a file. Raises LicenseError if it has none, or a damaged one."""
    with expect_file(path, FileKind.STATEMENT), prefix_license_errors(str(path)):
        return read_statements(read_text(str(path), MAX_FILE_BYTES, "replace"))


def print_statement(statement: UsageStatement) -> None:
    """Print the figures and gaps of a statement."""
    in_units = [use.products for use in statement.features]
    columns = {name_heading(name, in_units): get for name, get in _FEATURE_COLUMNS.items()}
    if any(use.named_places for use in statement.features):
        columns["NAMED PLACES"] = lambda use: use.named_places or None
    print_table(columns, statement.features)
    if products := [(use.feature, row) for use in statement.features for row in use.products]:
        click.echo()
        print_table(_PRODUCT_COLUMNS, products)
    if versions := [(use.feature, row) for use in statement.features for row in use.versions or ()]:
        click.echo()
        columns_by_version = {name_heading(n, in_units): get for n, get in _VERSION_COLUMNS.items()}
        print_table(columns_by_version, versions)
    click.echo("\nGaps (UTC):" if statement.gaps else "\nNo gaps.")
    for gap in statement.gaps:
        times = dict.fromkeys(time[:16].replace("T", " ") for time in (gap.begin, gap.end))
        text = GAP_DESCRIPTIONS.get(gap.kind, gap.kind)
        count = f" ({gap.count:,})" if gap.count > 1 else ""
        click.echo(sanitize_for_terminal(f"  {' to '.join(times)}: {text}{count}"))


def _format_licensed(periods: list[LicensedPeriod]) -> str:
    """Format the licensed seats of a month, as in `10, 20 from 11-15`."""
    parts: list[str] = []
    for period in periods:
        seats = "uncounted" if period.uncounted else "?" if period.seats is None else period.seats
        parts.append(f"{seats} from {period.since[5:10]}" if parts else str(seats))
    return ", ".join(parts)
