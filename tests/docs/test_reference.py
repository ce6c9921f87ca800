"""The pages for look-up have everything that exists, and nothing that does not."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import click
import pytest

from docs import reference
from licraft.cli.main import cli

DOCS = Path(__file__).resolve().parents[2] / "docs"
COMPARE = {
    "client": reference.of_client,
    "commands": reference.of_commands,
    "configuration": reference.of_configuration,
    "http": reference.of_http,
}


@pytest.mark.parametrize("page", COMPARE)
def test_a_page_for_look_up_has_what_exists(page: str) -> None:
    path = DOCS / f"{page}.rst"
    assert COMPARE[page](path.read_text(encoding="utf-8")) == []


COMMANDS = """\
======  ====
Status  Means
======  ====
0
1 2 3
4 5
70 130
======  ====

==================  ====
Command             Does
==================  ====
``licraft status``  look
==================  ====

"""


@pytest.mark.parametrize(
    ("compare", "page", "lacks", "has"),
    [
        (reference.of_client, "``checkin()``, ``checkout(feature)``", "checkout(", "checkin("),
        (reference.of_client, "``Seat`` ``valid``", "state ", "valid "),
        (reference.of_http, "``GET /v1/features/NAME``", "GET /v1/pool ", "GET /v1/features/_ "),
        (reference.of_http, "``GET /v1/pools``", "GET /v1/pools does not exist", "POST /v1/pools"),
        (
            reference.of_http,
            "============  =\n``GET``       A\n============  =\n``/v1/pool``\n============  =\n",
            "GET /v1/features ",
            "GET /v1/pool ",
        ),
        (
            reference.of_http,
            "======  ===\nStatus  Is\n======  ===\n400 413  ``invalid_request``\n======  ===\n",
            "409 no_seats ",
            "400 invalid_request ",
        ),
        (
            reference.of_http,
            "``released``\n\nElsewhere\n---------\n\n``unknown``",
            "CheckinAnswer: unknown ",
            "CheckinAnswer: released ",
        ),
        (reference.of_http, "``?hours=8``", "GET /v1/audit: after ", "GET /v1/history: hours "),
        (reference.of_configuration, "=====  ==\n``ttl``  x\n=====  ==\n", "lease ", "ttl "),
        (reference.of_configuration, "``ttl`` ``LICRAFT_TTL``", "ttl ", "LICRAFT_TTL "),
        (
            reference.of_configuration,
            "=======  =\nKey      A\n=======  =\n``tll``\n``pool``\n=======  =\n",
            "tll does not exist",
            "pool does not exist",
        ),
    ],
)
def test_what_a_page_lacks_is_told(
    compare: Callable[[str], list[str]], page: str, lacks: str, has: str
) -> None:
    found = "\n".join(compare(page))
    assert lacks in found
    assert has not in found


@pytest.mark.parametrize(
    ("more", "found"),
    [
        ("", ""),
        ("``licraft features``\n    ``--match P``\n\nElsewhere ``--no-wait``", ""),
        (
            "``licraft status``\n    Look.\n\n    ``--wait S``",
            "licraft status --wait does not exist",
        ),
        ("Give ``--wiat S``.", "licraft --wiat does not exist"),
        ("=======  =\nCommand  A\n=======  =\n``top``\n=======  =\n", "top does not exist"),
    ],
)
def test_what_the_page_of_commands_lacks_is_told(more: str, found: str) -> None:
    told = reference.of_commands(COMMANDS + more)
    assert "licraft exec is not on the page" in told
    assert [line for line in told if "is not on the page" not in line][:1] == [found][: bool(found)]


def test_each_option_has_a_help_text() -> None:
    assert [*reference.without_help(cli)] == []


def test_an_option_without_a_help_text_is_told() -> None:
    options = [click.Option(["--bare"]), click.Option(["--told"], help="A text.")]
    group = click.Group(commands=[click.Command("try", params=options)])
    assert [*reference.without_help(group)] == ["licraft try --bare"]
