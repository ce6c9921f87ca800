"""`licraft server`: list, add, drain, reload and remove the license servers of a running pool.

The modules that write pool files are slow to import, so only the commands that need them do so.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click
from msgspec import structs

from licraft.alerts.pool_alerts import advise_on_pool_size, list_voting_servers
from licraft.cli.common.parameters.options import (
    PoolOptions,
    find_pool_directory,
    find_remembered_directory,
    with_connection_options,
    with_pool_options,
)
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.previews import fetch_preview, make_change
from licraft.cli.common.terminal.confirmation import require_confirmation, yes_option
from licraft.cli.common.terminal.errors import DENIED, CommandError
from licraft.cli.common.terminal.output import print_json, print_message, sanitize_for_terminal
from licraft.cli.server.failovers import failovers, transfers
from licraft.cli.server.listing import list_servers
from licraft.cli.server.priority import priority
from licraft.errors import PoolUnavailable
from licraft.schema.config_reload import failed_steps
from licraft.schema.pool import PoolView
from licraft.schema.servers import ServerAnswer, ServerView
from licraft.util.plurals import format_count
from licraft.util.value_parsing import format_duration


@click.command("reload")
@click.argument("name", metavar="NAME")
@with_pool_options
def reload_server(pool_options: PoolOptions, name: str) -> None:
    """Make the server NAME reload its files (administrator).

    As on SIGHUP, the server reloads its access tokens, certificates, vendor keys and license file.
    If a step fails, the previous version stays in effect. The exit status is 1 if any step failed.

    JSON fields: `server` and `steps`.

    \b
    licraft server reload beta
    """
    with pool_options.create_client() as client:
        report = client.reload_server(name)
    if pool_options.as_json:
        print_json(report)
    else:
        for step in report.steps:
            click.echo(sanitize_for_terminal(str(step)))
    if failed_steps(report.steps):
        raise SystemExit(DENIED)


if TYPE_CHECKING:
    from licraft.cli.common.terminal.next_steps import NextStep
    from licraft.client import Client
    from licraft.provisioning.pool_files import PlannedServer

_POLL_S = 0.5
_MAX_HOLDERS_SHOWN = 5


@click.group(commands=[failovers, list_servers, priority, transfers, reload_server])
def server() -> None:
    """List, add, drain and remove license servers."""


@server.command()
@click.argument("name", metavar="NAME")
@click.argument("address", metavar="HOST:APIPORT:PEERPORT")
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    default=find_pool_directory,
    help="The pool directory, with ca.key; default: the current or the connected one.",
)
@click.option("--witness", is_flag=True, help="The server only votes, and holds no seats.")
@with_connection_options
def add(pool_options: PoolOptions, name: str, address: str, directory: Path, witness: bool) -> None:
    """Add the server NAME to the running pool (administrator).

    This writes the new server's files to the pool directory, registers the server with the pool,
    and prints the next steps. The server counts toward the quorum once it is running and has caught
    up with the pool's log. It is safe to repeat this command. HOST alone means HOST:7700:7800.

    NAME may be the name of a removed server. The new server then needs an empty data directory. If
    the removal is still in progress, the command waits for it.

    The default token is admin.token in the pool directory. The new server uses HTTPS if the others
    do, or if it is the first that is not on loopback. JSON fields: `name`, `state` and `index`.

    \b
    licraft server add delta 10.0.0.4:7700:7800 --dir pool
    """
    from licraft.cli.common.terminal.next_steps import (
        licraft_shell_command,
        print_next_steps,
        quote_path,
    )
    from licraft.provisioning.external_certificates import list_external_settings
    from licraft.provisioning.pool_files import (
        ListedServer,
        needs_https,
        parse_server,
        write_joining_server,
    )

    try:
        planned = parse_server(f"{name}={address}")
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    token = directory / "admin.token"
    pool_options.load_defaults_from_directory(directory)
    with pool_options.create_client() as client:
        seen = client.pool()
        _require_own_directory(directory, seen)
        generation = _wait_for_generation(client, seen, name, quiet=pool_options.as_json)
        planned = replace(planned, generation=generation, witness=witness)
        present = tuple(
            ListedServer(s.name, s.url, s.peer)
            for s in seen.servers
            if s.name != name and s.state != "removing"
        )
        external = list_external_settings(directory)
        https = "api.tls" in external or needs_https(directory, planned, present)
        planned = replace(planned, https=https)
        if len(present) > 1 and len(urls := {s.api for s in present}) == 1:
            planned = replace(planned, shared_api_url=urls.pop())
        now = datetime.now(UTC)
        files = write_joining_server(directory, seen.pool, present, planned, now, external)
        for file in files:
            print_message(f"wrote {directory / file.name}")
        answer = client.add_server(name, planned.api_url, planned.peer_address)
    if answer.generation != generation:
        raise CommandError(
            f"{name} was added as generation {answer.generation}, not {generation}: set "
            f"`generation: {answer.generation}` in {directory / f'{name}.yaml'} before you start it"
        )
    pool_options.print_result(answer, f"{name} is {answer.state} in the pool {seen.pool}")
    if not pool_options.as_json:
        list_command = f"{licraft_shell_command()} server list --server {pool_options.urls[0]}"
        if token.exists():
            list_command += f" --token-file {quote_path(directory, token.name)}"
        if pool_options.ca:
            list_command += f" --ca {quote_path(pool_options.ca.parent, pool_options.ca.name)}"
        elif planned.https:
            list_command += f" --ca {quote_path(directory, 'ca.crt')}"
        print_next_steps(
            [
                *_steps_to_supply_certificates(directory, planned, external),
                *_steps_after_add(directory, planned, list_command, [s.name for s in present]),
            ]
        )
    others = [s.witness for s in seen.servers if s.name != name and s.state != "removing"]
    for advice in advise_on_pool_size([*others, witness]):
        print_message(advice.text)


@server.command()
@click.argument("name", metavar="NAME")
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    default=find_pool_directory,
    help="The pool directory, with ca.key; default: the current or the connected one.",
)
@yes_option
def certificate(name: str, directory: Path, yes: bool) -> None:
    """Create an HTTPS certificate for the server NAME.

    Use the certificate for `api.tls` in the server's configuration. It is valid for 820 days,
    because macOS rejects longer-lived certificates. `licraft status` warns a month before it
    expires; renew it with `licraft renew`.

    No server is contacted. Replacing a certificate from another CA needs confirmation.

    \b
    licraft server certificate alpha --dir pool
    """
    from licraft.provisioning.external_certificates import read_certificates
    from licraft.provisioning.pool_files import write_https_certificate
    from licraft.system.certificate_names import is_from_pool_ca

    path = directory / f"{name}-https.crt"
    if not yes and not all(map(is_from_pool_ca, read_certificates(path)[:1])):
        require_confirmation(f"{path} is from another CA, and would be overwritten with its key")
    written = write_https_certificate(directory, name, datetime.now(UTC))
    click.echo(f"wrote {' and '.join(map(str, written))}")


@server.command()
@click.argument("name", metavar="NAME")
@click.option(
    "--wait/--no-wait", default=True, help="Wait until the server is removed; default: wait."
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    default=find_remembered_directory,
    help=(
        "The pool directory from `licraft init`. The server's files are moved to its "
        "`removed` subdirectory."
    ),
)
@yes_option
@with_connection_options
def remove(
    pool_options: PoolOptions, name: str, wait: bool, directory: Path | None, yes: bool
) -> None:
    """Remove the server NAME from the running pool (administrator).

    The server stops granting seats, and its clients fail over to the other servers. Its seats
    return to the pool after `lease` + `ttl`, when no client can still be using them. The removal is
    then complete, and you can stop its process. The other servers reject its certificate unless you
    reuse its name. Its part of any distribution and its borrowing limits are kept for a
    replacement with the same name.

    JSON fields: `name`, `state` and `index`.

    \b
    licraft server remove delta --dir pool
    """
    from licraft.provisioning.pool_directory import REMOVED_DIR, archive_removed_server_files

    if directory:
        pool_options.load_defaults_from_directory(directory)
    with pool_options.create_client() as client:
        seen = client.pool()
        if directory:
            _require_own_directory(directory, seen)
        if not yes:
            require_confirmation(
                f"{name} would be removed from the pool {seen.pool} permanently, and could not "
                "return with its current data"
            )
        remaining = [s.witness for s in list_voting_servers(seen) if s.name != name]
        answer = client.remove_server(name)
        for advice in advise_on_pool_size(remaining):
            print_message(advice.text)
        if directory and (moved := archive_removed_server_files(directory, name)):
            print_message(f"moved {', '.join(moved)} to {directory / REMOVED_DIR}")
        state = answer.state
        if wait:
            state = _wait_for_server_change(
                client, answer, lambda s: s.state == "removed", quiet=pool_options.as_json
            ).state
    pool_options.print_result(structs.replace(answer, state=state), f"{name} is {state}")


@server.command()
@click.argument("name", metavar="NAME")
@click.option(
    "--wait/--no-wait", default=True, help="Wait until the server is empty; default: wait."
)
@click.option(
    "--timeout",
    "timeout_s",
    metavar="TIME",
    type=DurationParam(),
    help="The maximum time to wait; default: no limit.",
)
@yes_option
@with_pool_options
def drain(
    pool_options: PoolOptions, name: str, wait: bool, timeout_s: float | None, yes: bool
) -> None:
    """Drain the server NAME without interrupting its users (administrator).

    The server stops granting new seats. Its unused seats return to the pool immediately, and its
    clients move to other servers without losing their seats. Once it is empty, you can stop the
    server. It stays drained, even after a restart, until you run `licraft server undrain`. If
    no other server grants seats, the command needs confirmation.

    If the server still has seats when the wait ends, the command lists their holders and exits with
    status 1.

    JSON fields: `name`, `state` and `index`.

    \b
    licraft server drain beta --timeout 120
    """
    with pool_options.create_client() as client:
        preview = fetch_preview(client, "drain", name, yes)
        if preview.warning and not yes:
            require_confirmation(preview.warning)
        if not (wait or pool_options.as_json):
            click.echo(make_change(client, "drain", name, preview.etag, client.drain_server))
            return
        with client.unless_changed(preview.etag):
            answer = client.drain_server(name)
        if not wait:
            print_json(answer)
            return
        for line in () if pool_options.as_json else preview.lines:
            print_message(line)
        end = _wait_for_server_change(
            client,
            answer,
            lambda server: not server.allocated or _is_undrained(server),
            timeout_s,
            quiet=pool_options.as_json,
        )
        seats = _describe_remaining_seats(client, end)
    if pool_options.as_json:
        print_json(structs.replace(answer, state=end.state))
    elif not seats:
        click.echo(f"{name} is {end.state} and empty")
    if seats:
        print_message(f"{name} is not empty: {seats}")
        raise SystemExit(DENIED)


@server.command()
@click.argument("name", metavar="NAME")
@with_pool_options
def undrain(pool_options: PoolOptions, name: str) -> None:
    """Let the drained server NAME grant seats again (administrator).

    The server gets its target allocation back, and borrows seats as clients need them.

    JSON fields: `name`, `state` and `index`.

    \b
    licraft server undrain beta
    """
    with pool_options.create_client() as client:
        answer = client.undrain_server(name)
    pool_options.print_result(answer, f"{name} is {answer.state}")


@server.command()
@click.argument("name", metavar="NAME")
@with_pool_options
def lead(pool_options: PoolOptions, name: str) -> None:
    """Make the server NAME the leader (administrator).

    The server remains the preferred leader until it goes down, or is drained or removed. After
    that, the order of `licraft server priority` applies again. The exit status is 3 if NAME could
    not become the leader, or 2 if it is a witness.

    JSON fields: `leader`, `term` and `index`.

    \b
    licraft server lead beta
    """
    with pool_options.create_client() as client:
        answer = client.lead(name)
    pool_options.print_result(answer, f"{answer.leader} is the leader, in term {answer.term}")


def _require_own_directory(directory: Path, pool_view: PoolView) -> None:
    """Raise CommandError if `directory` has the files of a pool other than the responding one."""
    from licraft.provisioning.pool_directory import list_configuration_files, read_servers

    if list_configuration_files(directory):
        own = read_servers(directory)[0].settings.pool
        if own != pool_view.pool:
            raise CommandError(
                f"{directory.absolute()} belongs to the pool {own}, but a server of the pool "
                f"{pool_view.pool} responded: name the pool with --dir alone"
            )


def _wait_for_generation(client: Client, pool_view: PoolView, name: str, *, quiet: bool) -> int:
    """Return the generation that adding `name` results in, after any removal of it has finished."""
    known = next((server for server in pool_view.servers if server.name == name), None)
    if known is None:
        return pool_view.removed.get(name, 0) + 1
    if known.state != "removing":
        return known.generation
    removal = ServerAnswer(name, known.state, pool_view.applied_index)
    _wait_for_server_change(client, removal, lambda s: s.state != "removing", quiet=quiet)
    return known.generation + 1


def _wait_for_server_change(
    client: Client,
    change: ServerAnswer,
    is_done: Callable[[ServerView], bool],
    timeout_s: float | None = None,
    *,
    quiet: bool,
) -> ServerView:
    """Wait for a change to one server, such as a drain or removal, and print its progress.

    The pool is polled until `is_done` accepts the server's status or the timeout expires. Responses
    from servers that have not applied `change` yet are stale, so they are ignored.
    """
    name = change.name
    deadline_s = float("inf") if timeout_s is None else time.monotonic() + timeout_s
    server = ServerView(name, "follower", change.state, "", 0, None, in_use=0, allocated=1)
    said = explained = ""
    while True:
        try:
            seen = client.pool()
        except PoolUnavailable as error:
            message = f"{error}; still waiting"
        else:
            if seen.server == name and seen.state == "removed":
                return _make_removed_server_view(name)
            if seen.leader is not None and seen.applied_index >= change.index:
                server = next(
                    (s for s in seen.servers if s.name == name), _make_removed_server_view(name)
                )
            if (
                server.state == "removing"
                and not quiet
                and _describe_removal_wait(name, seen) != explained
            ):
                explained = _describe_removal_wait(name, seen)
                print_message(explained)
            message = (
                f"{name} is {server.state}: {format_count(server.allocated, 'seat')} left, "
                f"{server.in_use} in use"
            )
        if is_done(server) or time.monotonic() >= deadline_s:
            return server
        if message != said and not quiet:
            print_message(message)
            said = message
        time.sleep(min(_POLL_S, max(0.0, deadline_s - time.monotonic())))


def _describe_removal_wait(name: str, pool_view: PoolView) -> str:
    """Return a message that explains how long removing a server takes, and why."""
    wait = format_duration(max(pool_view.ttl, pool_view.former_ttl))
    source = "the ttl before its last change" if pool_view.former_ttl else "the pool's ttl"
    # Servers of the first releases do not report their ttl.
    duration = f"up to about {wait} ({source})" if pool_view.ttl else source
    return (
        f"waiting for {duration}: clients"
        f" that got seats from {name} may use them that long without a heartbeat."
        " The removal continues if you interrupt this command."
    )


def _make_removed_server_view(name: str) -> ServerView:
    return ServerView(name, "follower", "removed", "", 0, None, in_use=0, allocated=0)


def _is_undrained(server: ServerView) -> bool:
    return server.state == "up" and not server.witness


def _describe_remaining_seats(client: Client, server: ServerView) -> str:
    """Describe the seats left on a draining server and their holders. Return "" if it is empty."""
    if _is_undrained(server):
        return "an administrator has undrained it"
    if not server.allocated:
        return ""
    checkouts = client.authorizations(server=server.name).authorizations
    if not checkouts:
        return f"{format_count(server.allocated, 'seat is', 'seats are')} left"
    seats = Counter[str]()
    for checkout in checkouts:
        seats[checkout.feature] += checkout.count
    holders = list(dict.fromkeys(f"{c.client.user}@{c.client.host}" for c in checkouts))
    named = ", ".join(holders[:_MAX_HOLDERS_SHOWN]) + (
        ", ..." if holders[_MAX_HOLDERS_SHOWN:] else ""
    )
    held = ", ".join(f"{count} of {feature}" for feature, count in sorted(seats.items()))
    return sanitize_for_terminal(f"{held} held by {named}")


def _steps_to_supply_certificates(
    directory: Path, planned: PlannedServer, external: Sequence[str]
) -> Iterator[NextStep]:
    """Yield a step for each certificate of a new server that must come from another CA."""
    from licraft.cli.common.terminal.next_steps import licraft_shell_command, quote_path

    config = quote_path(directory, f"{planned.name}.yaml")
    for setting, stem, usage in (
        ("peer_tls", planned.name, "serverAuth and clientAuth"),
        ("api.tls", f"{planned.name}-https", "serverAuth"),
    ):
        if setting in external and not (directory / f"{stem}.crt").exists():
            yield (
                f"Get a certificate for {planned.host} with {usage} from your CA.\n   Save it as "
                f"{directory / stem}.crt and its key as {directory / stem}.key, then check them:",
                [f"{licraft_shell_command()} run --check --config {config}"],
            )


def _steps_after_add(
    directory: Path, planned: PlannedServer, list_command: str, other_servers: Sequence[str]
) -> Iterator[NextStep]:
    """Yield the steps left for the administrator after the pool has accepted a new server."""
    from licraft.cli.common.terminal.next_steps import (
        licraft_shell_command,
        quote_path,
        steps_to_grow_pool,
        steps_to_start_servers,
    )
    from licraft.config.addresses import is_loopback
    from licraft.provisioning.pool_directory import SETUP_RECORD_FILE

    if (directory / SETUP_RECORD_FILE).exists() and not is_loopback(planned.host):
        yield from steps_to_grow_pool(directory, planned, len(other_servers) + 1)
        return
    yield from steps_to_start_servers(directory, [planned], named=True)
    yield (
        f"Wait until {planned.name} has caught up with the pool's log. Until then its state is "
        "`joining`:",
        [list_command],
    )
    if is_loopback(planned.host):
        return  # The other servers are on this machine and read their files in place.
    yield (
        f"Deploy the updated files, which now list {planned.name}, to "
        f"{', '.join(other_servers)}.\n   A "
        "server that is currently down may need the new address to rejoin the pool:",
        [f"{licraft_shell_command()} deploy --dir {quote_path(directory, '')}"],
    )
