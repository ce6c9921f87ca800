"""The `lmutil` subcommands other than `lmstat` that make sense for a licraft pool."""

from collections.abc import Iterator

import click

from licraft import __version__
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.errors import DENIED
from licraft.cli.common.terminal.output import print_message
from licraft.cli.common.unattended_connections import connect_with_leader
from licraft.cli.flexnet import formatting
from licraft.cli.flexnet.output import write_lines
from licraft.cli.flexnet.report import format_banner, format_lmcksum, format_lmdiag
from licraft.cli.flexnet.server_option import license_path_option, resolve_flexnet_servers
from licraft.cli.flexnet.snapshot import (
    LmstatSnapshot,
    build_license_lines,
    build_server_list,
    build_server_system,
    format_display_field,
)
from licraft.errors import Denied
from licraft.schema.checkouts import AuthorizationView
from licraft.util.user_host_matching import is_same_host, matches_user


@click.command()
@license_path_option
@with_pool_options
def lmcksum(pool_options: PoolOptions, places: tuple[str, ...]) -> int:
    """List the pool's licenses as the lines of a FlexNet license file."""
    with connect_with_leader(resolve_flexnet_servers(pool_options, places)) as (client, view):
        licenses = build_license_lines(client.license())
    return write_lines(format_lmcksum(build_server_list(view), licenses))


@click.command()
@click.argument("feature", required=False)
@click.option(
    "-n",
    is_flag=True,
    expose_value=False,
    help="Accepted for compatibility; this command never prompts.",
)
@license_path_option
@with_pool_options
def lmdiag(pool_options: PoolOptions, places: tuple[str, ...], feature: str | None) -> int:
    """Show whether a seat of FEATURE, or of each feature, could be checked out now."""
    with connect_with_leader(resolve_flexnet_servers(pool_options, places)) as (client, view):
        snapshot = LmstatSnapshot.fetch(client, view, feature)
        checks = [client.check(seats.feature) for seats in snapshot.features]
    master = build_server_system(view, snapshot.license).master

    def lines() -> Iterator[str]:
        yield format_banner("lmdiag")
        for seats, shown, check in zip(
            snapshot.features, snapshot.feature_sections(), checks, strict=True
        ):
            fault = "" if check.granted else check.detail
            yield from format_lmdiag(shown, master, formatting.parse_api_date(seats.starts), fault)
            yield ""
        if not snapshot.features:
            yield f"{feature or 'any feature'}: No such feature exists. (-5,222)"

    return write_lines(lines())


@click.command()
@click.argument("feature")
@click.argument("fields", nargs=3, metavar="USER HOST DISPLAY | SERVER PORT HANDLE")
@click.option(
    "-h",
    "by_handle",
    is_flag=True,
    help="Identify the checkout by SERVER PORT HANDLE, as lmstat prints them.",
)
@license_path_option
@with_pool_options
def lmremove(
    pool_options: PoolOptions,
    places: tuple[str, ...],
    feature: str,
    fields: tuple[str, str, str],
    by_handle: bool,
) -> int:
    """Revoke a checkout that lmstat lists (administrator)."""
    with connect_with_leader(resolve_flexnet_servers(pool_options, places)) as (client, view):
        snapshot = LmstatSnapshot.fetch(client, view, feature)
        checkouts = snapshot.checkouts.get(feature, [])
        if by_handle:
            found = [
                each
                for each in checkouts
                if fields[2] in map(str, formatting.derive_handles(each.id))
            ]
            if len(found) > 1:
                raise click.ClickException(f"{fields[2]} is an old handle: ask lmstat for new ones")
        else:
            found = [each for each in checkouts if _matches_checkout(fields, each, feature)]
        for checkout in found:
            try:
                client.remove(checkout.id)
            except Denied as error:
                if error.code != "not_found":  # The holder has just checked it in.
                    raise
    if not found:
        print_message(f"nobody holds {feature} like this: see lmstat -f {feature}")
        return DENIED
    seats = sum(
        each.product.count if each.product and each.feature != feature else each.count
        for each in found
    )
    return write_lines([format_banner("lmremove"), f"{feature}: {seats} taken back"])


@click.command()
@click.argument("files", nargs=-1)
def lmver(files: tuple[str, ...]) -> int:
    """Print the version of licraft."""
    return write_lines(
        [format_banner("lmver"), f"licraft v{formatting.format_version(__version__)}"]
    )


@click.command(context_settings={"ignore_unknown_options": True})
@click.argument("kinds", nargs=-1)
def lmhostid(kinds: tuple[str, ...]) -> int:
    """Print ANY as the host ID, since a pool's licenses are not bound to a machine."""
    print_message(
        "licenses are for a pool, not for a machine: send the vendor the output of"
        " `licraft license request`"
    )
    return write_lines(
        [format_banner("lmhostid", "lmhostid"), 'The FlexNet host ID of this machine is "ANY"']
    )


def _matches_checkout(
    fields: tuple[str, str, str], checkout: AuthorizationView, feature: str
) -> bool:
    """Return whether `lmstat -f feature` shows a checkout with the given user, host and display."""
    user, host, display = fields
    shown_host = formatting.format_host(checkout.client.host)
    shown_display = format_display_field(checkout, feature)
    return (
        matches_user(user, formatting.format_user(checkout.client.user))
        and is_same_host(host, shown_host)
        and (display == shown_display if shown_display else is_same_host(display, shown_host))
    )
