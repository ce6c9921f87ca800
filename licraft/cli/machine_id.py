"""`licraft machine-id`: print the ID that a vendor needs for a node-locked license."""

from __future__ import annotations

import click

from licraft.client.machine_id_command import CHECK_HELP, check_license_file, print_machine_id


@click.command("machine-id")
@click.option("--check", "path", metavar="FILE", help=CHECK_HELP)
def machine_id(path: str | None) -> int:
    """Print this machine's ID, for a node-locked license.

    Send the ID to the software vendor. It consists of short hashes of the machine's identifiers.

    With --check, the exit status is 1 if no code in FILE is for this machine. The vendor's
    signature is not verified, because only the licensed program has the vendor's key.

    \b
    licraft machine-id
    licraft machine-id --check cad.lic
    """
    return print_machine_id() if path is None else check_license_file(path)
