"""The options of `licraft kubernetes run` and `licraft kubernetes scale-down`."""

import signal
import sys
from pathlib import Path

import click

from licraft.cli.common.parameters.options import read_token
from licraft.cli.common.parameters.param_types import CountParam, DurationParam
from licraft.cli.common.terminal.errors import OK, UNAVAILABLE
from licraft.cli.common.terminal.output import print_message
from licraft.cli.kubernetes.desired import read_desired_pool
from licraft.cli.kubernetes.pods import StatefulSet
from licraft.cli.kubernetes.scale_down import ScaleDown
from licraft.config.settings import MAX_SERVERS

_FILE = click.Path(dir_okay=False, path_type=Path)
_POD_NOTE = (
    "These files are from a pod of the Helm chart. "
    "See docs/operate/kubernetes.rst to restore them.\n"
)
_domain_option = click.option(
    "--domain",
    metavar="NAME",
    required=True,
    help="The fully qualified DNS name of the StatefulSet's headless service.",
)
_ca_option = click.option(
    "--ca",
    type=_FILE,
    envvar="LICRAFT_CA",
    show_envvar=True,
    help="The CA certificates (PEM) with which to verify pods that use HTTPS.",
)


@click.group()
def kubernetes() -> None:
    """Start and scale the pods of the Helm chart."""


@kubernetes.command("run")
@click.option("--pod", metavar="NAME", required=True, help="This pod's name, such as licraft-0.")
@_domain_option
@_ca_option
@click.option(
    "--config",
    type=_FILE,
    required=True,
    help="The configuration that all pods share, without `server` and `servers`.",
)
@click.option(
    "--desired",
    type=_FILE,
    required=True,
    help="A JSON file with the chart's values `replicas` and `bootstrap`.",
)
@click.option(
    "--write-config",
    type=_FILE,
    required=True,
    help="Where to write this server's complete configuration.",
)
@click.pass_context
def run_pod(
    context: click.Context,
    pod: str,
    domain: str,
    ca: Path | None,
    config: Path,
    desired: Path,
    write_config: Path,
) -> None:
    """Run the license server of a StatefulSet's pod.

    A pod with a member's data starts its server. A pod with an empty volume joins the pool as a new
    member, after it has removed any earlier member with its name. A new pool is created only if all
    pods confirm that their volumes are empty, and only while the `bootstrap` permission is valid.

    \b
    licraft kubernetes run --pod licraft-0 --domain licraft-headless.default.svc.cluster.local \\
        --config node.yaml --desired desired.json --write-config /run/licraft/server.yaml
    """
    # The hook's command does not need the server, which is slow to import.
    from licraft.cli.backup.directory import POD_MARKER_FILE
    from licraft.cli.kubernetes.startup import PodStartup
    from licraft.cli.run import run, start_logging
    from licraft.provisioning.formed_marker import format_marker_name

    pods = StatefulSet(pod.rpartition("-")[0], domain, ca=ca)
    if (ordinal := pods.ordinal(pod)) is None:
        raise click.BadParameter("expected a name such as licraft-0", param_hint="--pod")
    # A container's first process ignores signals for which it has no handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(OK))
    startup = PodStartup(pods, ordinal, config, desired)
    start_logging(startup.settings)
    write_config.write_text(startup.wait_until_startable(), encoding="utf-8")
    write_config.with_name(POD_MARKER_FILE).write_text(_POD_NOTE, encoding="utf-8")
    # The pods have already decided together whether this one may start with an empty volume.
    write_config.with_name(format_marker_name(startup.settings)).unlink(missing_ok=True)
    context.invoke(run, config=write_config)


@kubernetes.command("scale-down")
@click.option("--statefulset", metavar="NAME", required=True, help="The StatefulSet's name.")
@_domain_option
@_ca_option
@click.option(
    "--replicas",
    type=CountParam(1, MAX_SERVERS),
    required=True,
    help="The number of pods that will remain.",
)
@click.option(
    "--installed",
    type=_FILE,
    required=True,
    help="The installed chart's desired.json. If it is missing, the chart is not installed.",
)
@click.option("--token-file", type=_FILE, required=True, help="The file with the admin token.")
@click.option(
    "--timeout",
    "timeout_s",
    metavar="TIME",
    type=DurationParam(),
    default=240.0,
    help="The maximum time to wait; default: 4m.",
)
def scale_down(
    statefulset: str,
    domain: str,
    ca: Path | None,
    replicas: int,
    installed: Path,
    token_file: Path,
    timeout_s: float,
) -> None:
    """Drain and remove servers before their pods are deleted (administrator).

    The exit status is 0 once the StatefulSet can safely be scaled to --replicas, which is at once
    if that deletes no server and no server is joining. It is 3 if the timeout expires first.

    \b
    licraft kubernetes scale-down --statefulset licraft --replicas 3 --installed desired.json \\
        --domain licraft-headless.default.svc.cluster.local --token-file admin.token
    """

    def read_token_if_present() -> str:
        # Argo CD also runs the hook before the first installation, when no Secret exists.
        return read_token(token_file) if token_file.exists() else ""

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    before = read_desired_pool(installed) if installed.exists() else None
    pods = StatefulSet(statefulset, domain, bool(before and before.https), ca)
    previous = before.replicas if before else 0
    if not ScaleDown(pods, replicas, previous, read_token_if_present).run(timeout_s):
        print_message(
            f"the pool was not ready for replicas={replicas} within {timeout_s:g} s: fix the "
            "problem above or raise scaleDown.timeoutSeconds, and repeat the upgrade"
        )
        raise SystemExit(UNAVAILABLE)
    click.echo(f"the pool is ready for replicas={replicas}")
