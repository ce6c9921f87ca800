"""`licraft offline`: check out seats for use without a network, and check them in again."""

import asyncio
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from os.path import exists
from typing import TYPE_CHECKING, Any

import click

from licraft.cli.common.connection.fast_http import new_client_identity
from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.input_files import expect_file, read_delivered_text
from licraft.cli.common.parameters.options import (
    PoolOptions,
    as_json_option,
    license_option,
    with_pool_options,
)
from licraft.cli.common.parameters.param_types import CountParam
from licraft.cli.common.previews import confirm_losses, fetch_preview, make_change
from licraft.cli.common.terminal.confirmation import yes_option
from licraft.cli.common.terminal.errors import DENIED, OK, CommandError
from licraft.cli.common.terminal.messages import format_paid
from licraft.cli.common.terminal.output import (
    Columns,
    format_seats,
    print_json,
    print_message,
    print_table,
)
from licraft.cli.common.views.products import add_product_column
from licraft.cli.common.views.site_listings import note_omitted_sites
from licraft.errors import LicraftError
from licraft.util.clock import boottime
from licraft.util.delivered_text import unwrap_json
from licraft.util.file_kinds import FileKind
from licraft.util.value_parsing import parse_duration

if TYPE_CHECKING:
    from licraft.offline.saved_seats import SavedSeats, SeatFileStatus
    from licraft.offline.ticket import Ticket
    from licraft.schema.checkouts import FeatureCount
    from licraft.schema.offline import OfflineSeat, OfflineView

MAX_OFFLINE_SEATS = 100
_MAX_BYTES = 1024 * 1024
_GROUPS = r"\b(?:[0-9A-Z]{5}[\s>-]+){4,}[0-9A-Z]{0,5}"


@click.group()
def offline() -> None:
    """Check out seats for offline use.

    Your applications on this machine can use offline seats whether or not a server is reachable,
    and renew them when one is. After the seats expire, and a safety margin has passed, they become
    available to other users again.
    """


class _DaysParam(click.FloatRange):
    """A click parameter type for a number of days, given as `14`, `14d`, `2w` or `36h`."""

    def __init__(self) -> None:
        super().__init__(0, 366, min_open=True)

    def _describe_range(self) -> str:
        return f"above 0, at most {self.max}"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        """Parse the option's text into a number of days."""
        text = str(value).strip()
        try:
            days = parse_duration(text) / (86_400 if text[-1:].isalpha() else 1)
        except ValueError:
            self.fail(f"{value!r}: expected days such as 14 or 1.5, or 2w or 36h", param, ctx)
        try:
            return super().convert(days, param, ctx)
        except click.BadParameter:
            self.fail(f"{value!r}: expected a number of days {self._describe_range()}", param, ctx)


def _days_option(default_text: str) -> Callable[..., Any]:
    return click.option(
        "--days",
        type=_DaysParam(),
        metavar="N",
        help=f"The duration in days. Default: {default_text}.",
    )


_DEFAULT_DAYS_HELP = "7, or the pool's limit if that is lower"
_count_option = click.option(
    "-n",
    "--count",
    type=CountParam(1, MAX_OFFLINE_SEATS),
    default=1,
    show_default=True,
    help="How many seats.",
)
_version_option = click.option("--version", metavar="V", help="The version of the application.")


@offline.command()
@feature_parameter(required=True)
@_days_option(_DEFAULT_DAYS_HELP)
@_count_option
@_version_option
@license_option
@with_pool_options
def take(
    pool_options: PoolOptions,
    feature: str,
    days: float | None,
    count: int,
    version: str | None,
    options: dict[str, str],
) -> None:
    """Check out seats for offline use on this machine.

    If this machine already has the seats, they are renewed, by default for their previous duration.

    --days also accepts durations such as 2w or 36h.

    \b
    licraft offline take cad --days 14
    """
    with pool_options.create_client() as client:
        seat = client.take_offline(feature, days, count, version, options)
        _print_offline_seat(pool_options, seat)
        _warn_if_unproved(seat.ticket)


