"""How commands show the terms of license codes."""

from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from licraft.cli.common.terminal.output import format_seats, print_message, sanitize_for_terminal
from licraft.errors import ClientError
from licraft.util.plurals import format_count

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.licenses import CodeView, LicensePreview

_MAX_DESCRIBED = 20


def format_pool_binding(pool: str | None, pool_key: str | None) -> str | None:
    """Describe the pool name and key to which a code is bound, or return None if there are none."""
    return pool if pool_key is None else f"{pool or 'any'}, key {pool_key[:8]}..."


def format_code_amount(code: CodeView) -> str:
    """Return what a code grants, such as `5 seats` or `price 25 units`."""
    if code.paid_with:
        return f"price {code.price} {code.paid_with}"
    if code.named_users:
        return format_count(code.named_users, "named user")
    return "uncounted" if code.uncounted else format_seats(code.count)


def print_installed_codes(client: Client, index: int, ids: Collection[str]) -> None:
    """Say what these codes license, such as `5 seats of cad until 2028-01-20`."""
    with suppress(ClientError):
        codes = [
            code
            for code in (client.license(index).codes if ids else ())
            if code.id in ids and code.status in ("valid", "not_started", "canceled")
        ]
        for code in codes[:_MAX_DESCRIBED]:
            click.echo(sanitize_for_terminal(f"  {_describe_code(code)}"))
        if more := len(codes[_MAX_DESCRIBED:]):
            click.echo(f"  and {more} more: see `licraft license show`")


def print_code_changes(preview: LicensePreview) -> None:
    """Name the codes that a change would remove and add."""
    for verb, codes in (("removes", preview.removed), ("adds", preview.added)):
        for code in codes[:_MAX_DESCRIBED]:
            print_message(f"this {verb} {_describe_code(code)}")
        if more := len(codes[_MAX_DESCRIBED:]):
            print_message(f"this {verb} {format_count(more, 'more code')}")


def _describe_code(code: CodeView) -> str:
    if code.cancels:
        return f"the cancellation of the code {code.cancels} for {code.feature}"
    amount = format_code_amount(code)
    if code.paid_with:
        what = f"{code.feature}, priced at {code.price} {code.paid_with},"
    else:
        what = f"{'uncounted seats' if amount == 'uncounted' else amount} of {code.feature}"
    version = f" up to version {code.version}," if code.version else ""
    start = f" from {code.starts}" if code.status == "not_started" else ""
    end = f"until {code.expires}" if code.expires else "with no expiry date"
    return f"{what}{version}{start} {end}"
