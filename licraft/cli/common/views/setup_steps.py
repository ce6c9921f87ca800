"""The next step of a new pool. It goes to standard error, so that scripts are not affected."""

from licraft.cli.common.terminal.messages import print_message
from licraft.schema.pool import PoolView


def print_setup_steps(pool: PoolView, *, has_request: bool = False) -> None:
    """Print the remaining steps, if any. `has_request` means that the request was just printed."""
    for number, step in enumerate(pool.next_steps or ()):
        is_printed = has_request and step.code == "send_request"
        text = "send this request to your vendor" if is_printed else step.text
        print_message(f"{'then' if number else 'next,'} {text}")
