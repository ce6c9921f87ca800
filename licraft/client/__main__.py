"""`python -m licraft.client machine-id`, for machines that have only the client package."""

import argparse
import sys

from licraft.client.machine_id_command import CHECK_HELP, check_license_file, print_machine_id

if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        "python -m licraft.client",
        description="Print this machine's ID, for a node-locked license.",
    )
    parser.add_argument("command", choices=["machine-id"])
    parser.add_argument("--check", metavar="FILE", help=CHECK_HELP)
    path = parser.parse_args().check
    sys.exit(print_machine_id() if path is None else check_license_file(path))
