"""`licraft pool`: a pool's settings, and a file from which a lost pool goes on."""

from __future__ import annotations

import math
import shlex
import time
from contextlib import suppress
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

import click
from msgspec import json

from licraft.cli.common.failures import NotPossible
from licraft.cli.common.next_steps import path, print_steps, program, start_servers
from licraft.cli.common.options import PoolOptions, pool_options, read_token
from licraft.cli.common.output import listed, printable, say, since
from licraft.cli.pool_set import set_pool
from licraft.configuration.addresses import parse_address
from licraft.configuration.pool_archive import (
    SECRET,
    PoolArchive,
    read_archive,
    usage_in,
    write_archive,
    write_folder,
)
from licraft.configuration.pool_files import ListedServer, PlannedServer
from licraft.core.codec import decode_state
from licraft.core.state import PoolState
from licraft.errors import PoolUnavailable
from licraft.server.log.pool_key import PoolKey
from licraft.texts import tokens
from licraft.values import shown_duration, url
from licraft.wire import PoolView, SavedPool

if TYPE_CHECKING:
    from licraft.client import Client


@click.group()
def pool() -> None:
    """Change, save and restore a pool."""


_FOLDER = click.Path(path_type=Path, file_okay=False)
_FILE = click.Path(path_type=Path, dir_okay=False)
_LONG_AGO = datetime(2000, 1, 1, tzinfo=UTC)
_LOOK_S = 0.5


@pool.command()
@click.argument("file", type=_FILE)
@click.option(
    "--dir",
    "directory",
    type=_FOLDER,
    default=Path(),
    help="The folder that `licraft init` wrote; default: this folder.",
)
@pool_options
def save(pool: PoolOptions, file: Path, directory: Path) -> None:
    """Save all that a new pool needs if the servers are lost (administrator).

    FILE gets the folder of the pool with its keys and tokens, license and policy, the settings
    of features, offline and booked seats, and the usage log. An older FILE is replaced. With it
    any machine can be a server of the pool: lock it away.

    \b
    licraft pool save acme.tgz --dir pool
    """
    from licraft.cli.common.usage_logs import from_pool

    if not any(directory.glob("*.yaml")):
        raise NotPossible(f"{directory} has no configuration: --dir names the pool's folder")
    token = directory / "admin.token"
    if pool.token is None and token.exists():
        pool.token = read_token(token)
    with pool.client() as client:
        saved, license, policy = client.saved(), client.license(), client.policy()
        key = client.pool().pool_key
    secret = directory / SECRET
    if not secret.exists() or _key_of(secret.read_bytes()) != key:
        say(
            f"{secret} is missing, or another pool's: without it, licenses that are bound to this"
            " pool do not count after a restore. Each server has it in its data_dir: copy it from"
            " there, and save again"
        )
    usage = from_pool(pool, _LONG_AGO)
    known = {
        "state.json": json.encode(saved),
        "license.yaml": license.text.encode(),
        "policy.yaml": policy.text.encode(),
    }
    name = f"usage-000001-{usage.begin:%Y-%m-%d}.jsonl"
    try:
        write_archive(file, directory, known, (name, usage.logs[0]))
    except OSError as fault:
        raise NotPossible(f"{file} cannot be written: {fault.strerror}") from None
    pool.print(
        {"file": str(file), "pool": saved.pool, "time": saved.time},
        f"saved the pool {printable(saved.pool)} in {file}, with its keys: lock it away",
    )


def _key_of(secret: bytes) -> str:
    """The public key of the pool that a file `pool.secret` belongs to; empty if it is damaged."""
    with suppress(ValueError):
        return PoolKey(secret.decode().strip()).public
    return ""


pool.add_command(set_pool)


