"""`licraft release`: let users release their own seats, after a crash or on other machines."""

import time
from collections.abc import Collection
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.previews import confirm_losses, fetch_preview, make_change
from licraft.cli.common.terminal.confirmation import (
    after_change,
    yes_option,
)
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message, sanitize_for_terminal
from licraft.cli.common.views.site_listings import (
    note_omitted_sites,
)
from licraft.errors import Denied, InvalidRequest
from licraft.offline.checkout_records import list_unlocked_records
from licraft.util.plurals import format_count
from licraft.util.user_host_matching import is_same_host

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.changes import ChangePreview
    from licraft.schema.checkouts import ClientInfo
    from licraft.schema.release_own_seats import OwnSeat

_POLL_S = 0.5
_MAX_CHECKOUTS_SHOWN = 10


@click.command()
@feature_parameter(required=True)
@click.option("--host", metavar="HOST", help="Release all your checkouts of FEATURE on HOST.")
@click.option("--id", metavar="ID", help="Release this checkout; `licraft holders` lists the IDs.")
@click.option("--no-wait", is_flag=True, help="Do not wait until the seats are free.")
@yes_option
@with_pool_options
def release(
    pool_options: PoolOptions,
    feature: str,
    host: str | None,
    id: str | None,
    no_wait: bool,
    yes: bool,
) -> None:
    """Release your seat after a crash, or on another machine.

    If the ttl is over a minute, the seats of your applications on this machine that crashed, or
    were closed without a network, are freed at once. If there are any, no other seat is released.

    Other seats need a `self_release` rule in the policy. The application that holds the seat loses
    it at its next heartbeat, and may exit without saving. The seat is not free until then, so this
    command needs confirmation, and then waits. If you have several checkouts on other machines,
    select one with --host or --id.

    JSON fields: `released` (the checkout IDs) and `free` (whether the seats are free already).

    \b
    licraft release cad
    licraft release cad --host ws12
    """
    from licraft.client.client_info import build_client_info

    if host and id:
        raise click.UsageError("give --host or --id, not both")
    own_client = build_client_info(None, None, None)
    with pool_options.create_client() as client:
        client.feature(feature)  # Raises an error if the feature does not exist.
        is_here = not id and (not host or is_same_host(host, own_client.host))
        if is_here and (freed := _check_in_abandoned_seats(client, feature, yes)):
            cause = "a closed application" if all(freed.values()) else "a crash"
            pool_options.print_result(
                {"released": list(freed), "free": True},
                f"released {format_count(len(freed), 'checkout')} that {cause} left on this "
                "machine",
            )
            return
        note_omitted_sites(client, "your seats")
        chosen = _select_checkouts(client.own_seats(feature), feature, own_client, host, id)
        previews = {s.checkout: fetch_preview(client, "release", s.checkout, yes) for s in chosen}
        confirm_losses([] if yes else previews.values())
        results = [_release_checkout(client, *each) for each in previews.items()]
        if not pool_options.as_json:
            click.echo("\n".join(results))
        if not no_wait:
            with after_change("the release was accepted"):
                _wait_until_seats_free(client, feature, previews.keys())
        is_free = not no_wait or not _is_any_held(client, feature, previews.keys())
    if pool_options.as_json or is_free:
        pool_options.print_result({"released": [*previews], "free": is_free}, "The seat is free.")


def _check_in_abandoned_seats(client: Client, feature: str, yes: bool) -> dict[str, bool]:
    """Check in all seats in the abandoned records that have `feature`.

    Return their IDs, each with whether its application had tried to check it in.
    """
    import msgspec

    from licraft.schema.checkouts import CheckinAnswer, CheckinRequest

    def check_in(request: CheckinRequest) -> CheckinAnswer:
        body = msgspec.json.encode(request)
        return client._run_blocking(
            lambda inner: inner._send_request("POST", "/v1/checkins", CheckinAnswer, body)
        )

    released: dict[str, bool] = {}
    # The application may have known the pool by other URLs.
    for record in list_unlocked_records():
        with record as is_locked:
            if is_locked and any(seat.feature == feature for seat in record.seats):
                if not (record.is_unused or yes):
                    print_message(
                        "releasing a seat from before the last boot: if this machine is a clone, "
                        "the original loses it"
                    )
                tokens = [seat.token for seat in record.seats]
                try:
                    response = check_in(CheckinRequest(tokens, commit=True))
                except InvalidRequest:  # The server is older than 2.0.
                    response = check_in(CheckinRequest(tokens))
                released |= dict.fromkeys(response.released, record.is_returned)
                if not response.unknown:  # Their server may be down, or in another pool.
                    record.remove()
    return released


def _select_checkouts(
    own_seats: list[OwnSeat], feature: str, own_client: ClientInfo, host: str | None, id: str | None
) -> list[OwnSeat]:
    """Choose which of the user's checkouts to release.

    These are the checkouts that match --id or --host. Without either option, the user must have
    exactly one checkout on another machine.
    """
    if id:
        found = [each for each in own_seats if each.checkout == id]
        where = f"with the ID {id}"
    elif host:
        found = [each for each in own_seats if is_same_host(host, each.client.host)]
        where = f"on {host}"
    else:
        found = [each for each in own_seats if not is_same_host(own_client.host, each.client.host)]
        where = "on another machine"
    if not found:
        hint = (
            f"; for those on {_format_host(own_seats[0])}, add --host"
            if own_seats and not (id or host)
            else ""
        )
        if not (id or host):
            hint += "; no crashed application's seat could be freed here"
        raise CommandError(
            sanitize_for_terminal(f"{own_client.user} has no seat of {feature} {where}{hint}")
        )
    allowed = [each for each in found if not each.refusal]
    if len(allowed) > 1 and not host:
        for each in allowed[:_MAX_CHECKOUTS_SHOWN]:
            app = each.client.app or "an application"
            print_message(sanitize_for_terminal(f"{each.checkout}: {app} on {_format_host(each)}"))
        raise CommandError(
            f"you have {len(allowed)} matching checkouts: select one with --host or --id"
        )
    if not allowed:
        raise CommandError(sanitize_for_terminal(found[0].refusal))
    for each in found if host else ():
        if each.refusal:
            print_message(
                sanitize_for_terminal(f"{each.checkout} was not released: {each.refusal}")
            )
    return allowed


def _release_checkout(client: Client, id: str, preview: ChangePreview) -> str:
    try:
        return make_change(client, "release", id, preview.etag, client.release_seat)
    except Denied as error:
        if error.code != "not_found":
            raise
        return f"The checkout {id} had already ended."


def _is_any_held(client: Client, feature: str, ids: Collection[str]) -> bool:
    return any(each.checkout in ids for each in client.own_seats(feature))


def _wait_until_seats_free(client: Client, feature: str, ids: Collection[str]) -> None:
    """Wait until the released checkouts have ended and their seats are free.

    A seat normally becomes free at its holder's next heartbeat. If several applications share the
    seat, the wait can last up to twice the checkout's time to live (TTL).
    """
    deadline_s = time.monotonic() + 3 * client.pool().ttl
    while _is_any_held(client, feature, ids):
        if time.monotonic() > deadline_s:
            raise CommandError("the seat is released, but not free yet: see `licraft status`")
        time.sleep(_POLL_S)  # Poll, because the seat is freed by another process's heartbeat.


def _format_host(seat: OwnSeat) -> str:
    return seat.client.host or "an unnamed machine"
