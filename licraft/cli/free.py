"""`licraft free`: how many seats could be had now, as one number."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote, urlencode

import click

from licraft.cli.common.failures import OK
from licraft.cli.common.first_request import ask
from licraft.cli.common.options import PoolOptions, display_option, pool_options
from licraft.errors import UnknownFeature
from licraft.introduction import introduction


@click.command()
@click.argument("feature")
@click.option("--user", metavar="USER", help="Ask for this user; default: you.")
@click.option("--host", metavar="HOST", help="Ask for this machine; default: this one.")
@display_option
@pool_options
def free(
    pool: PoolOptions, feature: str, user: str | None, host: str | None, display: str | None
) -> int:
    """Print how many seats could be had now, for scripts.

    A scheduler asks for the user whose job it is: seats may be reserved for some people.

    It is 0 when all are in use, when others wait for seats, and for a license that has expired.
    If there is no such feature or no answer, nothing is printed but a message on standard
    error, with exit status 1 or 3.

    \b
    licraft free cad
    licraft free cad --user ann
    """
    if display is None and host not in (None, introduction()["host"]):
        display = ""  # This machine's display says nothing about another one.
    unused = _first_said(pool, feature, introduction(user, host, display=display))
    if unused is None:
        with pool.client() as client:
            check = client.check(feature, user=user, host=host, display=display)
        if check.reason == "unknown_feature":
            raise UnknownFeature(check.detail, check.reason, check.cause)
        unused = check.unused
    pool.print({"feature": feature, "free": unused}, str(unused))
    return OK


def _first_said(pool: PoolOptions, feature: str, asker: dict[str, Any]) -> int | None:
    """The number by the first server; None if that has another answer."""
    query = urlencode({name: value for name, value in asker.items() if name != "pid"})
    reply = ask(pool, "GET", f"/v1/features/{quote(feature, safe='')}/check?count=1&{query}")
    facts = reply.facts if reply else {}
    unused = facts.get("unused")
    return unused if isinstance(unused, int) and facts.get("reason") != "unknown_feature" else None
