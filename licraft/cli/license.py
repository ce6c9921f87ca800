"""`licraft license`: request, show, verify, install, extend and compare license files."""

import hashlib
import os
import re
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import UTC, date, datetime
from itertools import groupby
from operator import attrgetter, itemgetter
from os.path import isfile
from pathlib import Path
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.input_files import (
    display_path,
    prefix_license_errors,
    read_license,
)
from licraft.cli.common.parameters.options import PoolOptions, as_json_option, with_pool_options
from licraft.cli.common.parameters.param_types import CountParam, FractionParam
from licraft.cli.common.terminal.confirmation import require_confirmation
from licraft.cli.common.terminal.errors import INSTALL_LICENSE_HINT, CommandError
from licraft.cli.common.terminal.messages import is_stderr_terminal
from licraft.cli.common.terminal.output import (
    Columns,
    format_seats,
    join_names,
    print_json,
    print_message,
    print_table,
    sanitize_for_terminal,
)
from licraft.cli.common.views.license_codes import (
    format_code_amount,
    format_pool_binding,
    print_code_changes,
    print_installed_codes,
)
from licraft.cli.common.views.setup_steps import print_setup_steps
from licraft.cli.license_refresh import refresh
from licraft.cli.seats import validate_distribution
from licraft.errors import ClientError, LicenseError, PoolUnavailable
from licraft.schema.licenses import CodeView, Installed, LicensePreview
from licraft.schema.pool import PoolView
from licraft.util.file_kinds import FileKind, explain_wrong_file, identify_file
from licraft.util.plurals import format_count
from licraft.util.portable.files import is_root
from licraft.util.portable.shells import quote_argument
from licraft.util.value_parsing import format_duration

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.core.licenses.license import LicenseCode, LicenseFile
    from licraft.licensing.received_licenses import ReceivedLicense

_COLUMNS: Columns[CodeView] = {
    "ID": lambda code: code.id,
    "FEATURE": lambda code: code.feature,
    "VERSION": lambda code: code.version,
    "SEATS": lambda code: "uncounted" if code.uncounted else code.count or None,
    "STARTS": lambda code: code.starts,
    "EXPIRES": lambda code: code.expires,
    "POOL": lambda code: format_pool_binding(code.pool, code.pool_key),
    "VENDOR": lambda code: code.vendor,
    "REPLACES": lambda code: (
        "older versions" if code.replaces is None else ", ".join(code.replaces) or None
    ),
    "STATUS": lambda code: code.status,
}
_OPTIONAL_COLUMNS = ("VENDOR", "REPLACES", "VERSION", "STARTS", "POOL")


@click.group(commands=[refresh])
def license() -> None:
    """Request, install, show and verify license files.

    A license file lists license codes, which are signed by the software vendor. A pool has one
    license file, and every server stores a copy.
    """


@license.command()
@with_pool_options
def request(pool_options: PoolOptions) -> None:
    """Print the request that a vendor needs to bind licenses to this pool.

    Email the request to your vendor; it contains no secrets. License codes that are bound to the
    pool key are valid only in this pool, and applications can verify that a server belongs to the
    pool. The request also shows whether the pool was restored from a backup.

    JSON fields: `pool`, `pool_key` and `pool_history`. The history lists the instances that the
    pool was restored from, and then the current one. Each has an `id`, and the dates `restored` and
    `backup`, which may be empty.

    \b
    licraft license request --server https://alpha:7700 > request.txt
    """
    from licraft.licensing.pool_history import format_history_lines

    with pool_options.create_client() as client:
        seen = client.pool()
    _refuse_at_site(seen)
    if not seen.pool_key:
        raise PoolUnavailable(
            f"server {seen.server} has not joined its pool yet", cause="no_quorum"
        )
    name = sanitize_for_terminal(seen.pool)
    key = sanitize_for_terminal(seen.pool_key)
    history = format_history_lines(seen.instances).splitlines()
    pool_options.print_result(
        {"pool": seen.pool, "pool_key": seen.pool_key, "pool_history": seen.instances},
        "Request for license codes that are bound to this pool\n"
        f"  pool      {name}\n"
        f"  pool key  {key}\n"
        + "".join(f"{sanitize_for_terminal(line)}\n" for line in history)
        + "The vendor makes each code with:\n"
        f"  licraft vendor code --pool {name} --pool-key={key} --key vendor.key --feature ..."
        " --count ...\n"
        "With a sales register, save this request to a file and pass --pool-key FILE instead.",
    )
    if not pool_options.as_json:
        print_setup_steps(seen, has_request=True)


