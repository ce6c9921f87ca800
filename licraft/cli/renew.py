"""`licraft renew`: renew a pool's certificates, or replace its certificate authority."""

from datetime import UTC, datetime
from pathlib import Path

import click

from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import join_names, print_message
from licraft.cli.deploy.deployment import Deployment, overwrite_option
from licraft.cli.deploy.managed_pool import ManagedPool, pool_directory_options
from licraft.client import Client
from licraft.errors import ClientError
from licraft.provisioning.certificate_renewal import (
    CA_FILE,
    COMBINED_CA_FILE,
    OLD_CA_FILE,
    CertificateRenewer,
)


@click.command()
@click.option(
    "--new-authority",
    is_flag=True,
    help="Replace the certificate authority (CA), if ca.key is lost or compromised.",
)
@click.option(
    "--yes", is_flag=True, help=("Do not ask whether all clients have the new CA certificate.")
)
@click.option(
    "--dismiss-old-ca",
    is_flag=True,
    help="Only dismiss the alert about the old CA, once all clients have the new ca.crt.",
)
@overwrite_option
@pool_directory_options
def renew(
    new_authority: bool,
    yes: bool,
    dismiss_old_ca: bool,
    overwrite: tuple[str, ...],
    directory: Path,
    ca: Path | None,
) -> None:
    """Renew the pool's certificates, or replace its CA.

    Each server receives new peer and HTTPS certificates if the pool's certificate authority (CA)
    signed the old ones. Certificates from another CA are left as they are. The CA certificate is
    also renewed if it expires within 820 days. A server is restarted only if its configuration has
    changed, and no client loses a seat.

    If clients need a new CA file, the command prints the file name and the deadline. The pool
    raises an alert 30 days before the deadline.

    Stopped servers are not started. --new-authority requires all machines to be reachable. If the
    pool uses HTTPS, give all clients ca-both.crt, which has the old and the new CA. Then run
    `licraft renew` again, which asks for confirmation and switches HTTPS to the new CA.

    \b
    licraft renew --dir pool
    licraft renew --new-authority --dir pool
    """
    if dismiss_old_ca and new_authority:
        raise click.UsageError("give only one of --dismiss-old-ca and --new-authority")
    pool = ManagedPool(directory, ca)
    if dismiss_old_ca:
        _set_old_ca_expiry(pool, "")
        (directory / OLD_CA_FILE).unlink(missing_ok=True)
        click.echo("The alert about the old ca.crt is dismissed.")
        return
    renewer = CertificateRenewer(directory, pool.servers, datetime.now(UTC))
    deployment = Deployment(pool, overwrite=overwrite)
    deployment.inspect_machines()
    was_replacing = renewer.find_old_ca_https_expiry() is not None
    old_ca = _read_ca(directory)
    if new_authority:
        deployment.require_all_servers_reached("nothing was changed. Remove a dead server first")
        _replace_ca(renewer, deployment, directory)
    else:
        _renew_certificates(pool, renewer, deployment, directory, yes=yes)
    ends = renewer.find_old_ca_https_expiry() or renewer.find_previous_ca_expiry()
    if ends and ends > datetime.now(UTC):
        _update_old_ca_alert(pool, f"{ends:%Y-%m-%d}")
    elif was_replacing:  # The administrator has confirmed that all clients have the new CA.
        _update_old_ca_alert(pool, "")
    if renewer.find_old_ca_https_expiry():
        _remind_of_sites(pool, directory / COMBINED_CA_FILE)
    elif was_replacing or _read_ca(directory) != old_ca or (ends and ends > datetime.now(UTC)):
        _remind_of_sites(pool, directory / CA_FILE)
    uses_https = pool.servers[0].settings.own_server_entry.api.startswith("https:")
    if uses_https and (was_replacing or _read_ca(directory) != old_ca):
        click.echo("Replace the desktops' connection files: `licraft pool connection`.")
    click.echo("Back up the pool again: `licraft pool save`.")


