"""`licraft server reload`: has a server reread its files, and shows the result of each step."""

from __future__ import annotations

import click

from licraft.cli.common.failures import DENIED
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import print_json, printable
from licraft.monitoring.reload import failures


@click.command("reload")
@click.argument("name", metavar="NAME")
@pool_options
def reload_server(pool: PoolOptions, name: str) -> None:
    """Have the server NAME reread its files (administrator).

    As at SIGHUP, it rereads its access tokens, certificates, vendor keys and license file.
    A step that fails keeps what was in effect before. Exit status 1 if any step failed.

    \b
    licraft server reload beta
    """
    with pool.client() as client:
        report = client.reload_server(name)
    if pool.as_json:
        print_json(report)
    else:
        lines = [str(step) for step in report.steps]
        for line in lines or [f"{name} is reloading; its release reports only to its log"]:
            click.echo(printable(line))
    if failures(report.steps):
        raise SystemExit(DENIED)
