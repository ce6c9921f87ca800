"""`licraft why`: check whether seats are available, and explain why not.

The explanation lists the current holders and suggests what the user can do.
"""

import socket
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click
from msgspec import UNSET

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import (
    PoolOptions,
    display_option,
    license_option,
    with_pool_options,
)
from licraft.cli.common.parameters.param_types import CountParam
from licraft.cli.common.terminal.errors import DENIED, OK
from licraft.cli.common.terminal.output import (
    Columns,
    format_age,
    format_seats,
    print_json,
    print_table,
    wrap_to_terminal,
)
from licraft.cli.common.views.holders import add_license_columns, warn_of_omitted_holders
from licraft.cli.common.views.queue_messages import format_queue_position
from licraft.cli.common.views.site_listings import (
    format_site_suffix,
)
from licraft.core.seat_counts import SEAT, UNIT
from licraft.errors import ClientError
from licraft.schema.checkout_dry_run import Check, Quote
from licraft.schema.checkouts import AuthorizationView, ClientInfo, FeatureCount
from licraft.schema.problems import NAMED_USERS, OVER_LIMIT, OVER_PRICE_TABLE, SEATS_MOVING
from licraft.schema.queue import QueuedView, QueueList, QueuePosition
from licraft.util.job_environment import find_booking_name
from licraft.util.portable.shells import quote_argument
from licraft.util.user_host_matching import is_same_host, is_same_user

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.release_own_seats import OwnSeat

_MAX_HOLDERS_SHOWN = 10
_MAX_OWN_REQUESTS_SHOWN = 3
_NO_QUEUE = QueueList([], 0, {}, [])

_HOLDER_COLUMNS: Columns[AuthorizationView] = {
    "USER": lambda checkout: checkout.client.user,
    "HOST": lambda checkout: checkout.client.host,
    "SEATS": lambda checkout: checkout.count,
    "HELD FOR": lambda checkout: format_age(checkout.granted_at),
    "SILENT": lambda checkout: format_age(checkout.last_heartbeat),
    "ID": lambda checkout: checkout.id,
}

_QUOTE_COLUMNS: Columns[Quote] = {
    "PAID WITH": lambda quote: quote.feature,
    "PRICE": lambda quote: quote.price,
    "TO PAY": lambda quote: quote.count,
    "FREE": lambda quote: "no limit" if quote.uncounted else quote.unused,
    "AVAILABLE": lambda quote: "yes" if quote.granted else f"no: {quote.detail or quote.reason}",
}


