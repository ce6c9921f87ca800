"""The reasons why a server would not start or could not be reached, with setup's remedies."""

import shutil
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.deploy.root_shell import DeployError
from licraft.cli.deploy.server_log import find_startup_problem
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.provisioning.external_certificates import read_certificates
from licraft.provisioning.formed_marker import DATA_MISSING_NOTE
from licraft.util.portable.shells import SUDO_PREFIX, join_command

_MIN_FREE_BYTES = 4 * 1024 * 1024


def require_disk_space(directories: Iterable[Path]) -> None:
    """Raise CommandError if the disk of an existing directory is full."""
    for directory in filter(Path.exists, directories):
        if shutil.disk_usage(directory).free < _MIN_FREE_BYTES:
            raise CommandError(
                f"the disk with {directory} is full: free some space, and repeat setup"
            )


def require_valid_certificates(layout: Layout) -> None:
    """Raise CommandError if a certificate is not valid yet, or has expired and was not renewed."""
    now = datetime.now(UTC)
    files = read_own_server(layout.pool).referenced_files()
    for path in filter(None, map(files.get, ("peer_tls.ca", "peer_tls.cert", "api.tls.cert"))):
        for certificate in read_certificates(path)[:1]:
            if (end := certificate.not_valid_after_utc) < now and path != files.get("peer_tls.ca"):
                raise CommandError(
                    f"{path} expired on {end:%Y-%m-%d}, and is not from the pool's CA: get a new "
                    "certificate from its issuer, and repeat setup"
                )
            if (start := certificate.not_valid_before_utc) > now:  # Either date may be wrong.
                raise CommandError(
                    f"{path.name} is not valid until {start:%Y-%m-%d}, and this machine's date is "
                    f"{now:%Y-%m-%d}. If that date is wrong, correct it. Otherwise, run "
                    f"`{_format_command(layout, 'renew', '--dir', layout.pool)}`. Then repeat setup"
                )


def raise_logged_problem(layout: Layout, log: str) -> None:
    """Raise DeployError if the server's log since its start says why it does not serve."""
    problem = find_startup_problem(log)
    if DATA_MISSING_NOTE in problem:
        backups = read_record(layout.pool).backup_dir or layout.backups
        restore = _format_command(layout, *layout.setup_arguments, "--restore", backups)
        raise DeployError(
            "the server's data is missing. If it is on another disk, mount that, and repeat setup. "
            f"If it is lost, run `{restore}`. To start without a backup, run "
            f"`{_format_command(layout, 'pool', 'allow-empty', '--dir', layout.pool)}`, repeat "
            "setup, and install your licenses again"
        )
    if problem:
        raise DeployError(f"the server does not start: {problem}. Fix that, and repeat setup")


def _format_command(layout: Layout, *arguments: object) -> str:
    return SUDO_PREFIX * layout.is_system + join_command(["licraft", *map(str, arguments)])