@offline.command()
@click.argument("name", metavar="FEATURE|ID")
@_days_option("the same as before")
@with_pool_options
def renew(pool_options: PoolOptions, name: str, days: float | None) -> None:
    """Renew offline seats for their previous duration, or for --days, starting now.

    Applications that use the seats renew them automatically when a server is reachable.

    \b
    licraft offline renew cad
    licraft offline renew cad --days 30
    """
    with pool_options.create_client_for_all_pools() as client:
        _print_offline_seat(pool_options, client.renew_offline(name, days))


@offline.command()
@as_json_option
def refresh(as_json: bool) -> None:
    """Switch offline seats to a license renewal that has started.

    Only applications that verify their license with a client of licraft 0.5.1 or earlier need
    this. The seats keep their end.

    No server is contacted.

    \b
    licraft offline refresh
    """
    files = _open_offline_store()
    changed = [seat.id for seat in files.all() if not seat.fault and files.advance_ticket(seat.id)]
    if as_json:
        print_json({"refreshed": changed})
    else:
        click.echo(f"{len(changed)} switched to a license renewal")


@offline.command("return")
@click.argument("words", metavar="FEATURE|ID|TEXT", nargs=-1)
@click.option(
    "--text",
    "for_other",
    is_flag=True,
    help=("Submit the return code (TEXT) printed by another machine."),
)
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help=("Return all your offline seats from this pool, except air-gapped ones."),
)
@with_pool_options
def give_back(
    pool_options: PoolOptions, words: tuple[str, ...], for_other: bool, everything: bool
) -> int | None:
    """Return offline seats before they expire.

    If no server is reachable, this machine keeps the seats. On an air-gapped machine, this command
    prints a return code. Submit that code with --text on a machine that can reach the pool.

    \b
    licraft offline return cad
    licraft offline return --all
    licraft offline return --text A9E19 R1GT0 DKGMA Y8H78 VS9SX 7P65J MQMDN PZ06
    """
    if bool(words or for_other) is everything:
        raise click.UsageError("give either a feature, an ID, a return code, or --all")
    if everything:
        return _return_all_seats(pool_options)
    name = " ".join(words)
    with pool_options.create_client_for_all_pools() as client:
        if for_other:
            with _read_transfer_code(words, FileKind.OFFLINE_RETURN) as code:
                client.hand_in_offline(code)
            text = None
        else:
            text = client.return_offline(name)
    if text is None:
        pool_options.print_result({"returned": True}, "checked in")
        return None
    pool_options.print_result({"text": text}, text)
    print_message(
        "to free the seats, pass this code to `licraft offline return --text` on a machine "
        "that can reach the pool"
    )
    return None


def _return_all_seats(pool_options: PoolOptions) -> int:
    """Check in all offline seats on this machine that belong to the selected pools."""
    from licraft.client.admin.parent_pool import list_pools

    returned = []
    failed = False
    for pool in pool_options.list_pools():
        with pool.create_client() as client:
            keys = [each.key for each in client._run_blocking(list_pools)]
            for seat in _open_offline_store().all():
                if not seat.ours or seat.saved is None or seat.saved.by_text:
                    continue
                if seat.saved.ticket.pool_key not in ("", *keys):
                    continue
                try:
                    client.return_offline(seat.id)
                    returned.append(seat.id)
                except LicraftError as error:
                    failed = True
                    print_message(str(error))
    pool_options.print_result({"returned": returned}, f"{len(returned)} checked in")
    return DENIED if failed else OK


