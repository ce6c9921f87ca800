"""`licraft site leave`: return a site's seats to its parent, and disconnect."""

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.confirmation import after_change, require_confirmation, yes_option
from licraft.cli.common.terminal.output import print_message, wrap_to_terminal
from licraft.cli.common.views.site_summary import describe_parent
from licraft.cli.site.join import poll_parent
from licraft.util.exit_statuses import OK, UNAVAILABLE


@click.command()
@click.option(
    "--wait",
    "wait_s",
    type=DurationParam(),
    default=60.0,
    metavar="TIME",
    help="Wait up to this long until the site has left; default: 1m. With 0, do not wait.",
)
@yes_option
@with_pool_options
def leave(pool_options: PoolOptions, wait_s: float, yes: bool) -> int:
    """Return this site's seats, and leave its parent (administrator).

    Run this against the site's pool. It grants no more seats, and returns each seat when its holder
    has finished. Once nobody holds a seat, it can join under another name or join another parent.
    To cancel, join again with the same file.

    The exit status is 3 if the site has not left in time. It continues to leave in that case.

    Without a terminal, --yes is required. --json prints the response of /v1/parent.

    \b
    licraft site leave
    """
    with pool_options.create_client() as client:
        link = client.parent()
        if not yes and link.state not in ("leaving", "left"):
            require_confirmation(f"the site {link.site} would stop granting seats")
        index = client.leave_parent().index
        if wait_s and link.state in ("connected", "leaving"):
            print_message("waiting until all seats are checked in and their usage is uploaded")
        with after_change("the site is leaving"):
            link = poll_parent(client, index, wait_s, lambda link: link.state != "leaving")
    pool_options.print_result(link, wrap_to_terminal(describe_parent(link)))
    if link.state == "left":
        if link.last_contact:
            print_message(f"now run `licraft site remove {link.site}` against the parent")
        return OK
    if link.state == "leaving":
        print_message("the site is still leaving: `licraft holders` shows who has a seat")
    else:
        print_message(
            "this site grants no more seats, but cannot return them now, so the parent keeps them "
            "until their lease ends. It can join elsewhere as soon as nobody holds a seat"
        )
    return UNAVAILABLE if wait_s else OK
