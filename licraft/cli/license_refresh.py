"""`licraft license refresh`: fetch the codes that the vendors have published for the pool."""

from contextlib import suppress
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.confirmation import require_confirmation, yes_option
from licraft.cli.common.terminal.errors import DENIED
from licraft.cli.common.terminal.output import (
    join_names,
    print_json,
    print_message,
    sanitize_for_terminal,
)
from licraft.cli.common.views.license_codes import print_installed_codes
from licraft.errors import ClientError, LicenseError

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.license_updates import (
        LicenseUpdateList,
        UpdateResult,
        VendorUpdates,
    )


@click.command()
@click.option("--accept", is_flag=True, help="Also install the updates that are held.")
@yes_option
@with_pool_options
def refresh(pool_options: PoolOptions, accept: bool, yes: bool) -> int:
    """Fetch the vendors' renewals and added seats now (administrator).

    A server downloads what each vendor has published for the pool, with its own proxy settings.
    If it cannot, this machine does, so the servers need no internet access. Without
    `license_updates`, this machine tries first.

    Codes that would take something away are held, and listed with the reason. --accept installs
    them too, even if the vendor cannot be reached now. That needs confirmation.

    The exit status is 1 if an update is held, and 4 if a file cannot be fetched or read.
    JSON field: `vendors`, each with `vendor`, `url`, `added`, `held`, `note` and `error`.

    \b
    licraft license refresh
    licraft license refresh --accept
    """
    results: list[dict[str, object]] = []
    errors = []
    with pool_options.create_client() as client:
        updates = _list_vendors(client)
        for vendor in updates.vendors:
            source = sanitize_for_terminal(vendor.url.rpartition("/")[0])
            row: dict[str, object] = {"vendor": vendor.vendor, "url": vendor.url}
            row |= {"added": [], "held": [], "note": "", "error": ""}
            results.append(row)
            try:
                result = _refresh_vendor(client, vendor, updates.automatic, accept=accept)
                if accept:
                    result = _accept_held(pool_options, client, vendor.vendor, result, yes=yes)
            except LicenseError as error:
                row["error"] = str(error)
                errors.append(f"{source}: {error}")
                continue
            row |= {"added": result.added, "held": result.held, "note": result.note}
            if not pool_options.as_json:
                _print_result(source, result)
                print_installed_codes(client, result.index, result.added)
    if pool_options.as_json:
        print_json({"vendors": results})
    if errors:
        raise LicenseError("; ".join(errors))
    return DENIED if any(row["held"] for row in results) else 0


def _list_vendors(client: Client) -> LicenseUpdateList:
    updates = client.license_updates()
    if not updates.vendors:
        raise LicenseError(
            "none of the pool's vendor keys has a line `Updates: https://...`: ask your vendor for "
            "a vendor.pub with that line, or install its license files by hand"
        )
    return updates


def _refresh_vendor(
    client: Client, vendor: VendorUpdates, is_automatic: bool, *, accept: bool
) -> UpdateResult:
    """Fetch a vendor's file on a server or here. For `accept`, the last result is enough."""
    from licraft.schema.license_updates import UpdateResult

    reasons = {}
    for on_server in (is_automatic, not is_automatic):
        try:
            if on_server:
                return client.refresh_license_update(vendor.vendor)
            return _refresh_from_here(client, vendor)
        except LicenseError as error:
            reasons[on_server] = str(error)
    reason = reasons.get(True, reasons[False])
    if (own := reasons[False].partition("; ")[0]) not in reason:
        reason += f". On this machine, {own}"
    if not (accept and any(not held.rejected for held in vendor.held)):
        raise LicenseError(reason)
    print_message(f"using the update that was fetched at {vendor.checked_at}: {reason}")
    return UpdateResult([], list(vendor.held), "", 0, 0)


def _refresh_from_here(client: Client, vendor: VendorUpdates) -> UpdateResult:
    from licraft.schema.license_updates import FILE_DISAPPEARED, NOTHING_PUBLISHED, UpdateResult

    if (text := _download(vendor.url)) is None:
        if vendor.was_published:
            raise LicenseError(FILE_DISAPPEARED)
        return UpdateResult([], [], NOTHING_PUBLISHED, 0, 0)
    return client.apply_license_update(vendor.vendor, text)


def _download(url: str) -> str | None:
    from licraft.licensing.update_files import MAX_UPDATE_BYTES
    from licraft.system.update_download import download_update

    text = download_update(url, MAX_UPDATE_BYTES)
    if text is not None and not text.strip():
        raise LicenseError("the file is empty")
    return text


def _accept_held(
    pool_options: PoolOptions, client: Client, vendor: str, result: UpdateResult, *, yes: bool
) -> UpdateResult:
    waiting = [held for held in result.held if not held.rejected]
    if not waiting:
        return result
    codes = [id for held in waiting for id in held.codes]
    lines = [f"{held.feature}: {held.reason}" for held in waiting]
    with client.unless_changed():
        client.license_updates()  # The state on which the confirmation is based.
        # Only a server that has the vendor's file can add the current use.
        with suppress(ClientError, LicenseError):
            more = client.preview_license_update(vendor, codes).lines
            lines = [line for line in lines if not any(m.startswith(line) for m in more)] + more
        for line in lines:
            print_message(line)
        if not yes:
            require_confirmation("these updates would change the license as shown")
        accepted = _accept_on_any_server(pool_options, client, vendor, codes)
    accepted.added[:0] = result.added
    return accepted


def _accept_on_any_server(
    pool_options: PoolOptions, client: Client, vendor: str, codes: list[str]
) -> UpdateResult:
    """Each server has only the file that it has fetched or was given."""
    try:
        return client.accept_license_update(vendor, codes)
    except LicenseError:
        view = client.pool()
        for name in (each.name for each in view.servers if each.state != "down"):
            other = pool_options.for_server(view, name)
            with suppress(ClientError, LicenseError), other.create_client() as connection:
                return connection.accept_license_update(vendor, codes)
        raise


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