def _refuse_at_site(pool_view: PoolView) -> None:
    if pool_view.site:
        raise CommandError(
            f"this pool is the site {pool_view.site}, which leases its seats and has no license "
            f"file: run this command against the parent pool {pool_view.parent}"
        )


@license.command()
@click.option("--text", "as_text", is_flag=True, help="Print the license file itself.")
@feature_parameter("Limit the table to this feature's codes, and those that are paid with it.")
@with_pool_options
def show(pool_options: PoolOptions, as_text: bool, feature: str | None) -> None:
    """Show the installed license file.

    A code grants seats only if its STATUS is `valid`. Otherwise STATUS gives the reason:
    `not_started`, `expired`, `other_pool`, `bad_signature`, or `superseded` (another code REPLACES
    it). A row with `canceled` is the vendor's cancellation of another code. A code with a PRICE has
    no seats: its feature is paid with seats of another feature.

    \b
    licraft license show
    licraft license show --feature cad
    licraft license show --text > acme.lic
    """
    with pool_options.create_client() as client:
        found = client.license()
        seen = None if found.text or pool_options.as_json else client.pool()
    if pool_options.as_json:
        print_json(found)
    elif as_text:
        if seen is not None:
            _refuse_at_site(seen)
        click.echo(found.text, nl=False)
    elif seen is not None and seen.site:
        source = f"the site {seen.site} has no license file: it leases from the pool {seen.parent}"
        click.echo(f"{sanitize_for_terminal(source)}. SEATS is what it has now.\n")
        _print_codes(
            [code for code in found.codes if feature in (None, code.feature, code.paid_with)]
        )
    elif not found.sequence:
        print_message(f"no license file is installed: {INSTALL_LICENSE_HINT}")
    else:
        click.echo(
            f"license file number {found.sequence} with {_format_code_count(len(found.codes))}"
        )
        for conflict in found.conflicts:
            click.echo(
                f"! server {sanitize_for_terminal(conflict.server)} was given a different license "
                "file with the same sequence number: `licraft license diff` shows the difference"
            )
        click.echo()
        codes = [code for code in found.codes if feature in (None, code.feature, code.paid_with)]
        _print_codes(codes)


@license.command()
@click.argument("file", metavar="FILE")
@click.option(
    "--pub",
    "keys",
    metavar="FILE",
    multiple=True,
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="The vendor's public key (vendor.pub); may be repeated.",
)
@click.option("--pool", "pool_name", metavar="NAME", help="The pool that will install the file.")
@click.option(
    "--pool-key", metavar="KEY", help="The pool key, or the output of `licraft license request`."
)
@as_json_option
def verify(
    file: str,
    keys: tuple[Path, ...],
    pool_name: str | None,
    pool_key: str | None,
    as_json: bool,
) -> None:
    """Verify a license file without contacting a server.

    This requires the vendor's public key, which every license server also has. The exit status is 4
    if the file is invalid, untrusted or for another pool. STATUS shows whether each code would be
    valid today.

    Most errors name their line. --pool defaults to the pool that the file names. Without
    --pool-key, codes that are bound to a pool's key are listed as unchecked. JSON fields: `pool`,
    `sequence` and `codes`.

    \b
    licraft license verify acme.lic --pub vendor.pub --pool acme
    """
    from licraft.licensing.code_views import list_code_views
    from licraft.licensing.keys import load_public_keys
    from licraft.licensing.license_checks import find_license_faults
    from licraft.licensing.license_file import parse_license_file, read_license_file
    from licraft.licensing.price_checks import raise_if_faults

    try:
        trusted = [key for path in keys for key in load_public_keys(path)]
    except LicenseError as error:
        raise click.UsageError(str(error)) from None
    if pool_key is not None:
        from licraft.cli.common.parameters.license_requests import read_pool_key

        pool_key = read_pool_key(pool_key).pool_key
    text = read_license(file)
    today = datetime.now(UTC).date()
    with prefix_license_errors(file):
        name = pool_name if pool_name is not None else parse_license_file(text, trusted).pool
        read = read_license_file(text, trusted, name or "")
        raise_if_faults(find_license_faults(read, name or "", today, pool_key))
    codes = list_code_views(read, name or "", today, pool_key)
    if as_json:
        print_json({"pool": read.pool, "sequence": read.sequence, "codes": codes})
        return
    click.echo(
        f"{display_path(file)}: good, number {read.sequence}, for {_format_target_pool(read)}"
    )
    click.echo()
    _print_codes(codes)
    _warn_of_codes_for_other_pools(codes, name or "")
    bound = [code.feature for code in codes if code.pool_key and code.status != "other_pool"]
    if bound and pool_key is None:
        print_message(
            f"the codes for {join_names(sorted({*bound}))} are bound to a pool key, which was not "
            "checked: to check it, pass the key from `licraft license request` with --pool-key"
        )


