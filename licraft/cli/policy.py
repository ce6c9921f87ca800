"""`licraft policy`: manage access rules, and import them from other license managers."""

import re
from contextlib import suppress
from datetime import UTC, datetime
from difflib import unified_diff
from os.path import isfile
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.input_files import (
    display_path,
    expect_file,
    read_bytes,
    read_text,
    reject_wrong_file,
)
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import CountParam
from licraft.cli.common.terminal.confirmation import require_confirmation, yes_option
from licraft.cli.common.terminal.errors import DENIED, OK, CommandError
from licraft.cli.common.terminal.output import (
    format_age,
    join_names,
    print_json,
    print_message,
    print_table,
    sanitize_for_terminal,
)
from licraft.errors import ClientError, PoolUnavailable
from licraft.schema.fields import MAX_LICENSE_BYTES, MAX_POLICY_CHARS
from licraft.util.delivered_text import unwrap_json
from licraft.util.file_kinds import FileKind

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.policies.import_result import ImportedLine
    from licraft.policies.policy import Policy
    from licraft.schema.ldap_groups import LdapGroupList
    from licraft.schema.policies import PolicyPreview

_MAX_NAMES_SHOWN = 5

_anyway_option = click.option(
    "--anyway", is_flag=True, help="Install the policy even if it contains a likely mistake."
)


def _parse_package_options(
    context: click.Context, option: click.Parameter, given: tuple[str, ...]
) -> dict[str, list[str]]:
    """Parse --package values such as `suite=cad,sim` into the features of each package."""
    found = {}
    for text in given:
        name, _, features = text.partition("=")
        name = name.strip()
        if name in found:
            raise click.BadParameter(f"{name!r} is given twice")
        found[name] = [feature.strip() for feature in features.split(",") if feature.strip()]
        if not name or not found[name] or re.search(r"\w[\s;=]+\w", features):
            raise click.BadParameter(f"found {text!r}; expected a package with its features: s=a,b")
    return found


def _parse_feature_options(
    context: click.Context, option: click.Parameter, given: tuple[str, ...]
) -> list[str]:
    """Parse --features values, each of which is a list such as `cad,sim` or a license file."""
    found: list[str] = []
    for text in given:
        # A feature may have the name of a file in this directory, such as its program.
        names = _read_licensed_features(text) if isfile(text) else []
        if not names and re.search(r"\.(lic|dat|txt)$|[/\\]", text, re.IGNORECASE):
            raise click.BadParameter(f"{text} is not a FlexNet, RLM or licraft license file")
        names = names or text.replace(",", " ").split()
        if not names or "*" in names:
            raise click.BadParameter(f"found {text!r}; expected one vendor's features: cad,sim")
        found += names
    return found


def _read_licensed_features(file: str) -> list[str]:
    """Return the features in a license file of FlexNet, RLM or licraft, which has one vendor."""
    from licraft.licensing.codes import read_codes_in
    from licraft.policies.vendor_features import find_licensed_features

    text = read_text(file, MAX_LICENSE_BYTES, "replace")
    vendors = find_licensed_features(text)
    for code in read_codes_in(text):
        vendors.setdefault(code.vendor, []).append(code.feature)
    if len(vendors) > 1:
        raise click.BadParameter(
            f"{file} has the features of several vendors ({join_names(list(vendors))}): name the "
            "features instead"
        )
    return next(iter(vendors.values()), [])


@click.group()
def policy() -> None:
    """Control who may use which features.

    A policy is a YAML file with access rules, limits and reservations. The first `allow` or `deny`
    rule that matches decides. A pool has one policy, and every server stores a copy.
    """


@policy.command()
@click.option(
    "--number", type=CountParam(1), help="Print this earlier policy instead (administrator)."
)
@with_pool_options
def show(pool_options: PoolOptions, number: int | None) -> None:
    """Print the installed policy.

    \b
    licraft policy show > policy.yaml
    licraft policy show --number 3
    """
    with pool_options.create_client() as client:
        found = client.past_policy(number) if number else client.policy()
        parent = _fetch_parent_name(client) if found.number else ""
    if parent:
        print_message(
            f"this is the policy of the parent pool {parent}; `licraft site show` lists the rules "
            "that a site cannot enforce"
        )
    if pool_options.as_json:
        print_json(found)
    elif found.number:
        click.echo(found.text.rstrip("\n"))
    else:
        print_message("no policy is installed: everybody may use every feature")


