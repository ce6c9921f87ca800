"""`licraft server priority`: show or change the leader priority list."""

import click

from licraft.cli.backup.reminder import remind_if_interactive
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.output import sanitize_for_terminal
from licraft.schema.servers import PriorityAnswer
from licraft.util.value_parsing import NAME_PATTERN


@click.command()
@click.argument("names", metavar="[NAME]...", nargs=-1)
@with_pool_options
def priority(pool_options: PoolOptions, names: tuple[str, ...]) -> None:
    """Show the leader priority list, or change it (administrator).

    The named servers go first, and the others keep their order. The change is permanent, overrides
    the order in the configuration files, and ends a choice made with `licraft server lead`. No
    seats move. Witnesses are not in the list.

    The first healthy server becomes the leader after about 10 seconds, unless `leader_handback` is
    off. Clients receive the new order with their next heartbeat.

    JSON fields: `leader_priority` and `index`.

    \b
    licraft server priority
    licraft server priority gamma beta
    """
    if invalid := [name for name in names if not NAME_PATTERN.fullmatch(name)]:
        raise click.UsageError(f"{invalid[0]!r} is not a server name: separate names with spaces")
    with pool_options.create_client() as client:
        if names:
            answer = client.set_leader_priority(names)
        else:
            seen = client.pool()
            answer = PriorityAnswer(seen.leader_priority or [], seen.applied_index)
    text = f"leader priority: {', '.join(answer.leader_priority) or 'none yet'}"
    pool_options.print_result(answer, sanitize_for_terminal(text))
    if names:
        remind_if_interactive()
