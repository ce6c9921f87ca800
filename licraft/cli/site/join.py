"""`licraft site join`: make a pool a site, or change how it reaches its parent."""

import time
from collections.abc import Callable
from pathlib import Path

import click
from msgspec.structs import replace

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.confirmation import after_change
from licraft.cli.common.terminal.output import (
    join_names,
    print_json,
    print_message,
    wrap_to_terminal,
)
from licraft.cli.common.views.site_summary import describe_parent
from licraft.cli.site.site_file import read_ca_certificates, read_site_file
from licraft.client import Client, server_urls
from licraft.client.network.proxy import resolve_proxy
from licraft.schema.site_status import ParentView
from licraft.schema.sites import CHECKING_SITE, SITE_CHECK_S
from licraft.util.exit_statuses import NOT_AUTHORIZED, OK, UNAVAILABLE

FIRST_LEASE_WAIT_S = 15.0
_FLOOR_WAIT_S = 3.0
_POLL_S = 0.1
_REFUSED = ("revoked", "superseded")


@click.command()
@click.argument("file")
@click.option(
    "--parent",
    "parents",
    metavar="URL",
    multiple=True,
    help="A server of the parent, as the site reaches it; repeat for more. Default: as in FILE.",
)
@click.option(
    "--parent-ca",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="The CA certificates (PEM) of the parent's https servers. Default: those in FILE.",
)
@click.option(
    "--proxy", metavar="URL", help='Reach the parent through this HTTP proxy, or "" for none.'
)
@click.option("--reset", is_flag=True, help="Forget the options of an earlier join.")
@click.option(
    "--replace",
    "replaces",
    is_flag=True,
    help="Take the place of another pool that is this site, even if that one is connected.",
)
@click.option(
    "--wait",
    "wait_s",
    type=DurationParam(),
    default=FIRST_LEASE_WAIT_S,
    metavar="TIME",
    help="Wait up to this long for the parent's answer; default: 15s. With 0, do not wait.",
)
@with_pool_options
def join(
    pool_options: PoolOptions,
    file: str,
    parents: tuple[str, ...],
    parent_ca: Path | None,
    proxy: str | None,
    reset: bool,
    replaces: bool,
    wait_s: float,
) -> int:
    """Make this pool a site of a parent pool (administrator).

    Run this against the site's pool, which must be new: without a license or a policy. FILE is the
    output of `licraft site add`, or - for standard input.

    Run it again to change the parent's address, its CA or the proxy. Options that you leave out
    keep their values, except that a new FILE brings its own addresses and CA. Nobody loses a seat.

    The parent refuses this pool if another one is connected as the same site. To change a site's
    name or parent, first run `licraft site leave`.

    The exit status is 3 if the parent does not answer in time, and 5 if it refuses the site. The
    site keeps trying in either case.

    The default wait is 15 s longer while the parent checks for another pool that is this site.
    --json prints the response of /v1/parent.

    \b
    licraft site join lyon.site
    licraft site join lyon.site --parent https://licenses.example.com --proxy http://proxy:3128
    """
    site = replace(read_site_file(file), replace=replaces)
    if parents:
        urls = server_urls(",".join(parents))
        if site.urls[0].startswith("https:") and not any("http://" in each for each in parents):
            urls = tuple(url.replace("http://", "https://") for url in urls)
        site = replace(site, urls=list(urls))
    if parent_ca is not None:
        site = replace(site, ca=read_ca_certificates(parent_ca))
    if proxy is not None:
        resolve_proxy(proxy)
        site = replace(site, proxy=proxy.strip())
    unnamed = {"urls": not parents, "ca": parent_ca is None, "proxy": proxy is None}
    with pool_options.create_client() as client:
        if client.pool().site and not reset:
            site = replace(site, keep=[name for name, is_kept in unnamed.items() if is_kept])
        index = client.join_parent(site).index
        with after_change("the connection to the parent is saved"):
            link = wait_for_lease(client, index, wait_s)
            features = client.features(link.index)
    products = {product.name for each in features for product in each.products or ()}
    offered = sorted(products | {each.feature for each in features})
    if pool_options.as_json:
        print_json(link)
    elif link.verified:
        click.echo(wrap_to_terminal(describe_parent(link)))
        click.echo(wrap_to_terminal(f"available on demand: {join_names(offered) or 'nothing yet'}"))
    elif link.state != "superseded":
        click.echo(wrap_to_terminal(f"this pool is the site {link.site} of {link.parent}"))
    if link.restrictions:
        print_message("some features or users are refused at sites: see `licraft site show`")
    if link.verified or not wait_s:
        return OK
    print_message(explain_missing_lease(link))
    return NOT_AUTHORIZED if link.state in _REFUSED else UNAVAILABLE


def wait_for_lease(client: Client, index: int, wait_s: float) -> ParentView:
    """Wait for the parent's answer after the change `index`, and briefly for the floors' seats."""
    link = poll_parent(client, index, wait_s, _is_answered)
    if wait_s == FIRST_LEASE_WAIT_S and CHECKING_SITE in link.error:
        link = poll_parent(client, index, SITE_CHECK_S, _is_answered)
    if not link.verified:
        return link
    return poll_parent(client, link.index, min(wait_s, _FLOOR_WAIT_S), _has_floors)


def _is_answered(link: ParentView) -> bool:
    return link.verified or link.state in _REFUSED


def _has_floors(link: ParentView) -> bool:
    if link.defaults.floor and not link.features:
        return False
    return all(each.uncounted or each.leased >= each.floor for each in link.features)


def poll_parent(
    client: Client, index: int, wait_s: float, is_done: Callable[[ParentView], bool]
) -> ParentView:
    """Return the site's connection as soon as it `is_done`, or after `wait_s`."""
    deadline_s = time.monotonic() + wait_s
    while not is_done(link := client.parent(index)) and time.monotonic() < deadline_s:
        time.sleep(_POLL_S)  # The site's leader talks to the parent in the background.
    return link


def explain_missing_lease(link: ParentView) -> str:
    """Say why the parent has not given the site a lease, and what to do."""
    reason = link.error or f"no response from {join_names(link.urls, 3)}"
    if CHECKING_SITE in reason:
        return f"no lease yet: {reason}. `licraft status` shows the result within half a minute"
    if link.state == "superseded":
        return (
            f"the parent refuses this site: {reason}. If this is another office, join with a file "
            "of its own. To take the other pool's place, run `licraft site join FILE --replace`"
        )
    if link.state in _REFUSED:
        return (
            f"the parent refuses this site: {reason}. Get a new file with `licraft site add "
            f"{link.site}` at the parent, and join with that"
        )
    return (
        f"no lease from the parent yet: {reason}. The site keeps trying, and `licraft status` "
        "shows the result. To correct the connection, run `licraft site join` with --parent, "
        "--parent-ca or --proxy"
    )