_yes_option = click.option(
    "--yes",
    "-y",
    is_flag=True,
    help=("Do not prompt for confirmation, even if seats would be removed or terms narrowed."),
)


@license.command()
@click.argument("file", metavar="FILE")
@click.option("--alone", is_flag=True, help="Remove the codes of all other vendors.")
@click.option(
    "--renumber",
    is_flag=True,
    help="Install the file even if its sequence number is too low, as it can be after add-code.",
)
@click.option("--force", is_flag=True, help="Install the file even if it has no usable code.")
@_yes_option
@with_pool_options
def install(
    pool_options: PoolOptions, file: str, alone: bool, renumber: bool, force: bool, yes: bool
) -> None:
    """Install what a vendor sent on the whole pool (administrator).

    FILE is a license file, license codes, or a saved email with either. If FILE is `-`, it is read
    from standard input.

    A license file replaces the same vendor's previous file and must have a higher `sequence`
    number. Codes from other vendors are kept. Codes without a file, and those of a file that says
    so in its first lines, are added to the installed ones. A node-locked license for this machine
    is saved in your license directory instead, or in the machine's if you use sudo.

    If the file reduces the seats or narrows another term, now or later, the command says so and
    needs confirmation: --yes, or your answer on a terminal. A file without a usable code is
    refused, even with --yes, unless it withdraws a vendor's codes with a single expired one.
    `licraft license rollback` undoes an installation.

    The exit status is 1 without confirmation. JSON fields: `sequence` and `index`, or `path` for a
    node-locked license.

    \b
    licraft license install acme.lic --token-file admin.token
    """
    from licraft.licensing.codes import read_codes_in

    received = _read_received_license(file, is_text="LIC1." in file and not isfile(file))
    if received.is_additive and not alone:
        with prefix_license_errors(file) if isfile(file) else nullcontext():
            if not _save_node_locked_license(pool_options, received.codes):
                _add_codes(pool_options, received.codes, yes)
        return
    if (text := received.file) is None:
        raise click.UsageError("--alone needs a license file, not only license codes")
    with pool_options.create_client() as client:
        with prefix_license_errors(file), client.unless_changed():
            try:
                installed = _install_file(client, text, yes, alone, force)
            except LicenseError as error:
                text = _renumber_or_raise(file, text, error, renumber)
                dropped = _describe_dropped_codes(client, text)
                installed = _install_file(client, text, yes, alone, force, dropped)
        codes: Sequence[CodeView] = ()
        with suppress(ClientError):
            codes = client.license(installed.index).codes
        message = _format_install_result(text, installed.sequence, len(codes))
        pool_options.print_result(installed, message)
        if not pool_options.as_json:
            print_installed_codes(client, installed.index, {c.id for c in read_codes_in(text)})
        with suppress(ClientError):
            _warn_of_codes_for_other_pools(codes, client.pool().pool)
            for line in _describe_code_replacements(codes):
                print_message(line)
            _print_steps_after_install(client)


def _print_steps_after_install(client: Client) -> None:
    """Print a new pool's next steps on a terminal. Scripts take any message here for a warning."""
    if is_stderr_terminal():
        print_setup_steps(client.pool())


