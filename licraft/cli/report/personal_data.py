"""`licraft report user`: list everything that the pool stores about a user."""

from operator import attrgetter
from urllib.parse import urlencode

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_json, print_table
from licraft.errors import PoolUnavailable


@click.command()
@click.argument("name")
@with_pool_options
def user(pool_options: PoolOptions, name: str) -> None:
    """List everything that the pool stores about a user (administrator).

    This searches every server, under any spelling of NAME, and leaves a record in the audit log.
    Times are in UTC. With --json, each record has all its stored fields. Backups and the servers'
    own log are not searched. Each site is a pool with further records of its own.

    If a server cannot be searched, the command prints what the others have, and fails.

    \b
    licraft report user ann --token-file admin.token
    licraft report user ann --json > ann.json
    """
    import msgspec

    from licraft.cli.report.usage_logs import stream_response_body
    from licraft.schema.personal_data import PersonalRecord

    if not name.strip():
        raise click.UsageError("NAME is empty: give a user name")
    with pool_options.create_client() as client:
        view = client.pool()
    path = f"/v1/usage/personal-data?{urlencode({'user': name})}"
    found: dict[tuple[str, str], PersonalRecord] = {}
    failures = []
    for server in view.servers:
        own = pool_options.for_server(view, server.name)
        try:
            body = b"".join(stream_response_body(own, own.urls[0], path))
        except PoolUnavailable as error:
            failures.append(f"{server.name} ({error})")
            continue
        for record in msgspec.json.Decoder(PersonalRecord).decode_lines(body):
            found.setdefault((record.store, record.id), record)
    records = sorted(found.values(), key=attrgetter("store", "time"))
    if pool_options.as_json:
        print_json({"user": name, "complete": not failures, "records": records})
    else:
        print_table(
            {
                "STORE": attrgetter("store"),
                "TIME": lambda record: record.time[:19].replace("T", " ") or "-",
                "WHAT": attrgetter("text"),
            },
            records,
        )
    if failures:
        raise CommandError(f"the list is incomplete: cannot search {'; '.join(failures)}")
