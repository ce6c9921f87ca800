"""Two-step transfer of seats away from this server.

The seats are first set aside, so that this server cannot grant them. The command that moves them is
then committed.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from licraft.core.command_outcomes import CommandEffect, CommandOutcome
from licraft.core.log.commands import Command
from licraft.errors import OutcomeUnknown
from licraft.server.consensus.proposer import Proposer
from licraft.server.seats.grants import GrantManager


def propose_seat_transfer(
    proposer: Proposer, command: Command, settle: Callable[[CommandEffect | None], None]
) -> asyncio.Future[CommandOutcome]:
    """Propose a Raft command that moves seats off this server, and report its outcome.

    The caller must already have stopped granting those seats. `settle` is called with the command's
    effect, or with None if the command will never be executed. If this server stops before the
    outcome is known, `settle` is not called and the seats stay unavailable.
    """
    future = proposer.submit(command)
    future.add_done_callback(partial(_report_transfer_outcome_if_known, settle))
    return future


def _report_transfer_outcome_if_known(
    settle: Callable[[CommandEffect | None], None], pending_outcome: asyncio.Future[CommandOutcome]
) -> None:
    if not pending_outcome.cancelled() and not isinstance(
        pending_outcome.exception(), OutcomeUnknown
    ):
        settle(pending_outcome.result().effect if pending_outcome.exception() is None else None)


def transfer_checkouts(
    grants: GrantManager,
    proposer: Proposer,
    ids: Sequence[str],
    command: Command,
    *,
    ends_checkouts: bool,
) -> asyncio.Future[CommandOutcome] | None:
    """Propose the Raft command that moves checkouts off this server.

    Return None if any of the checkouts is not in the ledger.

    If the move fails, the checkouts normally stay on this server. With `ends_checkouts`, they are
    checked in instead; use this when no client holds them.
    """
    aside = [id for id in ids if grants.start_handover(id) is not None]
    if len(aside) < len(ids):
        _roll_back_transfer(grants, aside, ends_checkouts)
        return None
    return propose_seat_transfer(
        proposer, command, partial(_roll_back_unless_transferred, grants, aside, ends_checkouts)
    )


def _roll_back_unless_transferred(
    grants: GrantManager,
    set_aside_ids: Sequence[str],
    ends_checkouts: bool,
    effect: CommandEffect | None,
) -> None:
    if effect is not CommandEffect.DONE:
        _roll_back_transfer(grants, set_aside_ids, ends_checkouts)


def _roll_back_transfer(
    grants: GrantManager, set_aside_ids: Sequence[str], ends_checkouts: bool
) -> None:
    for id in set_aside_ids:
        grants.abort_handover(id)
        if ends_checkouts:
            grants.checkin(id)
