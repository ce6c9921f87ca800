"""`licraft setup`: its options, its questions and the order of its steps.

Each step compares the machine with the pool directory, so a repeated run finishes an earlier one.
"""

import os
import sys
import tempfile
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, BinaryIO

import click

from licraft.cli.common.parameters.param_types import CountParam, DurationParam
from licraft.cli.common.rolling_upgrade import explain_no_rolling_upgrade
from licraft.cli.common.terminal.confirmation import is_interactive
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import join_names, print_message
from licraft.cli.deploy.managed_pool import ManagedPool
from licraft.cli.deploy.root_shell import DeployError
from licraft.cli.init import LAST_PORT
from licraft.cli.pool.settings import set_pool
from licraft.cli.setup import (
    checks,
    daily,
    firewall,
    growth,
    handover,
    installed_changes,
    network,
    outbound,
    pool_contents,
    recovery,
    summary,
)
from licraft.cli.setup.installers import (
    Installer,
    SystemInstaller,
    choose_installer,
    list_system_server_files,
    move_data_to_system,
)
from licraft.cli.setup.layout import (
    DEFAULT_KEEP_DAYS,
    SINGLE_SERVER_TTL_S,
    SYSTEM_DATA_DIR,
    SYSTEM_LAYOUT,
    Layout,
    SetupRecord,
    read_own_server,
    read_record,
    stage_directory,
)
from licraft.cli.setup.programs import capture_command, find_own_command
from licraft.cli.setup.takeover import MOVING_SUFFIX, take_over_pool
from licraft.cli.setup.uninstall import uninstall
from licraft.config.settings import MAX_CLIENT_URLS
from licraft.errors import LicenseError
from licraft.licensing.keys import VendorPublicKey, load_public_keys, merge_keys
from licraft.licensing.quoting import one_line
from licraft.provisioning.archive import list_vendor_keys
from licraft.provisioning.certificate_renewal import RENEW_BEFORE
from licraft.provisioning.directory_connection import read_directory_connection
from licraft.provisioning.pool_directory import read_servers
from licraft.provisioning.pool_files import DEFAULT_API_PORT, PEER_PORT_OFFSET, PlannedServer
from licraft.replication.journal import has_stored_log
from licraft.reports.numpy_support import find_numpy_problem
from licraft.schema.pool import MAX_TTL_S
from licraft.system.own_addresses import is_own_host
from licraft.util.portable.accounts import find_account, is_administrator
from licraft.util.portable.shells import join_command
from licraft.util.text_input import to_safe_line
from licraft.util.value_parsing import NAME_PATTERN, format_duration

if sys.platform == "win32":
    from licraft.cli.setup import windows

_FIRST_UNPRIVILEGED_PORT = 1024


@dataclass(slots=True)
class _Options:
    """The command line. None keeps an earlier choice, or else takes the default."""

    addresses: tuple[str, ...]
    port: int | None
    pool: str | None
    vendor_keys: tuple[Path, ...]
    license_updates: bool | None
    proxy: str | None
    proxy_password_file: BinaryIO | None
    no_proxy: str | None
    ca_file: Path | None
    ttl_s: float | None
    backup_dir: Path | None
    keep_days: int | None
    firewall: bool | None
    output: Path | None
    from_user: str | None
    restore: Path | None
    now: bool
    verbose: bool
    yes: bool