def _read_received_license(argument: str, *, is_text: bool) -> ReceivedLicense:
    """Find the license in an argument, which is pasted text or the name of a file."""
    from licraft.licensing.pasted_text import split_codes
    from licraft.licensing.received_licenses import ReceivedLicense, parse_received_license

    if is_text:
        return ReceivedLicense(split_codes(argument), None)
    text = read_license(argument, "surrogateescape")
    with prefix_license_errors(argument):
        if identify_file(text) is FileKind.SALES_REGISTER:  # It has the codes of all customers.
            raise LicenseError(explain_wrong_file(text, FileKind.LICENSE_FILE))
        return parse_received_license(text)


def _install_file(
    client: Client, text: str, yes: bool, alone: bool, force: bool, losses: Sequence[str] = ()
) -> Installed:
    from licraft.licensing.license_checks import unusable_file_error

    preview = client.preview_license(text, alone=alone)
    if preview.unusable and not force:
        for line in preview.lines:
            print_message(line)
        raise unusable_file_error(preview.unusable)
    _confirm_losses(LicensePreview([*preview.lines, *losses], preview.fewer or bool(losses)), yes)
    return client.install_license(text, alone=alone, force=force)


def _describe_dropped_codes(client: Client, text: str) -> list[str]:
    """Name the usable codes that a renumbered file removes. It may predate their purchase."""
    from licraft.licensing.codes import read_codes_in

    kept = {(code.vendor, code.id) for code in read_codes_in(text)}
    vendors = {vendor for vendor, _ in kept}
    return [
        f"{code.feature}: code {code.id} ({_format_code_seats([code])}) is not in this file, and "
        "would be removed"
        for code in client.license().codes
        if code.vendor in vendors and (code.vendor, code.id) not in kept
        if code.status in ("valid", "not_started")
    ]


@license.command()
@click.option(
    "--to",
    metavar="NUMBER",
    type=CountParam(1),
    help="The number that the file had in this pool; default: the previous file.",
)
@_yes_option
@with_pool_options
def rollback(pool_options: PoolOptions, to: int | None, yes: bool) -> None:
    """Undo the last change of the license (administrator).

    This installs the codes that the pool had before, under a new sequence number. It warns and asks
    as `licraft license install` does. A second rollback undoes the first; use --to to go further
    back.

    The exit status is 1 without confirmation, and 4 if the pool does not have the file. JSON
    fields: `sequence` and `index`.

    \b
    licraft license rollback --token-file admin.token
    licraft license rollback --to 7
    """
    with pool_options.create_client() as client, client.unless_changed():
        preview = client.preview_license_rollback(to)
        print_code_changes(preview.changes)
        _confirm_losses(preview.changes, yes, f"a rollback to file number {preview.to}")
        try:
            installed = client.roll_back_license(preview.to)
        except PoolUnavailable:
            print_message(f"to retry, run `licraft license rollback --to {preview.to}`")
            raise
    pool_options.print_result(
        installed,
        f"the codes of license file number {preview.to} are installed again, as number "
        f"{installed.sequence}",
    )


def _renumber_or_raise(file: str, text: str, error: LicenseError, renumber: bool) -> str:
    """Return a rejected license file with the next sequence number, if that is the remedy."""
    from licraft.licensing.license_file import parse_license_file, write_license_file

    # Only the message has this vendor's number. The pool's own may be much higher.
    found = re.search(r"is not newer: the pool has (\d+)", str(error))
    if error.code != "stale_sequence" or found is None:
        raise error
    if not renumber:
        remedy = f"licraft license install {quote_argument(file)} --renumber"
        raise LicenseError(f"{error}, or run `{remedy}`", error.code, error.cause) from None
    read = parse_license_file(text, ())
    return write_license_file(read.pool, int(found[1]) + 1, read.codes)