@pool.command()
@click.argument("file", type=_FILE)
@click.option(
    "--into",
    "directory",
    metavar="DIR",
    type=_FOLDER,
    help="Write the folder of the pool into DIR, and print how to start its servers.",
)
@click.option(
    "--now",
    is_flag=True,
    help="Do not wait until programs have lost their old seats: all old servers have been off for"
    " `ttl`.",
)
@pool_options
def restore(pool: PoolOptions, file: Path, directory: Path | None, now: bool) -> None:
    """Go on from a saved pool whose servers are all lost (administrator).

    First with --into, which writes the folder of the pool. Start all servers from there, with
    nothing in their data directories. Then without --into: this gives the running servers their
    state back, and last the license, when no program can use seats of the lost servers.

    \b
    licraft pool restore acme.tgz --into pool
    licraft pool restore acme.tgz --server http://10.0.0.11:7700
    """
    archive = read_archive(file)
    try:
        saved = json.decode(archive.known["state.json"], type=SavedPool)
        state = decode_state(saved.state.encode())
        license, policy = (archive.known[f"{name}.yaml"].decode() for name in ("license", "policy"))
    except (KeyError, ValueError) as fault:
        raise NotPossible(f"{file} is damaged, or of a newer licraft: {fault}") from None
    if directory is not None:
        _write_folder(archive, state, file, directory)
        return
    if pool.token is None and "admin.token" in archive.folder:
        pool.token = tokens(archive.folder["admin.token"].decode(), "admin.token")[0]
    with pool.client() as client:
        seen = _wait_for_all(client)
        if seen.pool_key != state.pool_key == _key_of(archive.folder.get(SECRET, b"")):
            raise NotPossible(
                f"the servers have formed a pool without {SECRET}, so it has another key than its"
                " licenses: stop them, empty their data_dir, give them the file, and start them"
            )
        client.restore(saved)
        if policy:
            client.install_policy(policy, anyway=True)
        if not now:
            wait_s = state.relied_s * (1 + state.drift)
            say(
                f"waiting for {shown_duration(math.ceil(wait_s))}: until then programs may use"
                " seats of the lost servers"
            )
            time.sleep(wait_s)
        if license:
            client.install_license(license)
        codes = client.license().codes
    for server in seen.servers:
        with pool.at(server.url).client() as client:
            for part, lines in enumerate(chain(usage_in(file), [b""])):
                client.restore_usage(part, lines.decode("utf-8", "replace"))
    pool.print(
        {"pool": saved.pool, "time": saved.time},
        f"the pool {printable(saved.pool)} goes on from {saved.time}, {since(saved.time)} ago\n"
        "Repeat later changes. Seats that were taken offline later are not known here: they may be"
        " used in addition, until their end.",
    )
    if bound := [code for code in codes if code.status == "other_pool"]:
        say(
            f"{len(bound)} license codes do not count: they are bound to the key of the lost pool."
            " Send the vendor what `licraft license request` prints"
        )


def _write_folder(archive: PoolArchive, state: PoolState, file: Path, directory: Path) -> None:
    """Write the folder of a saved pool, and print how to go on."""
    known = archive.configurations()
    servers = [
        ListedServer(s.name, s.api, s.peer) for s in state.servers.values() if s.name in known
    ]
    if not servers:
        raise NotPossible(f"{file} has no configuration of a server that the pool had")
    left_out = write_folder(archive, directory, servers)
    click.echo(f"wrote the pool `{state.pool}` into {directory}: {len(servers)} servers")
    for name in left_out:
        say(f"left out {name}: the pool gets the license that it had, in the last step")
    planned = [
        PlannedServer(s.name, api.host, api.port or 443, parse_address(s.peer).port)
        for s in servers
        for api in [url(s.api)]
    ]
    ca = f" --ca {path(directory, 'ca.crt')}" if servers[0].api.startswith("https") else ""
    last = (
        "When all servers run, give them what was saved:",
        [f"{program()} pool restore {shlex.quote(str(file))} --server {servers[0].api}{ca}"],
    )
    print_steps([*start_servers(directory, planned), last])


def _wait_for_all(client: Client) -> PoolView:
    """Wait until all servers of the pool are up."""
    said = ""
    while True:
        try:
            seen = client.pool()
        except PoolUnavailable as fault:
            news = str(fault)
        else:
            missing = [server.name for server in seen.servers if server.state != "up"]
            if seen.leader and seen.pool_key and not missing:
                return seen
            news = f"waiting for {listed(missing) or 'the pool to be formed'}"
        if news != said:
            say(news)
            said = news
        time.sleep(_LOOK_S)