def _renew_certificates(
    pool: ManagedPool,
    renewer: CertificateRenewer,
    deployment: Deployment,
    directory: Path,
    *,
    yes: bool,
) -> None:
    if renewer.uses_pool_ca and not (directory / "ca.key").exists():
        raise CommandError(
            f"{directory} has no ca.key: if the key is lost, replace the CA with --new-authority"
        )
    switches = renewer.find_old_ca_https_expiry() is not None
    if switches and not yes:
        print_message(
            f"HTTPS is switching to the new CA: clients without {COMBINED_CA_FILE} will lose "
            "their seats"
        )
        _remind_of_sites(pool, directory / COMBINED_CA_FILE)
        require_confirmation(f"continue only if all clients have {directory / COMBINED_CA_FILE}")
    if renewed := renewer.uses_pool_ca and renewer.renew_ca():
        _print_renewed_certificate(directory / CA_FILE, renewed)
    for file, last in (*renewer.renew_peer_certificates(), *renewer.renew_https_certificates()):
        _print_renewed_certificate(file, last)
    for kind, external in (
        ("peer", renewer.list_external_peer_certificates()),
        ("HTTPS", renewer.list_external_https_certificates()),
    ):
        for name, ends in external:
            until = f", before {ends:%Y-%m-%d}" if ends else ""
            print_message(
                f"{name}'s {kind} certificate was not issued by the pool's CA: renew it with its "
                f"issuer{until}"
            )
    # Print this before deploying: the directory has changed even if deployment fails.
    if (ends := renewer.find_previous_ca_expiry()) and (renewed or ends > datetime.now(UTC)):
        click.echo(
            f"Distribute the new {directory / CA_FILE} to all clients: their old copy expires "
            f"on {ends:%Y-%m-%d}."
        )
    if switches:
        click.echo(
            f"Distribute {directory / CA_FILE} to all clients now: {COMBINED_CA_FILE} still "
            "trusts the old CA."
        )
    deployment.run()
    (directory / COMBINED_CA_FILE).unlink(missing_ok=True)


def _replace_ca(renewer: CertificateRenewer, deployment: Deployment, directory: Path) -> None:
    """Switch to a new CA in three steps, so that the servers trust each other throughout."""
    renewer.add_new_ca()
    if (ends := renewer.find_old_ca_https_expiry()) and ends < datetime.now(UTC):
        list(
            renewer.renew_https_certificates()
        )  # No client can connect with the expired certificates.
        click.echo(
            f"The HTTPS certificates had expired: distribute {directory / CA_FILE} to all clients."
        )
    try:
        click.echo("1. Adding the new CA to the CAs that the servers trust.")
        deployment.run(check=False)
        click.echo("2. Deploying certificates signed by the new CA.")
        list(renewer.renew_peer_certificates())
        deployment.run()
        click.echo("3. Removing the old CA from the servers.")
        renewer.remove_old_cas()
        deployment.run()
    except click.ClickException:
        print_message(
            "the old CA may still be trusted: fix the error below, then run this command again"
        )
        raise
    if ends := renewer.find_old_ca_https_expiry():
        click.echo(
            f"HTTPS still uses the old CA. Replace {CA_FILE} on all clients with "
            f"{directory / COMBINED_CA_FILE},\nthen run `licraft renew` again before "
            f"{ends:%Y-%m-%d}, or as soon as possible if the key has leaked."
        )


def _update_old_ca_alert(pool: ManagedPool, day: str) -> None:
    """Send the pool the expiry date of its previous CA certificate, for use in an alert.

    A failure only prints a warning, because the certificate renewal itself has succeeded.
    """
    try:
        _set_old_ca_expiry(pool, day)
    except ClientError as error:
        print_message(
            f"the pool's alert about the old {CA_FILE} was not updated ({error}): run `licraft"
            " renew` again when all servers are running"
        )


def _read_ca(directory: Path) -> bytes:
    return (directory / CA_FILE).read_bytes() if (directory / CA_FILE).exists() else b""


def _remind_of_sites(pool: ManagedPool, ca_file: Path) -> None:
    """Name the sites, which keep their own copy of the CA and are easily overlooked as clients."""
    if not any(each.settings.own_server_entry.api.startswith("https:") for each in pool.servers):
        return
    try:
        with _create_client(pool) as client:
            names = [site.name for site in client.sites().sites] if client.pool().sites else []
    except ClientError:
        names = ["if this pool has any"]
    if names:
        print_message(
            f"the sites ({join_names(names)}) also need {ca_file}: run `licraft site join FILE "
            f"--parent-ca {ca_file.name}` against each"
        )


def _set_old_ca_expiry(pool: ManagedPool, day: str) -> None:
    with _create_client(pool) as client:
        client.set_pool(old_ca_expires=day)


def _create_client(pool: ManagedPool) -> Client:
    urls = [server.settings.own_server_entry.api for server in pool.servers]
    urls += filter(None, [pool.servers[0].settings.public_url])
    token = next(iter(pool.servers[0].read_tokens("admin")), None)
    return Client(urls, token, verify=pool.tls_context())


def _print_renewed_certificate(file: Path, ends: datetime) -> None:
    click.echo(f"renewed {file} until {ends:%Y-%m-%d}")
