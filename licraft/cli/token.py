"""`licraft token`: rotate an access token without interrupting clients."""

import sys
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import click

from licraft.cli.common.parameters.options import as_json_option
from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import OK, UNAVAILABLE, CommandError
from licraft.cli.common.terminal.next_steps import quote_path
from licraft.cli.common.terminal.output import (
    Columns,
    format_age,
    print_json,
    print_message,
    print_table,
)
from licraft.cli.deploy.deployment import Deployment, overwrite_option
from licraft.cli.deploy.managed_pool import ManagedPool, pool_directory_options
from licraft.errors import PoolUnavailable
from licraft.provisioning.pool_directory import ROLES, add_token, revoke_old_tokens
from licraft.schema.credentials import fingerprint

_RECENT = timedelta(days=7)
_role_argument = click.argument("role", metavar="client|admin", type=click.Choice(ROLES))


@dataclass(frozen=True, slots=True)
class OldTokenUse:
    """The most recent use of an old access token from one address, across all servers."""

    role: str
    address: str
    host: str
    time: str
    server: str


_COLUMNS: Columns[OldTokenUse] = {
    "TOKEN": lambda user: user.role,
    "ADDRESS": lambda user: user.address,
    "MACHINE": lambda user: user.host or None,
    "LAST USE": lambda user: f"{format_age(user.time)} ago",
    "AT": lambda user: user.server,
}


@dataclass(slots=True)
class OldTokenReport:
    """The clients that still use old access tokens, most recent first.

    `doubts` lists the reasons why the report may be incomplete. The field names appear in JSON
    output.
    """

    users: list[OldTokenUse] = field(default_factory=list)
    since: str = ""
    """The time since which all responding servers have been recording uses of old tokens."""
    doubts: list[str] = field(default_factory=list)


_FIRST_LINE = "the first line of" if sys.platform == "win32" else "head -n 1"


@click.group()
def token() -> None:
    """Rotate and revoke the pool's access tokens."""


@token.command()
@_role_argument
@overwrite_option
@pool_directory_options
def new(role: str, overwrite: tuple[str, ...], directory: Path, ca: Path | None) -> None:
    """Create a new access token; the old token remains valid.

    The new token is added as the first line of the token file, which is deployed to all servers. No
    client loses access until you revoke the old token with `licraft token forget`.

    \b
    licraft token new client --dir pool
    """
    pool = ManagedPool(directory, ca)
    deployment = Deployment(pool, overwrite=overwrite)
    deployment.inspect_machines()
    file, *_ = add_token(pool.servers, role)
    print_message(f"the new {role} token is the first line of {file}")
    deployment.run()
    print_message(
        "connection files contain the old token: create new ones with `licraft pool connection"
        f"{' --admin' * (role == 'admin')}`"
    )
    click.echo(
        f"Give {'clients' if role == 'client' else 'administrators'} the new token: {_FIRST_LINE} "
        f"{quote_path(file.parent, file.name)}\n`licraft token users` shows who still uses the old "
        f"token, and `licraft token forget {role}` revokes it.\nBack up the pool again with "
        "`licraft pool save`: older backups do not contain the new token."
    )


@token.command()
@pool_directory_options
@as_json_option
def users(directory: Path, ca: Path | None, as_json: bool) -> int:
    """List the machines that still use an old access token on any server.

    Each server records the most recent use from each address since it received the new token or was
    last started. The exit status is 3 if the list may be incomplete.

    Each server records at most 4,096 addresses. JSON fields: `users`, `since` and `doubts`
    (warnings).

    \b
    licraft token users --dir pool
    """
    found = _collect_old_token_uses(ManagedPool(directory, ca), ROLES)
    for warning in found.doubts:
        print_message(warning)
    if as_json:
        print_json(found)
    elif found.users:
        print_table(_COLUMNS, found.users)
    elif found.since:
        click.echo(f"nobody has used an old token in the last {format_age(found.since)}")
    elif not found.doubts:
        click.echo("the pool has no old token")
    return UNAVAILABLE if found.doubts else OK


@token.command()
@_role_argument
@click.option("--yes", is_flag=True, help="Do not prompt, even if an old token is still in use.")
@overwrite_option
@pool_directory_options
def forget(
    role: str, yes: bool, overwrite: tuple[str, ...], directory: Path, ca: Path | None
) -> None:
    """Revoke all access tokens except the newest.

    Clients that use an old token lose their seats. Personal access tokens stay valid. The command
    asks for confirmation if the list of `licraft token users` has a use in the last 7 days, may be
    incomplete, or covers less than one ttl.

    If a confirmation is needed and there is no terminal, the exit status is 1.

    \b
    licraft token forget client --dir pool
    """
    pool = ManagedPool(directory, ca)
    if not any(server.read_tokens(role)[1:] for server in pool.servers):
        raise CommandError(f"there is no old {role} token: run `licraft token new {role}` first")
    deployment = Deployment(pool, overwrite=overwrite)
    deployment.inspect_machines()
    found = _collect_old_token_uses(pool, (role,))
    now = datetime.now(UTC)
    recent = [user for user in found.users if now - datetime.fromisoformat(user.time) < _RECENT]
    pool_ttl_s = max(pool.view.ttl, pool.view.former_ttl) if pool.view else 0.0
    ttl = timedelta(seconds=pool_ttl_s or pool.servers[0].settings.ttl_s)
    if found.since and now - datetime.fromisoformat(found.since) < ttl:
        found.doubts.append(
            f"token use has been recorded for only {format_age(found.since)}, so some clients may "
            "be missing"
        )
    for warning in found.doubts:
        print_message(warning)
    if recent:
        print_table(_COLUMNS, recent)
        print_message(
            f"the old {role} token is still in use: clients that use it will be rejected and "
            "lose their seats"
        )
    if (recent or found.doubts) and not yes:
        require_confirmation(f"the old {role} token would be revoked for good")
    revoke_old_tokens(pool.servers, role)
    deployment.run()
    click.echo(f"The old {role} token is revoked. Back up the pool again: `licraft pool save`.")


def _collect_old_token_uses(pool: ManagedPool, roles: tuple[str, ...]) -> OldTokenReport:
    """Ask every server which clients still use an access token other than the newest.

    Only the tokens of the given roles (admin or client) are considered.
    """
    found = OldTokenReport(
        doubts=[
            f"{name} was not queried: it is not in the pool directory" for name in pool.unconfigured
        ]
    )
    latest: dict[tuple[str, str], OldTokenUse] = {}
    uses: list[OldTokenUse] = []
    for server in pool.servers:
        old = {fingerprint(text) for role in roles for text in server.read_tokens(role)[1:]}
        for name, url in pool.process_urls(server).items():
            try:
                credentials = pool.fetch_credential_fingerprints(name, url)
            except PoolUnavailable as error:
                found.doubts.append(f"{name} did not respond: {error}")
                continue
            noted = [each for each in credentials.tokens if each.old and each.role in roles]
            if old - {each.fingerprint for each in noted}:
                found.doubts.append(f"{name} does not have the new token yet: run `licraft deploy`")
            for each in noted:
                found.since = max(found.since, each.since)
                uses += [OldTokenUse(each.role, u.address, u.host, u.time, name) for u in each.uses]
                if each.truncated:
                    found.doubts.append(
                        f"{name} has recorded only the last {len(each.uses)} addresses"
                    )
    for use in sorted(uses, key=lambda use: use.time):
        before = latest.pop((use.role, use.address), use)
        latest[use.role, use.address] = replace(use, host=use.host or before.host)
    found.users = [*reversed(latest.values())]
    return found