@click.command()
@feature_parameter(required=True)
@click.option(
    "-n", "--count", type=CountParam(1), default=1, show_default=True, help="How many seats."
)
@click.option("--version", metavar="V", help="The version of the application that needs the seats.")
@license_option
@click.option("--user", metavar="USER", help="Check for this user; default: you.")
@click.option("--host", metavar="HOST", help="Check for this host; default: this machine.")
@display_option
@with_pool_options
def why(
    pool_options: PoolOptions,
    feature: str,
    count: int,
    version: str | None,
    options: dict[str, str],
    user: str | None,
    host: str | None,
    display: str | None,
) -> int:
    """Check whether seats are available, and explain why not.

    If seats are short, this lists the ten oldest checkouts whose seats would help, and suggests
    what you can do. SILENT is the time since an application's last heartbeat; with the default ttl,
    a healthy application sends about three per minute. No seat is checked out.

    For a product that is paid with units, this states the price. If there are several ways to pay,
    they are listed in the order in which they are tried. TO PAY differs from PRICE if the checkout
    would be leveled with the user's running programs. FREE omits the units that are reserved for
    others or go to waiting requests first.

    In a job with a booking (LICRAFT_BOOKING), this checks the booked seats.

    The exit status is 0 if a checkout would succeed, and 1 if not.

    \b
    licraft why cad
    licraft why cad -n 2 --version 2026 --user ann
    """
    from licraft.client.client_info import build_client_info

    requester = build_client_info(user, host, None)
    with pool_options.create_client() as client:
        who = requester.user, requester.host, display
        booking = None if user else find_booking_name()
        check = client.check(feature, count, version, *who, options, booking=booking, sites=True)
        warn_of_omitted_holders(check)
        sites = check.unreached is not UNSET
        queue = (
            _NO_QUEUE
            if pool_options.as_json or check.granted
            else _fetch_queue(client, feature, sites)
        )
        own = [] if user or pool_options.as_json else _find_releasable_seats(client, check)
    if pool_options.as_json:
        print_json(check)
        return OK if check.granted else DENIED
    click.echo(wrap_to_terminal(summarize_availability(check)))
    if check.warning:
        click.echo(wrap_to_terminal(f"! {check.warning}"))
    if check.alternatives and (len(check.alternatives) > 1 or not check.granted):
        click.echo()
        print_table(_QUOTE_COLUMNS, check.alternatives)
    needed = _needed_seats(check)
    if check.holders and needed.count <= _count_all_seats(check):
        click.echo()
        holders = check.holders[:_MAX_HOLDERS_SHOWN]
        columns = add_license_columns(_HOLDER_COLUMNS, holders)
        if any(each.site for each in holders):
            columns = {"SITE": lambda checkout: checkout.site or None, **columns}
        print_table(columns, holders, ("VERSION", "OPTIONS"))
        if len(check.holders) > _MAX_HOLDERS_SHOWN:
            click.echo(f"and more: `licraft holders --feature {quote_argument(needed.feature)}`")
    queued = [each for each in queue.waiting if is_same_user(each.client.user, requester.user)]
    steps = [
        *(("Deadlock", text) for text in queue.deadlocks or ()),
        *map(_describe_queue_position, queued[:_MAX_OWN_REQUESTS_SHOWN]),
        *suggest_actions(check, requester, own, _format_needs(version, options)),
    ]
    if steps:
        click.echo()
    for what, how in steps:
        click.echo(wrap_to_terminal(f"{what + ':':<18} {how}"))
    return OK if check.granted else DENIED


def _format_needs(version: str | None, options: dict[str, str]) -> str:
    """Return the command-line options that repeat what a request needs of its seats."""
    words = [("--version", version)] if version else []
    words += [("--option", f"{name}={text}") for name, text in options.items()]
    return "".join(f" {flag} {quote_argument(text)}" for flag, text in words)


def _fetch_queue(client: Client, feature: str, sites: bool) -> QueueList:
    try:
        return client.queue(feature, sites=sites)
    except ClientError:
        return _NO_QUEUE  # The output is useful without it.


def _needed_seats(check: Check) -> FeatureCount:
    """Return the seats that the checkout would take: the units, if it is paid with some."""
    return check.paid or FeatureCount(check.feature, check.count)


def _count_all_seats(check: Check) -> int:
    """Return the most seats that the pool could ever grant. A site may lease more than it has."""
    return max(check.in_service, check.leasable or 0)


def _describe_queue_position(request: QueuedView) -> tuple[str, str]:
    position = QueuePosition(request.place, request.reason, request.ahead)
    return (
        "Already waiting",
        f"{request.client.host or 'an application'} is {format_queue_position(position)}",
    )


def _find_releasable_seats(client: Client, check: Check) -> list[OwnSeat]:
    """Return the user's own seats on other machines that `licraft release` could free.

    The result is empty unless the checkout would be denied for lack of seats or by a usage limit.
    """
    if check.reason not in ("no_seats", "limit_reached"):
        return []
    try:
        own = client.own_seats(
            _needed_seats(check).feature if check.reason == "no_seats" else check.feature
        )
    except ClientError:
        return []  # Guests may not use this endpoint.
    here = socket.gethostname()
    return [each for each in own if not (each.refusal or is_same_host(here, each.client.host))]