@offline.command("list")
@click.option(
    "--all-machines",
    "whole_pool",
    is_flag=True,
    help=("Query the pool for the offline seats of all machines."),
)
@with_pool_options
def show(pool_options: PoolOptions, whole_pool: bool) -> None:
    """List the offline seats on this machine or on all machines.

    \b
    licraft offline list
    licraft offline list --all-machines
    """
    if whole_pool:
        with pool_options.create_client() as client:
            away = client.offline()
            note_omitted_sites(client, "offline seats")
        if pool_options.as_json:
            print_json(away)
        elif away:
            print_table(add_product_column(_POOL_SEAT_COLUMNS, away), away, ("HOST",))
            for each in away:
                if each.shortened:
                    print_message(f"{each.id}: {_describe_shortening(each.shortened)}")
        else:
            print_message("no machine has offline seats of this pool")
        return
    here = _open_offline_store().all()
    if any(seat.old for seat in here):
        for pool in pool_options.list_pools():
            here = asyncio.run(_refresh_local_seats(pool))
    if pool_options.as_json:
        print_json([_seat_to_json(seat) for seat in here])
    elif here:
        print_table(_LOCAL_SEAT_COLUMNS, here)
        for saved in (seat.saved for seat in here if seat.saved and not seat.fault):
            for note in _list_period_notes(saved.signed, saved.until_s):
                print_message(f"{saved.ticket.id}: {note}")
    else:
        print_message(
            "this machine has no offline seats; --all-machines lists those of the whole pool"
        )


@offline.command("write-off")
@click.argument("id")
@yes_option
@with_pool_options
def write_off(pool_options: PoolOptions, id: str, yes: bool) -> None:
    """Free the offline seats of a lost machine (administrator).

    The lost machine can still use the seats until they expire. Until then, `licraft status` warns
    that usage may exceed the license. `licraft offline list --all-machines` shows the ID. The
    command names the holder, and needs confirmation.

    \b
    licraft offline write-off k3m97qpx --token-file admin.token
    """
    with pool_options.create_client() as client:
        risk = "the machine can still use the seats, so usage could exceed the license"
        preview = fetch_preview(client, "write-off", id, yes)
        confirm_losses([] if yes else [preview], risk)
        result = make_change(client, "write-off", id, preview.etag, client.write_off)
    pool_options.print_result({"written_off": id}, result)


@offline.command()
@feature_parameter(required=True)
@_days_option(_DEFAULT_DAYS_HELP)
@_count_option
@_version_option
@as_json_option
def request(
    feature: str, days: float | None, count: int, version: str | None, as_json: bool
) -> None:
    """Print a request code for offline seats on an air-gapped machine.

    Pass the code to `licraft offline answer` on a machine that can reach the pool. The offline
    period starts now.

    No server is contacted.

    \b
    licraft offline request cad --days 30
    """
    from licraft.offline import by_hand

    program = new_client_identity()
    names = str(program["user"]), str(program["host"])
    text = by_hand.ask(_open_offline_store(), feature, days, count, version or "", *names)
    _print_transfer_code(text, as_json, "answer", "on a machine that can reach the pool")


@offline.command()
@click.argument("text", nargs=-1)
@click.option(
    "--proof", is_flag=True, help=("Print a long response code that includes a license proof.")
)
@with_pool_options
def answer(pool_options: PoolOptions, text: tuple[str, ...], proof: bool) -> None:
    """Check out seats for an air-gapped machine and print the response code.

    TEXT is the request code from `licraft offline request`, or a file or saved email that has it.
    Without TEXT, the code is read from standard input. Applications that verify the vendor's key
    need the long response (--proof), which must be copied rather than typed.

    \b
    licraft offline answer A6CCC 81AW6 3G310 MV645 1YGVK 5GX19 PB1TY 3CP33 M6SC9 78DJ2
    """
    from licraft.client.local.offline import encode_short_response
    from licraft.offline.ticket import parse_ticket

    with (
        pool_options.create_client() as client,
        _read_transfer_code(text, FileKind.OFFLINE_REQUEST) as code,
    ):
        signed = client.answer_offline(code, proof=True)
    found = signed if proof else encode_short_response(signed)
    _print_transfer_code(
        found, pool_options.as_json, "accept", "on the machine that made the request"
    )
    notes = _list_period_notes(signed, parse_ticket(signed)[0].until, with_proof=proof)
    for note in notes:
        print_message(note)
    if proof:
        _warn_if_unproved(found)