@click.command()
@click.option(
    "--address",
    "addresses",
    metavar="HOST",
    multiple=True,
    callback=lambda _context, _option, texts: _parse_addresses(*texts),
    help="The name or IP address at which desktops reach this machine; default: its IP address. "
    "Repeat it for a VPN's or a public address.",
)
@click.option(
    "--port",
    type=CountParam(_FIRST_UNPRIVILEGED_PORT, LAST_PORT),
    help=f"The port for desktops; default: {DEFAULT_API_PORT}. The peer port is "
    f"{PEER_PORT_OFFSET} higher.",
)
@click.option("--pool", metavar="NAME", help="The pool's permanent name; default: the host name.")
@click.option(
    "--vendor-key",
    "vendor_keys",
    multiple=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="A vendor's public key to add to those in the archive; repeat for more.",
)
@click.option(
    "--license-updates/--no-license-updates",
    default=None,
    help="Fetch licenses and renewals from the vendors whose keys name an address; default: ask, "
    "or else no.",
)
@click.option(
    "--proxy",
    metavar="URL",
    callback=lambda _context, _option, text: text if text is None else _parse_proxy(text),
    help=f"The HTTP proxy for license updates and notifications, or `{outbound.NO_PROXY}`.",
)
@click.option(
    "--proxy-password-file",
    metavar="FILE",
    type=click.File("rb"),
    help="A file with the password for the user in the proxy's URL, or - for standard input.",
)
@click.option(
    "--no-proxy",
    metavar="HOSTS",
    help="The hosts, domains and networks to reach without the proxy, separated by commas.",
)
@click.option(
    "--ca-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Your company's CA certificate, if its proxy inspects TLS.",
)
@click.option(
    "--ttl",
    "ttl_s",
    metavar="TIME",
    type=DurationParam(0.2, MAX_TTL_S),
    help="How long a seat stays valid without a heartbeat. Applications outlast an outage of up to "
    f"{summary.SAFE_PART_OF_TTL:.0%} of this time; default: "
    f"{format_duration(SINGLE_SERVER_TTL_S)}, or 1m once the pool has three servers.",
)
@click.option(
    "--backup-dir",
    type=click.Path(path_type=Path, file_okay=False),
    help=f"Where to store the daily backups; default for root: {SYSTEM_LAYOUT.backups}.",
)
@click.option(
    "--keep-days",
    type=CountParam(1),
    help=f"How many days of backups to keep; default: {DEFAULT_KEEP_DAYS}.",
)
@click.option(
    "--firewall/--no-firewall",
    default=None,
    help="Open the port to everyone in firewalld, ufw or Windows Firewall; default: only if the "
    "firewall's settings do not mention the port.",
)
@click.option(
    "--output",
    type=click.Path(path_type=Path, file_okay=False),
    help="Where to write the license request and the connection file; default: the current "
    "directory, or your home directory if you cannot write there.",
)
@click.option(
    "--user",
    is_flag=True,
    help="Install in your home directory, which is the default without root.",
)
@click.option(
    "--from-user",
    metavar="NAME",
    help="Take over the server that this user set up without root; default: the user of sudo.",
)
@click.option(
    "--restore",
    type=click.Path(path_type=Path, exists=True),
    help="Recreate a lost server from this backup, or from the newest one in this directory.",
)
@click.option(
    "--now",
    is_flag=True,
    help="With --restore: do not wait for old seats to expire. Safe only if the old server has "
    "been off for longer than its ttl.",
)
@click.option(
    "--daily",
    "is_daily",
    is_flag=True,
    help="Only run the daily job: back up, and renew certificates that expire within "
    f"{RENEW_BEFORE.days} days.",
)
@click.option(
    "--uninstall",
    "is_uninstall",
    is_flag=True,
    help="Make a last backup, and remove what setup has added. Other files stay.",
)
@click.option("--delete-backups", is_flag=True, help="With --uninstall: delete its backups too.")
@click.option("--verbose", is_flag=True, help="Also show what has not changed since the last run.")
@click.option(
    "--yes", is_flag=True, help="Ask no questions: use the defaults, and accept the losses."
)
def setup(
    user: bool, is_daily: bool, is_uninstall: bool, delete_backups: bool, **given: Any
) -> None:
    """Make this machine a license server for your desktops.

    This creates a pool of one server with HTTPS and access tokens, starts it now and at every boot,
    and schedules daily backups and the renewal of its certificates. It writes a license request
    for your vendor and a connection file for the desktops. Afterward, other commands need no
    options on this machine.

    Repeat the command to add a vendor, change an option, upgrade from a newer archive, or finish
    after an interruption. Earlier choices stay in effect, and applications keep their seats. After
    a change of the address or the port, they need the new connection file, so that change needs
    confirmation.

    Without root or systemd, the command still starts the server, and lists what remains to be
    done. On Windows, it needs the ZIP file and administrator rights. Without a terminal, it uses
    the defaults instead of asking.

    \b
    licraft setup
    licraft setup --address licenses.example.com --vendor-key vendor.pub --yes
    licraft setup --license-updates --proxy http://proxy.example.com:3128
    licraft setup --restore /mnt/backups
    """
    options = _Options(**given)
    is_system = sys.platform == "win32" or (is_administrator() and not user)
    layout = SYSTEM_LAYOUT if is_system else Layout.in_home(Path.home())
    has_choices = any(value for name, value in given.items() if name not in ("yes", "verbose"))
    if is_daily and has_choices:
        raise click.UsageError("--daily uses the saved choices: change them without --daily")
    if is_uninstall and (has_choices or is_daily):
        raise click.UsageError("--uninstall takes only --user, --delete-backups and --yes")
    if delete_backups and not is_uninstall:
        raise click.UsageError("--delete-backups needs --uninstall")
    _validate_options(options, layout)
    if not (layout.is_system or user or layout.has_pool) and SYSTEM_LAYOUT.has_pool:
        raise CommandError(
            f"this machine's server, in {SYSTEM_LAYOUT.pool}, was set up as root: run this "
            "command with sudo"
        )
    # These would redirect the commands that setup runs, or override the server's configuration.
    for name in [name for name in os.environ if name.startswith("LICRAFT_")]:
        del os.environ[name]
    os.umask(0o022)
    try:
        if sys.platform == "win32":
            for_user = user or bool(options.from_user)
            windows.prepare_machine(for_user=for_user, backup_dir=options.backup_dir)
        with layout.lock(removes_file=is_uninstall):
            if is_daily:
                daily.run_daily_job(layout)
            elif is_uninstall:
                installer = _choose_installer(layout)
                uninstall(layout, installer, delete_backups=delete_backups, yes=options.yes)
            else:
                _set_up(layout, options)
        if sys.platform == "win32" and is_uninstall:
            windows.remove_program()
    except OSError as error:
        reason = f"{error.filename}: {error.strerror}" if error.filename else str(error)
        raise CommandError(f"{reason}; fix that, and repeat setup") from None