@policy.command()
@click.argument("file", metavar="FILE")
@with_pool_options
def check(pool_options: PoolOptions, file: str) -> int:
    """Preview how a policy would affect the current seat holders.

    Nothing is installed. The exit status is 1 if the policy contains a likely mistake.

    JSON fields: `rules` and `doubts` (warnings), with their line numbers.

    \b
    licraft policy check policy.yaml
    """
    text, read = _read_policy_file(file)
    with pool_options.create_client() as client:
        preview = _preview_policy(client, text, read)
    if pool_options.as_json:
        print_json(preview)
    else:
        _print_policy_preview(preview)
        _print_warnings(file, preview)
    return DENIED if preview.doubts else OK


@policy.command()
@click.argument("file", metavar="FILE")
@_anyway_option
@yes_option
@with_pool_options
def install(pool_options: PoolOptions, file: str, anyway: bool, yes: bool) -> None:
    """Install a policy on the whole pool (administrator).

    The policy's `number` must be higher than that of the installed policy. Current holders keep
    their seats, unless an `idle` or `max_time` rule reclaims them. To remove a policy,
    install one with `rules: []`.

    The effect on the current checkouts is printed, as by `licraft policy check`. If checkouts have
    already lasted longer than a `max_time` rule allows, the command needs confirmation.

    \b
    licraft policy install policy.yaml --token-file admin.token
    """
    text, read = _read_policy_file(file)
    with pool_options.create_client() as client, client.unless_changed():
        client.policy()  # The policy that this one replaces.
        preview = _preview_policy(client, text, read)
        _present_preview(pool_options, preview, file, anyway=anyway)
        if not yes and _announce_overdue_checkouts(client, read, preview):
            require_confirmation("the policy would end these checkouts")
        installed = client.install_policy(text, anyway=anyway)
    pool_options.print_result(installed, f"policy {installed.number} is installed on the pool")


def _present_preview(
    pool_options: PoolOptions, preview: PolicyPreview, source: str, *, anyway: bool
) -> None:
    """Print what a policy would do. Raise CommandError if it has warnings, unless `anyway`."""
    if pool_options.as_json:
        _print_site_exceptions(preview)
    else:
        _print_policy_preview(preview)
    if preview.doubts and not anyway:
        _print_warnings(source, preview)
        raise CommandError(
            "nothing was installed; use --anyway to install the policy despite the warnings"
        )


@policy.command()
@with_pool_options
def history(pool_options: PoolOptions) -> None:
    """List the installed policy and the earlier ones (administrator).

    JSON field: `policies`, each with `number`, `installed_at` and `installed_by`.

    \b
    licraft policy history
    """
    with pool_options.create_client() as client:
        policies = client.policy_history()
    if pool_options.as_json:
        print_json({"policies": policies})
    elif not policies:
        print_message("no policy is installed: everybody may use every feature")
    else:
        print_table(
            {
                "NUMBER": lambda each: each.number,
                "INSTALLED": lambda each: each.installed_at or None,
                "BY": lambda each: each.installed_by or None,
            },
            policies,
        )


