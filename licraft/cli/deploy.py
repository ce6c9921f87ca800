"""`licraft deploy`: give the servers the files of a pool's folder."""

from __future__ import annotations

from pathlib import Path

import click

from licraft.cli.common.deployment import Deployment
from licraft.cli.common.folder_pool import FolderPool, folder_options
from licraft.cli.common.machines import MachineFault
from licraft.cli.common.output import listed
from licraft.configuration.pool_files import replace_file
from licraft.configuration.pool_folder import LOGIN


def _login(context: click.Context, parameter: click.Parameter, login: str) -> str:
    if login.startswith("-") or " " in login or not login.isprintable():
        raise click.BadParameter("expected a login such as admin@{host}; options go in ssh_config")
    return login


@click.command()
@click.argument("names", metavar="[NAME...]", nargs=-1)
@click.option(
    "--ssh",
    "login",
    metavar="LOGIN",
    default="",
    callback=_login,
    help="The destination for ssh, with {host} for a server's address or {name} for its name;"
    " default: {host}. The folder keeps it for later commands.",
)
@click.option("--restart", is_flag=True, help="Restart the servers, also if a reload would do.")
@click.option("--dry-run", is_flag=True, help="Say what would be done, and change nothing.")
@folder_options
def deploy(
    names: tuple[str, ...],
    login: str,
    restart: bool,
    dry_run: bool,
    directory: Path,
    ca: Path | None,
) -> None:
    """Give the servers their files from the pool's folder.

    All servers, or those named, get their changed files by ssh, as root or by sudo; ca.key never
    leaves the folder. Servers that do not run are started, the others reloaded. Where a change
    needs it they are restarted one after the other, the leader last: this ends at the first that
    does not serve again.

    \b
    licraft deploy --dir pool --ssh 'admin@{host}'
    licraft deploy delta --dir pool
    """
    deployment = Deployment(FolderPool(directory, ca), names, login)
    if login and not dry_run:
        deployment.look()  # A login that reaches no machine is not kept.
        replace_file(directory / LOGIN, f"{login}\n")
    deployment.give(start=True, restart=restart, dry_run=dry_run)
    if deployment.partly_reloaded:
        servers = listed(sorted(deployment.partly_reloaded))
        raise MachineFault(f"{servers} reloaded only in part: fix those files and deploy again")
