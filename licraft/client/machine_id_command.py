"""What `licraft machine-id` and `python -m licraft.client machine-id` do."""

from __future__ import annotations

import sys

from licraft.client.local_codes import is_for_this_machine, parse_code
from licraft.offline import machine_id
from licraft.offline.license_files import LicenseSource, read_codes
from licraft.util.text_input import to_safe_line

CHECK_HELP = "Report whether the node-locked codes in FILE are for this machine."
_MISMATCH, _BAD_FILE = 1, 2


def print_machine_id() -> int:
    """Print this machine's ID, and warn if renaming the machine would change it."""
    id = machine_id.read_machine_id()
    sys.stdout.write(f"{id}\n")
    if id.split("-")[1].startswith(machine_id.HOST_NAME):
        sys.stderr.write(
            "warning: this ID depends only on the host name, so renaming the machine would break "
            "its license. Create /etc/machine-id with `systemd-machine-id-setup`, or mount the "
            "host's file into this container, and run this command again.\n"
        )
    return 0


def check_license_file(path: str) -> int:
    """Print whether each node-locked code in a file is for this machine. Return the exit status."""
    try:
        codes = [parse_code(each[0]) for each in read_codes(LicenseSource(path)) if each]
    except OSError as error:
        sys.stderr.write(f"{path}: cannot be read: {error.strerror}\n")
        return _BAD_FILE
    locked = [code.terms for code in codes if code and code.terms.machine]
    if not locked:
        sys.stderr.write(f"{path}: contains no complete node-locked license code\n")
        return _BAD_FILE
    matches = [is_for_this_machine(terms.machine or "") for terms in locked]
    for terms, is_ours in zip(locked, matches):
        machine = "this machine" if is_ours else "another machine"
        expiry = f"last day {terms.expires}" if terms.expires else "no expiry"
        sys.stdout.write(
            to_safe_line(f"{terms.feature} ({terms.id}): for {machine}, {expiry}") + "\n"
        )
    return 0 if any(matches) else _MISMATCH
