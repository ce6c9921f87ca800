"""Handles changes of this server's status in the pool.

A server comes up, renews its lease, is marked as down, or leaves the pool. When it comes up, this
module decides whether its ledger (its list of checkouts on disk) still contains every checkout that
it granted. All other decisions are made elsewhere.
"""

import logging
from dataclasses import astuple, dataclass

from licraft.core.command_outcomes import DenialCode
from licraft.core.log.commands import Member, MoveServer, RenewLease, ServerDown
from licraft.core.log.events import ServerCameUp
from licraft.core.pool.state import PoolState
from licraft.server.consensus.pool_key import write_seed_file
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.lender import Lender
from licraft.server.seats.usage_ceilings import UsageCeilings
from licraft.server.state_change_events import ChangeEventEmitter
from licraft.system.server_process_names import parse_machine_name

log = logging.getLogger(__name__)


@dataclass(eq=False, repr=False)
class StatusTransitionHandler:
    """Updates this server's lease and checkout ledger when its status in the pool changes."""

    _context: ServerContext
    _lease: ServerLease
    _grants: GrantManager
    _lender: Lender
    _mover: CheckoutMover
    _ceilings: UsageCeilings
    _change_events: ChangeEventEmitter

    def on_server_up(self, event: ServerCameUp) -> None:
        """Handle the Raft log event that a server has come up.

        If it is this server, resume the checkouts in its ledger on disk, or start recovery if the
        ledger may be incomplete.
        """
        own_name = self._context.name
        state = self._context.state
        self._mover.cancel_handovers_from(event.server)
        if event.server != own_name or not self._lease.is_event_about_this_process(event):
            return
        first = self._lease.incarnation == 0
        saved = self._grants.take_saved_ledger(event.previous)
        renewed_s = self._lease.last_renewal_s(event)
        was_orderly = saved is not None and saved.clean_shutdown
        is_ledger_lost = False
        if event.reclaimed:
            # No client relies on the old checkouts anymore, and other servers may have taken the
            # seats.
            self._grants.drop_all_checkouts()
            self._lease.end_recovery()
            self._grants.end_recovery()
            saved = None
        elif not first or event.previous == 0:
            saved = None  # The ledger is still in memory, or this server has never granted a seat.
        elif saved is None or not self._mover.is_ledger_complete(saved):
            saved = None
            is_ledger_lost = True
        self._lease.begin_incarnation(event.incarnation)
        self._grants.start_incarnation(
            event.incarnation, saved, state.servers[own_name].moved_index, renewed_s
        )
        self._change_events.emit_server_up(was_orderly=was_orderly and not is_ledger_lost)
        self._mover.start_incarnation(event.adopted, recalled=saved is not None)
        if is_ledger_lost:
            self._start_recovery(renewed_s, self._ceilings.load(event.previous))
        elif saved is not None and saved.lost_renewed_s is not None:
            self._start_recovery(min(saved.lost_renewed_s, renewed_s), saved.unconfirmed)
        self._ceilings.start_incarnation(event.incarnation)
        self._grants.maintain_ledger_file()
        log.info(
            "%s is up (start %d) with %d checkouts",
            own_name,
            state.servers[own_name].starts,
            len(self._grants.ledger),
        )
        self._publish_own_addresses()
        write_seed_file(self._context.config.data_dir / "pool.secret", state.secret)
        if other := _describe_member_differences(self._context.config.members, state, own_name):
            log.warning(
                "`servers` in the configuration differs from the pool's membership: %s", other
            )

    def on_lease_renewed(self, event: RenewLease) -> None:
        """Extend this server's lease. If it can now grant again, serve the waiting requests before
        new ones.
        """
        if event.server != self._context.name:
            return
        before = self._lease.may_grant()
        self._lease.on_renewal_committed(event.serial)
        self._mover.on_lease_renewed()
        if not before and self._lease.may_grant():
            self._serve_waiting_requests()

    def on_server_down(self, event: ServerDown) -> None:
        """Handle a server being marked as down. If it is this server, drop its lease."""
        self._mover.cancel_handovers_from(event.server)
        if event.server == self._context.name:
            self._end_lease()

    def on_membership_changed(self) -> None:
        """If this server is being removed, stop granting and return its unused seats."""
        me = self._lease.member
        leaving = self._lease.is_up and (me is None or me.removing)
        if leaving and not self._lease.leaving:
            if self._lease.may_grant():
                self._lender.return_unused_seats()
            self._grants.wait_queue.deny_all(DenialCode.DRAINING)
        self._lease.set_leaving(leaving)

    def on_snapshot_restored(self) -> None:
        """Update this server's lease and checkout ledger to match a restored Raft snapshot.

        Unlike a log entry, a snapshot produces no events that would trigger these updates.
        """
        me = self._lease.member
        known = me is not None and me.incarnation == self._lease.incarnation
        self._mover.buffer_early_moves(self._context.replicated)
        told = self._mover.reconcile_with_snapshot(self._context.replicated.index_before_snapshot)
        if self._lease.incarnation and not (known and told):
            # Either the snapshot hides a new incarnation of this server, and thus whether its seats
            # were reclaimed first, or a checkout moved to or from this server unnoticed.
            self._grants.drop_all_checkouts()
            self._mover.restore_job_steps()
            self._start_recovery(self._context.now(), None)
        if me is None or not known or not me.is_active:
            self._mover.cancel_handovers_from(self._context.name)
            self._end_lease()
        self.on_membership_changed()
        self._serve_waiting_requests()

    def _start_recovery(self, renewed_s: float, ceilings: dict[str, int] | None) -> None:
        self._lease.start_recovery(renewed_s, has_ceilings=ceilings is not None)
        self._grants.start_recovery(renewed_s, ceilings)
        log.warning(
            "%s has no complete ledger of its checkouts: it keeps %s for %.0f s",
            self._context.name,
            "all its seats" if ceilings is None else "the seats that may be in use",
            self._lease.recovery_remaining_s(),
        )

    def _end_lease(self) -> None:
        self._lease.on_marked_down()
        self._grants.wait_queue.deny_all(DenialCode.NO_QUORUM)

    def _serve_waiting_requests(self) -> None:
        """Give unused seats to the requests that are waiting, here or on other servers."""
        for feature in self._context.state.table.features:
            self._grants.serve_queue(self._grants.queue(feature))

    def _publish_own_addresses(self) -> None:
        """Update this server's addresses in the replicated state to match its configuration."""
        config = self._context.config
        known = self._context.state.servers[self._context.name]
        known_as = Member(known.name, known.api, known.peer)
        for member in config.members if config.listens_on_advertised_ports else ():
            if member.name == known.name and member != known_as:
                log.info("%s is now at %s and %s: updating the pool", *astuple(member))
                self._context.proposer.submit(MoveServer(member))


def _describe_member_differences(
    configured: tuple[Member, ...], state: PoolState, own_name: str
) -> str:
    """Describe how the configured peers differ from the pool's actual members.

    The pool's membership takes precedence over the configuration.
    """
    pools = {s.name: Member(s.name, s.api, s.peer) for s in state.servers.values()}
    files = {member.name: member for member in configured}
    parts = [
        *(
            f"{name} is missing from the configuration"
            for name in pools
            if not {name, parse_machine_name(name)} & files.keys()
        ),
        *(f"{name} is not a member of the pool" for name in files if name not in pools),
        *(
            f"{name} is at {pools[name].api} and {pools[name].peer}"
            for name in files.keys() & pools.keys()
            if name != own_name and files[name] != pools[name]
        ),
    ]
    return "; ".join(sorted(parts))
