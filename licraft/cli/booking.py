"""`licraft booking`: book seats for a job before its applications start."""

import re
from collections import Counter
from contextlib import suppress
from datetime import date, datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from licraft.cli.common.client_checkout import clarify_oversized_request
from licraft.cli.common.parameters.feature_arguments import parse_feature_counts
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.parameters.time_options import DateOrTimeParam
from licraft.cli.common.previews import NO_PREVIEW, fetch_preview
from licraft.cli.common.terminal.messages import format_paid
from licraft.cli.common.terminal.output import (
    Columns,
    format_seats,
    join_names,
    print_json,
    print_message,
    print_table,
)
from licraft.cli.common.views.site_listings import (
    note_omitted_sites,
)
from licraft.cli.slurm.job_booking import slurm_job
from licraft.errors import NoSeatsAvailable, NotAuthorized
from licraft.schema.fields import JOB_NAME_PATTERN, MAX_JOB_NAME
from licraft.util.value_parsing import format_duration

if TYPE_CHECKING:
    from licraft.schema.bookings import BookingView

_SHORT_BOOKING_S = 60.0


class _LocalTimeParam(click.DateTime):
    """A click parameter type for a time, which is local unless it names a time zone.

    A time without a date means its next occurrence.
    """

    def __init__(self) -> None:
        super().__init__(["%H:%M", "%Y-%m-%dT%H:%M", "%Y-%m-%d %H:%M"])

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> datetime:
        """Parse the option's text into a local datetime."""
        found: datetime | None = None
        with suppress(click.BadParameter):
            found = super().convert(value, param, ctx)
        with suppress(click.BadParameter):
            given = DateOrTimeParam().convert(value, param, ctx)
            if given.time_of_day is not None:
                found = datetime.combine(given.day or date(1900, 1, 1), given.time_of_day)
        if found is None:
            self.fail(
                f"{value!r}: expected a time such as 14:30, or a date and time such as "
                "2026-12-24T09:00",
                param,
                ctx,
            )
        if found.year == 1900:
            found = _next_time_of_day(found)
        if not 1970 < found.year < 9000:
            self.fail(f"{value!r}: expected a future time, before the year 9000", param, ctx)
        # A time in the hour skipped by daylight saving time maps to the following hour. `timestamp`
        # does this in every Python version; `astimezone` differs between versions.
        return datetime.fromtimestamp(found.timestamp())


def _validate_job_name(context: click.Context, parameter: click.Parameter, name: str) -> str:
    """Validate a job name, which applications pass in LICRAFT_BOOKING."""
    if len(name) > MAX_JOB_NAME or not re.match(JOB_NAME_PATTERN, name):
        raise click.BadParameter(
            f"{name!r}: expected a name of at most {MAX_JOB_NAME} letters, digits and . _ : + [ ] -"
        )
    return name


_wait_option = click.option(
    "--wait",
    type=DurationParam(),
    default=0.0,
    metavar="TIME",
    help="Wait up to this long for all seats to become available.",
)
_user_option = click.option(
    "--user", metavar="NAME", help=("The user whose applications use the seats. Default: you.")
)


@click.group()
def booking() -> None:
    """Book seats for a job before it starts.

    Booked seats can be used only by the job's applications, which run with LICRAFT_BOOKING=JOB.
    """


@booking.command()
@click.argument("job", callback=_validate_job_name)
@click.argument("features", metavar="FEATURE=SEATS...", nargs=-1, required=True)
@click.option(
    "--for",
    "lasts",
    type=DurationParam(1.0),
    default="1d",
    show_default=True,
    metavar="TIME",
    help="The maximum duration of the booking, such as 90m, 12h or 2d.",
)
@click.option(
    "--from",
    "begins",
    type=_LocalTimeParam(),
    metavar="TIME",
    help="When the job starts: 14:30, or 2026-12-24T09:00. Default: now.",
)
@_wait_option
@_user_option
@with_pool_options
def make(
    pool_options: PoolOptions,
    job: str,
    features: tuple[str, ...],
    lasts: float,
    begins: datetime | None,
    wait: float,
    user: str | None,
) -> None:
    """Book seats of the given features for JOB, all or nothing.

    Repeating the command has no effect, but a different --for extends or shortens the booking.

    With --from, the booking takes the seats at that time, or as soon afterward as they are free.
    It waits in the queue like a request that arrived when you made the booking.

    A FEATURE without =N books one seat.

    \b
    licraft booking make 4711 cad=2 sim=1 --for 2h
    licraft booking make monday cad=10 --from 2026-12-28T08:00 --for 9h
    """
    wanted = parse_feature_counts(features)
    with pool_options.create_client() as client:
        try:
            made = client.book(job, wanted, lasts, begins, wait, user)
        except NoSeatsAvailable as error:
            raise clarify_oversized_request(error, client, wanted) from None
    pool_options.print_result(made, _describe_booking(made))
    if lasts < _SHORT_BOOKING_S:
        print_message(
            f"the booking lasts only {format_duration(lasts)}: for hours, add `h`, as in --for 8h"
        )


