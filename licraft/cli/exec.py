"""`licraft exec`: run a command while holding seats. Not for Windows and macOS."""

from __future__ import annotations

import re

import click

from licraft.cli.common.denials import report_failure
from licraft.cli.common.job import DEFAULT_GRACE_S, run
from licraft.cli.common.options import PoolOptions, pool_options, seat_options
from licraft.cli.common.statuses import DENIED
from licraft.cli.common.types import Count, Duration
from licraft.cli.common.wanted import with_wanted
from licraft.errors import ClientError

_WITH_COUNT = re.compile(r"[^/]+=[0-9]+")
"""FEATURE=N. A feature's name has no slash, so `./run=2` is a command."""


class _Wrapper(click.Command):
    """A command whose options end at the first word of the command that it runs, as for nice(1).

    In `cad sim -- x` that word is `sim`, as in every release. Only a count in one of the first two
    words, as in `cad=1 sim -- x`, makes all words before `--` features.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read options before, between and after the features, and none beyond."""
        options = click.Command(None, add_help_option=False)
        options.params += [each for each in self.get_params(ctx) if isinstance(each, click.Option)]
        parser = options.make_parser(ctx)
        parser.allow_interspersed_args = False
        given: list[str] = []

        def after_options(words: list[str]) -> tuple[list[str], bool]:
            """The words after the leading options, and whether `--` ended those."""
            rest = parser.parse_args(list(words))[1]
            read = words[: len(words) - len(rest)]
            given.extend(word for word in read if word != "--")
            return rest, "--" in read

        words, _ = after_options(args)
        features = words[:1]
        command, ended = after_options(words[1:])
        if "--" in command and any(map(_WITH_COUNT.fullmatch, [*features, command[0]])):
            while command and not ended:
                features.append(command[0])
                command, ended = after_options(command[1:])
        left = super().parse_args(ctx, [*given, "--", *features[:1], *command])
        ctx.params["more"] = features[1:]
        return left


@click.command(cls=_Wrapper)
@click.argument("feature", metavar="FEATURE[=N]...")
@seat_options
@click.option(
    "--grace",
    type=Duration(),
    default=DEFAULT_GRACE_S,
    show_default=True,
    metavar="TIME",
    help="How long CMD is stopped, to wait for new seats, when the time of its seats has run out.",
)
@click.option(
    "--kill-after",
    type=Duration(),
    metavar="TIME",
    help="How long CMD has from SIGTERM to SIGKILL when its seats are lost; default: as --grace.",
)
@click.option(
    "--leave-daemons",
    is_flag=True,
    help="Give the seats back when CMD itself ends, and leave running what it has started.",
)
@click.option(
    "--no-seat-status",
    type=Count(0, 255),
    default=DENIED,
    show_default=True,
    metavar="STATUS",
    help="The exit status if the pool denies the seats, also after --wait: CMD has not run.",
)
@click.argument("command", metavar="-- CMD...", nargs=-1, required=True, type=click.UNPROCESSED)
@pool_options
def exec(
    pool: PoolOptions,
    feature: str,
    more: list[str],
    count: int,
    wait: float,
    version: str | None,
    grace: float,
    kill_after: float | None,
    leave_daemons: bool,
    no_seat_status: int,
    command: tuple[str, ...],
) -> int:
    """Check out seats, run a command, check them in.

    For several features, give the first one a count and put `--` before CMD: it gets all seats
    or none. They are held until CMD and all that it has started have ended.

    The exit status is that of CMD, or 128+n if signal n ended it. It is 1, or --no-seat-status,
    if the pool denies the seats, and 3 if no server answers. If a seat is lost while CMD runs,
    CMD is ended with all processes that it has started, and the exit status is 1. It is 127 if
    there is no such command, 126 if it cannot be run.

    It needs Linux. Options end at the first word of CMD. --json prints the seats, a denial or a
    loss on standard error. Signals are passed on to CMD. Its environment has LICRAFT_SEAT_ID,
    LICRAFT_FEATURE and LICRAFT_SERVER.

    \b
    licraft exec cad -- simulate model.inp
    licraft exec cad -n 2 --wait 600 --grace 30 -- make all
    licraft exec cad=2 sim=1 --no-seat-status 75 -- solve model.inp
    """

    def run_with(wanted: dict[str, int]) -> int:
        return run(pool, wanted, command, wait, version, grace, kill_after, leave_daemons)

    try:
        return with_wanted(pool, [feature, *more], count, run_with)
    except ClientError as error:
        return report_failure(error, as_json=pool.as_json, denied_status=no_seat_status)