def summarize_availability(check: Check) -> str:
    """Return one sentence that says whether the seats are available."""
    unit = check.unit or SEAT
    if check.granted and check.reuses:
        held = format_seats(check.count, check.feature, unit)
        if check.reuses == "shared":
            return f"Yes: the application would share {held} with one that is already running."
        return f"Yes: {held} {'is' if check.count == 1 else 'are'} still lingering for this user."
    quote = next((each for each in check.alternatives or () if each.granted), None)
    if quote is not None and check.paid:
        return f"Yes: {_describe_price(check, quote)}."
    if check.granted and (quote or check).uncounted:
        if check.named_users:
            return f"Yes: the named users of {check.feature} may use any number of {unit}s."
        return f"Yes: {check.feature} is uncounted, so there is no limit."
    if check.granted:
        unused = check.unused if quote is None else quote.unused
        if check.uncertain:
            return _describe_uncertain_seats(check, unused - check.uncertain)
        are = "is" if unused == 1 else "are"
        free = format_seats(unused, check.feature, unit)
        return f"Yes: {free} {are} free{_describe_source(check)}."
    if check.reason == "unknown_feature":
        return f"{check.detail[:1].upper()}{check.detail[1:]}."
    if check.paid or not check.summary:
        return f"No: {check.detail}."
    asked = f"No {unit}" if check.count == 1 else f"Not {check.count} {unit}s"
    return f"{asked} of {check.feature}: {check.summary}."


def _describe_uncertain_seats(check: Check, certain: int) -> str:
    """Promise only the `certain` seats, because the parent's others may have the wrong terms."""
    unit = check.unit or SEAT
    if certain >= check.count:
        free = format_seats(certain, check.feature, unit)
        are = "is" if certain == 1 else "are"
        return f"Yes: at least {free} {are} free, as of the last contact with the parent pool."
    return (
        f"Maybe: the parent pool {check.parent} has free {unit}s of {check.feature}, but this site "
        "does not know their edition or version. To find out, run this command against the parent."
    )


def _describe_source(check: Check) -> str:
    """Say how many of the free seats would come from the parent or from sites, if any."""
    if not check.elsewhere:
        return ""
    where = f"in the parent pool {check.parent}" if check.parent else "at sites"
    return f", counting {check.elsewhere} {where} as of the last contact"


def _describe_price(check: Check, quote: Quote) -> str:
    """Say what the seats would cost, and how many units are free."""
    costs = "costs" if check.count == 1 else "cost"
    text = f"{format_seats(check.count, check.feature)} {costs} {quote.count} {quote.feature}"
    if quote.count != quote.price:
        text += f" when leveled with this user's running programs ({quote.price} otherwise)"
    if quote.uncounted:
        return f"{text}, and {quote.feature} is uncounted"
    return f"{text}, and {quote.unused} {'is' if quote.unused == 1 else 'are'} free"


def suggest_actions(
    check: Check, requester: ClientInfo, releasable: Sequence[OwnSeat] = (), needs: str = ""
) -> Iterator[tuple[str, str]]:
    """Yield (label, instruction) pairs that suggest what the user or an administrator can do."""
    feature = quote_argument(check.feature)
    needed = _needed_seats(check)
    yield from _describe_named_users(check, requester.user)
    match check.reason:
        case "no_seats" if check.cause == SEATS_MOVING:
            yield "What would help", check.help
        case "no_seats" if needed.count > _count_all_seats(check):
            yield from _suggest_for_oversized_request(check)
        case "no_seats":
            yield from _suggest_while_all_in_use(check, requester, needs, releasable)
        case "unknown_feature":
            yield "All features", "licraft features"
        case "not_licensed" if check.parent:
            yield "This site", "licraft site show"
        case "not_licensed" if check.cause not in (NAMED_USERS, OVER_PRICE_TABLE):
            yield "What is licensed", f"licraft features {feature}"
            yield "Administrator", "add a license code: licraft license add-code CODE"
        case "excluded":
            if check.help:
                yield "What would help", check.help
            if check.opens:
                yield "Wait for it", f"licraft exec {feature} --wait 12h -- COMMAND"
            yield "All rules", "licraft policy show"
        case _ if check.help:
            yield "What would help", check.help
    if check.reason == "limit_reached" and check.cause != OVER_LIMIT:
        yield from _suggest_releasing_own_seats(releasable)
    if check.contact and not check.granted:
        yield "Contact", check.contact


def _suggest_for_oversized_request(check: Check) -> Iterator[tuple[str, str]]:
    maximum = _format_held(check, _count_all_seats(check))
    if check.parent:
        yield "Request fewer", f"this site can lease {maximum} in all"
        yield "Administrator", "licraft site show lists the site's caps"
    else:
        yield "Request fewer", f"the pool has {maximum} in all"
        yield "Administrator", "add a license code: licraft license add-code CODE"