def _save_node_locked_license(pool_options: PoolOptions, texts: Sequence[str]) -> bool:
    """Save local codes where applications find them. Return False if any code is for a pool."""
    from licraft.client.local.local_codes import is_for_this_machine
    from licraft.licensing.codes import read_code
    from licraft.licensing.customer_files import format_local_license
    from licraft.licensing.license_models import explain_local_code
    from licraft.offline.license_files import license_directories
    from licraft.provisioning.machine_directory import write_for_all_users
    from licraft.util.atomic_files import write_atomically

    codes = [read_code(text, ()) for text in texts]
    if not codes or not all(code.is_local for code in codes):
        return False
    own = [code for code in codes if code.machine and is_for_this_machine(code.machine)]
    if not own:
        raise LicenseError(explain_local_code(codes[0]))
    if all(map(_has_expired, own)):
        raise LicenseError(
            f"{own[0].id} expired on {own[0].expires}: ask the vendor for a new code"
        )
    content = f"{format_local_license(codes)}\n".encode()
    # Under sudo, the user's directory would be root's, which no application of the user reads.
    for_all_users = bool(os.environ.get("SUDO_USER") and is_root())
    directory = license_directories()[for_all_users]
    # Named by its content, the file never overwrites another license.
    path = Path(directory, f"{hashlib.sha256(content).hexdigest()[:12]}.lic")
    try:
        if for_all_users:
            write_for_all_users(path.name, content)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(path, content, 0o666)
    except OSError as error:
        raise CommandError(f"{path} cannot be written: {error.strerror}") from None
    features = join_names(sorted({code.feature for code in own}))
    what = "the cancellation of this" if all(code.cancels for code in own) else "this"
    pool_options.print_result(
        {"path": str(path)}, f"saved {what} machine's license for {features} as {path}"
    )
    return True


def _has_expired(code: LicenseCode) -> bool:
    return (code.expires or date.max) < datetime.now(UTC).date() and not code.cancels


@license.command("add-code")
@click.argument("code", metavar="CODE")
@click.option(
    "--distribution",
    metavar="D",
    callback=validate_distribution,
    help="How to distribute the code's seats, such as alpha:10^beta:5; default: evenly.",
)
@click.option(
    "--threshold",
    metavar="Q",
    type=FractionParam(),
    help=(
        "A server borrows seats when more than this fraction of its allocation is in use, "
        "such as 0.8."
    ),
)
@_yes_option
@with_pool_options
def add_code(
    pool_options: PoolOptions,
    code: str,
    distribution: str | None,
    threshold: float | None,
    yes: bool,
) -> None:
    """Add a license code to the pool's license file (administrator).

    This increments the file's sequence number. Adding a code that is already installed has no
    effect. CODE may also be a file that contains codes, or `-` for standard input. The input may be
    a complete email.

    The exit status is 1 if a loss is not confirmed. JSON fields: `sequence` and `index`.

    \b
    licraft license add-code LIC1.eyJ... --distribution alpha:10^beta:5
    licraft license add-code - < mail.txt
    """
    received = _read_received_license(code, is_text=code != "-" and not isfile(code))
    codes = received.codes
    if not codes:
        raise LicenseError(f"{display_path(code)}: not a license code: nothing begins with `LIC1.`")
    if len(codes) > 1 and (distribution or threshold):
        raise click.UsageError(
            f"found {len(codes)} license codes: with --distribution or --threshold, add one code "
            "at a time"
        )
    _add_codes(pool_options, codes, yes, distribution, threshold)


def _select_codes_to_add(texts: Sequence[str]) -> list[str]:
    """Validate codes before any is added.

    An email may repeat a code, or also have one that a pool would refuse, such as last year's.
    """
    from licraft.licensing.codes import read_code
    from licraft.licensing.license_models import explain_local_code

    codes = list(dict.fromkeys(read_code(text, ()) for text in texts))
    usable = [code for code in codes if not (code.is_local or _has_expired(code))]
    for code in codes if usable else ():
        if code.is_local:
            print_message(explain_local_code(code))
        elif _has_expired(code):
            print_message(f"{code.id} is skipped: it expired on {code.expires}")
    return [code.code for code in usable or codes]


def _add_codes(
    pool_options: PoolOptions,
    texts: Sequence[str],
    yes: bool,
    distribution: str | None = None,
    threshold: float | None = None,
) -> None:
    from licraft.licensing.codes import read_code

    codes = _select_codes_to_add(texts) if texts[1:] else texts
    what = "the code is" if len(codes) == 1 else f"{len(codes)} codes are"
    with pool_options.create_client() as client, client.unless_changed():
        _confirm_losses(client.preview_license("\n".join(codes)), yes)
        if len(codes) == 1:
            installed = client.add_code(codes[0].strip(), distribution, threshold)
        else:
            installed = client.add_codes(codes)
        pool_options.print_result(
            installed, f"{what} in license file number {installed.sequence} of the pool"
        )
        added = {read_code(text, ()).id for text in codes}
        if not pool_options.as_json:
            print_installed_codes(client, installed.index, added)
        with suppress(ClientError):
            for line in _describe_code_replacements(client.license(installed.index).codes, added):
                print_message(line)
            _print_steps_after_install(client)


