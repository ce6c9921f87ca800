"""What setup prints at its end: the server's settings, the next steps and the remaining tasks."""

import shutil
import sys
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
from cryptography.hazmat.primitives.hashes import SHA256

from licraft.cli.common.terminal.next_steps import NextStep, print_next_steps
from licraft.cli.setup.handover import REQUEST_SUFFIX
from licraft.cli.setup.installers import Installer
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.outbound import describe_proxy
from licraft.cli.setup.pool_contents import read_vendor_keys
from licraft.cli.setup.programs import find_own_command
from licraft.licensing.quoting import one_line
from licraft.offline.connection_file import SUFFIX
from licraft.provisioning.directory_connection import read_directory_connection
from licraft.provisioning.external_certificates import read_certificates
from licraft.schema.credentials import fingerprint
from licraft.schema.pool import PoolView
from licraft.util.portable.shells import SHOW_COMMAND, SUDO_PREFIX, join_command, quote_argument
from licraft.util.value_parsing import format_duration

SAFE_PART_OF_TTL = 0.6
"""An outage may begin just before a heartbeat, which is due after a third of the ttl."""


def assume_handed_over(directory: Path) -> None:
    """Record that the vendors and the desktops know a pool that no summary has described.

    Such a pool is from 0.6 or from a backup.
    """
    record = read_record(directory)
    if not record.shown:
        record.shown = [_hash_vendors(directory), _hash_connection(directory)]
        record.save(directory)


def _hash_vendors(directory: Path) -> str:
    return _hash_parts([key.fingerprint for key in read_vendor_keys(read_own_server(directory))])


def _hash_connection(directory: Path) -> str:
    connection = read_directory_connection(directory, admin=False)
    return _hash_parts(connection.servers, connection.token, connection.ca)


def _hash_parts(*parts: object) -> str:
    return fingerprint(ascii(parts))


