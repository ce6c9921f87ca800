"""`licraft site`: the command group, and the commands with which a parent changes its sites."""

import re
from urllib.parse import urlsplit

import click
from msgspec import UNSET
from msgspec.structs import replace

from licraft.cli.common.ending_checkouts import announce_ending
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.confirmation import (
    after_change,
    require_confirmation,
    yes_option,
)
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import (
    format_seats,
    join_names,
    make_output_private,
    print_message,
    wrap_to_terminal,
)
from licraft.cli.common.views.site_summary import describe_site, format_local_time
from licraft.cli.site.join import join
from licraft.cli.site.leave import leave
from licraft.cli.site.limit_options import (
    LimitChanges,
    apply_changes,
    find_ineffective_limits,
    limit_options,
)
from licraft.cli.site.listing import list_, print_site, show
from licraft.cli.site.site_file import format_site_file, read_ca_certificates
from licraft.config.addresses import is_loopback
from licraft.errors import LicraftError
from licraft.schema.site_status import SiteView
from licraft.schema.sites import SITE_NAME_PATTERN, SiteLimitsBody

_ENDS_WITH_LEASE = "would end with the site's lease"


@click.group(commands=[join, leave, list_, show])
def site() -> None:
    """Connect offices that keep working when their link is down.

    A site is a pool without a license file, which leases seats from a parent pool as it needs
    them. Run `join` and `leave` against the site's pool, `show` against either, and the other
    commands against the parent.

    A site refuses to request, compare or change a license, to check or install a policy, and to
    retire or add seats.

    \b
    licraft site add lyon --lease 72h > lyon.site
    licraft site join lyon.site --server https://lyon1:7700
    """


def _validate_name(_context: click.Context, _parameter: click.Parameter, name: str) -> str:
    if not re.match(SITE_NAME_PATTERN, name):
        raise click.BadParameter(
            f"{name!r}: use at most 63 ASCII letters, digits and . _ -, a letter or digit first"
        )
    return name


_name_argument = click.argument("name", callback=_validate_name)


@site.command()
@_name_argument
@limit_options
@with_pool_options
def add(pool_options: PoolOptions, name: str, changes: LimitChanges) -> None:
    """Add a site, and print the file with which it joins (administrator).

    The file has the site's credential, this pool's addresses, and its CA certificates.
    It cannot be printed again. For a revoked site, this creates a new credential.

    A limit without a feature is the default for each feature. Repeat an option for more features.

    `licraft site join` also accepts the output of --json.

    \b
    licraft site add lyon --lease 72h > lyon.site
    licraft site add lyon --floor cad=10 --cap cad=50 --cap 5 > lyon.site
    """
    given = pool_options.ca
    ca = read_ca_certificates(given) if given else "".join(pool_options.pool_cas)
    with pool_options.create_client() as client:
        features = client.features()
        before = next((_limits_of(each) for each in client.sites().sites if each.name == name), {})
        settings = apply_changes(changes, before)
        limits = before | settings.features | ({"": settings.defaults} if settings.defaults else {})
        make_output_private()
        file = replace(client.add_site(name, settings), ca=ca)
        pool_options.print_result(file, format_site_file(file))
        try:
            exceptions = client.site(name, exceptions=True).exceptions or []
        except LicraftError as error:  # The command has succeeded, and cannot be repeated.
            exceptions = [f"could not list what works differently at the site: {error}"]
    for warning in (*find_ineffective_limits(changes, limits, features), *exceptions):
        print_message(warning)
    print_message(
        f"added the site {name}. Keep its file secret, and run `licraft site join FILE` against "
        "the site's pool"
    )
    if all(is_loopback(urlsplit(url).hostname or "") for url in file.urls):
        print_message(f"{file.urls[0]} is a local address: on other machines, add --parent URL")


def _limits_of(site_view: SiteView) -> dict[str, SiteLimitsBody]:
    return site_view.limits | {"": site_view.defaults}


@site.command("set")
@_name_argument
@limit_options
@with_pool_options
def set_(pool_options: PoolOptions, name: str, changes: LimitChanges) -> None:
    """Change a site's floors, caps and lease times (administrator).

    Only the limits that you name change. The value `default` removes a limit. A site applies new
    limits at its next contact, and nobody loses a seat under a lower cap.

    --json prints the response of /v1/sites/NAME.

    \b
    licraft site set lyon --floor cad=10 --lease 7d
    licraft site set lyon --cap cad=default
    """
    if not changes:
        raise click.UsageError("nothing to change: give --floor, --cap or --lease")
    with pool_options.create_client() as client:
        before = client.site(name, exceptions=True)
        settings = apply_changes(changes, _limits_of(before))
        index = client.set_site_limits(name, settings).index
        with after_change("the limits are changed"):
            found = client.site(name, index, exceptions=True)
            features = client.features()
    new = [line for line in found.exceptions or () if line not in (before.exceptions or ())]
    print_site(pool_options, replace(found, exceptions=UNSET))
    for warning in (*find_ineffective_limits(changes, _limits_of(found), features), *new):
        print_message(warning)