@policy.command()
@click.option(
    "--to",
    metavar="NUMBER",
    type=CountParam(1),
    help="The number of the earlier policy; default: the previous one.",
)
@_anyway_option
@yes_option
@with_pool_options
def rollback(pool_options: PoolOptions, to: int | None, anyway: bool, yes: bool) -> None:
    """Install an earlier policy again, under the next number (administrator).

    This warns and asks as `licraft policy install` does. The replaced policy stays in the history,
    so a second rollback undoes the first. Use --to to go further back.

    JSON fields: `number` and `index`.

    \b
    licraft policy rollback --token-file admin.token
    licraft policy rollback --to 3
    """
    from licraft.policies.policy import read_policy

    with pool_options.create_client() as client, client.unless_changed():
        to = to or next((each.number for each in client.policy_history()[1:]), None)
        if to is None:
            raise CommandError("the pool has no earlier policy to roll back to")
        text = client.past_policy(to).text
        read = read_policy(text, f"policy {to}")
        preview = _preview_policy(client, text, read)
        _present_preview(pool_options, preview, f"policy {to}", anyway=anyway)
        if not yes and _announce_overdue_checkouts(client, read, preview):
            require_confirmation("the policy would end these checkouts")
        try:
            installed = client.roll_back_policy(to, anyway=anyway)
        except PoolUnavailable:
            print_message(f"to retry, run `licraft policy rollback --to {to}`")
            raise
    pool_options.print_result(
        installed, f"the rules of policy {to} are installed again, as policy {installed.number}"
    )


@policy.command()
@click.argument("file", metavar="FILE")
@with_pool_options
def diff(pool_options: PoolOptions, file: str) -> None:
    """Compare a policy with the installed one, line by line.

    \b
    licraft policy diff policy.yaml
    """
    text, _ = _read_policy_file(file)
    with pool_options.create_client() as client:
        installed = client.policy()
    names = f"installed, number {installed.number}", sanitize_for_terminal(display_path(file))
    lines = list(
        unified_diff(installed.text.splitlines(), text.splitlines(), *names, lineterm="", n=1)
    )
    if pool_options.as_json:
        print_json({"difference": lines})
    else:
        click.echo("\n".join(map(sanitize_for_terminal, lines)) or "the policies are identical")


@policy.command()
@click.option("--members", is_flag=True, help="List the members of each group (administrator).")
@with_pool_options
def groups(pool_options: PoolOptions, members: bool) -> int:
    """List the policy's LDAP groups, with their sizes and last synchronization.

    Without --members, the exit status is 1 if a group is not up to date.

    JSON fields: `groups` and `error`, or with --members only `members`.

    \b
    licraft policy groups
    licraft policy groups --members | grep ann
    """
    with pool_options.create_client() as client:
        listing = client.ldap_groups()
        if not members:
            return _print_ldap_groups(pool_options, listing)
        names = client.ldap_members()
    if pool_options.as_json:
        print_json({"members": names})
    else:
        for group, users in sorted(names.items()):
            lines = (sanitize_for_terminal(f"{group}: {user}") + "\n" for user in users)
            click.echo("".join(lines), nl=False)
    return OK


@policy.command()
@click.option(
    "--accept",
    multiple=True,
    metavar="GROUP",
    help="Remove this group's former members even if the change looks suspicious. Repeatable.",
)
@click.option(
    "--retry-password",
    is_flag=True,
    help="Retry a password that the directory has rejected. This can lock the account.",
)
@with_pool_options
def sync(pool_options: PoolOptions, accept: tuple[str, ...], retry_password: bool) -> int:
    """Synchronize the policy's LDAP groups now (administrator).

    The exit status is 1 if a group is still not up to date.

    JSON fields: `groups` and `error`.

    \b
    licraft policy sync
    licraft policy sync --accept "CAD Designers"
    """
    with pool_options.create_client() as client:
        groups = client.sync_ldap_groups(accept=accept, retry_password=retry_password)
        return _print_ldap_groups(pool_options, groups)


def _print_ldap_groups(pool_options: PoolOptions, listing: LdapGroupList) -> int:
    problems = [f"{group.name}: {group.problem}" for group in listing.groups if group.problem]
    problems += [f"the directory cannot be read: {listing.error}"] if listing.error else []
    if pool_options.as_json:
        print_json(listing)
    elif not listing.groups:
        print_message("the installed policy has no LDAP groups")
    else:
        print_table(
            {
                "GROUP": lambda each: each.name,
                "MEMBERS": lambda each: each.size,
                "UNRESOLVED": lambda each: each.unresolved,
                "SYNCHRONIZED": lambda each: (
                    f"{format_age(each.synced_at)} ago" if each.synced_at else "never"
                ),
            },
            listing.groups,
        )
        for problem in problems:
            print_message(problem)
    return DENIED if problems else OK