def _print_codes(codes: Sequence[CodeView]) -> None:
    """Print a table of license codes, with columns for any limits, prices and models."""
    columns = dict(_COLUMNS)
    if any(code.max_ttl or code.no_write_off or code.grace_days is not None for code in codes):
        from licraft.licensing.codes import format_limits

        columns["LIMITS"] = lambda code: format_limits(code) or None
    if any(code.paid_with for code in codes):
        from licraft.licensing.prices import format_price

        columns["PRICE"] = lambda code: format_price(code) or None
    if any(code.cancels for code in codes):
        columns["CANCELS"] = lambda code: code.cancels or None
    if any(code.named_users for code in codes):
        from licraft.licensing.license_models import format_model

        columns["MODEL"] = lambda code: format_model(code) or None
    print_table(columns, codes, _OPTIONAL_COLUMNS)


def _format_install_result(text: str, pool_sequence: int, pool_code_count: int) -> str:
    """Return the message that confirms the installation of the license file `text`.

    `pool_sequence` and `pool_code_count` describe the pool's file afterward. Its sequence number
    may differ from that in `text` even if no codes of other vendors remain, as after --alone.
    """
    from licraft.licensing.codes import read_codes_in

    found = re.search(r"^sequence: *(\d+)\s*$", text, re.MULTILINE)
    if found is None or int(found[1]) == pool_sequence:
        return f"license file number {pool_sequence} is installed on the pool"
    is_merged = pool_code_count > sum(1 for _ in read_codes_in(text))
    merged = "merged with the codes of other vendors, " if is_merged else ""
    return (
        f"license file number {found[1]} is installed; {merged}"
        f"the pool's file has number {pool_sequence}"
    )


def _confirm_losses(preview: LicensePreview, yes: bool, action: str = "installing it") -> None:
    """Print a preview, and require confirmation if anything would be lost."""
    for line in preview.lines:
        print_message(line)
    if preview.fewer and not yes:
        require_confirmation(f"{action} would change the license as shown")


@license.command("set-clock")
@with_pool_options
def set_clock(pool_options: PoolOptions) -> None:
    """Reset a pool clock that has jumped ahead (administrator).

    Licenses expire according to the pool clock. If a server's clock was wrong for hours, the pool
    clock may stay ahead for a long time, and `licraft status` warns about it. This command sets the
    pool clock back to the responding server's clock. It can undo only forward jumps from the last 7
    days. The change is recorded in the audit log.

    The exit status is 0 even if the clock was not changed. JSON fields: `clock`, `index`,
    `set_back` and `ahead`.

    \b
    licraft license set-clock --server https://alpha:7700
    """
    with pool_options.create_client() as client:
        answer = client.set_clock()
    text = f"the pool's clock says {sanitize_for_terminal(answer.clock)}"
    if answer.set_back:
        text += f": it was set back by {format_duration(answer.set_back)}"
    elif answer.set_back == 0:
        text += ": nothing was changed"
    pool_options.print_result(answer, text)
    if answer.ahead:
        print_message(
            f"the pool clock is still {format_duration(answer.ahead)} ahead of this server's "
            "clock, because only jumps from the last 7 days can be undone. If the server's clock "
            "is wrong, correct it"
        )


