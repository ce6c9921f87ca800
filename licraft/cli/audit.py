"""`licraft audit`: show the audit log of administrative changes and verify its integrity."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.input_files import reject_wrong_file
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import CountParam
from licraft.cli.common.terminal.errors import DENIED, CommandError
from licraft.cli.common.terminal.output import print_json, print_message, sanitize_for_terminal
from licraft.util.file_kinds import FileKind
from licraft.util.plurals import format_count

if TYPE_CHECKING:
    from licraft.core.pool.audit import AuditGap, AuditRecord
    from licraft.schema.audit import AuditLine

type MissingRange = tuple[str, int, int]
"""A file name, and the first and last numbers of a range of records missing from that file."""

_MAX_LINE_BYTES = 16 * 1024
_MAX_ERRORS_SHOWN = 20


@click.group()
def audit() -> None:
    """Show and verify the audit log of administrative changes.

    Every server writes each change to audit.log in its data directory, with the author, the
    author's address, and the values before and after. Each line contains a hash of the preceding
    lines, so altered or missing lines can be detected.
    """


@audit.command()
@click.option("--after", type=CountParam(0), default=0, help="Only changes after this number.")
@with_pool_options
def show(pool_options: PoolOptions, after: int) -> None:
    """Show the most recent changes (administrator).

    This shows the last 256 changes. Older ones are in audit.log in each server's data directory.
    With --json, the records also appear as they are stored.

    \b
    licraft audit show --token-file admin.token
    """
    from licraft.server.events.audit_text import describe_record

    with pool_options.create_client() as client:
        seen = client.audit(after)
    if pool_options.as_json:
        print_json(seen)
        return
    for r in seen.records:
        words = r.text or describe_record(r, lambda _: "seat")
        click.echo(
            sanitize_for_terminal(f"{r.number}  {r.time}  {r.who} from {r.where}: {words.outcome}")
        )
        parts = {"": words.action, "before: ": words.before, "after: ": words.after}
        for name, text in parts.items():
            if text:
                click.echo(sanitize_for_terminal(f"    {name}{text}"))
    expired = [
        int(r.change.params["through"])
        for r in seen.records
        if r.change and r.change.action == "expire_audit_records"
    ]
    if seen.records and seen.records[0].number > max(after, *expired, 0) + 1:
        print_message(
            f"changes before number {seen.records[0].number} are in audit.log on each server"
        )


@audit.command()
@click.argument("files", metavar="[FILE]...", nargs=-1, type=click.Path(path_type=Path))
@click.option(
    "--first",
    type=CountParam(1),
    default=1,
    help="The expected number of the oldest record.",
)
@click.option(
    "--against-pool", is_flag=True, help="Also compare the files with the pool's last 256 records."
)
@with_pool_options
def verify(
    pool_options: PoolOptions, files: tuple[Path, ...], first: int, against_pool: bool
) -> None:
    """Detect audit records that were altered, removed or reordered.

    FILE is audit.log in a server's data directory; its rotated files (audit.log.1, ...) are read
    too. If you give the files of several servers, they must agree, and one file can fill the gaps
    of another. To detect records missing from the end of a file, add another server's file or use
    --against-pool. Without FILE, the pool's last 256 records are checked.

    Exit status 1 if any problem is found.

    --first defaults to 1, or to the first record that `audit_keep` has left. Reading the pool's
    records requires an administrator's token. JSON fields: `records`, `last` and `faults`.

    \b
    licraft audit verify /var/lib/licraft/alpha/audit.log
    licraft audit verify alpha/audit.log beta/audit.log --against-pool --token-file admin.token
    """
    from licraft.core.pool.audit import find_chain_errors, find_last_expired

    errors: list[str] = []
    missing_ranges: list[MissingRange] = []
    sources = {str(path): _read_audit_files(path, errors, missing_ranges) for path in files}
    if against_pool or not files:
        with pool_options.create_client() as client:
            sources["the pool"] = _verify_audit_response(client.audit().records, errors)
    records = _merge_audit_records(sources, errors)
    expired = find_last_expired(records.values())
    oldest = min(records, default=1)
    first = max(first, min(oldest, expired + 1)) if files else oldest
    errors += find_chain_errors([records[number] for number in sorted(records)], first)
    for name, begin, end in missing_ranges:
        # `find_chain_errors` has already reported records that are missing from all sources.
        if missing := [n for n in records if max(begin, expired + 1) <= n <= end]:
            numbers = f"record {missing[0]}" if len(missing) == 1 else f"{len(missing)} records"
            errors.append(f"{name}: missing {numbers} between {begin - 1} and {end + 1}")
    last = max(records, default=0)
    for name, found in sources.items():
        end = max((record.number for record in found), default=0)
        if end < last:
            errors.append(f"{name}: ends at record {end}, but other sources end at {last}")
    if pool_options.as_json:
        print_json({"records": len(records), "last": last, "faults": errors})
    else:
        for error in errors[:_MAX_ERRORS_SHOWN]:
            click.echo(f"! {sanitize_for_terminal(error)}")
        if len(errors) > _MAX_ERRORS_SHOWN:
            click.echo(f"! and {len(errors) - _MAX_ERRORS_SHOWN} more")
        result = format_count(len(errors), "error") if errors else "good"
        newest = records[last].sha256 if records else "nothing"
        click.echo(
            f"{result}: {format_count(len(records), 'record')}, the last is {last} ({newest})"
        )
    if errors:
        raise SystemExit(DENIED)


def _read_audit_files(
    path: Path, errors: list[str], missing_ranges: list[MissingRange]
) -> list[AuditRecord]:
    """Read the records from one server's audit log files, oldest first.

    Append a message to `errors` for each unreadable or out-of-order line. If record numbers are
    skipped and the log has no line that explains the gap, append the skipped range to
    `missing_ranges`.
    """
    from licraft.core.pool.audit import AuditLineError, AuditRecord, parse_audit_line
    from licraft.server.events.audit_log import OLD_FILES, audit_files

    files = audit_files(path)
    if not files:
        raise CommandError(f"{path}: there is no such file")
    reject_wrong_file(path, FileKind.AUDIT_LOG)
    records: list[AuditRecord] = []
    # The expected number of the next line. A server that was down writes a gap marker for the
    # records it missed, and log rotation overwrites the oldest files.
    due = 1 if len(files) <= OLD_FILES else 0
    for file in files:
        for number, text in _read_numbered_lines(file):
            try:
                line: AuditRecord | AuditGap = parse_audit_line(text)
            except AuditLineError as error:
                errors.append(f"{file}, line {number}: {error}")
                continue
            first, last = (
                (line.number, line.number)
                if isinstance(line, AuditRecord)
                else (line.first, line.last)
            )
            if 0 < due < first:
                missing_ranges.append((str(path), due, first - 1))
            due = last + 1
            if isinstance(line, AuditRecord):
                if records and line.number <= records[-1].number:
                    errors.append(
                        f"{file}, line {number}: record {line.number} follows record "
                        f"{records[-1].number}: duplicate or out of order"
                    )
                records.append(line)
    return records


def _read_numbered_lines(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the lines of a file with their line numbers. Overlong lines are split."""
    try:
        with path.open("rb") as file:
            number = 0
            while data := file.readline(_MAX_LINE_BYTES):
                number += 1
                yield number, data.decode("ascii", "replace").removesuffix("\n")
    except OSError as error:
        raise CommandError(f"{path} cannot be read: {error.strerror}") from None


def _verify_audit_response(lines: Iterable[AuditLine], errors: list[str]) -> list[AuditRecord]:
    """Convert the audit log lines in a server's response to audit records.

    Append a message to `errors` for each record that does not match its hash.
    """
    import msgspec

    from licraft.core.pool.audit import AuditRecord

    records = []
    for line in lines:
        fields = msgspec.structs.asdict(line)
        sha256 = fields.pop("sha256")
        del fields["change"], fields["text"]  # They are derived from the record.
        record = AuditRecord(**fields)
        if record.sha256 != sha256:
            errors.append(f"the pool: record {record.number} does not match its hash")
        records.append(record)
    return records


def _merge_audit_records(
    sources: dict[str, list[AuditRecord]], errors: list[str]
) -> dict[int, AuditRecord]:
    """Merge the audit records from several servers into one mapping by record number.

    If two sources disagree on a record, keep the first version and append a message to `errors`.
    """
    found: dict[int, tuple[str, AuditRecord]] = {}
    for name, records in sources.items():
        for record in records:
            source, known = found.setdefault(record.number, (name, record))
            if known.sha256 != record.sha256:
                errors.append(f"record {record.number} differs between {source} and {name}")
    return {number: record for number, (_, record) in found.items()}