@policy.command("import")
@click.argument("file", metavar="FILE")
@click.option(
    "--product",
    type=click.Choice(["flexnet", "rlm", "sentinel"]),
    help="The license manager that the file is from; default: detect it from the content.",
)
@click.option(
    "--number", type=CountParam(1), default=1, show_default=True, help="The policy's number."
)
@click.option(
    "--package",
    "packages",
    multiple=True,
    metavar="NAME=F,F",
    callback=_parse_package_options,
    help="The features in a package that the FlexNet file refers to.",
)
@click.option(
    "--features",
    metavar="F,F|FILE",
    multiple=True,
    callback=_parse_feature_options,
    help="The vendor's features, or its license file. Lines such as INCLUDEALL apply only to them.",
)
def import_(
    file: str, product: str | None, number: int, packages: dict[str, list[str]], features: list[str]
) -> None:
    """Convert another license manager's options file to a policy.

    This reads FlexNet and RLM options files and Sentinel lsreserv files. The policy is printed on
    standard output, and a report on each input line on standard error.

    Without --features, lines for all features also apply to those of other vendors in the pool. The
    exit status is 2 if the file has faulty lines and no rule could be converted.

    --features and --package may be repeated.

    \b
    licraft policy import vendor.opt > policy.yaml
    licraft policy import vendor.opt --features cad,sim > policy.yaml
    """
    from licraft.policies import options_file, sentinel_reservations

    text = _read_import_file(file)
    reason = ""
    if product == "sentinel" or (product is None and sentinel_reservations.is_lsreserv_file(text)):
        result = sentinel_reservations.read_lsreserv(text, features)
    else:
        names = {"flexnet": options_file.FLEXNET, "rlm": options_file.RLM}
        name = names[product] if product else options_file.detect_product(text)
        result = options_file.read_options_file(text, name, packages, features)
        if product is None and (line := options_file.find_first_rlm_specific_line(text)):
            reason = f" because of line {line}; if it is a FlexNet file, use --product flexnet"
    if result.lines and len(result.unrecognized) == len(result.lines):
        # The lines are not shown, because an unknown file may be long or secret.
        raise CommandError(
            f"{display_path(file)}: no line is in {result.product} format: expected a FlexNet or "
            "RLM options file, or a Sentinel lsreserv file; --product overrides the format"
        )
    has_failed = bool(result.to_review) and not result.has_converted_rules
    if not has_failed:
        click.echo(result.render_policy(number, display_path(file)), nl=False)
    click.echo(
        f"reading {sanitize_for_terminal(display_path(file))} in {result.product} format{reason}",
        err=True,
    )
    for imported_line in result.lines:
        click.echo(sanitize_for_terminal(_format_import_report_line(imported_line)), err=True)
    if has_failed:
        raise CommandError("no rule could be converted: correct the lines above, and try again")
    if result.reaches_other_vendors:
        print_message(
            'the rules for "*" also apply to the features of other vendors in the pool: limit them '
            "to this vendor with --features"
        )
    if numbers := [f"line {number}" for number in sorted(result.to_review)]:
        print_message(
            f"review {join_names(numbers)} before you install this policy: not every restriction "
            "could be converted exactly"
        )
    if not result.has_converted_rules:
        print_message(
            "the file has no access rules, so this policy lets everybody use every feature"
        )


def _format_import_report_line(line: ImportedLine) -> str:
    text = line.text if len(line.text) <= 60 else f"{line.text[:57]}..."
    reason = f": {line.why}" if line.why else ""
    return f"line {line.number}, {line.verdict.value}: {text}{reason}"


