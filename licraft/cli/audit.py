"""`licraft audit`: the record of administrators' changes, and whether it is whole."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from licraft.cli.common.failures import DENIED, NotPossible
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import print_json, printable, say
from licraft.cli.common.types import Count

if TYPE_CHECKING:
    from licraft.core.audit import AuditRecord, Gap
    from licraft.wire import AuditLine

Hole = tuple[str, int, int]
"""A file, and the first and last number of records that it lacks."""

_MAX_LINE_BYTES = 16 * 1024
_SHOWN = 20


@click.group()
def audit() -> None:
    """Show and verify the record of administrators' changes.

    Every server writes each change into audit.log in its data directory: its author, the author's
    address, and the values before and after. Each line has a hash over those before it, so that
    altered or missing lines show.
    """


@audit.command()
@click.option("--after", type=Count(0), default=0, help="Only changes after this number.")
@pool_options
def show(pool: PoolOptions, after: int) -> None:
    """Show the last changes (administrator).

    These are the last 256. All changes are in audit.log in the data directory of each server.

    \b
    licraft audit show --token-file admin.token
    """
    with pool.client() as client:
        seen = client.audit(after)
    if pool.as_json:
        print_json(seen)
        return
    for r in seen.records:
        click.echo(printable(f"{r.number}  {r.time}  {r.who} from {r.where}: {r.outcome}"))
        for name, text in (("", r.what), ("before: ", r.before), ("after: ", r.after)):
            if text:
                click.echo(printable(f"    {name}{text}"))
    if seen.records and seen.records[0].number > after + 1:
        say(f"changes before number {seen.records[0].number} are in audit.log at each server")


@audit.command()
@click.argument("files", metavar="[FILE]...", nargs=-1, type=click.Path(path_type=Path))
@click.option(
    "--first",
    type=Count(1),
    default=1,
    help="The number that the oldest record should have.",
)
@click.option(
    "--against-pool", is_flag=True, help="Compare the files with the pool's last 256 records too."
)
@pool_options
def verify(pool: PoolOptions, files: tuple[Path, ...], first: int, against_pool: bool) -> None:
    """Find records that were altered, removed or moved.

    FILE is audit.log in the data directory of a server; older parts (audit.log.1, ...) are
    read with it. Give the files of several servers: they must agree, and one fills the gaps of
    another. Missing records at the end show in the file of another server, or with --against-pool.
    Without FILE the last 256 records of the pool are checked.

    Exit status 1 if anything is wrong.

    \b
    licraft audit verify /var/lib/licraft/alpha/audit.log
    licraft audit verify alpha/audit.log beta/audit.log --against-pool --token-file admin.token
    """
    from licraft.core.audit import chain_faults

    faults: list[str] = []
    holes: list[Hole] = []
    sources = {str(path): _read(path, faults, holes) for path in files}
    if against_pool or not files:
        with pool.client() as client:
            sources["the pool"] = _received(client.audit().records, faults)
    records = _merged(sources, faults)
    if not files:
        first = min(records, default=1)
    faults += chain_faults([records[number] for number in sorted(records)], first)
    for name, begin, end in holes:
        # A record that is in no source is among the faults of the chain.
        if missing := [n for n in records if begin <= n <= end]:
            numbers = f"record {missing[0]}" if len(missing) == 1 else f"{len(missing)} records"
            faults.append(f"{name}: lacks {numbers} between {begin - 1} and {end + 1}")
    last = max(records, default=0)
    for name, found in sources.items():
        end = max((record.number for record in found), default=0)
        if end < last:
            faults.append(f"{name}: ends with record {end}, others with {last}")
    if pool.as_json:
        print_json({"records": len(records), "last": last, "faults": faults})
    else:
        for fault in faults[:_SHOWN]:
            click.echo(f"! {printable(fault)}")
        if len(faults) > _SHOWN:
            click.echo(f"! and {len(faults) - _SHOWN} more")
        result = "1 fault" if len(faults) == 1 else f"{len(faults)} faults" if faults else "good"
        newest = records[last].sha256 if records else "nothing"
        click.echo(f"{result}: {len(records)} records, the last is {last} ({newest})")
    if faults:
        raise SystemExit(DENIED)


def _read(path: Path, faults: list[str], holes: list[Hole]) -> list[AuditRecord]:
    """The records of one server's files, the oldest first.

    Adds unreadable and misplaced lines to `faults`, and to `holes` the gaps that no line explains.
    """
    from licraft.core.audit import AuditFault, AuditRecord, read_line
    from licraft.server.administration.audit_log import OLD_FILES, audit_files

    files = audit_files(path)
    if not files:
        raise NotPossible(f"{path}: there is no such file")
    records: list[AuditRecord] = []
    # The number that the next line should have. A server that was away has left a line about the
    # gap, and the oldest files are overwritten.
    due = 1 if len(files) <= OLD_FILES else 0
    for file in files:
        for number, text in _lines(file):
            try:
                line: AuditRecord | Gap = read_line(text)
            except AuditFault as fault:
                faults.append(f"{file}, line {number}: {fault}")
                continue
            first, last = (
                (line.number, line.number)
                if isinstance(line, AuditRecord)
                else (line.first, line.last)
            )
            if 0 < due < first:
                holes.append((str(path), due, first - 1))
            due = last + 1
            if isinstance(line, AuditRecord):
                if records and line.number <= records[-1].number:
                    faults.append(
                        f"{file}, line {number}: record {line.number} stands after record"
                        f" {records[-1].number}: twice, or out of order"
                    )
                records.append(line)
    return records


def _lines(path: Path) -> Iterator[tuple[int, str]]:
    """The lines of a file with their numbers; too long ones come in parts."""
    try:
        with path.open("rb") as file:
            number = 0
            while data := file.readline(_MAX_LINE_BYTES):
                number += 1
                yield number, data.decode("ascii", "replace").removesuffix("\n")
    except OSError as fault:
        raise NotPossible(f"{path} cannot be read: {fault.strerror}") from None


def _received(lines: Iterable[AuditLine], faults: list[str]) -> list[AuditRecord]:
    """The records in a server's answer; a record that does not fit its hash goes to `faults`."""
    import msgspec

    from licraft.core.audit import AuditRecord

    records = []
    for line in lines:
        fields = msgspec.structs.asdict(line)
        sha256 = fields.pop("sha256")
        del fields["change"]  # It is derived from the record.
        record = AuditRecord(**fields)
        if record.sha256 != sha256:
            faults.append(f"the pool: record {record.number} does not fit its hash")
        records.append(record)
    return records


def _merged(sources: dict[str, list[AuditRecord]], faults: list[str]) -> dict[int, AuditRecord]:
    """All records by number; of two that differ, the first, with a line in `faults`."""
    found: dict[int, tuple[str, AuditRecord]] = {}
    for name, records in sources.items():
        for record in records:
            source, known = found.setdefault(record.number, (name, record))
            if known.sha256 != record.sha256:
                faults.append(f"record {record.number} differs between {source} and {name}")
    return {number: record for number, (_, record) in found.items()}