@license.command()
@click.argument("files", metavar="[FILE [FILE]]", nargs=-1)
@with_pool_options
def diff(pool_options: PoolOptions, files: tuple[str, ...]) -> None:
    """Compare two license files.

    This lists the codes that appear in only one of the files, or with different settings. A single
    FILE is compared with the installed file, and administrators also see which features would lose
    seats. Without FILE, the installed file is compared with any conflicting files that individual
    servers were given under the same sequence number.

    JSON field: `differences`.

    \b
    licraft license diff
    licraft license diff acme.lic
    licraft license diff old.lic new.lic
    """
    from licraft.core.licenses.license import license_code_statuses
    from licraft.licensing.codes import code_view

    if len(files) > 2:
        raise click.UsageError(f"{len(files)} files are given; at most two can be compared")
    read = [(display_path(name), _parse_license_unverified(name)) for name in files]
    if len(read) == 2:
        pairs = [(read[0], read[1])]
    else:
        installed, refused = _fetch_license_files(pool_options, with_refused=not read)
        pairs = [(installed, other) for other in read or refused]
    differences = [
        [*_diff_license_codes(one, other), *_diff_license_codes(other, one)] for one, other in pairs
    ]
    for rows in differences:
        rows.sort(key=lambda row: (str(row["feature"]), str(row["id"])))
    if pool_options.as_json:
        print_json({"differences": differences})
        return
    if not pairs:
        click.echo("no server has a license file that conflicts with the pool's")
    for pair, rows in zip(pairs, differences, strict=True):
        for name, file in pair:
            what = (
                f"number {file.sequence}, {_format_code_count(len(file.codes))}, for "
                f"{_format_target_pool(file)}"
            )
            click.echo(f"{sanitize_for_terminal(name)}: {what}, SHA-256 {file.sha256[:12]}...")
        if rows:
            click.echo()
            _print_differences(rows)
        else:
            click.echo("both have the same codes")
        name, file = pair[1]
        # Signatures cannot be verified without a vendor key, so treat every code as trusted.
        trusted = replace(file, codes=tuple(replace(code, trusted=True) for code in file.codes))
        statuses = license_code_statuses(trusted, file.pool or "", datetime.now(UTC).date())
        for line in _describe_code_replacements(map(code_view, file.codes, statuses)):
            click.echo(f"{sanitize_for_terminal(name)}: {line}")
    if len(read) == 1:
        # Codes from other vendors are kept, so only the pool can compute the resulting totals. The
        # preview requires an administrator token.
        with suppress(ClientError, LicenseError), pool_options.create_client() as client:
            for line in client.preview_license(read[0][1].text).lines:
                click.echo(sanitize_for_terminal(line))


