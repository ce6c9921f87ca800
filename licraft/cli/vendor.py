"""`licraft vendor`: a software vendor makes keys, license codes and license files.

No server is needed. Codes and files go to standard output alone, so that they can be piped.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from licraft.cli.common import passphrases
from licraft.cli.common.failures import NotPossible
from licraft.cli.common.files import faults_name, read_license
from licraft.cli.common.options import as_json_option
from licraft.cli.common.output import Columns, print_json, print_table, say
from licraft.cli.common.types import Count
from licraft.cli.common.vendors import codes_of, passphrase_option, private_key, wrong_usage
from licraft.cli.vendor_codes import code, sign
from licraft.cli.vendor_sales import list_sales, record, renew, upgrade
from licraft.core.distribution import format_distribution
from licraft.core.license import REPLACES, LicenseCode, LicenseFile
from licraft.errors import LicenseError
from licraft.licensing.codes import distrust, read_code
from licraft.licensing.doubts import adding_up
from licraft.licensing.keys import (
    PRIVATE_NAME,
    PUBLIC_NAME,
    VendorPublicKey,
    load_public_keys,
    write_keys,
)
from licraft.licensing.license_file import (
    MAX_CODES,
    MAX_SEQUENCE,
    decode_license_file,
    parse_license_file,
    read_license_file,
    write_license_file,
)
from licraft.licensing.mending import altered_place
from licraft.licensing.paste import PREFIX, readings, split_codes
from licraft.licensing.wording import first_of
from licraft.values import A_NAME, NAME

_FILE_KEY = re.compile(r"(?im)^\W*codes\W*:")
"""The key that tells a license file from a mail with license codes."""


@click.group()
def vendor() -> None:
    """Make keys, license codes and license files (vendor)."""


# -- keys ---------------------------------------------------------------------------------


@vendor.command()
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--passphrase",
    "ask",
    is_flag=True,
    help="Lock the private key with a passphrase, which you type.",
)
@click.option(
    "--passphrase-file",
    metavar="FILE",
    type=click.Path(path_type=Path, dir_okay=False),
    help=f"Lock it with the passphrase in FILE; default: {passphrases.VARIABLE}, if that is set.",
)
@as_json_option
def keygen(directory: Path, ask: bool, passphrase_file: Path | None, as_json: bool) -> None:
    """Make the vendor's key pair in DIR.

    vendor.key is private and makes license codes. vendor.pub is public: license servers check
    codes with it.

    \b
    licraft vendor keygen vendor
    licraft vendor keygen vendor --passphrase
    """
    with wrong_usage():
        passphrase = next(iter(passphrases.given(passphrase_file)), None)
        if ask and passphrase is None:
            passphrase = passphrases.ask("New passphrase", twice=True)
        key = write_keys(directory, passphrase)
    private, public = directory / PRIVATE_NAME, directory / PUBLIC_NAME
    fingerprint, locked = key.public.fingerprint, passphrase is not None
    if as_json:
        paths = {"private": str(private), "public": str(public)}
        click.echo(json.dumps({**paths, "fingerprint": fingerprint, "locked": locked}))
        return
    click.echo(f"vendor key {fingerprint}{', locked with the passphrase' if locked else ''}")
    click.echo(
        f"  {private}  private: makes license codes; back it up, keep it off license servers"
    )
    click.echo(
        f"  {public}  public: give it to your customers, whose license servers check codes with it"
    )


# -- codes --------------------------------------------------------------------------------


for _command in (code, sign, renew, upgrade, list_sales, record):
    vendor.add_command(_command)


# -- license files ------------------------------------------------------------------------


@vendor.command("file")
@click.argument("codes", metavar="[CODE|FILE]...", nargs=-1)
@click.option(
    "--sequence",
    required=True,
    type=Count(1, MAX_SEQUENCE),
    help="The number of the file: greater than that of the pool's present file.",
)
@click.option(
    "--pool", help="The name of the only pool that may install the file; default: any pool."
)
def license_file(codes: tuple[str, ...], sequence: int, pool: str | None) -> None:
    """Print a license file of license codes.

    Give the codes themselves or files with codes; default: standard input. A file may be a
    whole mail.

    \b
    licraft vendor file --sequence 1 --pool acme cad.code sim.code > acme.lic
    licraft vendor sign orders.json --key vendor.key | licraft vendor file --sequence 2 > acme.lic
    """
    if pool is not None and not NAME.fullmatch(pool):
        raise click.BadParameter(f"{pool!r}: expected {A_NAME}", param_hint="'--pool'")
    with wrong_usage():
        texts = [text for part in codes or ("-",) for text in codes_of(part)]
    if not texts:
        raise click.UsageError("no license code is given, here or on standard input")
    if len(texts) > MAX_CODES:
        raise click.UsageError(f"{len(texts)} codes are given; a file holds at most {MAX_CODES}")
    read, faults = _read_codes(texts)
    if faults:
        raise NotPossible("; ".join(first_of(faults)))
    with wrong_usage():
        written = write_license_file(pool, sequence, read)
        parse_license_file(written, ())
    click.echo(written, nl=False)
    for line in adding_up(read, datetime.now(UTC).date()):
        say(line)


# -- inspection ---------------------------------------------------------------------------


# The parts of a wrapped code may begin with a hyphen, and are no options.
@vendor.command(context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]})
@click.argument("what", metavar="CODE|FILE|-", nargs=-1, required=True)
@click.option(
    "--pub",
    "public_paths",
    metavar="FILE",
    multiple=True,
    type=click.Path(path_type=Path),
    help=f"Check signatures with this public key ({PUBLIC_NAME}); repeat for more.",
)
@click.option(
    "--key",
    "key_path",
    metavar="FILE",
    type=click.Path(path_type=Path),
    help=f"Check signatures with this private key ({PRIVATE_NAME}).",
)
@passphrase_option
@as_json_option
def inspect(
    what: tuple[str, ...],
    public_paths: tuple[Path, ...],
    key_path: Path | None,
    passphrase_file: Path | None,
    as_json: bool,
) -> None:
    """Show the content of license codes or a license file.

    Codes may be as mail has left them, with line breaks, quoting marks and dashes. With --pub
    or --key their signatures are checked, and if one character was changed it is named. Exit
    status 4 if a code is malformed or its signature is bad.

    \b
    licraft vendor inspect LIC1.eyJ... --pub vendor.pub
    licraft vendor inspect acme.lic
    """
    with wrong_usage():
        keys = [key for path in public_paths for key in load_public_keys(path)]
    if key_path is not None:
        keys.append(private_key(key_path, passphrase_file).public)
    given = any(f"{PREFIX}." in part for part in what)
    # The words around a code may be in any encoding, those of a license file may not.
    text = "\n".join(what) if given else read_license(_only(what), "surrogateescape")
    if f"{PREFIX}." in text and not _FILE_KEY.search(text):
        _inspect_codes(split_codes(text), keys, as_json)
        return
    with faults_name(what[0]):
        text = decode_license_file(text.encode("utf-8", "surrogateescape"))
        file = parse_license_file(text, keys)
        _show(file.codes, keys, as_json, file)
        if keys:
            read_license_file(text, keys, file.pool or "")


def _inspect_codes(texts: list[str], keys: Sequence[VendorPublicKey], as_json: bool) -> None:
    """Print the codes that can be read; LicenseError if others are malformed or badly signed."""
    codes, faults = _read_codes(texts, keys)
    if codes:
        _show(codes, keys, as_json)
    if faults:
        raise LicenseError("; ".join(first_of(faults)))


def _read_codes(
    texts: Sequence[str], keys: Sequence[VendorPublicKey] = ()
) -> tuple[list[LicenseCode], list[str]]:
    """Read codes; returns them, and the faults. Signatures are checked if there are keys."""
    codes: list[LicenseCode] = []
    faults: list[str] = []
    for number, text in enumerate(texts, start=1):
        cause = ""
        try:
            codes.append(read_code(text, keys))
            if keys and not codes[-1].trusted:
                cause = distrust(codes[-1], keys)
        except LicenseError as fault:
            cause = str(fault)
        if cause and keys and not faults:
            # This takes a second or two, so it is done for the first faulty code only.
            cause += _altered(text, keys)
        if cause:
            faults.append(f"code {number}: {cause}" if len(texts) > 1 else cause)
    return codes, faults


def _altered(text: str, keys: Sequence[VendorPublicKey]) -> str:
    """Which character of a code was changed, as the end of a message; nothing if none is found."""
    try:
        step = altered_place(readings(text)[0], keys)
    except LicenseError:
        return ""
    return f": {step}" if step else ""


def _only(what: tuple[str, ...]) -> str:
    """The one file that is given."""
    if len(what) > 1:
        raise click.UsageError(f"{what[1]!r}: give one file, or license codes ({PREFIX}....)")
    if what[0] != "-" and not Path(what[0]).exists():
        raise click.UsageError(f"{what[0][:60]!r} is no file, and no license code ({PREFIX}....)")
    return what[0]


_COLUMNS: Columns[tuple[LicenseCode, str]] = {
    "FEATURE": lambda row: row[0].feature,
    "SEATS": lambda row: row[0].count,
    "VERSION": lambda row: row[0].version,
    "STARTS": lambda row: row[0].starts,
    "EXPIRES": lambda row: row[0].expires,
    "POOL": lambda row: _pool(row[0]),
    "ID": lambda row: row[0].id,
    "VENDOR": lambda row: row[0].vendor,
    "OPTIONS": lambda row: _options_text(row[0]),
    "REPLACES": lambda row: (
        "older versions" if row[0].replaces is None else ", ".join(row[0].replaces) or None
    ),
    "SIGNATURE": lambda row: row[1],
}


def _show(
    codes: Sequence[LicenseCode],
    keys: Sequence[VendorPublicKey],
    as_json: bool,
    file: LicenseFile | None = None,
) -> None:
    """Print codes, and the license file that has them, as a table or as JSON."""
    rows = [(code, ("good" if code.trusted else "bad") if keys else "unchecked") for code in codes]
    if as_json:
        head = {"pool": file.pool, "sequence": file.sequence} if file else {}
        print_json({**head, "codes": [_fields(code, signature) for code, signature in rows]})
        return
    if file:
        click.echo(f"license file number {file.sequence}, for pool {file.pool or 'any'}")
        click.echo()
    print_table(_COLUMNS, rows)


def _fields(code: LicenseCode, signature: str) -> dict[str, Any]:
    """A code for scripts."""
    names = ("code", "id", "vendor", "feature", "version", "count", "starts", "expires", "pool")
    shares = code.distribution
    return {
        **{name: getattr(code, name) for name in (*names, "pool_key")},
        "options": code.program_options,
        "replaces": None if code.replaces is None else list(code.replaces),
        "overdraft": code.overdraft,
        "distribution": None if shares is None else format_distribution(shares),
        "borrowing_threshold": code.threshold,
        "signature": signature,
    }


def _options_text(code: LicenseCode) -> str | None:
    """The options of a code; the ids that it replaces have a column of their own."""
    pairs = (f"{name}={value}" for name, value in code.options if name != REPLACES)
    return ", ".join(pairs) or None


def _pool(code: LicenseCode) -> str | None:
    if code.pool_key is None:
        return code.pool
    return f"{code.pool or 'any'}, key {code.pool_key[:8]}..."
