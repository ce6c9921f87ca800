"""`licraft pool`: configure, back up and restore a pool."""

import click

from licraft.cli.backup.restore import restore
from licraft.cli.backup.save import save
from licraft.cli.pool.allow_empty import allow_empty
from licraft.cli.pool.connection import connection
from licraft.cli.pool.settings import set_pool


@click.group(commands=[connection, save, set_pool, restore, allow_empty])
def pool() -> None:
    """Configure, back up and restore a pool."""
