"""`licraft ask`: send a release request to a user who holds a seat."""

import click

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import PoolOptions, license_option, with_pool_options
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import sanitize_for_terminal
from licraft.cli.common.views.holders import warn_of_omitted_holders
from licraft.cli.common.views.site_listings import (
    format_site_suffix,
    warn_of_unreached_sites,
)
from licraft.schema.events import LINGERING
from licraft.util.user_host_matching import is_same_user, matches_user


@click.command()
@feature_parameter(required=True)
@click.option(
    "--user", metavar="USER", help="The user to ask; default: whoever else has held a seat longest."
)
@click.option(
    "--note", metavar="TEXT", default="", help=("A message to include, at most 200 characters.")
)
@click.option("--version", metavar="V", help="The version of the application that needs the seat.")
@license_option
@with_pool_options
def ask(
    pool_options: PoolOptions,
    feature: str,
    user: str | None,
    note: str,
    version: str | None,
    options: dict[str, str],
) -> None:
    """Ask a colleague to release a seat.

    The holder's application receives the request with its next heartbeat, and `licraft exec` prints
    it. The seat is not revoked. Each checkout gets at most one request every 10 minutes: running
    `licraft ask` again asks the holder of the next one. With --version or --option, only a holder
    whose seat would help you is asked.

    \b
    licraft ask cad --note "for an hour, please"
    licraft ask cad --option edition=pro
    """
    from licraft.client.client_info import build_client_info

    me = build_client_info(None, None, None).user
    with pool_options.create_client() as client:
        client.feature(feature)  # Raises an error if the feature does not exist.
        if version or options:
            check = client.check(feature, version=version, options=options, sites=True)
            if check.reason != "no_seats":
                raise CommandError(f"no holder is in your way: {check.detail or 'a seat is free'}")
            warn_of_omitted_holders(check)
            unreached = check.unreached
            found = [h for h in check.holders if not user or matches_user(user, h.client.user)]
        else:
            listing = client.authorizations(feature, user, limit=1000, sites=True)
            found, unreached = listing.authorizations, listing.unreached
            warn_of_unreached_sites(unreached)
        holders = [
            each
            for each in found
            if not each.id.startswith(LINGERING)
            and (user or not is_same_user(each.client.user, me))
        ]
        if not holders:
            whose = f"{user} has no" if user else "nobody else has a"
            where = " in the pools that responded" if unreached else ""
            which = " that would help you" if version or options else ""
            raise CommandError(f"{whose} seat of {feature}{which}{where}")
        asks = client.asks(feature, sites=any(each.site for each in holders))
        asked = {each.checkout for each in asks}
        holder = next((each for each in holders if each.id not in asked), holders[0])
        made = client.ask(holder.id, note)
    whom = " on ".join(filter(None, (made.client.user, made.client.host))) or "the holder"
    whom += format_site_suffix(made)
    pool_options.print_result(
        made,
        sanitize_for_terminal(
            f"asked {whom} to release {feature}; the application receives the request with its "
            "next heartbeat"
        ),
    )
