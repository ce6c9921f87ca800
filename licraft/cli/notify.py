"""`licraft notify`: sends a test message as a license server tells people of trouble."""

from __future__ import annotations

import os
import time
from pathlib import Path

import click

from licraft.cli.common.failures import DENIED, OK, NotPossible
from licraft.cli.common.output import printable
from licraft.clock import iso
from licraft.configuration.loading import load_settings
from licraft.machine.notifying import Channel, described, told, trial
from licraft.server.lifecycle import channels_of


@click.command()
@click.option(
    "--config",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="The configuration file of a server (YAML).",
)
def notify(config: Path) -> int:
    """Send a test to the people whom a server tells of trouble.

    `notify` in its configuration names them. The test goes out from this machine, as the
    server's own messages do. The exit status is 1 if somebody does not get it.

    \b
    licraft notify --config /etc/licraft/alpha.yaml
    """
    settings = load_settings(config, os.environ)
    channels = channels_of(settings.notify)
    if not channels:
        raise NotPossible(f"{config}: `notify` names nobody: docs/operations.rst shows how")
    message = trial(settings.pool, settings.server, iso(time.time()))
    faults = 0
    for channel in channels:
        fault = told(channel, message)
        faults += bool(fault)
        click.echo(printable(f"{_name(channel)}: {fault or 'sent'}"))
    return DENIED if faults else OK


def _name(channel: Channel) -> str:
    kind, to = described(channel)
    return f"mail to {to}" if kind == "mail" else kind
