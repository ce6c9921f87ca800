"""`licraft report statement`: write a month's signed usage statement for the vendor."""

import json
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_json, print_message
from licraft.errors import PoolUnavailable
from licraft.util.atomic_files import write_atomically

if TYPE_CHECKING:
    from licraft.licensing.statements import VerifiedStatement
    from licraft.schema.pool import PoolView

_POLL_S = 0.2


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path, file_okay=False))
@click.option("--month", metavar="YYYY-MM", help="The calendar month (UTC). Default: last month.")
@click.option(
    "--vendor",
    metavar="KEY|NAME",
    help="Only the features of the vendor with this key fingerprint or name.",
)
@click.option(
    "--feature",
    "features",
    multiple=True,
    help="Only this feature, or this one besides those of --vendor; may be repeated.",
)
@click.option("--replace", is_flag=True, help="Replace the month's final statement in DIR.")
@with_pool_options
def statement(
    pool_options: PoolOptions,
    directory: Path,
    month: str | None,
    vendor: str | None,
    features: tuple[str, ...],
    replace: bool,
) -> None:
    """Write a month's signed usage statement for the vendor (administrator).

    The statement has each feature's peak and seat-hours, in total and above the licensed number,
    and no user or host names. It is chained to the previous month's statement, so keep all
    statements in DIR. A pool with several vendors needs --vendor or --feature, and a directory for
    each vendor.

    JSON fields: `file`, `hash` and `statement`.

    \b
    licraft report statement statements --token-file admin.token
    licraft report statement statements --month 2026-11 --feature cad
    """
    from licraft.cli.common.views.statements import print_statement
    from licraft.licensing.statements import format_statement_file, read_statements
    from licraft.schema.usage_statement import MONTH_PATTERN, add_months

    if month is not None and not re.fullmatch(MONTH_PATTERN, month):
        raise click.BadParameter(f"{month!r}: expected a month like 2026-11", param_hint="--month")
    with pool_options.create_client() as client:
        view = client.pool()
    month = month or add_months(time.strftime("%Y-%m", time.gmtime()), -1)
    files = _list_statement_files(directory, view.pool)
    path = files.get(month, directory / f"usage-{view.pool}-{month}.json")
    previous = _find_previous_hash(files, month, view)
    query = {"month": month, "previous": previous, "features": "\n".join(features)}
    query["vendor"] = vendor or ""
    body = _fetch_statement(pool_options.with_one_url_per_server(view), query)
    text = body.decode(errors="replace")
    (signed,) = read_statements(text)
    if files and (vendor or features):
        _reject_other_vendor(files[max(files)], view, signed)
    if month in files and not replace and not _read_own(path, view).statement.is_provisional:
        raise CommandError(
            f"{path} exists. Send that file, or write it again with --replace; a vendor who has "
            "the old one will see that it was replaced"
        )
    try:
        directory.mkdir(parents=True, exist_ok=True)
        write_atomically(path, format_statement_file(text).encode(), 0o666)
    except OSError as error:
        raise CommandError(f"{path} cannot be written: {error.strerror}") from None
    if pool_options.as_json:
        print_json({**json.loads(text), "file": str(path), "hash": signed.hash})
    else:
        click.echo(f"Usage statement for {month} written to {path}\n")
        print_statement(signed.statement)
    if not previous:
        print_message(f"{directory} has no earlier statement, so this one starts a new chain")
    if later := [each for each in files if each > month]:
        print_message(f"{later[0]} does not follow this statement: write it again with --replace")


def _list_statement_files(directory: Path, pool: str) -> dict[str, Path]:
    """Return a pool's statements by month, oldest first."""
    paths = sorted(directory.glob(f"usage-{pool}-2[0-9][0-9][0-9]-[01][0-9].json"))
    return {path.stem[-7:]: path for path in paths}


def _read_own(path: Path, view: PoolView) -> VerifiedStatement:
    from licraft.cli.common.views.statements import read_statement_file

    found = read_statement_file(path)[0]
    if found.statement.pool_key != view.pool_key:
        raise CommandError(f"{path} is from a pool with another key: use another directory")
    if found.statement.month != path.stem[-7:]:
        raise CommandError(f"{path} is the statement for {found.statement.month}: rename it")
    return found


def _reject_other_vendor(path: Path, view: PoolView, new: VerifiedStatement) -> None:
    """Refuse a directory whose statement at `path` has none of the features of the `new` one."""
    before, after = (
        {use.feature for use in each.statement.features} for each in (_read_own(path, view), new)
    )
    if before and after and before.isdisjoint(after):
        raise CommandError(f"{path} has other features: use a directory for each vendor")


def _find_previous_hash(files: dict[str, Path], month: str, view: PoolView) -> str:
    """Return the hash of the statement that the one for `month` follows, or "" for the first."""
    from licraft.schema.usage_statement import add_months

    last = max((each for each in files if each < month), default="")
    if not last:
        return ""
    found = _read_own(files[last], view)
    due = last if found.statement.is_provisional else add_months(last, 1)
    if due != month:
        raise CommandError(
            f"{files[last].parent} has no final statement for {due}: write it first, with "
            f"--month {due}"
        )
    return found.hash


def _fetch_statement(pool_options: PoolOptions, query: dict[str, str]) -> bytes:
    """Return a statement from the first server that can compute it, exactly as it was sent."""
    from licraft.cli.report.usage_logs import stream_response_body

    path = "/v1/usage/statement?" + urlencode({name: text for name, text in query.items() if text})
    errors = []
    for url in pool_options.urls:
        try:
            while (body := b"".join(stream_response_body(pool_options, url, path))).startswith(
                b'{"done"'
            ):
                time.sleep(_POLL_S)  # The server is still reading its usage log.
        except PoolUnavailable as error:
            errors.append(str(error))
        else:
            return body
    raise PoolUnavailable("; ".join(errors))