def _choose_installer(layout: Layout) -> Installer:
    if sys.platform == "win32":
        return windows.WindowsInstaller(layout)
    return choose_installer(layout)


def _validate_options(options: _Options, layout: Layout) -> None:
    if options.now and not options.restore:
        raise click.UsageError("--now needs --restore")
    if options.restore and (options.pool or options.from_user):
        raise click.UsageError("--restore cannot be combined with --pool or --from-user")
    if options.from_user and not layout.is_system:
        raise click.UsageError("--from-user needs root, and cannot be combined with --user")
    if options.pool is not None and not NAME_PATTERN.fullmatch(options.pool):
        raise click.UsageError("--pool: use at most 64 letters, digits and . _ -")
    for path in filter(None, (options.backup_dir, options.output)):
        if any(path.resolve().is_relative_to(each) for each in (layout.pool, SYSTEM_DATA_DIR)):
            raise click.UsageError(f"{path} is among the server's own files: choose another place")


def _require_rolling_upgrade(layout: Layout, options: _Options) -> None:
    """Refuse to restart the servers of a grown pool one at a time, if that would split it."""
    if options.restore:
        return  # It is for one server, whose files may be damaged.
    is_grown = layout.has_pool and len(read_servers(layout.pool)) > 1
    if is_grown and (reason := explain_no_rolling_upgrade(ManagedPool(layout.pool, None).view)):
        raise DeployError(f"{reason}; nothing was changed")


