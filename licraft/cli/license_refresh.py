"""`licraft license refresh`: fetch the codes that the vendors have published for the pool."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.confirmation import confirm_if_interactive, yes_option
from licraft.cli.common.terminal.errors import DENIED
from licraft.cli.common.terminal.output import (
    join_names,
    print_json,
    print_message,
    sanitize_for_terminal,
)
from licraft.errors import Denied, LicenseError

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.license_updates import UpdateResult, VendorUpdates


@click.command()
@click.option("--accept", is_flag=True, help="Also install the updates that are held.")
@yes_option
@with_pool_options
def refresh(pool_options: PoolOptions, accept: bool, yes: bool) -> int:
    """Fetch the vendors' renewals and added seats now (administrator).

    This machine downloads what each vendor has published for the pool, so the servers need no
    internet access. Codes that would take something away are held, and listed with the reason.
    --accept installs them too; on a terminal, it asks first.

    The exit status is 1 if an update is held, and 4 if a file cannot be fetched or read.
    JSON field: `vendors`, each with `vendor`, `url`, `added`, `held`, `note` and `error`.

    \b
    licraft license refresh
    licraft license refresh --accept
    """
    results: list[dict[str, object]] = []
    errors = []
    with pool_options.create_client() as client:
        for vendor in _list_vendors(client):
            source = sanitize_for_terminal(vendor.url.rpartition("/")[0])
            row: dict[str, object] = {"vendor": vendor.vendor, "url": vendor.url}
            row |= {"added": [], "held": [], "note": "", "error": ""}
            results.append(row)
            try:
                result = _refresh_vendor(client, vendor, accept=accept, yes=yes)
            except LicenseError as error:
                row["error"] = str(error)
                errors.append(f"{source}: {error}")
                continue
            row |= {"added": result.added, "held": result.held, "note": result.note}
            if not pool_options.as_json:
                _print_result(source, result)
    if pool_options.as_json:
        print_json({"vendors": results})
    if errors:
        raise LicenseError("; ".join(errors))
    return DENIED if any(row["held"] for row in results) else 0


def _list_vendors(client: Client) -> list[VendorUpdates]:
    try:
        vendors = client.license_updates().vendors
    except Denied as error:
        if error.code != "not_found":
            raise
        raise LicenseError("this server is too old for license updates: upgrade it") from None
    if not vendors:
        raise LicenseError(
            "none of the pool's vendor keys has a line `Updates: https://...`: ask your vendor for "
            "a vendor.pub with that line, or install its license files by hand"
        )
    return vendors


def _refresh_vendor(
    client: Client, vendor: VendorUpdates, *, accept: bool, yes: bool
) -> UpdateResult:
    from licraft.licensing.update_files import MAX_UPDATE_BYTES
    from licraft.schema.license_updates import NOTHING_PUBLISHED, UpdateResult
    from licraft.system.update_download import download_update

    text = download_update(vendor.url, MAX_UPDATE_BYTES)
    if text is None:
        return UpdateResult([], [], NOTHING_PUBLISHED, 0, 0)
    if not text.strip():
        raise LicenseError("the file is empty")
    result = client.apply_license_update(vendor.vendor, text)
    waiting = [held for held in result.held if not held.rejected]
    if not (accept and waiting):
        return result
    for held in waiting:
        print_message(f"{held.feature}: {held.reason}")
    if not yes:
        confirm_if_interactive("Install these updates?")
    accepted = client.apply_license_update(vendor.vendor, text, accept=True)
    accepted.added[:0] = result.added
    return accepted


def _print_result(source: str, result: UpdateResult) -> None:
    if result.added:
        added = f"installed {join_names(result.added)} in license file number {result.sequence}"
        click.echo(sanitize_for_terminal(f"{source}: {added}"))
    elif not (result.held or result.note):
        click.echo(f"{source}: the license is up to date")
    if result.note:
        click.echo(sanitize_for_terminal(f"{source}: {result.note}"))
    for held in result.held:
        state = "rejected" if held.rejected else "held"
        line = f"{source}: {state} {join_names(held.codes)} for {held.feature}: {held.reason}"
        click.echo(sanitize_for_terminal(line))
    if not all(held.rejected for held in result.held):
        print_message("to install what is held, run `licraft license refresh --accept`")