_DIFF_HEADINGS = {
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
"""The column heading for each field of a `license diff` row."""

type NamedFile = tuple[str, LicenseFile]


def _print_differences(rows: Sequence[dict[str, object]]) -> None:
    from licraft.licensing.license_models import format_model
    from licraft.licensing.prices import format_price

    columns: dict[str, Callable[[dict[str, object]], object]] = {
        heading: itemgetter(key) for key, heading in _DIFF_HEADINGS.items()
    }
    # Two codes may differ only in their pool key. A prefix is enough to tell keys apart.
    columns["POOL KEY"] = lambda row: row["pool_key"] and f"{row['pool_key']:.8}..."
    if not any(row["pool_key"] for row in rows):
        del columns["POOL KEY"]
    columns["SEATS"] = lambda row: "uncounted" if "uncounted" in row else row["count"] or None
    if any("named_users" in row for row in rows):
        columns["MODEL"] = lambda row: format_model(row) or None
    if any("price" in row for row in rows):
        columns["PRICE"] = lambda row: format_price(row) or None
    print_table(columns, rows, ("STARTS", "POOL", "VERSION", "THRESHOLD"))


def _parse_license_unverified(file: str) -> LicenseFile:
    from licraft.licensing.license_file import parse_license_file

    text = read_license(file)
    with prefix_license_errors(file):
        return parse_license_file(text, ())


def _fetch_license_files(
    pool_options: PoolOptions, *, with_refused: bool
) -> tuple[NamedFile, list[NamedFile]]:
    """Fetch the installed license file and, if `with_refused`, any files the pool rejected.

    An administrator can give a license file directly to one server. The pool rejects that file if
    it has the same sequence number as the installed file but different contents.
    """
    from licraft.core.licenses.license import NO_LICENSE
    from licraft.licensing.license_file import parse_license_file

    with pool_options.create_client() as client:
        found = client.license()
        view = client.pool()
    _refuse_at_site(view)
    installed = parse_license_file(found.text, ()) if found.sequence else NO_LICENSE
    others = []
    for conflict in found.conflicts if with_refused else ():
        with pool_options.for_server(view, conflict.server).create_client() as client:
            refused = client.license().refused
        if refused is None:
            print_message(
                f"server {conflict.server} did not respond, so its license file cannot be compared"
            )
            continue
        name = f"{conflict.server}: {refused.source}"
        others.append((name, parse_license_file(refused.text, ())))
    return ("installed on the pool", installed), others


def _diff_license_codes(first: NamedFile, other: NamedFile) -> Iterator[dict[str, object]]:
    """Yield a table row for each license code that is in the file `first` but not in `other`.

    A code that is in both files is also listed if the files give it a different seat distribution
    among servers or a different borrowing threshold.
    """
    from licraft.core.seat_distribution import format_distribution
    from licraft.licensing.license_models import model_fields
    from licraft.licensing.prices import price_fields

    def terms(code: LicenseCode) -> tuple[object, ...]:
        return code.code, code.distribution, code.threshold

    has = {terms(code) for code in other[1].codes}
    for code in first[1].codes:
        if terms(code) not in has:
            yield {
                "only_in": first[0],
                **{key: getattr(code, key) for key in list(_DIFF_HEADINGS)[1:]},
                "distribution": format_distribution(code.distribution)
                if code.distribution
                else None,
                **price_fields(code),
                **model_fields(code),
                "code": code.code,
            }


def _warn_of_codes_for_other_pools(codes: Iterable[CodeView], pool: str) -> None:
    """Warn about each license code that grants no seats because it is for another pool."""
    for code in codes:
        if code.status != "other_pool":
            continue
        if code.pool in (None, pool):
            cause = "is bound to the key of another pool"
        elif pool:
            cause = f"is for the pool `{code.pool}`, not for `{pool}`"
        else:
            cause = f"is only for the pool `{code.pool}`, and --pool was not given"
        what = "its price code" if code.paid_with else format_seats(code.count)
        what = "its code" if code.uncounted else what
        print_message(f"{code.feature} {cause}: {what} cannot be used")


def _describe_code_replacements(
    codes: Iterable[CodeView], new: Container[str] | None = None
) -> Iterator[str]:
    """Yield messages about license codes that have been replaced by other codes.

    There are two kinds of message. The first names a code and the codes that it explicitly
    replaces; `new`, if given, limits these messages to the replacing codes with those IDs. The
    second reports that a feature loses seats because a code for one version implicitly replaces the
    codes for other versions.
    """
    for feature, group in groupby(sorted(codes, key=attrgetter("feature")), attrgetter("feature")):
        rows = list(group)
        gone = {code.id: code for code in rows if code.status == "superseded"}
        valid = [code for code in rows if code.status == "valid"]
        for code in valid:
            named = [gone[id] for id in code.replaces or () if id in gone]
            if named and (new is None or code.id in new):
                yield (
                    f"{feature}: {code.id} ({_format_code_seats([code])}) replaces "
                    f"{join_names([old.id for old in named])} ({_format_code_seats(named)})"
                )
        by_name = {id for code in rows for id in code.replaces or ()}
        old = [code for code in gone.values() if code.id not in by_name]
        # Additive codes are superseded only while a server still runs the first release.
        waits = any(code.replaces is not None for code in old)
        left = [code for code in valid if waits or code.replaces is None]
        before, count = (sum(code.count for code in part) for part in (old, left))
        if (before > count or waits) and not any(code.uncounted for code in (*old, *left)):
            versions = ", ".join(sorted({code.version or "no version" for code in old}))
            yield (
                f"{feature}: only {count} of {before + count} seats are valid: a code for version "
                f"{left[0].version} replaces the codes for {versions}"
                + (", until every server has started with this release" if waits else "")
            )


def _format_code_seats(codes: Iterable[CodeView]) -> str:
    """Format the seats or prices of license codes, for example `2 seats for 2026 and 1 seat`."""
    parts = [format_code_amount(c) + (f" for {c.version}" if c.version else "") for c in codes]
    return join_names(parts)


def _format_code_count(count: int) -> str:
    return format_count(count, "license code")


def _format_target_pool(file: LicenseFile) -> str:
    return f"pool {file.pool}" if file.pool else "any pool"
