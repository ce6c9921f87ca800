"""`licraft free`: print the number of seats that are available now."""

from typing import Any
from urllib.parse import quote, urlencode

import click

from licraft.cli.common.connection.fast_http import FastSession
from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import PoolOptions, display_option, with_pool_options
from licraft.cli.common.terminal.errors import OK
from licraft.errors import UnknownFeature
from licraft.util.process_identity import detect_identity


@click.command()
@feature_parameter(required=True)
@click.option("--user", metavar="USER", help="Check for this user; default: you.")
@click.option("--host", metavar="HOST", help="Check for this host; default: this machine.")
@display_option
@with_pool_options
def free(
    pool_options: PoolOptions, feature: str, user: str | None, host: str | None, display: str | None
) -> int:
    """Print the number of available seats, for scripts.

    A job scheduler should pass the job's owner with --user, because seats may be reserved for
    particular users.

    For a product that is paid with units, this is the most seats that one checkout could get. For
    an uncounted feature it is 1000000, the most that one checkout may request, unless the policy
    sets a limit.

    The number is 0 if a checkout would be denied, for example because no seat is free, earlier
    requests are waiting for the free ones, or the license has expired. If the feature does not
    exist (exit status 1) or no server responds (exit status 3), only an error message is printed,
    on standard error.

    The number includes the seats that a site would get from its parent, or a parent from its sites,
    as of their last contact.

    \b
    licraft free cad
    licraft free cad --user ann
    """
    if display is None and host not in (None, detect_identity()["host"]):
        display = ""  # The local display does not apply to another host.
    with FastSession(pool_options) as session:
        unused = _fetch_free_seat_count(
            session, feature, detect_identity(user, host, display=display)
        )
    if unused is None:
        with session.create_client() as client:
            check = client.check(feature, user=user, host=host, display=display)
        if check.reason == "unknown_feature":
            raise UnknownFeature(check.detail, check.reason, check.cause)
        unused = check.unused
    pool_options.print_result({"feature": feature, "free": unused}, str(unused))
    return OK


def _fetch_free_seat_count(
    session: FastSession, feature: str, identity: dict[str, Any]
) -> int | None:
    """Fetch the number of available seats from the first server with the fast HTTP client.

    Return None if the response contains no number. The caller then falls back to the full client,
    which can try other servers.
    """
    query = urlencode({name: value for name, value in identity.items() if name != "pid"})
    reply = session.get(f"/v1/features/{quote(feature, safe='')}/check?count=1&{query}")
    facts = reply.json_body if reply else {}
    unused = facts.get("unused")
    return unused if isinstance(unused, int) and facts.get("reason") != "unknown_feature" else None
