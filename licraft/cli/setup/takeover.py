"""Moving a pool that a user has set up without root to the machine's own directories."""

import os
import shutil
import stat
from functools import partial
from pathlib import Path
from typing import cast

import click

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.messages import print_message
from licraft.cli.deploy import own_files
from licraft.cli.setup.installers import remove_user_units, stop_local_server
from licraft.cli.setup.layout import SYSTEM_LAYOUT, Layout, read_record, stage_directory
from licraft.cli.setup.pool_contents import read_config_key, set_config_key
from licraft.provisioning.pool_directory import (
    SSH_LOGIN_FILE,
    list_configuration_files,
    list_configured_files,
    read_servers,
)
from licraft.provisioning.systemd_unit import render_unit
from licraft.replication.directory_copy_detection import INODE_MARKER_NAME
from licraft.replication.journal import has_stored_log
from licraft.util.atomic_files import fsync_directory
from licraft.util.portable.accounts import Account, acting_as

MOVING_SUFFIX = ".moving"
"""Marks a user's pool directory from which the server must never start again."""


def take_over_pool(user: Account) -> bool:
    """Stop a user's server and move its pool, with all data. Return False if there is none."""
    home = user.home
    source = Layout.in_home(home).pool
    moving = source.with_suffix(MOVING_SUFFIX)
    if Layout.in_home(home).has_pool:
        if sum(has_stored_log(each.settings.data_dir) for each in read_servers(source)) > 1:
            raise CommandError(f"several servers run from {source}, so setup cannot move it")
        _require_inside(source, str(source), ("tokens.", "data_dir"))
        remove_user_units(home, user)
        stop_local_server(source)
        links = home.glob(".config/licraft/admin/*")
        own_files.delete_files([link for link in links if link.resolve() == source.resolve()])
        source.rename(moving)
        fsync_directory(source.parent)
    if not (os.path.exists(moving) and list_configuration_files(moving)):
        return False
    with stage_directory(SYSTEM_LAYOUT.pool) as staged:
        skipped = shutil.ignore_patterns(INODE_MARKER_NAME)
        copy = partial(_copy_users_file, user)
        shutil.copytree(moving, staged, ignore=skipped, copy_function=copy, dirs_exist_ok=True)
        staged.chmod(0o700)
        distrust_pool_directory(staged, str(moving))
    own_files.delete_copied(moving)
    click.echo(f"moved the pool from {source} to {SYSTEM_LAYOUT.pool}")
    if user.uid:
        click.echo(
            f"{user.name} may still have the pool's tokens and keys, as in its backups: replace "
            "the administrator's token with `sudo licraft token new admin`"
        )
    return True


def _copy_users_file(user: Account, source: str, target: str) -> None:
    """Copy a file with the user's rights, so that a link cannot reveal one of root's."""
    with acting_as(user):
        descriptor = os.open(source, os.O_RDONLY | getattr(os, "O_NONBLOCK", 0))
    with os.fdopen(descriptor, "rb") as original:
        if stat.S_ISREG(mode := os.fstat(descriptor).st_mode):
            with open(target, "wb") as copy:
                shutil.copyfileobj(original, copy)
            os.chmod(target, mode & 0o644)


def distrust_pool_directory(directory: Path, origin: str) -> None:
    """Disable what root would run or install from its copy of a user's pool directory, and say so.

    Raises CommandError for a setting that the server cannot do without.
    """
    _require_inside(directory, origin, ("tokens.",))
    disabled = []
    for server in read_servers(directory):
        if command := server.settings.notify.command:
            notify = {**cast("dict[str, object]", read_config_key(server, "notify"))}
            del notify["command"]
            set_config_key(server, "notify", notify, "")
            disabled.append(f"left out `notify.command: {command}` in {server.config.name}")
        if server.locate_in_pool_directory(data_dir := server.settings.data_dir) is None:
            set_config_key(server, "data_dir", f"data/{server.name}", "")
            disabled.append(f"reset `data_dir: {data_dir}` in {server.config.name}")
    for path in filter(Path.exists, (*directory.glob("*.service"), directory / SSH_LOGIN_FILE)):
        if own_files.read_file(path) == render_unit("server").encode():
            continue
        disabled.append(f"renamed {path.name} to {path.rename(own_files.name_aside(path)).name}")
    if disabled:
        print_message(
            f"{', and '.join(disabled)}, because an ordinary user could have changed {origin}. If "
            f"you trust that user, undo this in {SYSTEM_LAYOUT.pool}, and repeat setup"
        )
    record = read_record(directory)
    record.program = []
    record.save(directory)


def _require_inside(directory: Path, origin: str, keys: tuple[str, ...]) -> None:
    """Refuse outside files that root would write or hand to the desktops."""
    for server in read_servers(directory):
        files = {**list_configured_files(server.settings), "data_dir": server.settings.data_dir}
        for key, path in files.items():
            is_outside = server.locate_in_pool_directory(path) is None
            if is_outside and key.startswith(keys):
                raise CommandError(
                    f"root does not take `{key}: {path}` from a user's pool. In {origin}, remove "
                    f"or reset that setting in {server.config.name}, and repeat setup"
                )