@site.command()
@_name_argument
@yes_option
@with_pool_options
def revoke(pool_options: PoolOptions, name: str, yes: bool) -> None:
    """Revoke a site's credential (administrator).

    The site gets no more seats and no renewals. It can use the seats that it has until their lease
    ends. They come back then, or with a write-off. `licraft site add` gives the site a new
    credential. If checkouts would end, the command needs confirmation.

    JSON fields: `site`, `index`, `freed` and `protected`.

    \b
    licraft site revoke lyon
    """
    with pool_options.create_client() as client, client.unless_changed():
        if (
            not yes
            and client.site(name)
            and announce_ending(client, site=name, fate=_ENDS_WITH_LEASE)
        ):
            require_confirmation(f"the site {name} would get no more seats and no renewals")
        change = client.revoke_site(name)
        with after_change(f"the site {name} is revoked"):
            found = client.site(name, change.index)
    pool_options.print_result(change, wrap_to_terminal(describe_site(found)))


@site.command("write-off")
@_name_argument
@click.option(
    "--earlier",
    is_flag=True,
    help="Only the seats that the site leased before it was restored or rebuilt.",
)
@yes_option
@with_pool_options
def write_off(pool_options: PoolOptions, name: str, earlier: bool, yes: bool) -> None:
    """Free the seats of a lost site before its lease ends (administrator).

    Do this only if the site's servers are destroyed, or will stay off. If they are only cut off,
    they keep granting the seats until the lease ends, and more seats can be in use than are
    licensed. Seats that the site gave out for offline use also keep working. Without a write-off,
    the seats come back by themselves at the end of the lease.

    A write-off is recorded in the audit log and in usage statements. The seats of a code whose
    vendor forbids write-offs stay with the site.

    Without a terminal and without --yes, the exit status is 1. JSON fields: `site`, `index`,
    `freed` and `protected`.

    \b
    licraft site write-off lyon
    """
    with pool_options.create_client() as client, client.unless_changed():
        found = client.site(name)
        print_message(_describe_risk(found, earlier))
        if not yes:
            if not earlier and found.state == "connected":
                announce_ending(client, site=name, fate="would end if others take the seats")
            require_confirmation("a write-off cannot be undone")
        change = client.write_off_site(name, earlier=earlier)
    freed = f"{format_seats(change.freed)} of the site {name}"
    if _includes_withheld(found, earlier):
        freed = (
            f"{freed}, and those withheld for it"
            if change.freed
            else f"the seats withheld for {name}"
        )
    pool_options.print_result(change, f"wrote off {freed}")
    if change.protected:
        print_message(
            f"the vendor forbids writing off seats of {join_names(change.protected)}: those come "
            "back when the lease ends"
        )


def _includes_withheld(site_view: SiteView, earlier: bool) -> bool:
    return bool(site_view.withheld_until) and not (earlier and site_view.state == "unreported")


def _describe_risk(site_view: SiteView, earlier: bool) -> str:
    """Say what a write-off frees and risks. Raise CommandError if there is nothing to free."""
    seats = []
    ends = [site_view.withheld_until]
    for each in site_view.features:
        if count := each.earlier + (0 if earlier else each.leased):
            seats.append(f"{count} {each.feature}")
            ends += [each.earlier_until, None if earlier else each.until]
    if _includes_withheld(site_view, earlier):
        seats.append("the seats withheld since the restore")
    whose = f"the earlier pool of {site_view.name}" if earlier else site_view.name
    if not seats:
        raise CommandError(f"nothing to write off: {whose} holds no seats")
    until = format_local_time(max(filter(None, ends), default=None))
    running = "is connected, so" if site_view.state == "connected" and not earlier else ""
    return (
        f"this frees {join_names(seats)}, as far as the vendor allows. "
        + (f"But {whose} {running}" if running else f"If {whose} is still running,")
        + f" it can use these seats until {until}, and usage can then exceed the license"
    )


@site.command()
@_name_argument
@yes_option
@with_pool_options
def remove(pool_options: PoolOptions, name: str, yes: bool) -> None:
    """Remove a site that holds no seats, with its limits and credential (administrator).

    To close a site, first run `licraft site leave` there, or set its caps to 0. It returns each
    seat when its holder has finished.

    JSON fields: `site`, `index`, `freed` and `protected`.

    \b
    licraft site remove lyon
    """
    with pool_options.create_client() as client, client.unless_changed():
        # Holders of uncounted features need no leased seats, so they do not prevent the removal.
        if not yes and client.site(name).state == "connected":
            announce_ending(client, site=name, fate=_ENDS_WITH_LEASE)
            require_confirmation(f"the site {name} is connected, and would lose its credential")
        change = client.remove_site(name)
    pool_options.print_result(change, f"removed the site {name}")