@offline.command()
@click.argument("text", nargs=-1)
@as_json_option
def accept(text: tuple[str, ...], as_json: bool) -> None:
    """Activate offline seats with the response code from `licraft offline answer`.

    TEXT may also be a file or saved email. Without TEXT, the code is read from standard input.

    No server is contacted.

    \b
    licraft offline accept 86ACH W009B 79VC9 82P6E 4RCS7 9F1ZJ 2WHTT FF505 G3FWS E08Y
    """
    from licraft.offline import by_hand

    files = _open_offline_store()
    with _read_transfer_code(text, FileKind.OFFLINE_ANSWER) as code:
        saved = by_hand.accept(files, code)
    here = files.look(saved.ticket.id)
    if here.fault:
        raise CommandError(f"{saved.ticket.feature}: {here.fault}")
    if as_json:
        print_json(_seat_to_json(here))
    else:
        click.echo(
            _describe_offline_seat(saved.ticket.count, saved.ticket.feature, saved.until, here.id)
        )
    for note in _list_period_notes(saved.signed, saved.until_s):
        print_message(note)


def _print_transfer_code(text: str, as_json: bool, command: str, where: str) -> None:
    if as_json:
        print_json({"text": text})
        return
    click.echo(text)
    print_message(f"pass this code to `licraft offline {command}` {where}")


@contextmanager
def _read_transfer_code(words: tuple[str, ...], expected: FileKind) -> Iterator[str]:
    """Yield the request or response code that the user copied from another machine.

    These codes carry an offline checkout to and from an air-gapped machine. The arguments are the
    code or a file name. Without any, the code is read from standard input.
    """
    text = unwrap_json(" ".join(words)) or "-"
    if text == "-" or exists(text):
        with expect_file(text, expected):
            yield _trim_transfer_code(read_delivered_text(text, _MAX_BYTES, rf"OFF1\.|{_GROUPS}"))
    else:
        yield _trim_transfer_code(text)


def _trim_transfer_code(text: str) -> str:
    from licraft.offline.base32_groups import MAX_CHARS

    text = text.replace("\\n", "\n")  # It was copied out of JSON.
    if len(text) > MAX_CHARS and "OFF1." not in text:
        return "\n".join(re.findall(_GROUPS, text)) or text
    return text


def _open_offline_store() -> SavedSeats:
    from licraft.offline.saved_seats import SavedSeats

    return SavedSeats()


async def _refresh_local_seats(pool_options: PoolOptions) -> list[SeatFileStatus]:
    """Return this machine's offline seats after checking with the pool which are still valid."""
    from licraft.client import AsyncClient
    from licraft.client.local.offline import OfflineSeatManager

    async with AsyncClient(
        verify=pool_options.verify, connection=pool_options.connection
    ) as client:
        return await OfflineSeatManager(client, boottime, None).list_seats()


def _is_unproved(ticket: Ticket) -> bool:
    """Return whether a site signed a ticket, whose license code is bound to the parent's key."""
    from licraft.licensing.codes import read_codes_in

    return any(code.pool_key not in (None, ticket.pool_key) for code in read_codes_in(ticket.code))


def _warn_if_unproved(text: str) -> None:
    from licraft.offline.ticket import parse_ticket

    if _is_unproved(ticket := parse_ticket(text)[0]):
        from licraft.policies.site_exceptions import SiteException

        print_message(SiteException.NO_PROOF.announce(ticket.feature, [ticket.pool]))
        print_message(
            "applications that verify their license cannot use this seat: return it, add the "
            "parent's servers to LICRAFT_SERVERS, and take it again"
        )


def _describe_status(seat: SeatFileStatus) -> str:
    from licraft.offline.proof_dates import find_older_clients_end, find_proof_end

    saved = seat.saved
    if seat.fault or seat.hint or saved is None:
        return seat.fault or seat.hint
    if _is_unproved(saved.ticket):
        return "from a site: no license proof"
    if end := find_proof_end(saved.signed, saved.until_s):
        return f"license proof only until {_format_utc_time(end)}"
    if end := find_older_clients_end(saved.signed, saved.until_s):
        return f"good; older clients until {_format_utc_time(end)}"
    return "good"