@booking.command()
@click.argument("job", callback=_validate_job_name)
@click.argument("features", metavar="[FEATURE=SEATS]...", nargs=-1)
@click.option(
    "--until",
    type=_LocalTimeParam(),
    metavar="TIME",
    help="When the booking ends: 18:30, or 2026-12-24T09:00.",
)
@_wait_option
@_user_option
@with_pool_options
def change(
    pool_options: PoolOptions,
    job: str,
    features: tuple[str, ...],
    until: datetime | None,
    wait: float,
    user: str | None,
) -> None:
    """Change the number of seats or the end time of JOB's booking.

    FEATURE=0 removes a feature from the booking. Features that you do not name are unchanged. If
    not enough seats are available, the whole booking is left unchanged.

    \b
    licraft booking change 4711 cad=3
    licraft booking change 4711 --until 18:30
    """
    if not features and until is None:
        raise click.UsageError(
            "nothing to change: give seats, as in cad=3, or an end time with --until"
        )
    wanted = parse_feature_counts(features, minimum=0)
    with pool_options.create_client() as client:
        try:
            changed = client.change_booking(job, wanted, until, wait, user)
        except NoSeatsAvailable as error:
            raise clarify_oversized_request(error, client, wanted) from None
    pool_options.print_result(changed, _describe_booking(changed))


@booking.command("list")
@with_pool_options
def show(pool_options: PoolOptions) -> None:
    """List the bookings of all jobs, sorted by end time.

    \b
    licraft booking list
    """
    with pool_options.create_client() as client:
        found = client.bookings()
        note_omitted_sites(client, "bookings")
    if pool_options.as_json:
        print_json(found)
    elif found:
        is_paid = any(each.paid for job in found for each in job.features)
        columns = {name: get for name, get in _COLUMNS.items() if is_paid or name != "PAID"}
        print_table(columns, found, ("HOST", "FROM"))
    else:
        print_message("nothing is booked")


@booking.command()
@click.argument("job", callback=_validate_job_name)
@_user_option
@with_pool_options
def end(pool_options: PoolOptions, job: str, user: str | None) -> None:
    """End JOB's booking early and free its seats.

    The job's applications keep the seats that they have checked out. To end another user's booking,
    name that user with --user, or use an administrator token.

    \b
    licraft booking end 4711
    """
    with pool_options.create_client_for_all_pools() as client:
        preview = NO_PREVIEW
        if not (user or pool_options.takes_seats):
            with suppress(NotAuthorized):  # Only administrators get previews.
                preview = fetch_preview(client, "end-booking", job, yes=True)
        if preview.etag:
            result = client.make_change("end-booking", job)
        else:
            client.end_booking(job, user)
            result = f"Job {job} has no booking now."
    for line in filter(None, (preview.refusal, *preview.lines)):
        print_message(line)
    pool_options.print_result({"ended": job}, result)


def _describe_booking(job: BookingView) -> str:
    """Return a sentence that lists the seats a job has booked and the booked period."""
    held = join_names(
        [
            format_seats(each.count, each.name) + format_paid(each.paid or None)
            for each in job.features
        ]
    )
    begins = "" if job.state == "booked" else f" from {_format_utc_time(job.begins or '')}"
    return (
        f"job {job.id} {'gets' if begins else 'has'} {held}{begins} until "
        f"{_format_utc_time(job.until)}"
    )


def _next_time_of_day(time: datetime) -> datetime:
    """Return the next time with the same hour and minute as `time`."""
    now = datetime.now(time.tzinfo)
    found = datetime.combine(now.date(), time.timetz())
    return found if found > now else found + timedelta(days=1)


def _format_utc_time(text: str) -> str:
    return f"{text[:10]} {text[11:16]} UTC"


def _format_paid_units(job: BookingView) -> str | None:
    """Format the units that a job's products cost, such as `units=46`."""
    units: Counter[str] = Counter()
    for each in job.features:
        if each.paid:
            units[each.paid.feature] += each.paid.count
    return " ".join(f"{name}={count}" for name, count in units.items()) or None


_COLUMNS: Columns[BookingView] = {
    "JOB": lambda job: job.id,
    "SEATS": lambda job: " ".join(f"{each.name}={each.count}" for each in job.features),
    "PAID": _format_paid_units,
    "IN USE": lambda job: (
        " ".join(f"{each.name}={each.used}" for each in job.features)
        if job.state == "booked"
        else None
    ),
    "USER": lambda job: job.client.user,
    "HOST": lambda job: job.client.host,
    "FROM": lambda job: job.begins and _format_utc_time(job.begins),
    "UNTIL": lambda job: _format_utc_time(job.until),
    "STATE": lambda job: job.state,
}


booking.add_command(slurm_job)
