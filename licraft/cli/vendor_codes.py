"""`licraft vendor code` and `licraft vendor sign`: a software vendor makes license codes."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime
from os.path import isfile
from pathlib import Path
from typing import Any

import click

from licraft.cli.common.failures import NotPossible
from licraft.cli.common.files import read_text, shown
from licraft.cli.common.options import as_json_option
from licraft.cli.common.output import say
from licraft.cli.common.types import Count, Day
from licraft.cli.common.vendors import (
    codes_of,
    key_option,
    passphrase_option,
    private_key,
    wrong_usage,
)
from licraft.cli.vendor_register import effect, register_option, selling, tell_sale
from licraft.core.license import LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.codes import make_code, read_code, read_order, sign_payload
from licraft.licensing.doubts import doubts
from licraft.licensing.renewals import first_day, make_renewal, renewed
from licraft.licensing.wording import first_of
from licraft.values import last_day
from licraft.wire import MAX_COUNT, MAX_LICENSE_BYTES

MAX_PAYLOADS_BYTES = 16 * 1024 * 1024


def _options(
    context: click.Context, parameter: click.Parameter, pairs: tuple[str, ...]
) -> dict[str, str]:
    """The options of a code, given as NAME=VALUE."""
    options = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals or not name:
            raise click.BadParameter(f"{pair!r} is not NAME=VALUE")
        if name in options:
            raise click.BadParameter(f"{name!r} is given twice")
        options[name] = value
    return options


_REQUESTED = re.compile(r"(?m)^\W*pool key\s+(\S+)\s*$")
"""The pool's key in the output of `licraft license request`, also where mail has quoted it."""


