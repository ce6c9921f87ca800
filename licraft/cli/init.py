"""`licraft init`: create the configuration files of a new pool and print the next steps."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import click
from click.core import ParameterSource

from licraft.alerts.pool_alerts import advise_on_pool_size
from licraft.cli.common.parameters.param_types import CountParam
from licraft.cli.common.terminal.next_steps import (
    NextStep,
    licraft_shell_command,
    print_next_steps,
    quote_path,
    steps_to_start_servers,
)
from licraft.cli.common.terminal.output import print_message
from licraft.cli.platforms import explain_unavailable
from licraft.config.addresses import is_loopback
from licraft.config.settings import MAX_SERVERS, validate_public_url
from licraft.licensing.keys import load_trusted_keys
from licraft.offline.connection_file import SUFFIX
from licraft.provisioning.archive import list_vendor_keys
from licraft.provisioning.pool_files import (
    DEFAULT_API_PORT,
    PEER_PORT_OFFSET,
    PlannedPool,
    PlannedServer,
    parse_server,
    plan_local_servers,
    write_new_pool_files,
)
from licraft.util.portable.shells import COPY_COMMAND, join_command
from licraft.util.value_parsing import NAME_PATTERN

LAST_PORT = 65535 - PEER_PORT_OFFSET - MAX_SERVERS + 1


def _parse_server_options(
    context: click.Context, parameter: click.Parameter, texts: tuple[str, ...]
) -> tuple[PlannedServer, ...]:
    try:
        return tuple(parse_server(text) for text in texts)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def _validate_pool_name(context: click.Context, parameter: click.Parameter, name: str) -> str:
    if not NAME_PATTERN.fullmatch(name):
        raise click.BadParameter(
            f"{name!r} is not a valid name: use at most 64 letters, digits and . _ -"
        )
    return name


def _parse_public_url(context: click.Context, parameter: click.Parameter, url: str | None) -> str:
    try:
        return "" if url is None else validate_public_url(url)
    except ValueError as error:
        raise click.BadParameter(f"expected {error}") from None


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--servers",
    "count",
    type=CountParam(1, MAX_SERVERS),
    help="The number of servers, all on this machine; default: 3.",
)
@click.option(
    "--server",
    "servers",
    multiple=True,
    metavar="NAME=HOST[:APIPORT:PEERPORT]",
    callback=_parse_server_options,
    help="A server and its address; default ports: 7700 and 7800. Repeat for each server, with the "
    "preferred leader first.",
)
@click.option(
    "--port",
    type=CountParam(1, LAST_PORT),
    default=DEFAULT_API_PORT,
    show_default=True,
    help=f"Without --server: the first API port. Peer ports are {PEER_PORT_OFFSET} higher.",
)
@click.option(
    "--pool",
    default="pool",
    show_default=True,
    callback=_validate_pool_name,
    help="The pool's name.",
)
@click.option(
    "--witness",
    "witnesses",
    multiple=True,
    metavar="NAME",
    help="Make this one of the servers a witness, which only votes and holds no seats.",
)
@click.option("--systemd", is_flag=True, help="Also write a systemd unit for each server.")
@click.option(
    "--https/--http",
    default=None,
    help="Whether to encrypt the API, with certificates from the pool's CA. With --http, anyone on "
    "the network can read the access tokens. Default: HTTPS, unless every address is loopback.",
)
@click.option(
    "--public-url",
    metavar="URL",
    callback=_parse_public_url,
    help="The one URL at which a load balancer serves the pool; it may have a path.",
)
@click.option(
    "--site", is_flag=True, help="The pool will be a site, which leases its seats from a parent."
)
def init(
    directory: Path,
    count: int | None,
    servers: tuple[PlannedServer, ...],
    port: int,
    pool: str,
    witnesses: tuple[str, ...],
    systemd: bool,
    https: bool | None,
    public_url: str,
    site: bool,
) -> None:
    """Create the configuration files for a new pool.

    This writes a configuration file and a certificate for each server, and the access tokens, to
    DIR. It then prints the next steps as commands that you can paste.

    Existing files are never overwritten. With --site, the configuration names no license file and
    no vendor key. Otherwise, the pool trusts the keys in the vendor-keys directory of the archive
    that this command runs from.

    \b
    licraft init pool
    licraft init pool --server alpha=10.0.0.1 --server beta=10.0.0.2 --server gamma=10.0.0.3
    """
    if count and servers:
        raise click.UsageError("--servers and --server: give one of them")
    source = click.get_current_context().get_parameter_source("port")
    if servers and source is not ParameterSource.DEFAULT:
        raise click.UsageError("--port and --server: give the ports as NAME=HOST:APIPORT:PEERPORT")
    if len(servers) > MAX_SERVERS:
        raise click.UsageError(
            f"{len(servers)} servers are given; a pool has at most {MAX_SERVERS}"
        )
    servers = servers or plan_local_servers(count or 3, port)
    servers = _mark_witnesses(servers, witnesses)
    is_local = all(is_loopback(server.host) for server in servers)
    https = not is_local if https is None else https
    servers = tuple(replace(each, https=https) for each in servers)
    key_files = () if site else tuple(list_vendor_keys())
    keys, _ = load_trusted_keys(key_files)
    plan = PlannedPool(
        pool, servers, units=systemd, public_url=public_url, is_site=site, vendor_keys=key_files
    )
    files = write_new_pool_files(directory, plan, datetime.now(UTC))
    click.echo(
        f"wrote the pool `{pool}` into {directory}: {len(plan.servers)}"
        f" server{'s' * (len(plan.servers) != 1)}, {len(files)} files"
    )
    for key in keys:
        click.echo(f"it trusts the vendor key {key.fingerprint}, which came with the archive")
    print_next_steps(_build_setup_steps(directory, plan))
    click.echo(
        f"\nAfter `licraft connect {directory}`, you can omit --dir. "
        f"Give {directory / 'admin.token'} to "
        f"administrators only.\nKeep the CA key {directory / 'ca.key'} secret: it signs the "
        "certificates of this pool's servers."
    )
    if https and public_url:
        click.echo(f"The load balancer needs {directory / 'ca.crt'} to verify the servers.")
    if is_local and not public_url:
        click.echo(
            "Only this machine can reach the pool. To serve other machines, create it with "
            "--server NAME=HOST:7700:7800."
        )
    for advice in advise_on_pool_size([server.witness for server in servers]):
        print_message(advice.text)


def _mark_witnesses(
    servers: tuple[PlannedServer, ...], witnesses: tuple[str, ...]
) -> tuple[PlannedServer, ...]:
    names = [server.name for server in servers]
    if unknown := [name for name in witnesses if name not in names]:
        raise click.UsageError(
            f"--witness: {unknown[0]!r} is not one of the servers: {', '.join(names)}"
        )
    if set(witnesses) == set(names):
        raise click.UsageError("--witness: at least one server must remain that holds seats")
    return tuple(replace(server, witness=server.name in witnesses) for server in servers)


def _build_setup_steps(directory: Path, plan: PlannedPool) -> Iterator[NextStep]:
    """Yield the instructions to print after a new pool's files have been written."""
    licraft = licraft_shell_command()
    urls = [server.api_url for server in plan.servers if not server.witness]
    pool = f"--dir {quote_path(directory.parent, directory.name or '.')}"
    if not (plan.is_site or plan.vendor_keys):
        yield (
            f"Copy the vendor's public key to {directory / 'vendor.pub'}. If you have none, create "
            "one:",
            [
                f"{licraft} vendor keygen vendor",
                join_command([COPY_COMMAND, str(Path("vendor/vendor.pub")), str(directory)]),
            ],
        )
    yield from steps_to_start_servers(directory, plan.servers)
    if plan.public_url:
        yield (
            f"Have your load balancer forward {plan.public_url} to {', '.join(urls)}.\n   "
            "docs/operate/load-balancers.rst has configurations for nginx and HAProxy.",
            [],
        )
    if plan.is_site:
        file = f"{plan.pool}.site"
        yield (
            f"Have the parent's administrator run `licraft site add {plan.pool} > {file}`.\n   "
            "Join the parent with that file, and check the result:",
            [f"{licraft} site join {file} {pool}", f"{licraft} status {pool}"],
        )
        return
    request = f"{licraft} license request {pool} > request.txt"
    if plan.vendor_keys:
        yield "Send a license request to the vendor:", [request]
        yield (
            "Install the license file that the vendor sends back:",
            [f"{licraft} license install FILE {pool}"],
        )
    else:
        yield (
            "Install the vendor's license file. If you have none, create one for 10 seats of "
            "`cad`:",
            [
                request,
                f"{licraft} vendor code --key vendor/vendor.key --feature cad --count 10"
                " --pool-key request.txt > cad.code",
                f"{licraft} vendor file --sequence 1 cad.code > cad.lic",
                f"{licraft} license install cad.lic {pool}",
            ],
        )
        yield (
            ("Check the pool's status:", [f"{licraft} status {pool}"])
            if explain_unavailable("exec")
            else (
                "Check the pool's status, and run a command with a seat:",
                [f"{licraft} status {pool}", f"{licraft} exec cad {pool} -- echo it works"],
            )
        )
    yield (
        "Create the connection file, and install it on each desktop with `licraft connect`:",
        [f"{licraft} pool connection {pool} > {plan.pool}{SUFFIX}"],
    )