def _describe_named_users(check: Check, user: str) -> Iterator[tuple[str, str]]:
    """Yield the state of the places, if the seats or units are licensed to named users."""
    if not check.named_users:
        return
    places = f"{check.named_users.assigned} of {check.named_users.limit} assigned"
    if check.is_assigned:
        places += f", including {user}"
    elif check.granted:
        places += f"; a checkout would assign {user}"
    yield "Named users", places
    if check.cause == NAMED_USERS:
        feature = quote_argument(_needed_seats(check).feature)
        yield "Who has a place", f"licraft named-users list {feature}"


def _count_held(check: Check, holder: AuthorizationView) -> int:
    """Return a holder's units, or its seats of the product if the denial is about those."""
    is_about_product = holder.product and holder.feature != _needed_seats(check).feature
    return holder.product.count if holder.product and is_about_product else holder.count


def _format_held(check: Check, count: int) -> str:
    """Format a number of the seats that the checkout competes for: `3 seats` or `25 units`."""
    return (
        f"{count} {check.paid.feature}"
        if check.paid
        else format_seats(count, unit=check.unit or SEAT)
    )


def _suggest_releasing_own_seats(releasable: Sequence[OwnSeat]) -> Iterator[tuple[str, str]]:
    if releasable:
        host = releasable[0].client.host
        product = releasable[0].product
        name = quote_argument(product.feature if product else releasable[0].feature)
        which = f"--host {quote_argument(host)}" if host else f"--id {releasable[0].checkout}"
        yield "Release yours", f"licraft release {name} {which}"


def _suggest_while_all_in_use(
    check: Check, requester: ClientInfo, needs: str, releasable: Sequence[OwnSeat]
) -> Iterator[tuple[str, str]]:
    """Yield suggestions for a request that is denied because other checkouts hold the seats."""
    needed = _needed_seats(check)
    counted = quote_argument(needed.feature)
    many = f" -n {check.count}" if check.count > 1 else ""
    wanted = f"{quote_argument(check.feature)}{many}{needs}"
    yield "Wait for it", f"licraft exec {wanted} --wait 1h -- COMMAND"
    if check.place:
        position = QueuePosition(check.place, ahead=check.ahead)
        yield (
            "Queue position",
            f"a new request would be {format_queue_position(position, check.usual)}",
        )
    if check.unused:
        yield (
            "Request fewer",
            f"{format_seats(check.unused, unit=check.unit or SEAT)} available now",
        )
    own = [holder for holder in check.holders if is_same_user(holder.client.user, requester.user)]
    if own:
        places = ", ".join(
            f"{holder.client.app or 'process'} {holder.client.pid} on {holder.client.host}"
            + format_site_suffix(holder)
            for holder in own[:3]
        )
        held = _format_held(check, sum(_count_held(check, holder) for holder in own))
        yield "You already hold", f"{held}: {places}"
    yield from _suggest_releasing_own_seats(releasable)
    others = [holder for holder in check.holders if holder not in own]
    if others:
        longest = others[0]
        seats = _format_held(check, _count_held(check, longest))
        held = f"{seats} for {format_age(longest.granted_at)}"
        who = f"{longest.client.user} on {longest.client.host}{format_site_suffix(longest)}"
        yield "Ask a holder", f"{who} has had {held}"
        yield "Send a note", f"licraft ask {counted}{'' if check.paid else needs} --note TEXT"
    others_wait = check.waiting if check.ahead is None else check.ahead
    if check.parent:
        yield "This site", "licraft site show"
    if check.in_service - (check.taken or check.in_use) >= needed.count and not others_wait:
        unit = UNIT if check.paid else check.unit or SEAT
        yield "Administrator", f"licraft features {counted} shows where the unused {unit}s are"
    elif check.holders:
        yield "Administrator", "licraft revoke ID frees seats immediately"
    elif not (others_wait or check.parent):
        yield "Administrator", f"licraft features {counted} shows where they are"
