"""`licraft booking`: seats of several features for a job, before its programs need them."""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from licraft.cli.common.checking_out import explained
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import Columns, listed, print_json, print_table, say, seats
from licraft.cli.common.types import Duration
from licraft.cli.common.wanted import read_wanted
from licraft.cli.slurm_jobs import slurm_job
from licraft.errors import NoSeatsAvailable
from licraft.values import shown_duration

if TYPE_CHECKING:
    from licraft.bookings import BookingView

_SHORT_S = 60.0
_JOB = re.compile(r"[A-Za-z0-9._:-]{1,64}")


class _Moment(click.DateTime):
    """A time of this machine's clock; one without a day is the next."""

    def __init__(self) -> None:
        super().__init__(["%H:%M", "%Y-%m-%dT%H:%M", "%Y-%m-%d %H:%M"])

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> datetime:
        """The time of an option's text."""
        try:
            found: datetime = super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(
                f"{value!r}: expected a time such as 14:30, or 2026-12-24T09:00 with its day",
                param,
                ctx,
            )
        if found.year == 1900:
            found = _next(found)
        if not 1970 < found.year < 9000:
            self.fail(f"{value!r}: expected a time to come, before the year 9000", param, ctx)
        # When clocks are put forward, an hour is missing: its times are those of the next one.
        # `timestamp` reads them so in every Python version; `astimezone` differs between versions.
        return datetime.fromtimestamp(found.timestamp())


def _job(context: click.Context, parameter: click.Parameter, name: str) -> str:
    """The name of a job, as programs have it in LICRAFT_BOOKING."""
    if not _JOB.fullmatch(name):
        raise click.BadParameter(
            f"{name!r}: expected a name of at most 64 letters, digits and . _ : -"
        )
    return name


_wait = click.option(
    "--wait",
    type=Duration(),
    default=0.0,
    metavar="TIME",
    help="Wait for so long until all seats are there.",
)
_user = click.option("--user", metavar="NAME", help="Whose programs use the seats. Default: yours.")


@click.group()
def booking() -> None:
    """Book seats for a job before it begins.

    They are kept for the programs of the job, which run with LICRAFT_BOOKING=JOB.
    """


@booking.command()
@click.argument("job", callback=_job)
@click.argument("features", metavar="FEATURE=SEATS...", nargs=-1, required=True)
@click.option(
    "--for",
    "lasts",
    type=Duration(1.0),
    default="1d",
    show_default=True,
    metavar="TIME",
    help="For how long at most: 90m, 12h, 2d.",
)
@click.option(
    "--from",
    "begins",
    type=_Moment(),
    metavar="TIME",
    help="When the job begins: 14:30, or 2026-12-24T09:00. Default: now.",
)
@_wait
@_user
@pool_options
def make(
    pool: PoolOptions,
    job: str,
    features: tuple[str, ...],
    lasts: float,
    begins: datetime | None,
    wait: float,
    user: str | None,
) -> None:
    """Book seats of all these features for JOB, or of none.

    The same again changes nothing; with another --for the job has its seats for longer or shorter.
    With --from, the seats are taken at that time, as soon as they are free. The booking waits like
    a request that arrived when it was made.

    \b
    licraft booking make 4711 cad=2 sim=1 --for 2h
    licraft booking make monday cad=10 --from 2026-12-28T08:00 --for 9h
    """
    wanted = read_wanted(features)
    with pool.client() as client:
        try:
            made = client.book(job, wanted, lasts, begins, wait, user)
        except NoSeatsAvailable as error:
            raise explained(error, client, wanted) from None
    pool.print(made, _told(made))
    if lasts < _SHORT_S:
        say(f"that is only {shown_duration(lasts)}: hours have an `h`, as in --for 8h")


@booking.command()
@click.argument("job", callback=_job)
@click.argument("features", metavar="[FEATURE=SEATS]...", nargs=-1)
@click.option(
    "--until",
    type=_Moment(),
    metavar="TIME",
    help="When the seats are free again: 18:30, or 2026-12-24T09:00 with its day.",
)
@_wait
@_user
@pool_options
def change(
    pool: PoolOptions,
    job: str,
    features: tuple[str, ...],
    until: datetime | None,
    wait: float,
    user: str | None,
) -> None:
    """Have JOB book more or fewer seats, or until another time.

    FEATURE=0 leaves a feature out, and features that are not named stay as they are. If seats lack,
    the whole booking does.

    \b
    licraft booking change 4711 cad=3
    licraft booking change 4711 --until 18:30
    """
    if not features and until is None:
        raise click.UsageError("say which seats, as in cad=3, or --until when")
    wanted = read_wanted(features, least=0)
    with pool.client() as client:
        try:
            changed = client.change_booking(job, wanted, until, wait, user)
        except NoSeatsAvailable as error:
            raise explained(error, client, wanted) from None
    pool.print(changed, _told(changed))


@booking.command("list")
@pool_options
def show(pool: PoolOptions) -> None:
    """List the bookings of all jobs, the first to end first.

    \b
    licraft booking list
    """
    with pool.client() as client:
        found = client.bookings()
    if pool.as_json:
        print_json(found)
    elif found:
        print_table(_COLUMNS, found, ("HOST", "FROM"))
    else:
        say("nothing is booked")


@booking.command()
@click.argument("job", callback=_job)
@_user
@pool_options
def end(pool: PoolOptions, job: str, user: str | None) -> None:
    """Free the booked seats of JOB before their time is over.

    Its programs keep the seats that they have. For the booking of somebody else it needs the
    administrator's token.

    \b
    licraft booking end 4711
    """
    with pool.client() as client:
        client.end_booking(job, user)
    pool.print({"ended": job}, f"job {job} has no booking any more")


def _told(job: BookingView) -> str:
    """Say in a sentence which seats a job has booked."""
    held = listed([seats(each.count, each.name) for each in job.features])
    begins = "" if job.state == "booked" else f" from {_time(job.begins or '')}"
    return f"job {job.id} {'gets' if begins else 'has'} {held}{begins} until {_time(job.until)}"


def _next(time: datetime) -> datetime:
    """The next time that a clock shows this hour and minute."""
    now = datetime.now()
    found = datetime.combine(now.date(), time.time())
    return found if found > now else found + timedelta(days=1)


def _time(text: str) -> str:
    return f"{text[:10]} {text[11:16]} UTC"


_COLUMNS: Columns[BookingView] = {
    "JOB": lambda job: job.id,
    "SEATS": lambda job: " ".join(f"{each.name}={each.count}" for each in job.features),
    "IN USE": lambda job: (
        " ".join(f"{each.name}={each.used}" for each in job.features)
        if job.state == "booked"
        else None
    ),
    "USER": lambda job: job.client.user,
    "HOST": lambda job: job.client.host,
    "FROM": lambda job: job.begins and _time(job.begins),
    "UNTIL": lambda job: _time(job.until),
    "STATE": lambda job: job.state,
}


booking.add_command(slurm_job)
