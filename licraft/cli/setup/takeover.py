"""Moving a pool that a user has set up without root to the machine's own directories."""

from __future__ import annotations

import os
import pwd
import shutil
from pathlib import Path

import click

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.setup.layout import SYSTEM_LAYOUT, Layout
from licraft.cli.setup.programs import run_program
from licraft.cli.setup.services import USER_UNIT_DIR, stop_local_server
from licraft.cli.setup.units import DAILY_TIMER, DAILY_UNIT, SERVER_UNIT
from licraft.provisioning.pool_directory import read_servers
from licraft.replication.directory_copy_detection import INODE_MARKER_NAME
from licraft.replication.journal import has_stored_log
from licraft.util.atomic_files import fsync_directory

MOVING_SUFFIX = ".moving"
"""Marks a user's pool directory from which the server must never start again."""


def take_over_pool(user: pwd.struct_passwd) -> bool:
    """Stop a user's server and move its pool, with all data. Return False if there is none."""
    home = Path(user.pw_dir)
    source = Layout.in_home(home).pool
    moving = source.with_suffix(MOVING_SUFFIX)
    if os.path.exists(source):
        if sum(has_stored_log(each.settings.data_dir) for each in read_servers(source)) > 1:
            raise CommandError(f"several servers run from {source}, so setup cannot move it")
        run_program("systemctl", "--user", "disable", "--now", SERVER_UNIT, DAILY_TIMER, user=user)
        for name in (SERVER_UNIT, DAILY_UNIT, DAILY_TIMER):
            (home / USER_UNIT_DIR / name).unlink(missing_ok=True)
        stop_local_server(source)
        for link in home.glob(".config/licraft/admin/*"):
            if link.resolve() == source.resolve():
                link.unlink()
        source.rename(moving)
        fsync_directory(source.parent)
    if not os.path.exists(moving):
        return False
    with SYSTEM_LAYOUT.stage_pool() as staged:
        skipped = shutil.ignore_patterns(INODE_MARKER_NAME)
        shutil.copytree(
            moving, staged, ignore=skipped, copy_function=shutil.copy, dirs_exist_ok=True
        )
    shutil.rmtree(moving)
    click.echo(f"moved the pool from {source} to {SYSTEM_LAYOUT.pool}")
    return True