def _set_up(layout: Layout, options: _Options) -> None:
    bundled = [key for file in list_vendor_keys() for key in load_public_keys(file)]
    keys = [*bundled, *(key for file in options.vendor_keys for key in load_public_keys(file))]
    route = outbound.read_choices(
        options.proxy, options.proxy_password_file, options.no_proxy, options.ca_file
    )
    checks.require_disk_space(
        [layout.pool.parent, *([SYSTEM_DATA_DIR] if layout.is_system else [])]
    )
    if options.backup_dir:
        options.backup_dir.mkdir(0o700, parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=options.backup_dir).close()
    installer = _choose_installer(layout)
    _require_rolling_upgrade(layout, options)
    installer.require_replaceable_program()
    if problem := find_numpy_problem():
        print_message(problem)
    if options.restore:
        wait_s = None if options.now else options.ttl_s or 0.0
        recovery.restore_files(
            layout,
            installer,
            options.restore,
            options.addresses,
            wait_s,
            yes=options.yes,
            adds_vendor_keys=bool(keys),
        )
    installer.is_fresh = bool(options.restore) or not layout.has_pool
    remaining = []
    if not installer.is_fresh:
        remaining += installed_changes.adopt_edited_files(layout)
    if layout.has_pool or _adopt_existing_pool(layout, options):
        summary.assume_handed_over(layout.pool)
    else:
        if is_interactive() and not options.yes:
            _ask_questions(layout, options, keys)
        _create_pool(layout, options)
    remaining += daily.renew_expired(layout.pool)
    checks.require_valid_certificates(layout)
    remaining += _apply_options(layout, options)
    remaining += outbound.save_settings(read_own_server(layout.pool), route)
    _add_vendors(layout, options, bundled, keys[len(bundled) :])
    if isinstance(installer, SystemInstaller):
        move_data_to_system(read_own_server(layout.pool))
    with installed_changes.keep_directory_mode(layout, remaining):
        with outbound.hide_proxy_variables():
            installer.install()
        recovery.restore_state(layout, options.ttl_s, now=options.now)
        with suppress(DeployError):  # The daily job tries again.
            daily.renew_if_due(layout)
        if options.ttl_s:
            capture_command(set_pool, "--ttl", f"{options.ttl_s:g}", "--dir", layout.pool)
        growth.shorten_default_ttl(layout.pool)
        if installer.has_timer:
            daily.expect_daily_backups(layout.pool, even_if_turned_off=installer.is_fresh)
        remaining += firewall.open_port(layout, is_requested=bool(options.firewall))
        problems = outbound.check_license_updates(layout.pool)
        remaining += outbound.advise_on_route(read_own_server(layout.pool))
        output = handover.write_handover_files(layout, options.output)
    backup = daily.back_up(layout, quiet=True)
    if (view := ManagedPool(layout.pool, None).view) is None:
        raise DeployError("the server has stopped responding: repeat setup")
    remaining += dict.fromkeys(installer.remaining)
    if backup.stat().st_dev == layout.pool.stat().st_dev:
        remaining.append(
            "The backups are on the server's own disk. Copy them elsewhere regularly, or repeat "
            "setup with --backup-dir. Keep them secret."
        )
    if not layout.is_system:
        remaining.append(
            "To make this a system service, with the same license and connection file, run:\n"
            f"sudo {join_command(find_own_command())} setup"
        )
    problems += [
        to_safe_line(f"Fix this alert: {alert.text}.")
        for alert in view.concerns
        if alert.code == "disk_full"
    ]
    summary.Summary(layout, view, verbose=options.verbose).print(
        installer, output, remaining, problems
    )


def _adopt_existing_pool(layout: Layout, options: _Options) -> bool:
    """Take over a user's pool if there is one, and refuse to replace any other server."""
    if not layout.is_system:
        if (moving := layout.pool.with_suffix(MOVING_SUFFIX)).exists():
            raise CommandError(
                f"root has begun to take this server over, from {moving}: repeat setup with sudo"
            )
        return False
    if found := list_system_server_files():
        raise CommandError(
            f"this machine already has a license server, in {join_names([*map(str, found)])}, but "
            f"no {layout.pool}. Manage it with `licraft deploy` from its pool directory, or "
            "replace it with --restore. If that is only an old copy, move it away, and repeat setup"
        )
    if options.from_user is None:
        user = handover.find_sudo_user() or find_account(0)
        return user is not None and take_over_pool(user)
    if (user := find_account(options.from_user)) and take_over_pool(user):
        return True
    raise CommandError(f"--from-user: {options.from_user} has not set up a server here")


def _ask_questions(layout: Layout, options: _Options, keys: list[VendorPublicKey]) -> None:
    options.addresses = options.addresses or click.prompt(
        "Address or DNS name at which desktops reach this machine",
        network.choose_own_host([]),
        value_proc=_parse_addresses,
        err=True,
    )
    if not keys:
        question = "File with your vendor's public key (press Enter to add it later)"
        keys += click.prompt(question, "", value_proc=_load_keys, show_default=False, err=True)
    port = options.port or DEFAULT_API_PORT
    found = firewall.find_firewall() if options.firewall is None and layout.is_system else ""
    may_open = found and not firewall.is_mentioned(found, port)
    if may_open and not click.confirm(f"Open port {port} in the firewall?", True, err=True):
        options.firewall = False


def _parse_addresses(*texts: str) -> tuple[str, ...]:
    try:
        hosts = {network.parse_host(part): None for text in texts for part in text.split(",")}
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if len(hosts) > MAX_CLIENT_URLS:
        raise click.BadParameter(f"give at most {MAX_CLIENT_URLS} addresses")
    return tuple(hosts)