def _list_period_notes(signed: str, until_s: float, *, with_proof: bool = True) -> list[str]:
    """Return the reasons why a ticket may not work for as long as its user has requested."""
    from licraft.offline.proof_dates import find_older_clients_end, find_proof_end
    from licraft.offline.ticket import read_period

    reason = read_period(signed).shortened
    notes = [_describe_shortening(reason)] if reason else []
    if with_proof and (end := find_proof_end(signed, until_s)):
        notes.append(
            "applications that verify their license can use this seat only until "
            f"{_format_utc_time(end)}, when its license code expires: renew the seat after that, "
            "or as soon as the servers are newer than 0.5.1"
        )
    if with_proof and (end := find_older_clients_end(signed, until_s)):
        notes.append(_describe_older_clients(end))
    return notes


def _describe_shortening(reason: str) -> str:
    return f"the period is shorter than requested: {reason}"


def _describe_older_clients(end: str) -> str:
    return (
        "an application that verifies its license with a client of licraft 0.5.1 or earlier can "
        f"use this seat only until {_format_utc_time(end)}, when the license's renewal starts. To "
        "continue after that, run `licraft offline refresh`, which needs no network"
    )


def _period_to_json(seat: OfflineSeat) -> dict[str, str]:
    facts = {"shortened": seat.shortened, "older_clients_until": seat.older_clients_until}
    return {"until": seat.until} | {name: text for name, text in facts.items() if text}


def _print_offline_seat(pool_options: PoolOptions, seat: OfflineSeat) -> None:
    facts = {"id": seat.id, "feature": seat.feature, "count": seat.count}
    if seat.paid:
        facts["paid"] = seat.paid
    text = _describe_offline_seat(seat.count, seat.feature, seat.until, seat.id, seat.paid or None)
    pool_options.print_result(facts | _period_to_json(seat), text)
    if seat.shortened:
        print_message(_describe_shortening(seat.shortened))
    if seat.older_clients_until:
        print_message(_describe_older_clients(seat.older_clients_until))


def _describe_offline_seat(
    count: int, feature: str, until: str, id: str, paid: FeatureCount | None = None
) -> str:
    return (
        f"{format_seats(count, feature)}{format_paid(paid)}: offline on this machine until "
        f"{_format_utc_time(until)}, id {id}"
    )


def _format_utc_time(text: str) -> str:
    return f"{text[:10]} {text[11:16]} UTC"


def _seat_to_json(seat: SeatFileStatus) -> dict[str, object]:
    """Return the JSON fields that describe an offline seat on this machine."""
    from licraft.client.local.offline import to_offline_seat

    facts: dict[str, object] = {"id": seat.id, "fault": seat.fault or None}
    if seat.saved is not None:
        ticket = seat.saved.ticket
        facts |= {"feature": ticket.feature, "count": ticket.count}
        facts |= _period_to_json(to_offline_seat(seat.saved))
        facts["pool"] = ticket.pool or None
        if seat.saved.paid:
            facts["paid"] = seat.saved.paid
    return facts


_LOCAL_SEAT_COLUMNS: Columns[SeatFileStatus] = {
    "FEATURE": lambda seat: seat.saved and seat.saved.ticket.feature,
    "SEATS": lambda seat: seat.saved and seat.saved.ticket.count,
    "POOL": lambda seat: seat.saved and (seat.saved.ticket.pool or None),
    "UNTIL": lambda seat: seat.saved and _format_utc_time(seat.saved.until),
    "ID": lambda seat: seat.id,
    "STATUS": _describe_status,
}

_POOL_SEAT_COLUMNS: Columns[OfflineView] = {
    "FEATURE": lambda seat: seat.feature,
    "SEATS": lambda seat: seat.count,
    "USER": lambda seat: seat.client.user,
    "HOST": lambda seat: seat.client.host,
    "UNTIL": lambda seat: _format_utc_time(seat.until),
    "ID": lambda seat: seat.id,
    "STATUS": lambda seat: "written off" if seat.written_off else "away",
}
