"""`licraft renew`: new certificates for a running pool, or a new authority."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import click

from licraft.cli.common.consent import ask
from licraft.cli.common.deployment import Deployment
from licraft.cli.common.failures import NotPossible
from licraft.cli.common.folder_pool import FolderPool, folder_options
from licraft.cli.common.output import say
from licraft.client import Client
from licraft.configuration.renewal import AUTHORITY, BOTH, EARLIER, Renewal
from licraft.errors import ClientError


@click.command()
@click.option(
    "--new-authority",
    is_flag=True,
    help="Replace the authority: its key ca.key is lost, or somebody else may have it.",
)
@click.option("--yes", is_flag=True, help="Do not ask whether programs have the new authority.")
@click.option(
    "--dismiss-old-ca",
    is_flag=True,
    help="Renew nothing: all clients have the new ca.crt, so end the alert about the old one.",
)
@folder_options
def renew(
    new_authority: bool, yes: bool, dismiss_old_ca: bool, directory: Path, ca: Path | None
) -> None:
    """Renew the pool's certificates, and give them to its servers.

    Each server gets a new peer certificate, and a new one for https if the pool's authority has
    signed that. The authority is renewed too in its last 820 days. No server is restarted for it,
    and no program loses a seat. If programs need a new file, the command says which, and by when,
    and the pool raises an alert 30 days before that day.

    \b
    licraft renew --dir pool
    licraft renew --new-authority --dir pool
    """
    if dismiss_old_ca and new_authority:
        raise click.UsageError("give only one of --dismiss-old-ca and --new-authority")
    pool = FolderPool(directory, ca)
    if dismiss_old_ca:
        _set_old_ca(pool, "")
        (directory / EARLIER).unlink(missing_ok=True)
        click.echo("The alert about the old ca.crt is dismissed.")
        return
    renewal = Renewal(directory, pool.servers, datetime.now(UTC))
    deployment = Deployment(pool)
    deployment.look()
    was_replacing = renewal.replaced_https_ends() is not None
    if new_authority:
        deployment.check_all_reached("nothing was changed. Remove a dead server first")
        _replace(renewal, deployment, directory)
    else:
        _renew(renewal, deployment, directory, yes=yes)
    ends = renewal.replaced_https_ends() or renewal.earlier_copy_ends()
    if ends and ends > datetime.now(UTC):
        _record_old_ca(pool, f"{ends:%Y-%m-%d}")
    elif was_replacing:  # The administrator has confirmed that all clients have the new CA.
        _record_old_ca(pool, "")
    click.echo("Save the pool again: `licraft pool save`.")


def _renew(renewal: Renewal, deployment: Deployment, directory: Path, *, yes: bool) -> None:
    if not (directory / "ca.key").exists():
        raise NotPossible(f"{directory} has no ca.key: if it is lost, give --new-authority")
    switches = renewal.replaced_https_ends() is not None
    if switches and not yes:
        say(f"https goes over to the new authority: programs without {BOTH} lose their seats")
        ask(f"Have all programs got {directory / BOTH}?")
    if renewed := renewal.renew_authority():
        _tell(directory / AUTHORITY, renewed)
    for file, last in (*renewal.renew_peers(), *renewal.renew_https()):
        _tell(file, last)
    for name, ends in renewal.foreign_https():
        until = f", before {ends:%Y-%m-%d}" if ends else ""
        say(f"{name}'s certificate for https is not the pool's own: renew it at its source{until}")
    # Said first: the folder is changed, also if a machine fails.
    if (ends := renewal.earlier_copy_ends()) and (renewed or ends > datetime.now(UTC)):
        click.echo(
            f"Give programs the new {directory / AUTHORITY}: their old copy does not count after"
            f" {ends:%Y-%m-%d}."
        )
    if switches:
        click.echo(f"Give programs {directory / AUTHORITY} now: {BOTH} trusts the old authority.")
    deployment.give()
    (directory / BOTH).unlink(missing_ok=True)


def _replace(renewal: Renewal, deployment: Deployment, directory: Path) -> None:
    """Go over to a new authority in three steps, in each of which all servers fit together."""
    renewal.add_authority()
    if (ends := renewal.replaced_https_ends()) and ends < datetime.now(UTC):
        list(renewal.renew_https())  # No program connects with the old ones.
        click.echo(
            f"The certificates for https had expired: give programs {directory / AUTHORITY}."
        )
    try:
        click.echo("1. The servers trust the new authority, too.")
        deployment.give(check=False)
        click.echo("2. They get its certificates.")
        list(renewal.renew_peers())
        deployment.give()
        click.echo("3. They forget the old authority.")
        renewal.withdraw_authorities()
        deployment.give()
    except click.ClickException:
        say("the old authority may still count: repeat this command when the fault below is mended")
        raise
    if ends := renewal.replaced_https_ends():
        click.echo(
            f"For https the old authority still counts. Give programs {directory / BOTH} in the"
            f" place of {AUTHORITY},\nthen run `licraft renew` again: soon if the key has leaked,"
            f" and before {ends:%Y-%m-%d}."
        )


def _record_old_ca(pool: FolderPool, day: str) -> None:
    """Update the pool's alert. A failure is only reported, since the renewal itself is done."""
    try:
        _set_old_ca(pool, day)
    except ClientError as error:
        say(
            f"the pool's alert about the old {AUTHORITY} was not updated ({error}): run `licraft"
            " renew` again when all servers are running and upgraded"
        )


def _set_old_ca(pool: FolderPool, day: str) -> None:
    urls = [server.settings.own.api for server in pool.servers]
    token = next(iter(pool.servers[0].tokens("admin")), None)
    with Client(urls, token, verify=pool.trusted()) as client:
        client.set_pool(old_ca_expires=day)


def _tell(file: Path, ends: datetime) -> None:
    click.echo(f"renewed {file} until {ends:%Y-%m-%d}")
