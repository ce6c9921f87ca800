"""`licraft pool set`: changes the settings of a running pool."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args

import click

from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import printable, say
from licraft.cli.common.types import Duration
from licraft.pool_bodies import MAX_TTL_S, Topic
from licraft.values import shown_duration
from licraft.wire import PoolView

_SETTINGS = ("pool", "shown_as", "ttl", "contact", "contacts", "public", "public_names")


@click.command("set")
@click.option(
    "--ttl",
    type=Duration(0.2, MAX_TTL_S),
    metavar="TIME",
    help="For how long programs may go on without an answer of a server.",
)
@click.option("--name", metavar="TEXT", help='The name that people see; "" for the pool\'s own.')
@click.option("--contact", metavar="TEXT", help='Whom people can ask, in one line; "" for nobody.')
@click.option("--feature", metavar="FEATURE", help="The contact is for this feature alone.")
@click.option(
    "--public",
    type=click.Choice(["nothing", "seats", "names"]),
    help="What everybody may see without a token: nothing, the seats, or also who has them.",
)
@click.option(
    "--mute",
    metavar="TOPICS",
    help=f'Send no notices on these, by commas; "" for none: {", ".join(get_args(Topic))}.',
)
@click.option("--mail-to", metavar="ADDRESSES", help='Mail notices to these too; "" for none.')
@pool_options
def set_pool(
    pool: PoolOptions,
    ttl: float | None,
    name: str | None,
    contact: str | None,
    feature: str | None,
    public: str | None,
    mute: str | None,
    mail_to: str | None,
) -> None:
    """Change ttl, name, contacts, notices or the public view (administrator).

    Programs get a new ttl with their next heartbeat, and keep their seats. With a long one they
    outlast a reboot of all servers; but the seats of a crashed program, and new seats after a loss
    of power, take as long to come. License codes stay bound to the pool's own name. Save the
    pool after changing the ttl: a restore waits for the ttl in its backup.

    Denials, `licraft why` and the page name the contact. That of the whole pool is also shown to
    people who have no token.

    \b
    licraft pool set --ttl 10m
    licraft pool set --name "Acme Robotics" --public seats
    licraft pool set --contact "the CAD team, cad@example.com" --feature cad
    """
    if feature is not None and contact is None:
        raise click.UsageError("--feature says what --contact is for: give both")
    if all(value is None for value in (ttl, name, contact, public, mute, mail_to)):
        raise click.UsageError(
            "nothing to change: give --ttl, --name, --contact, --public, --mute or --mail-to"
        )
    muted, addresses = _listed(mute), _listed(mail_to)
    if unknown := [topic for topic in muted or () if topic not in get_args(Topic)]:
        raise click.UsageError(f"{unknown[0]!r} is none of {', '.join(get_args(Topic))}")
    with pool.client() as client:
        seen = client.set_pool(
            ttl=ttl,
            shown_as=name,
            contact=contact if feature is None else None,
            contacts=None if feature is None else {feature: contact or ""},
            public=None if public is None else public != "nothing",
            public_names=None if public is None else public == "names",
            muted=muted,
            mail_to=addresses,
        )
    settings = {key: getattr(seen, key) for key in _SETTINGS}
    lines = list(_lines(seen))
    for what, given in (("muted topics", muted), ("more mail addresses", addresses)):
        if given is not None:
            lines.append(f"{what}: {', '.join(given) or 'none'}")
    pool.print(settings, "\n".join(map(printable, lines)))
    if ttl is not None:
        say(
            "save the pool again with `licraft pool save`: a restore waits only for the ttl in its"
            " backup, and could otherwise grant seats that are still in use"
        )


def _listed(text: str | None) -> list[Any] | None:
    """The words between commas or spaces."""
    return None if text is None else text.replace(",", " ").split()


def _lines(seen: PoolView) -> Iterator[str]:
    """The settings in words."""
    shown = f", shown as {seen.shown_as}," if seen.shown_as else ""
    yield f"the pool {seen.pool}{shown} has a ttl of {shown_duration(seen.ttl)}"
    if seen.contact:
        yield f"whom to ask: {seen.contact}"
    for feature, contact in sorted(seen.contacts.items()):
        yield f"whom to ask about {feature}: {contact}"
    if seen.public:
        names = "and who has them" if seen.public_names else "without names"
        yield f"everybody may see the seats, {names}"
