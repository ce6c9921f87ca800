"""`licraft machine-id`: print the ID that a vendor needs for a node-locked license."""

import click

from licraft.cli.common.parameters.input_files import reject_wrong_file
from licraft.client.local.machine_id_command import (
    CHECK_HELP,
    VENDOR_KEY_HELP,
    check_license_file,
    print_machine_id,
)
from licraft.util.file_kinds import FileKind


@click.command("machine-id")
@click.option("--check", "path", metavar="[FILE]", is_flag=False, flag_value="", help=CHECK_HELP)
@click.option("--vendor-key", metavar="FILE", help=VENDOR_KEY_HELP)
def machine_id(path: str | None, vendor_key: str | None) -> int:
    """Print this machine's ID, for a node-locked license.

    Send the ID to the software vendor. It consists of short hashes of the machine's identifiers.

    With --check, the exit status is 1 if no feature can be used on this machine today, and 2 if
    there is no node-locked or trial code to check.

    \b
    licraft machine-id
    licraft machine-id --check cad.lic
    """
    if path is None and vendor_key is not None:
        raise click.UsageError("--vendor-key needs --check")
    if path:
        reject_wrong_file(path, FileKind.LOCAL_LICENSE, FileKind.LICENSE_CODES)
    if vendor_key:
        reject_wrong_file(vendor_key, FileKind.VENDOR_PUBLIC_KEY)
    return print_machine_id() if path is None else check_license_file(path, vendor_key)