def _parse_proxy(text: str) -> str:
    try:
        return outbound.parse_proxy(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def _load_keys(text: str) -> list[VendorPublicKey]:
    try:
        return load_public_keys(Path(os.path.expanduser(text.strip()))) if text.strip() else []
    except LicenseError as error:
        raise click.BadParameter(str(error)) from None


def _create_pool(layout: Layout, options: _Options) -> None:
    names = (name for name in network.list_own_names() if not name.startswith("localhost"))
    name = options.pool or next(filter(NAME_PATTERN.fullmatch, names), "pool")
    port = options.port or DEFAULT_API_PORT
    host = network.choose_own_host(options.addresses)
    server = PlannedServer(SetupRecord().server, host, port, port + PEER_PORT_OFFSET, https=True)
    with stage_directory(layout.pool) as staged:
        pool_contents.create_pool(staged, name, server, options.ttl_s or SINGLE_SERVER_TTL_S)
    click.echo(f"created the pool `{name}` in {layout.pool}")


def _apply_options(layout: Layout, options: _Options) -> list[str]:
    """Update the pool directory, and return what the administrator has to do as a result."""
    server = read_own_server(layout.pool)
    if options.pool not in (None, server.settings.pool):
        raise CommandError(
            f"this machine's pool is named {server.settings.pool}, and its licenses depend on "
            "that name: omit --pool. `licraft pool set --name` sets a display name"
        )
    record = read_record(layout.pool)
    is_used = has_stored_log(SYSTEM_DATA_DIR if layout.is_system else server.settings.data_dir)
    own_url = server.settings.own_server_entry.api
    handed_out = record.connection_servers or ([own_url] if is_used or record.restoring else [])
    hosts = options.addresses or pool_contents.list_client_hosts(server)
    if record.connection_servers and not (options.yes or options.restore):
        pool_contents.confirm_lost_addresses(server, hosts, options.port)
    if not options.addresses and server.host in hosts and not is_own_host(server.host):
        problem = network.describe_foreign_host(server.host)
        raise CommandError(f"{problem}. If the address has changed, use --address")
    remaining = [advice for host in hosts for advice in network.advise_on_address(host)]
    host = network.choose_own_host(hosts, server.host) if options.addresses else server.host
    if server.host in hosts and len(server.settings.servers) > 1:
        host = server.host  # The other servers depend on it.
    elif not is_own_host(host):  # A cloud machine's private address has changed.
        host = network.choose_own_host(hosts)
    pool_contents.move_server(server, host, options.port)
    pool_contents.set_client_hosts(read_own_server(layout.pool), hosts)
    urls = read_directory_connection(layout.pool, admin=False).servers
    if not set(handed_out) <= set(urls):
        remaining.append(
            f"The address has changed to {urls[0]}. Give every desktop the new connection file."
        )
    if options.backup_dir:
        record.backup_dir = os.path.abspath(options.backup_dir)
        record.backup_mount = ""
    record.keep_days = options.keep_days or record.keep_days
    if options.firewall is not None:
        record.firewall = options.firewall
    if options.firewall:  # The administrator may have deleted the rule.
        firewall.close_port(record)
    record.save(layout.pool)
    return remaining


def _add_vendors(
    layout: Layout, options: _Options, bundled: list[VendorPublicKey], given: list[VendorPublicKey]
) -> None:
    """Add the archive's and the given vendor keys, and turn license updates on or off."""
    server = read_own_server(layout.pool)
    record = read_record(layout.pool)
    seen = record.archive_update_urls
    known = pool_contents.read_vendor_keys(server)
    keys = [
        replace(k, updates_url="") if k in known and k.updates_url in seen else k for k in bundled
    ]
    keys += given
    urls = {key.updates_url for key in merge_keys([*known, *keys])} - {""}
    has_new_url = bool(urls - {key.updates_url for key in known})
    is_on = options.license_updates
    may_ask = is_on is None and is_interactive() and not options.yes
    if may_ask and has_new_url and not server.settings.license_updates:
        places = " and ".join(map(one_line, sorted(urls)))
        question = f"Fetch licenses and renewals automatically from {places}?"
        is_on = click.confirm(question, False, err=True)
    pool_contents.add_vendor_keys(server, keys)
    if is_on is not None:
        pool_contents.set_license_updates(layout.pool, is_on)
    record.archive_update_urls = sorted({*seen, *(key.updates_url for key in bundled)} - {""})
    record.save(layout.pool)