def _pool_key(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """A pool's key, given as such or by a file with the pool's request."""
    if value is None or (value != "-" and not isfile(value)):
        return value
    found: set[str] = set(_REQUESTED.findall(read_text(value, MAX_LICENSE_BYTES, "replace")))
    if len(found) != 1:
        raise click.BadParameter(
            f"{shown(value)} has {len(found) or 'no'} lines with a pool key: expected what"
            " `licraft license request` prints"
        )
    return found.pop()


@click.command()
@key_option
@click.option("--feature", help="The licensed feature, as programs name it.")
@click.option("--count", type=Count(1, MAX_COUNT), help="How many seats.")
@click.option("--version", help="The newest version that is licensed; default: every version.")
@click.option(
    "--starts",
    type=Day(),
    metavar="DAY",
    help="The first day (UTC), as YYYY-MM-DD; default: at once.",
)
@click.option(
    "--expires",
    metavar="DAY",
    help="The last day (UTC), as YYYY-MM-DD, or 30d for 30 whole days; default: never.",
)
@click.option("--pool", help="The name of the only pool that may use the code; default: any pool.")
@click.option(
    "--pool-key",
    metavar="KEY|FILE",
    callback=_pool_key,
    help="Bind the code to one pool: the key that `licraft license request` prints there, or a file"
    " with what it prints.",
)
@click.option(
    "--option",
    "options",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_options,
    help="An option that the licensed program reads; repeat for more.",
)
@click.option(
    "--replaces",
    multiple=True,
    metavar="ID",
    help="An upgrade: the id of a code of this feature that counts no more; repeat for more.",
)
@click.option(
    "--renews",
    metavar="CODE|FILE",
    help="The next term of an old code. It begins when that one ends, and has its feature, seats"
    " and all else that is not given.",
)
@click.option("--vendor", "vendor_name", help="The vendor's name; default: the key's fingerprint.")
@click.option("--id", "code_id", help="The id of the code; default: 16 random characters.")
@register_option()
@click.option(
    "--customer",
    metavar="NAME",
    help="The customer, for the register; default: that of the code that this one replaces.",
)
@passphrase_option
@as_json_option
def code(
    key_path: Path,
    feature: str | None,
    count: int | None,
    version: str | None,
    starts: date | None,
    expires: str | None,
    pool: str | None,
    pool_key: str | None,
    options: dict[str, str],
    replaces: tuple[str, ...],
    renews: str | None,
    vendor_name: str | None,
    code_id: str | None,
    register: Path | None,
    customer: str | None,
    passphrase_file: Path | None,
    as_json: bool,
) -> None:
    """Print one signed license code.

    Its seats add up with those of all other codes of the feature. A renewal names the code that
    it follows, an upgrade those whose place it takes. An order that is made again with the same
    --id is the same code, and adds nothing. With a register the code is entered there.

    \b
    licraft vendor code --key vendor.key --feature cad --count 100 --expires 2027-12-31
    licraft vendor code --key vendor.key --feature cad --count 20 --version 2027 \\
        --replaces order-4711
    licraft vendor code --key vendor.key --renews old.code --expires 2028-12-31
    """
    for name, value in (("--feature", feature), ("--count", count)):
        if value is None and renews is None:
            raise click.UsageError(f"Missing option '{name}'.")
    if customer is not None and register is None:
        raise click.UsageError("--customer is for a register: give --register FILE")
    key, today = private_key(key_path, passphrase_file), datetime.now(UTC).date()
    terms: dict[str, Any] = {
        **{"feature": feature, "count": count, "vendor": vendor_name, "id": code_id},
        **{"version": version, "starts": starts, "expires": expires},
        **{"pool": pool, "options": options, "pool_key": pool_key, "replaces": replaces},
    }
    with wrong_usage():
        old = None if renews is None else renewed(_one_code(renews), key)
    last = _last_day(expires, starts or (first_day(old) if old else None), today)
    if register is not None:
        with selling(register) as sales:
            sale = sales.sell(key, {**terms, "customer": customer, "renews": old and old.code})
        _print_code(sale.code, as_json)
        tell_sale(sales, sale, as_json)
        return
    terms["expires"] = last
    with wrong_usage():
        text = make_renewal(key, old, **terms) if old else make_code(key, **terms)
        made = read_code(text, [key.public])
    _print_code(made, as_json)
    if not as_json:
        renewal = "" if made.starts or made.replaces else " (to renew one, name it: --renews CODE)"
        say(effect(made) + renewal)
    for line in doubts(made, today):
        say(line)


def _print_code(code: LicenseCode, as_json: bool) -> None:
    click.echo(json.dumps({"code": code.code, "id": code.id}) if as_json else code.code)


def _last_day(text: str | None, first: date | None, today: date) -> date | None:
    """The last day that --expires gives."""
    try:
        return None if text is None else last_day(text, first, today)
    except ValueError as fault:
        raise click.BadParameter(f"{text!r}: expected {fault}", param_hint="'--expires'") from None


def _one_code(part: str) -> str:
    """The code to renew: itself, or the one in a file."""
    codes = codes_of(part)
    if len(codes) != 1:
        raise NotPossible(f"{shown(part)} has {len(codes)} license codes: renew one at a time")
    return codes[0]


@click.command()
@click.argument("file", metavar="[FILE]", default="-")
@key_option
@register_option()
@passphrase_option
@as_json_option
def sign(
    file: str, key_path: Path, register: Path | None, passphrase_file: Path | None, as_json: bool
) -> None:
    """Make a license code of each JSON object.

    FILE (default: standard input) comes from your shop or order system. It has one JSON object
    a line, or a list of them.
    `feature` and `count` are required, but where `renews` has the code that the new one follows.
    `version`, `starts`, `expires`, `pool`, `pool_key`, `options`, `replaces` (a list), `vendor`
    and `id` are as in `licraft vendor code`. If one object is faulty, no code is made. Give each
    order its `id`: if it is made again, it is the same code, and adds nothing. With a register
    each order has its `customer`, and `renews` may be an id.

    \b
    echo '{"feature": "cad", "count": 5, "expires": "2027-12-31"}' |
        licraft vendor sign --key vendor.key
    """
    # A line that is no UTF-8 is a faulty one, beside others.
    payloads = _payloads(read_text(file, MAX_PAYLOADS_BYTES, "surrogateescape"))
    if not payloads:
        raise NotPossible(f"{shown(file)} is empty: expected one JSON object a line")
    first = payloads[0][1].lstrip("\ufeff \t")
    if first[:1] not in "[{" and re.search("[,;\t]", first):
        raise NotPossible(
            f"{shown(file)} looks like a table (CSV): expected a JSON object for each code, such as"
            ' {"feature": "cad", "count": 5, "id": "order-4711"}'
        )
    key = private_key(key_path, passphrase_file)
    if register is None:
        made = _sign_all(file, payloads, lambda payload: sign_payload(key, payload))
    else:
        with selling(register) as sales:
            made = _sign_all(
                file,
                payloads,
                lambda payload: sales.sell(key, read_order(payload, with_customer=True)).code.code,
            )
    _warn(() if register else payloads, dict(made.values()))
    if as_json:
        rows = [{"line": n, "id": id, "code": text} for id, (n, text) in made.items()]
        click.echo(json.dumps({"codes": rows}))
        return
    click.echo("\n".join(text for _, text in made.values()))


def _sign_all(
    file: str, payloads: Sequence[tuple[int, str]], make: Callable[[str], str]
) -> dict[str, tuple[int, str]]:
    """The line and the code of each order, by the code's id; NotPossible if one is faulty."""
    made: dict[str, tuple[int, str]] = {}
    faults = []
    for number, payload in payloads:
        try:
            text = make(payload)
        except LicenseError as fault:
            faults.append(f"line {number}: {fault}")
            continue
        id = read_code(text, ()).id
        if id in made:
            faults.append(f"line {number}: its id {id} is that of line {made[id][0]}")
        made[id] = (number, text)
    for line in first_of(faults):
        say(f"{shown(file)}: {line}")
    if faults:
        raise NotPossible(
            f"{shown(file)}: {len(faults)} of {len(payloads)} lines are faulty, so no code was made"
        )
    return made


def _warn(payloads: Sequence[tuple[int, str]], made: Mapping[int, str]) -> None:
    """Say likely mistakes; the codes are made all the same."""
    today = datetime.now(UTC).date()
    lines = [f"line {n}: {doubt}" for n in made for doubt in doubts(read_code(made[n], ()), today)]
    unnamed = sum(json.loads(payload).get("id") is None for _, payload in payloads)
    if unnamed:
        lines.append(
            f"{unnamed} of {len(payloads)} codes have no `id` of their order: made again, they are"
            " other codes, whose seats add up"
        )
    for line in first_of(lines):
        say(line)


def _payloads(text: str) -> list[tuple[int, str]]:
    """The JSON objects of a text, each after the number of the line in which it begins.

    One a line, one over several lines, or a list. A text that is none of them is taken line by
    line, so that every faulty line is named.
    """
    between = re.compile(r"[\s,\[\]]*" if text.lstrip()[:1] == "[" else r"\s*")
    read = json.JSONDecoder().raw_decode
    found: list[tuple[int, str]] = []
    line, place = 1, 0
    try:
        while (gap := between.match(text, place)) and (begin := gap.end()) < len(text):
            line += text.count("\n", place, begin)
            _, place = read(text, begin)
            found.append((line, text[begin:place]))
            line += text.count("\n", begin, place)
    except (ValueError, RecursionError):
        lines = enumerate(text.split("\n"), start=1)
        return [(number, line) for number, line in lines if line.strip()]
    return found
