"""`licraft license`: request, show, check, install and compare license files, and add codes."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import groupby
from operator import attrgetter, itemgetter
from os.path import isfile
from pathlib import Path
from typing import TYPE_CHECKING

import click

from licraft.cli.common.failures import INSTALL, NotPossible
from licraft.cli.common.files import faults_name, read_license, read_text, shown
from licraft.cli.common.options import PoolOptions, as_json_option, pool_options
from licraft.cli.common.output import (
    Columns,
    at_terminal,
    listed,
    print_json,
    print_table,
    printable,
    say,
    seats,
)
from licraft.cli.common.types import Part
from licraft.cli.seats import checked
from licraft.errors import ClientError, Denied, LicenseError, PoolUnavailable
from licraft.values import shown_duration
from licraft.wire import CodeView

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.core.license import LicenseCode, LicenseFile

_MAX_PASTED_BYTES = 64 * 1024

_COLUMNS: Columns[CodeView] = {
    "ID": lambda code: code.id,
    "FEATURE": lambda code: code.feature,
    "VERSION": lambda code: code.version,
    "SEATS": lambda code: code.count,
    "STARTS": lambda code: code.starts,
    "EXPIRES": lambda code: code.expires,
    "POOL": lambda code: code.pool,
    "VENDOR": lambda code: code.vendor,
    "REPLACES": lambda code: (
        "older versions" if code.replaces is None else ", ".join(code.replaces) or None
    ),
    "STATUS": lambda code: code.status,
}
_SPARE = ("VENDOR", "REPLACES", "VERSION", "STARTS", "POOL")


@click.group()
def license() -> None:
    """Request, install, show and check license files.

    A license file lists license codes, which the software vendor has signed. A pool has one
    license file, and every server keeps a copy.
    """


@license.command()
@pool_options
def request(pool: PoolOptions) -> None:
    """Print a request for the vendor to bind licenses to this pool.

    Mail it to your vendor: it has no secrets. License codes that are bound to the pool key
    count in this pool alone, and programs can check that its servers belong to it.

    \b
    licraft license request --server http://alpha:7700 > request.txt
    """
    with pool.client() as client:
        seen = client.pool()
    if not seen.pool_key:
        raise PoolUnavailable(
            f"server {seen.server} has not joined its pool yet", cause="no_quorum"
        )
    name, key = printable(seen.pool), printable(seen.pool_key)
    pool.print(
        {"pool": seen.pool, "pool_key": seen.pool_key},
        "Request for license codes that are bound to this pool\n"
        f"  pool      {name}\n"
        f"  pool key  {key}\n"
        "The vendor makes each code with:\n"
        f"  licraft vendor code --pool {name} --pool-key={key} --key vendor.key --feature ..."
        " --count ...",
    )


@license.command()
@click.option("--text", "as_text", is_flag=True, help="Print the license file itself.")
@click.option("--feature", metavar="FEATURE", help="Only the codes of this feature.")
@pool_options
def show(pool: PoolOptions, as_text: bool, feature: str | None) -> None:
    """Show the installed license file.

    Seats count where STATUS is `valid`. Otherwise it says why they do not: `not_started`,
    `expired`, `other_pool`, `bad_signature`, or `superseded` by a code that REPLACES it.

    \b
    licraft license show
    licraft license show --feature cad
    licraft license show --text > acme.lic
    """
    with pool.client() as client:
        found = client.license()
    if pool.as_json:
        print_json(found)
    elif as_text:
        click.echo(found.text, nl=False)
    elif not found.sequence:
        say(f"no license file is installed: {INSTALL}")
    else:
        click.echo(f"license file number {found.sequence} with {_codes(len(found.codes))}")
        for conflict in found.conflicts:
            click.echo(
                f"! server {printable(conflict.server)} was given another license file with this"
                " number: `licraft license diff` shows the difference"
            )
        click.echo()
        codes = [code for code in found.codes if feature in (None, code.feature)]
        print_table(_COLUMNS, codes, _SPARE)


@license.command()
@click.argument("file", metavar="FILE")
@click.option(
    "--pub",
    "keys",
    metavar="FILE",
    multiple=True,
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="The vendor's public key (vendor.pub); repeat for more.",
)
@click.option("--pool", "pool_name", metavar="NAME", help="The pool that will install the file.")
@click.option(
    "--pool-key", metavar="KEY", help="The pool's key, as `licraft license request` prints it."
)
@as_json_option
def verify(
    file: str,
    keys: tuple[Path, ...],
    pool_name: str | None,
    pool_key: str | None,
    as_json: bool,
) -> None:
    """Check a license file without a server.

    This needs the vendor's public key, which every license server has too. Exit status 4 if
    a pool would refuse the file. STATUS says for each code whether its seats would count
    today.

    \b
    licraft license verify acme.lic --pub vendor.pub --pool acme
    """
    from licraft.core.license import code_statuses
    from licraft.licensing.codes import code_view
    from licraft.licensing.keys import load_public_keys
    from licraft.licensing.license_file import parse_license_file, read_license_file

    try:
        trusted = [key for path in keys for key in load_public_keys(path)]
    except LicenseError as fault:
        raise click.UsageError(str(fault)) from None
    text = read_license(file)
    with faults_name(file):
        name = pool_name if pool_name is not None else parse_license_file(text, trusted).pool
        read = read_license_file(text, trusted, name or "")
    statuses = code_statuses(read, name or "", datetime.now(UTC).date(), pool_key)
    codes = [code_view(code, status) for code, status in zip(read.codes, statuses, strict=True)]
    if as_json:
        print_json({"pool": read.pool, "sequence": read.sequence, "codes": codes})
        return
    click.echo(f"{shown(file)}: good, number {read.sequence}, for {_pool(read)}")
    click.echo()
    print_table(_COLUMNS, codes, _SPARE)
    _warn_of_other_pools(codes, name or "")
    bound = [code.feature for code in codes if code.pool_key and code.status != "other_pool"]
    if bound and pool_key is None:
        say(
            f"the codes for {listed(sorted({*bound}))} are bound to a pool key, which was not"
            " checked: give --pool-key, as `licraft license request` prints it"
        )


_yes_option = click.option(
    "--yes", "-y", is_flag=True, help="Do not ask, also if it takes seats away."
)


@license.command()
@click.argument("file", metavar="FILE")
@click.option("--alone", is_flag=True, help="Remove the codes of all other vendors.")
@_yes_option
@pool_options
def install(pool: PoolOptions, file: str, alone: bool, yes: bool) -> None:
    """Install a license file on the whole pool (administrator).

    It takes the place of this vendor's file before it, and its number (`sequence`) must be
    greater. Codes of other vendors stay. With `-` as FILE it is read from standard input.

    If there are fewer seats with it, now or later, it says so first, and asks at a terminal.

    \b
    licraft license install acme.lic --token-file admin.token
    """
    text = read_license(file)
    with pool.client() as client:
        with faults_name(file):
            _preview(client, text, yes, alone=alone)
            installed = client.install_license(text, alone=alone)
        pool.print(installed, _installed_as(text, installed.sequence))
        with suppress(ClientError):
            codes = client.license(installed.index).codes
            _warn_of_other_pools(codes, client.pool().pool)
            for line in _replaced(codes):
                say(line)


@license.command("add-code")
@click.argument("code", metavar="CODE")
@click.option(
    "--distribution",
    metavar="D",
    callback=checked,
    help="The servers that get its seats, as in alpha:10^beta:5; default: all alike.",
)
@click.option(
    "--threshold",
    metavar="Q",
    type=Part(),
    help="Servers borrow when more than this part of their seats is in use, as in 0.8.",
)
@_yes_option
@pool_options
def add_code(
    pool: PoolOptions, code: str, distribution: str | None, threshold: float | None, yes: bool
) -> None:
    """Add a license code to the pool's license file (administrator).

    The number of the file goes up by one. A code that is there already changes nothing. CODE
    may also be a file with codes, or `-` for standard input, and either may be a whole mail.

    \b
    licraft license add-code LIC1.eyJ... --distribution alpha:10^beta:5
    licraft license add-code - < mail.txt
    """
    from licraft.licensing.codes import read_code
    from licraft.licensing.paste import split_codes

    text = read_text(code, _MAX_PASTED_BYTES, "replace") if code == "-" or isfile(code) else code
    codes = split_codes(text) or [code]
    if len(codes) > 1:
        if distribution or threshold:
            raise click.UsageError(
                f"{len(codes)} license codes are given: with --distribution or --threshold add one"
                " at a time"
            )
        for text in codes:  # All or none.
            read_code(text, ())
    what = "the code is" if len(codes) == 1 else f"{len(codes)} codes are"
    with pool.client() as client:
        _preview(client, "\n".join(codes), yes)
        for text in codes:
            installed = client.add_code(text.strip(), distribution, threshold)
        pool.print(installed, f"{what} in license file number {installed.sequence} of the pool")
        with suppress(ClientError):
            added = {read_code(text, ()).id for text in codes}
            for line in _replaced(client.license(installed.index).codes, added):
                say(line)


def _installed_as(text: str, pools: int) -> str:
    """Say that a license file is installed, of which the pool has made its number `pools`."""
    found = re.search(r"^sequence: *(\d+)\s*$", text, re.MULTILINE)
    if found is None or int(found[1]) == pools:
        return f"license file number {pools} is installed on the pool"
    return (
        f"license file number {found[1]} is installed; with those of other vendors the pool's has"
        f" number {pools}"
    )


def _preview(client: Client, text: str, yes: bool, *, alone: bool = False) -> None:
    """Say which features get fewer seats by an installation; at a terminal ask whether to go on."""
    try:
        found = client.preview_license(text, alone=alone)
    except Denied:
        return  # A server of an older release does not know this call.
    for line in found.lines:
        say(line)
    asks = found.fewer and not yes and sys.stdin.isatty() and at_terminal()
    if asks and not click.confirm("Install it?", err=True):
        raise NotPossible("nothing was installed")


@license.command("set-clock")
@pool_options
def set_clock(pool: PoolOptions) -> None:
    """Set the pool's clock back to the server's (administrator).

    Licenses expire by the clock of the pool. When a server's clock was wrong for hours, that
    of the pool may be ahead for good: `licraft status` says so. This sets it back to the clock
    of the server that answers, by at most its jumps ahead in the last 7 days.
    The audit keeps it.

    \b
    licraft license set-clock --server http://alpha:7700
    """
    with pool.client() as client:
        answer = client.set_clock()
    text = f"the pool's clock says {printable(answer.clock)}"
    if answer.set_back:
        text += f": it was set back by {shown_duration(answer.set_back)}"
    elif answer.set_back == 0:
        text += ": nothing was changed"
    pool.print(answer, text)
    if answer.ahead:
        say(
            f"it is still {shown_duration(answer.ahead)} ahead of this server's clock, and only its"
            " jumps of the last 7 days can be undone: if the server's clock is wrong, correct that"
        )


@license.command()
@click.argument("files", metavar="[FILE [FILE]]", nargs=-1)
@pool_options
def diff(pool: PoolOptions, files: tuple[str, ...]) -> None:
    """Compare two license files.

    The codes that only one of them has are listed. With one FILE it is compared with the
    installed file, and an administrator is told which features would get fewer seats.
    Without FILE the installed file is compared with the files that single servers were given
    under the same number.

    \b
    licraft license diff
    licraft license diff acme.lic
    licraft license diff old.lic new.lic
    """
    from licraft.core.license import code_statuses
    from licraft.licensing.codes import code_view

    if len(files) > 2:
        raise click.UsageError(f"{len(files)} files are given; at most two can be compared")
    read = [(shown(name), _parsed(name)) for name in files]
    if len(read) == 2:
        pairs = [(read[0], read[1])]
    else:
        installed, refused = _installed(pool, with_refused=not read)
        pairs = [(installed, other) for other in read or refused]
    differences = [[*_lacking(one, other), *_lacking(other, one)] for one, other in pairs]
    for rows in differences:
        rows.sort(key=lambda row: (str(row["feature"]), str(row["id"])))
    if pool.as_json:
        print_json({"differences": differences})
        return
    if not pairs:
        click.echo("no server was given a license file that contradicts the pool's")
    for pair, rows in zip(pairs, differences, strict=True):
        for name, file in pair:
            what = f"number {file.sequence}, {_codes(len(file.codes))}, for {_pool(file)}"
            click.echo(f"{printable(name)}: {what}, SHA-256 {file.sha256[:12]}...")
        if rows:
            click.echo()
            columns: dict[str, Callable[[dict[str, object]], object]] = {
                heading: itemgetter(key) for key, heading in _DIFFERENCE.items()
            }
            # Two codes may differ in nothing else; the beginning tells keys apart.
            columns["POOL KEY"] = lambda row: row["pool_key"] and f"{row['pool_key']:.8}..."
            if not any(row["pool_key"] for row in rows):
                del columns["POOL KEY"]
            print_table(columns, rows, ("STARTS", "POOL", "VERSION", "THRESHOLD"))
        else:
            click.echo("both have the same codes")
        name, file = pair[1]
        # Without a vendor's key nobody can tell whose the codes are: all count here.
        trusted = replace(file, codes=tuple(replace(code, trusted=True) for code in file.codes))
        statuses = code_statuses(trusted, file.pool or "", datetime.now(UTC).date())
        for line in _replaced(map(code_view, file.codes, statuses)):
            click.echo(f"{printable(name)}: {line}")
    if len(read) == 1:
        # Codes of other vendors stay. The pool adds them up, for administrators alone.
        with suppress(ClientError, LicenseError), pool.client() as client:
            for line in client.preview_license(read[0][1].text).lines:
                click.echo(printable(line))


_DIFFERENCE = {
    "only_in": "ONLY IN",
    "id": "ID",
    "feature": "FEATURE",
    "version": "VERSION",
    "count": "SEATS",
    "starts": "STARTS",
    "expires": "EXPIRES",
    "pool": "POOL",
    "pool_key": "POOL KEY",
    "distribution": "DISTRIBUTION",
    "threshold": "THRESHOLD",
}
"""The fields of a code that only one file has, and their headings."""

NamedFile = tuple[str, "LicenseFile"]


def _parsed(file: str) -> LicenseFile:
    from licraft.licensing.license_file import parse_license_file

    text = read_license(file)
    with faults_name(file):
        return parse_license_file(text, ())


def _installed(pool: PoolOptions, *, with_refused: bool) -> tuple[NamedFile, list[NamedFile]]:
    """The installed license file, and those of its number that the pool refused from servers."""
    from licraft.core.license import NO_LICENSE
    from licraft.licensing.license_file import parse_license_file

    with pool.client() as client:
        found = client.license()
        urls = {server.name: server.url for server in client.pool().servers}
    installed = parse_license_file(found.text, ()) if found.sequence else NO_LICENSE
    others = []
    for conflict in found.conflicts if with_refused else ():
        with pool.at(urls[conflict.server]).client() as client:
            refused = client.license().refused
        if refused is None:
            say(f"server {conflict.server} does not answer: its license file cannot be compared")
            continue
        name = f"{conflict.server}: {refused.source}"
        others.append((name, parse_license_file(refused.text, ())))
    return ("installed on the pool", installed), others


def _lacking(one: NamedFile, other: NamedFile) -> Iterator[dict[str, object]]:
    """The codes of `one` that `other` lacks, or has with another distribution or threshold."""
    from licraft.core.distribution import format_distribution

    def terms(code: LicenseCode) -> tuple[object, ...]:
        return code.code, code.distribution, code.threshold

    has = {terms(code) for code in other[1].codes}
    for code in one[1].codes:
        if terms(code) not in has:
            yield {
                "only_in": one[0],
                **{key: getattr(code, key) for key in list(_DIFFERENCE)[1:]},
                "distribution": format_distribution(code.distribution)
                if code.distribution
                else None,
                "code": code.code,
            }


def _warn_of_other_pools(codes: Iterable[CodeView], pool: str) -> None:
    """Say which seats of a file do not count, since their code is for another pool."""
    for code in codes:
        if code.status != "other_pool":
            continue
        if code.pool in (None, pool):
            cause = "is bound to the key of another pool"
        elif pool:
            cause = f"is for the pool `{code.pool}`, not for `{pool}`"
        else:
            cause = f"is only for the pool `{code.pool}`, and --pool was not given"
        do = "does" if code.count == 1 else "do"
        say(f"{code.feature} {cause}: {seats(code.count)} {do} not count")


def _replaced(codes: Iterable[CodeView], new: Container[str] | None = None) -> Iterator[str]:
    """Say which codes take the place of others, where that is an upgrade or leaves fewer seats.

    Of upgrades only the `new` ones are told, if these are given by their ids.
    """
    for feature, group in groupby(sorted(codes, key=attrgetter("feature")), attrgetter("feature")):
        rows = list(group)
        gone = {code.id: code for code in rows if code.status == "superseded"}
        valid = [code for code in rows if code.status == "valid"]
        for code in valid:
            named = [gone[id] for id in code.replaces or () if id in gone]
            if named and (new is None or code.id in new):
                yield (
                    f"{feature}: {_seats([code])} of {code.id} take the place of {_seats(named)} of"
                    f" {listed([old.id for old in named])}"
                )
        by_name = {id for code in rows for id in code.replaces or ()}
        old = [code for code in gone.values() if code.id not in by_name]
        # Only a pool with a server of the first release replaces codes that add up.
        waits = any(code.replaces is not None for code in old)
        left = [code for code in valid if waits or code.replaces is None]
        before, count = (sum(code.count for code in part) for part in (old, left))
        if before > count or waits:
            versions = ", ".join(sorted({code.version or "no version" for code in old}))
            yield (
                f"{feature}: {count} of {before + count} seats count: a code for version"
                f" {left[0].version} takes the place of those for {versions}"
                + (", until all servers have this release" if waits else "")
            )


def _seats(codes: Iterable[CodeView]) -> str:
    """The seats of codes in words: `2 seats for 2026 and 1 seat`."""
    parts = [seats(c.count) + (f" for {c.version}" if c.version else "") for c in codes]
    return listed(parts)


def _codes(count: int) -> str:
    return f"{count} license code{'' if count == 1 else 's'}"


def _pool(file: LicenseFile) -> str:
    return f"pool {file.pool}" if file.pool else "any pool"
