"""`licraft exec`: run a command while holding seats. Not available on Windows."""

import click
from click.core import ParameterSource

from licraft.cli.common.parameters.feature_arguments import (
    call_with_feature_counts,
    validate_alternatives,
)
from licraft.cli.common.parameters.options import (
    PoolOptions,
    alternatives_option,
    seat_options,
    with_pool_options,
)
from licraft.cli.common.parameters.param_types import CountParam, DurationParam
from licraft.cli.common.parameters.repeated_options import WrapperCommand, check_repeated_options
from licraft.cli.common.terminal.errors import report_checkout_failure
from licraft.cli.common.terminal.messages import print_message
from licraft.cli.exec.runner import DEFAULT_KILL_AFTER_S, run_with_seats
from licraft.cli.exec.supervisor import FALLBACK_GRACE_S
from licraft.errors import ClientError, UnknownFeature
from licraft.util.exit_statuses import DENIED


class _ExecCommand(WrapperCommand):
    """A click command that takes another command line as its last arguments, like nice(1).

    All arguments before the first `--` are features. Without `--`, only the first one is, and the
    rest is the command to run.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse options before, between and after the features, but not within the wrapped
        command.
        """
        options = click.Command(None, add_help_option=False)
        options.params += [each for each in self.get_params(ctx) if isinstance(each, click.Option)]
        parser = options.make_parser(ctx)
        parser.allow_interspersed_args = False
        given: list[str] = []

        def consume_options(words: list[str]) -> tuple[list[str], bool]:
            """Return the arguments after the leading options, and whether `--` ended the
            options.
            """
            rest = parser.parse_args(list(words))[1]
            read = words[: len(words) - len(rest)]
            given.extend(word for word in read if word != "--")
            return rest, "--" in read

        words, _ = consume_options(args)
        features = words[:1]
        command, ended = consume_options(words[1:])
        if "--" in command:
            while command and not ended:
                features.append(command[0])
                command, ended = consume_options(command[1:])
        check_repeated_options(ctx, given)
        left = super().parse_args(ctx, [*given, "--", *features[:1], *command])
        ctx.params["more"] = features[1:]
        return left


@click.command(cls=_ExecCommand)
@click.argument("feature", metavar="FEATURE[=N]...")
@seat_options
@alternatives_option
@click.option(
    "--grace",
    type=DurationParam(),
    default=FALLBACK_GRACE_S,
    metavar="TIME",
    help="How long CMD stays suspended, waiting for new seats, after its seats expire; "
    "default: the pool's grace (`licraft pool set`).",
)
@click.option(
    "--kill-after",
    type=DurationParam(),
    metavar="TIME",
    help="The time between SIGTERM and SIGKILL when CMD's seats are lost; default: "
    f"{DEFAULT_KILL_AFTER_S:g}s.",
)
@click.option(
    "--leave-daemons",
    is_flag=True,
    help="Check the seats in when CMD itself exits, and leave the processes it started running.",
)
@click.option(
    "--no-seat-status",
    type=CountParam(0, 255),
    default=DENIED,
    show_default=True,
    metavar="STATUS",
    help="The exit status if the seats are denied or --wait times out, so that CMD does not run.",
)
@click.argument("command", metavar="-- CMD...", nargs=-1, required=True, type=click.UNPROCESSED)
@with_pool_options
def exec(
    pool_options: PoolOptions,
    feature: str,
    more: list[str],
    count: int,
    wait: float,
    version: str | None,
    options: dict[str, str],
    alternatives: tuple[str, ...],
    grace: float | None,
    kill_after: float | None,
    leave_daemons: bool,
    no_seat_status: int,
    command: tuple[str, ...],
) -> int:
    """Check out seats, run a command, check them in.

    Every word before `--` is a feature or an option of this command. With several features, all
    seats are granted or none. The seats are held until CMD and all processes that it started have
    exited. With --or, CMD gets the first of the features that is available, and reads which one it
    is from LICRAFT_FEATURE.

    The exit status is that of CMD, or 128+n if CMD was killed by signal n. It is 1 (or
    --no-seat-status) if the pool denies the seats, and 3 if no server responds. If a seat is lost
    while CMD is running, CMD and all processes that it started are terminated, and the exit status
    is 1. The status is 127 if CMD is not found, and 126 if it cannot be run.

    This command requires Linux or macOS. Options end at the first word of CMD. --json prints the
    granted seats, a denial or a loss to standard error. Most signals are forwarded to CMD.
    LICRAFT_SEAT_ID, LICRAFT_FEATURE and LICRAFT_SERVER are set in CMD's environment.

    \b
    licraft exec cad -- simulate model.inp
    licraft exec cad -n 2 --wait 600 --grace 30 -- make all
    licraft exec cad=2 sim=1 --no-seat-status 75 -- solve model.inp
    licraft exec pro --or lite -- render scene.xml
    """
    validate_alternatives([feature, *more], alternatives)
    if click.get_current_context().get_parameter_source("grace") is ParameterSource.DEFAULT:
        grace = None

    def run_with(requested_seats: dict[str, int]) -> int:
        return run_with_seats(
            pool_options,
            requested_seats,
            command,
            wait,
            version,
            grace,
            kill_after,
            leave_daemons,
            options,
            alternatives,
        )

    try:
        return call_with_feature_counts(pool_options, [feature, *more], count, run_with)
    except ClientError as error:
        status = report_checkout_failure(
            error, as_json=pool_options.as_json, denied_status=no_seat_status
        )
        if more and isinstance(error, UnknownFeature) and not pool_options.as_json:
            print_message("every word before `--` is a feature: put `--` in front of the command")
        return status
