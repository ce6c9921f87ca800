"""What setup leaves for the administrator: two files, a summary and the next steps."""

from __future__ import annotations

import os
import pwd
import shlex
import shutil
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import click
from cryptography.hazmat.primitives.hashes import SHA256

from licraft.cli.common.connection.installed import install_connection, remember_pool_directory
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.next_steps import NextStep, print_next_steps
from licraft.cli.license import request
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.pool_contents import read_vendor_keys
from licraft.cli.setup.programs import capture_command, find_own_command
from licraft.cli.setup.services import Service
from licraft.errors import InvalidRequest
from licraft.licensing.quoting import one_line
from licraft.offline.connection_file import (
    SUFFIX,
    format_connection,
    list_connection_files,
    read_connection,
)
from licraft.provisioning.directory_connection import read_directory_connection
from licraft.provisioning.external_certificates import read_certificates
from licraft.provisioning.pool_directory import ConfiguredServer
from licraft.schema.pool import PoolView
from licraft.util.atomic_files import write_atomically
from licraft.util.value_parsing import format_duration

SAFE_PART_OF_TTL = 0.6
"""An outage may begin just before a heartbeat, which is due after a third of the ttl."""
_REQUEST_SUFFIX = "-request.txt"


def find_sudo_user() -> pwd.struct_passwd | None:
    """Return the user who has run this command with sudo."""
    with suppress(KeyError):
        return None if os.geteuid() else pwd.getpwnam(os.environ["SUDO_USER"])
    return None


def write_handover_files(layout: Layout, output: Path | None) -> Path:
    """Connect this machine, write the request and the connection file, and return where."""
    connection = read_directory_connection(layout.pool, admin=False)
    remember_pool_directory(layout.pool)
    installed = install_connection(connection, all_users=layout.is_system)
    for path in map(Path, list_connection_files(str(installed.parent))):
        with suppress(InvalidRequest):
            other = read_connection(str(path))
            if path != installed and (other.token, other.ca) == (connection.token, connection.ca):
                path.unlink()  # It has the server's previous address.
    record = read_record(layout.pool)
    record.connection_servers = list(connection.servers)
    record.save(layout.pool)
    files = {connection.pool + SUFFIX: format_connection(connection)}
    with suppress(CommandError):  # A site requests no license.
        files[connection.pool + _REQUEST_SUFFIX] = capture_command(request, "--dir", layout.pool)
    user = find_sudo_user()
    home = Path(user.pw_dir) if user else Path.home()
    for directory in [output] if output else [Path(), home]:
        with suppress(OSError), _acting_as(user):
            return _write_files(directory, files)
    directory = _write_files(output or Path(), files)
    if user:
        for name in files:
            os.chown(directory / name, user.pw_uid, user.pw_gid, follow_symlinks=False)
    return directory


def _write_files(directory: Path, files: Mapping[str, str]) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        write_atomically(directory.absolute() / name, text.encode(), 0o644)
    return directory.absolute()


@contextmanager
def _acting_as(user: pwd.struct_passwd | None) -> Iterator[None]:
    """Access files as `user`, whose home directory may be on a server that does not trust root."""
    uid = os.geteuid()
    gid = os.getegid()
    try:
        if user:
            os.setegid(user.pw_gid)
            os.seteuid(user.pw_uid)
        yield
    finally:
        os.seteuid(uid)
        os.setegid(gid)


def print_summary(layout: Layout, service: Service, view: PoolView, output: Path) -> None:
    """Describe the running server, and print the next steps."""
    server = read_own_server(layout.pool)
    record = read_record(layout.pool)
    url = server.settings.own_server_entry.api
    keys = ", ".join(key.fingerprint for key in read_vendor_keys(server))
    schedule = f"daily, kept for {record.keep_days} days" if service.has_timer else "not scheduled"
    click.echo(
        f"\nThe license server is running at {url}\n"
        f"  Pool         {view.pool}, in {layout.pool}\n"
        f"  Service      {service.description}\n"
        f"  Backups      {record.backup_dir or layout.backups}, {schedule}\n"
        f"  Vendor keys  {keys or 'none'}\n"
        f"{_describe_updates(server)}"
        f"  Outages      applications keep their seats for at least "
        f"{format_duration(round(SAFE_PART_OF_TTL * view.ttl))} (ttl: {format_duration(view.ttl)})"
    )
    sudo = "sudo " if layout.is_system else ""
    licraft = sudo + ("licraft" if shutil.which("licraft") else shlex.join(find_own_command()))
    setup = f"{licraft} {' '.join(layout.setup_arguments)}"
    steps: list[NextStep] = []
    if not keys:
        steps.append(("Add your vendor's public key:", [f"{setup} --vendor-key vendor.pub"]))
    which = "For a new license, send" if view.license.sequence else "Send"
    steps += [
        (f"{which} {output / view.pool}{_REQUEST_SUFFIX} to your vendor. It has no secrets.", []),
        *_list_license_steps(server, licraft, setup),
        (
            f"Copy {output / view.pool}{SUFFIX} into this folder on each desktop:",
            [
                r"Windows  %APPDATA%\licraft\licenses",
                "macOS    ~/Library/Application Support/licraft/licenses",
                f"Linux    ~/.config/licraft/licenses, or run: licraft connect {view.pool}{SUFFIX}",
            ],
        ),
    ]
    print_next_steps(steps)
    token = shlex.quote(str(layout.pool / "admin.token"))
    click.echo(f"\nThe web UI is at {url}. Sign in with the output of:\n     {sudo}cat {token}")
    if path := server.referenced_files().get("api.tls.cert"):
        fingerprint = read_certificates(path)[0].fingerprint(SHA256()).hex(":").upper()
        click.echo(
            "Your browser will warn about the certificate. Continue if its SHA-256 fingerprint is:"
            f"\n     {fingerprint}"
        )


def _describe_updates(server: ConfiguredServer) -> str:
    """Return the summary's line about license updates, if they are on or could be."""
    urls = ", ".join(sorted({one_line(key.updates_url) for key in read_vendor_keys(server)} - {""}))
    if not server.settings.license_updates:
        return "  Updates      off\n" if urls else ""
    return (
        f"  Updates      {f'from {urls}' if urls else 'on, but no vendor key names an address'}\n"
    )


def _list_license_steps(server: ConfiguredServer, licraft: str, setup: str) -> list[NextStep]:
    """Return how the license gets from the vendors to the pool."""
    has_url = [bool(key.updates_url) for key in read_vendor_keys(server)]
    install = [f"{licraft} license install FILE"]
    steps: list[NextStep] = [("Install the license that you get back:", install)]
    if not any(has_url):
        return steps
    if not server.settings.license_updates:
        later = "To have the server fetch licenses and renewals by itself, run:"
        return [*steps, (later, [f"{setup} --license-updates"])]
    fetched = "The server fetches the license once your vendor has published it. To check now:"
    steps = [(fetched, [f"{licraft} license refresh"])]
    return steps if all(has_url) else [*steps, ("Install other vendors' licenses:", install)]


def print_remaining(tasks: Sequence[str]) -> None:
    """Print what setup could not do. Each task is a sentence, and then a command on each line."""
    if tasks:
        click.echo("\nWhat remains to be done:")
    for task in tasks:
        text, *commands = task.split("\n")
        lines = textwrap.wrap(text, 96, break_long_words=False, break_on_hyphens=False)
        click.echo("- " + "\n  ".join([*lines, *(f"   {command}" for command in commands)]))
