"""`licraft pool set`: change the settings of a running pool."""

from collections.abc import Iterator
from typing import Any, get_args

import click
from msgspec import UNSET

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.output import print_message, sanitize_for_terminal
from licraft.schema.pool import MAX_BACKUP_INTERVAL_S, MAX_GRACE_S, MAX_TTL_S, PoolView, Topic
from licraft.util.value_parsing import format_duration

_SETTINGS = ("pool", "shown_as", "ttl", "contact", "contacts", "public", "public_names")


@click.command("set")
@click.option(
    "--ttl",
    type=DurationParam(0.2, MAX_TTL_S),
    metavar="TIME",
    help="How long clients keep their seats when no server responds.",
)
@click.option(
    "--grace",
    type=DurationParam(0, MAX_GRACE_S),
    metavar="TIME",
    help="How long `licraft exec` keeps a command suspended after its seats expire.",
)
@click.option("--name", metavar="TEXT", help='The pool\'s display name; "" to use its real name.')
@click.option(
    "--contact", metavar="TEXT", help=('The support contact, in one line; "" to remove it.')
)
@click.option("--feature", metavar="FEATURE", help="Set the contact for this feature only.")
@click.option(
    "--public",
    type=click.Choice(["nothing", "seats", "names"]),
    help="What is visible without a token: nothing, seat counts, or also the holders' names.",
)
@click.option(
    "--desktops",
    type=click.Choice(["seats", "names"]),
    help="What the client token shows: seats without any names, or also who holds or waits now.",
)
@click.option(
    "--mute",
    metavar="TOPICS",
    help=(
        'Mute notifications on these comma-separated topics; "" for none: '
        f"{', '.join(get_args(Topic))}."
    ),
)
@click.option(
    "--mail-to",
    metavar="ADDRESSES",
    help=('Also email notifications to these addresses; "" for none.'),
)
@click.option(
    "--backup-interval",
    type=DurationParam(0, MAX_BACKUP_INTERVAL_S),
    metavar="TIME",
    help="How often you schedule backups, so that a missed one raises an alert; 0 for no alert.",
)
@with_pool_options
def set_pool(
    pool_options: PoolOptions,
    ttl: float | None,
    grace: float | None,
    name: str | None,
    contact: str | None,
    feature: str | None,
    public: str | None,
    desktops: str | None,
    mute: str | None,
    mail_to: str | None,
    backup_interval: float | None,
) -> None:
    """Change the ttl, grace, name, contacts, notifications or public access (administrator).

    Clients receive a new ttl with their next heartbeat and keep their seats. A long ttl lets
    clients survive a reboot of all servers. However, a crashed application then keeps its seats for
    that long, and a server that has lost power grants no new seats for up to that long. Back up the
    pool after changing the ttl, because a restore waits for the ttl in the backup.

    The grace, initially 1h, is the default of `licraft exec --grace`. A grace of 1h or more lasts
    at least twice the ttl. Running jobs receive it with their next heartbeat. It does not affect
    client libraries.

    The display name does not affect license codes, which stay bound to the pool's real name.

    The contact appears in denials, in `licraft why` and in the web UI. The pool-wide contact is
    also shown to users who have no token.

    A contact has at most 200 characters. In a new pool, --public is `nothing` and --desktops is
    `names`. JSON fields: `pool`, `shown_as`, `ttl`, `grace`, `contact`, `contacts`, `public`,
    `public_names` and, once they are set, `backup_interval` and `client_names`.

    \b
    licraft pool set --ttl 10m
    licraft pool set --name "Acme Robotics" --public seats
    licraft pool set --contact "the CAD team, cad@example.com" --feature cad
    """
    if feature is not None and contact is None:
        raise click.UsageError("--feature requires --contact")
    values = ttl, grace, name, contact, public, desktops, mute, mail_to, backup_interval
    if all(value is None for value in values):
        raise click.UsageError(
            "nothing to change: give --ttl, --grace, --name, --contact, --public, --desktops, "
            "--mute, --mail-to or --backup-interval"
        )
    muted = _split_list_option(mute)
    addresses = _split_list_option(mail_to)
    if unknown := [topic for topic in muted or () if topic not in get_args(Topic)]:
        raise click.UsageError(
            f"unknown topic {unknown[0]!r}: choose from {', '.join(get_args(Topic))}"
        )
    with pool_options.create_client() as client:
        seen = client.set_pool(
            ttl=ttl,
            grace=grace,
            shown_as=name,
            contact=contact if feature is None else None,
            contacts=None if feature is None else {feature: contact or ""},
            public=None if public is None else public != "nothing",
            public_names=None if public is None else public == "names",
            client_names=None if desktops is None else desktops == "names",
            muted=muted,
            mail_to=addresses,
            backup_interval=backup_interval,
        )
    settings = {key: getattr(seen, key) for key in _SETTINGS}
    if seen.grace is not UNSET:
        settings["grace"] = seen.grace
    if seen.backup_interval is not UNSET:
        settings["backup_interval"] = seen.backup_interval
    lines = list(_describe_settings(seen))
    if desktops or seen.client_names is False:
        settings["client_names"] = names = seen.client_names is not False
        lines.append(f"desktops see {'who holds or waits for seats' if names else 'no names'}")
    if grace is not None:
        lines.append(f"grace for suspended jobs: {format_duration(grace)}")
    if backup_interval:
        lines.append(f"a backup is expected every {format_duration(backup_interval)}")
    elif backup_interval is not None:
        lines.append("no scheduled backups are expected")
    for what, given in (("muted topics", muted), ("additional email addresses", addresses)):
        if given is not None:
            lines.append(f"{what}: {', '.join(given) or 'none'}")
    pool_options.print_result(settings, "\n".join(map(sanitize_for_terminal, lines)))
    if ttl is not None:
        print_message(
            "back up the pool again with `licraft pool save`: a restore waits only for the ttl "
            "in its backup, and could otherwise grant seats that are still in use"
        )


def _split_list_option(text: str | None) -> list[Any] | None:
    """Split an option's value at commas and spaces. Return None if the option was not given."""
    return None if text is None else text.replace(",", " ").split()


def _describe_settings(pool_view: PoolView) -> Iterator[str]:
    """Yield one line of text for each pool setting that is in use."""
    shown = f", shown as {pool_view.shown_as}," if pool_view.shown_as else ""
    yield f"the pool {pool_view.pool}{shown} has a ttl of {format_duration(pool_view.ttl)}"
    if pool_view.contact:
        yield f"contact: {pool_view.contact}"
    for feature, contact in sorted(pool_view.contacts.items()):
        yield f"contact for {feature}: {contact}"
    if pool_view.public:
        names = "with the holders' names" if pool_view.public_names else "without names"
        yield f"seat counts are public, {names}"
