"""`licraft deploy`: copy the files in a pool directory to the servers."""

import sys
from pathlib import Path

import click

from licraft.cli.common.terminal.output import join_names
from licraft.cli.deploy.deployment import Deployment, overwrite_option
from licraft.cli.deploy.managed_pool import ManagedPool, pool_directory_options
from licraft.cli.deploy.release import unpack_archive
from licraft.cli.deploy.root_shell import DeployError
from licraft.provisioning.pool_directory import SETUP_RECORD_FILE, SSH_LOGIN_FILE
from licraft.provisioning.pool_files import replace_file
from licraft.util.portable.shells import quote_argument


def _validate_ssh_login(context: click.Context, parameter: click.Parameter, login: str) -> str:
    login = login.strip("'")  # cmd.exe passes single quotes on.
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
    callback=_validate_ssh_login,
    help=(
        "The ssh destination, where {host} is a server's address and {name} is its name; "
        "default: {host}. It is saved in the pool directory for later commands."
    ),
)
@click.option(
    "--restart", is_flag=True, help="Restart the servers even if a reload would be enough."
)
@click.option(
    "--upgrade",
    is_flag=True,
    help="Upgrade the servers to the archive that this command runs from.",
)
@click.option(
    "--archive",
    type=click.Path(path_type=Path, exists=True),
    help="Install this archive, packed or unpacked, in place of the servers' current release.",
)
@click.option("--dry-run", is_flag=True, help="Show what would be done without changing anything.")
@overwrite_option
@pool_directory_options
def deploy(
    names: tuple[str, ...],
    login: str,
    restart: bool,
    upgrade: bool,
    archive: Path | None,
    dry_run: bool,
    overwrite: tuple[str, ...],
    directory: Path,
    ca: Path | None,
) -> None:
    """Copy the files in the pool directory to the servers.

    Changed files are copied over ssh, as root or with sudo, to all servers or only to the named
    ones. ca.key is never copied. Stopped servers are started and running servers are reloaded. If a
    change requires a restart, the servers are restarted one at a time, the leader last, and the
    deployment stops at the first server that does not come back. If no server is serving, they are
    restarted together.

    Each server gets its configuration file, the files that it refers to, and its systemd unit. The
    command waits until the server confirms that it uses them, unless too few are running for a
    quorum. A local server that reads from the pool directory needs no copies, and is only reloaded
    or restarted. If a file was edited on a server, nothing is changed, and the exit status is 1.

    If this command runs from the licraft archive, it installs that in /opt/licraft on each machine
    that has no licraft. A server on this machine needs no ssh.

    In a pool from `licraft setup`, a change of servers also rewrites the desktops' connection file.
    From three servers on, the ttl goes back to the default of 1m, unless someone has set it.

    If a machine is unreachable, the others are still reloaded, but they are restarted only if you
    named them. The exit status is 3 if a machine is unreachable, a server does not come back, or a
    step of a reload fails.

    If sudo asks for a password, the command prompts for it once per ssh destination, and sends it
    only in response to sudo's own prompt. --ssh is saved in ssh.txt; configure ports and keys in
    ~/.ssh/config. The CAs in --ca are trusted in addition to the pool's and the system's.

    \b
    licraft deploy --dir pool --ssh 'admin@{host}'
    licraft deploy delta --dir pool
    licraft deploy --dir pool --upgrade
    """
    root = click.get_current_context().with_resource(unpack_archive(archive)) if archive else None
    pool = ManagedPool(directory, ca)
    deployment = Deployment(pool, names, login, root, upgrade or bool(root), overwrite=overwrite)
    if archive:
        deployment.retry_options = ["--archive", quote_argument(str(archive))]
    if login and not dry_run:
        deployment.inspect_machines()  # Do not save a login that reaches no machine.
        replace_file(directory / SSH_LOGIN_FILE, f"{login}\n")
    deployment.run(start=True, restart=restart, dry_run=dry_run)
    if deployment.partly_reloaded:
        servers = join_names(sorted(deployment.partly_reloaded))
        raise DeployError(
            f"{servers} only partly reloaded: fix the files listed above and deploy again"
        )
    if sys.platform != "darwin" and not dry_run and (directory / SETUP_RECORD_FILE).exists():
        from licraft.cli.setup.growth import finish_growth

        finish_growth(directory)