def _read_import_file(file: str) -> str:
    """Read another license manager's file, without the characters that would disguise a name."""
    from licraft.util.text_input import decode_text, normalize_nfc

    data = read_bytes(file, MAX_POLICY_CHARS)
    reject_wrong_file(file, FileKind.OPTIONS, FileKind.RESERVATIONS)
    source = display_path(file)
    # Only comments may be in another encoding. Their odd bytes become question marks.
    text = re.sub(
        r'"[^"\n]*"|(?<!\S)(#.*)',
        lambda found: found[1].encode(errors="replace").decode() if found[1] else found[0],
        decode_text(data, source, MAX_POLICY_CHARS, "surrogateescape"),
    )
    text = decode_text(text.encode(errors="surrogateescape"), source, MAX_POLICY_CHARS)
    return normalize_nfc(re.sub("[\u201c-\u201e]", '"', re.sub("[\x1a\u200b\ufeff]", "", text)))


def _read_policy_file(file: str) -> tuple[str, Policy]:
    from licraft.policies.policy import read_policy
    from licraft.util.text_input import normalize_nfc

    with expect_file(file, FileKind.POLICY):
        text = normalize_nfc(unwrap_json(read_text(file, MAX_POLICY_CHARS)))
        return text, read_policy(text, display_path(file), is_new=True)


def _preview_policy(client: Client, text: str, read: Policy) -> PolicyPreview:
    """Compute how a policy would affect the current seat holders, without installing it.

    The computation runs in this process instead of on a server, so it needs no admin token. The
    exception is a policy with LDAP groups, which only the servers can read.
    """
    from licraft.cli.common.checkout_paging import fetch_checkouts
    from licraft.policies.preview import preview_policy
    from licraft.policies.site_exceptions import announce_policy

    if parent := _fetch_parent_name(client):
        raise CommandError(
            "this pool is a site, which follows its parent's policy: run this command against the "
            f"pool {parent}"
        )
    if read.ldap_groups:
        return client.preview_policy(text)
    features = client.features()
    preview = preview_policy(read, features, fetch_checkouts(client, features), datetime.now(UTC))
    with suppress(ClientError):  # A guest may not list the sites.
        sites = [each.name for each in client.sites().sites]
        preview.sites = announce_policy(read, sites)
        preview.missing += ["those at sites"] if sites else []
    return preview


def _announce_overdue_checkouts(client: Client, read: Policy, preview: PolicyPreview) -> bool:
    """Name the holders whom a `max_time` rule would cut off. Return whether there may be any."""
    from licraft.cli.common.ending_checkouts import announce_ending
    from licraft.policies.preview import is_overdue

    if "max_time" not in read.rule_types:
        return False
    fate = "would end after the warning time of a `max_time` rule"
    if not read.ldap_groups:
        now = datetime.now(UTC)
        return announce_ending(client, select=lambda each: is_overdue(read, each, now), fate=fate)
    # Only the servers know the groups' members, and their preview leaves out the sites.
    effects = (each for each in preview.rules if each.rule.startswith("max_time "))
    if names := sorted({name for each in effects for name in each.refused}):
        print_message(f"the checkouts of {join_names(names)} {fate}")
    return bool(names)


def _fetch_parent_name(client: Client) -> str:
    """Return the name of the parent pool, or "" if the pool is not a site."""
    try:
        return client.pool().parent or ""
    except ClientError:
        return ""  # The name only improves a message. A site's servers refuse a policy anyway.


def _print_policy_preview(preview: PolicyPreview) -> None:
    if not preview.rules:
        click.echo("no rules: everybody may use every feature")
        return
    print_table(
        {
            "LINE": lambda each: each.line,
            "RULE": lambda each: each.rule,
            "HOLDERS IT WOULD DENY": lambda each: (
                join_names(each.refused, _MAX_NAMES_SHOWN) if each.refused else "-"
            ),
        },
        preview.rules,
    )
    click.echo()
    _print_site_exceptions(preview)
    if preview.missing:
        print_message(
            "this preview is incomplete: some holders are missing "
            f"({join_names(preview.missing, _MAX_NAMES_SHOWN)})"
        )


def _print_site_exceptions(preview: PolicyPreview) -> None:
    for line in preview.sites:
        print_message(line)


def _print_warnings(file: str, preview: PolicyPreview) -> None:
    for warning in preview.doubts:
        print_message(f"{display_path(file)}, line {warning.line}: {warning.detail}")
