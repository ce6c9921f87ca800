"""`licraft exec`: run a command while holding seats. Not for Windows and macOS."""

from __future__ import annotations

import click

from licraft.cli.common.job import DEFAULT_GRACE_S, run
from licraft.cli.common.options import PoolOptions, pool_options, seat_options
from licraft.cli.common.types import Duration


class _Wrapper(click.Command):
    """A command whose options end at the first word of the command that it runs, as for nice(1)."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read options before and after FEATURE, and none beyond."""
        options = click.Command(None, add_help_option=False)
        options.params += [each for each in self.get_params(ctx) if isinstance(each, click.Option)]
        parser = options.make_parser(ctx)
        parser.allow_interspersed_args = False
        words = parser.parse_args(list(args))[1]
        command = parser.parse_args(words[1:])[1]
        given = [*args[: len(args) - len(words)], *words[1 : len(words) - len(command)]]
        while "--" in given:
            given.remove("--")
        return super().parse_args(ctx, [*given, "--", *words[:1], *command])


@click.command(cls=_Wrapper)
@click.argument("feature")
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
@click.argument("command", metavar="-- CMD...", nargs=-1, required=True, type=click.UNPROCESSED)
@pool_options
def exec(
    pool: PoolOptions,
    feature: str,
    count: int,
    wait: float,
    version: str | None,
    grace: float,
    kill_after: float | None,
    leave_daemons: bool,
    command: tuple[str, ...],
) -> int:
    """Check out seats, run a command, check them in.

    The seats are held until CMD and all that it has started have ended. The exit status is
    that of CMD, or 128+n if signal n ended it. It is 1 if the pool denies the seats. If they
    are lost while CMD runs, CMD is ended with all processes that it has started, and the exit
    status is 1 too. It is 127 if there is no such command, 126 if it cannot be run.

    It needs Linux. Options end at the first word of CMD. --json prints the seats on standard
    error, as `licraft checkout` does on standard output. Signals are passed on to CMD. Its
    environment has LICRAFT_SEAT_ID, LICRAFT_FEATURE and LICRAFT_SERVER.

    \b
    licraft exec cad -- simulate model.inp
    licraft exec cad -n 2 --wait 600 --grace 30 -- make all
    """
    return run(pool, feature, command, count, wait, version, grace, kill_after, leave_daemons)