class Summary:
    """The description of a running server. A repeated setup shows only what has changed."""

    def __init__(self, layout: Layout, view: PoolView, *, verbose: bool) -> None:
        self._layout = layout
        self._view = view
        self._server = read_own_server(layout.pool)
        self._record = read_record(layout.pool)
        self._keys = read_vendor_keys(self._server)
        self._known = set() if verbose else set(self._record.shown)
        self._shown: list[str] = []
        self._sudo = SUDO_PREFIX if layout.is_system else ""
        is_on_path = sys.platform == "win32" or shutil.which("licraft")
        command = "licraft" if is_on_path else join_command(find_own_command())
        self._licraft = self._sudo + command
        self._setup = f"{self._licraft} {' '.join(layout.setup_arguments)}"

    def print(
        self, installer: Installer, output: Path, advice: Sequence[str], problems: Sequence[str]
    ) -> None:
        """Print the summary. `advice` is given once, and `problems` until they are fixed."""
        settings = self._server.settings
        urls = settings.client_urls or [settings.own_server_entry.api]
        click.echo(f"\nThe license server is running at {' and '.join(urls)}")
        for label, text in self._list_settings(installer):
            if self._is_new(label, text):
                click.echo(f"  {label:<13}{text}")
        if steps := [*self._list_license_steps(output), *self._list_desktop_steps(output)]:
            print_next_steps(steps)
        self._print_web_ui(urls[0])
        _print_remaining([*problems, *filter(self._is_new, advice)])
        if self._known.intersection(self._shown):
            click.echo("\nThe rest is unchanged. Add --verbose to see it.")
        self._record.shown = self._shown
        self._record.save(self._layout.pool)

    def _is_new(self, *parts: object) -> bool:
        return self._has_changed(_hash_parts(*parts))

    def _has_changed(self, digest: str) -> bool:
        self._shown.append(digest)
        return digest not in self._known

    def _list_settings(self, installer: Installer) -> Iterator[tuple[str, str]]:
        record = self._record
        settings = self._server.settings
        yield "Pool", f"{self._view.pool}, in {self._layout.pool}"
        yield "Service", installer.description
        days = (
            f"daily, kept for {record.keep_days} days" if installer.has_timer else "not scheduled"
        )
        yield "Backups", f"{record.backup_dir or self._layout.backups}, {days}"
        yield "Vendor keys", ", ".join(key.fingerprint for key in self._keys) or "none"
        urls = ", ".join(sorted({one_line(key.updates_url) for key in self._keys} - {""}))
        if settings.license_updates:
            yield "Updates", f"from {urls}" if urls else "on, but no vendor key names an address"
        elif urls:
            yield "Updates", "off"
        if proxy := describe_proxy(settings.outbound):
            yield "Proxy", proxy
        if settings.usage_names is True:
            yield "User names", "stay in the usage log for years (to limit that: usage_names: 90d)"
        elif settings.usage_names_s:
            yield (
                "User names",
                f"stay in the usage log for {format_duration(settings.usage_names_s)}",
            )
        ttl_s = self._view.ttl
        safe = format_duration(round(SAFE_PART_OF_TTL * ttl_s))
        outages = f"applications keep their seats for at least {safe}"
        yield "Outages", f"{outages} (ttl: {format_duration(ttl_s)})"

    def _list_license_steps(self, output: Path) -> list[NextStep]:
        """Return how the license gets from the vendors to the pool."""
        has_updates = self._server.settings.license_updates
        has_license = bool(self._view.license.sequence)
        has_new_vendor = self._has_changed(_hash_vendors(self._layout.pool))
        if has_license and not has_new_vendor:
            return []
        add_key = [f"{self._setup} --vendor-key vendor.pub"]
        steps: list[NextStep] = [] if self._keys else [("Add your vendor's public key:", add_key)]
        request = f"{output / self._view.pool}{REQUEST_SUFFIX}"
        which = "For a new license, send" if has_license else "Send"
        steps.append((f"{which} {request} to your vendor. It has no secrets.", []))
        has_url = [bool(key.updates_url) for key in self._keys]
        install = [f"{self._licraft} license install FILE"]
        if has_updates and any(has_url):
            fetched = "The server fetches the license once your vendor has published it."
            steps.append((f"{fetched} To check now:", [f"{self._licraft} license refresh"]))
            return (
                steps if all(has_url) else [*steps, ("Install other vendors' licenses:", install)]
            )
        steps.append(("Install the license that you get back:", install))
        if any(has_url):
            later = "To have the server fetch licenses and renewals by itself, run:"
            steps.append((later, [f"{self._setup} --license-updates"]))
        return steps

    def _list_desktop_steps(self, output: Path) -> list[NextStep]:
        is_new = self._has_changed(_hash_connection(self._layout.pool))
        if self._view.license.sequence and not is_new:
            return []
        name = self._view.pool + SUFFIX
        folders = [
            r"Windows  %APPDATA%\licraft\licenses",
            "macOS    ~/Library/Application Support/licraft/licenses",
            f"Linux    ~/.config/licraft/licenses, or run: licraft connect {name}",
        ]
        return [(f"Copy {output / name} into this folder on each desktop:", folders)]

    def _print_web_ui(self, url: str) -> None:
        token = quote_argument(str(self._layout.pool / "admin.token"))
        show = f"{self._sudo}{SHOW_COMMAND} {token}"
        text = f"\nThe web UI is at {url}. Sign in with the output of:\n     {show}"
        if path := self._server.referenced_files().get("api.tls.cert"):
            digest = read_certificates(path)[0].fingerprint(SHA256()).hex(":").upper()
            text += (
                "\nYour browser will warn about the certificate. Continue if its SHA-256 "
                f"fingerprint is:\n     {digest}"
            )
        if self._is_new(text):
            click.echo(text)


def _print_remaining(tasks: Sequence[str]) -> None:
    """Print what setup could not do. Each task is a sentence, and then a command on each line."""
    if tasks:
        click.echo("\nWhat remains to be done:")
    for task in tasks:
        text, *commands = task.split("\n")
        lines = textwrap.wrap(text, 96, break_long_words=False, break_on_hyphens=False)
        click.echo("- " + "\n  ".join([*lines, *(f"   {command}" for command in commands)]))
