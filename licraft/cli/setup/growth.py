"""What changes when the server that setup has created becomes one of several."""

from pathlib import Path

import click

from licraft.alerts.pool_alerts import list_voting_servers
from licraft.cli.common.terminal.messages import print_message
from licraft.cli.deploy.managed_pool import ManagedPool
from licraft.cli.pool.settings import set_pool
from licraft.cli.setup import handover
from licraft.cli.setup.layout import SINGLE_SERVER_TTL_S, Layout, find_layout, read_record
from licraft.cli.setup.programs import capture_command
from licraft.config.settings import Settings
from licraft.errors import LicraftError
from licraft.offline.connection_file import SUFFIX
from licraft.provisioning.directory_connection import read_directory_connection
from licraft.util.value_parsing import format_duration

_REDUNDANT_SERVERS = 3


def finish_growth(directory: Path) -> None:
    """After a deployment from setup's pool directory, adapt the ttl and the connection file."""
    if (layout := find_layout(directory)) is None:
        return
    try:
        with layout.lock():
            shorten_default_ttl(directory)
            _update_connection_file(layout)
    except (OSError, LicraftError, click.ClickException) as error:  # The deployment has succeeded.
        print_message(f"{error}: fix that, and run `licraft setup` to finish")


def _update_connection_file(layout: Layout) -> None:
    connection = read_directory_connection(layout.pool, admin=False)
    known = read_record(layout.pool).connection_servers or connection.servers[:1]
    if set(connection.servers) != set(known):
        path = handover.write_handover_files(layout, None) / (connection.pool + SUFFIX)
        click.echo(
            f"wrote {path}, which lists the current servers: replace the old file with it on "
            "each desktop"
        )


def shorten_default_ttl(directory: Path) -> None:
    """Replace setup's long ttl, unless someone chose it, once the pool survives a reboot."""
    view = ManagedPool(directory, None).view
    if view is None or view.is_ttl_set is not False or view.ttl != SINGLE_SERVER_TTL_S:
        return
    if sum(server.state == "up" for server in list_voting_servers(view)) >= _REDUNDANT_SERVERS:
        ttl_s = Settings.model_fields["ttl_s"].default
        capture_command(set_pool, "--ttl", f"{ttl_s:g}", "--dir", directory)
        click.echo(
            f"shortened the ttl from {format_duration(view.ttl)} to {format_duration(ttl_s)}, "
            "because applications now fail over during a reboot"
        )
