"""Rules that move a checkout and its seats from one server to another.

Normally a peer requests the checkout, and the server that has it hands it over. If that server is
down, the peer takes the checkout over without asking (adoption). Adoption is allowed only if the
checkout was still valid when the client learned of the failure.
"""

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandEffect,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.log.commands import Adopt, FenceCheckout, ForgetMoves, HandOver, RequestHandover
from licraft.core.log.events import AllocationsChanged, CheckoutMoved, Event
from licraft.core.pool.state import PoolState, ServerState, ServerStatus
from licraft.core.prices import requested_feature
from licraft.core.rules.leveling import ensure_membership
from licraft.core.rules.quota import move_claim
from licraft.core.rules.registry import rule_for
from licraft.core.rules.server_absence import move_held_seats
from licraft.core.seats.pool_held_seats import booked_seats_id, job_of_checkout

MAX_MOVE_HISTORY = 100_000
"""The maximum number of moved checkouts that the state remembers for each server."""
RECEIVED_SINCE = 6
"""The state version from which `ServerState.received` counts every move."""
_FENCE_PREFIX = "revoked "
"""Marks a fence in `ServerState.moved_checkouts`. No checkout ID contains a space."""
_DEDUCTS_SEATS_SINCE = 2
"""The state version from which adopted seats are deducted from a down server's last report."""
_DEDUCTS_PRODUCTS_SINCE = 5
"""The state version from which their products are deducted too."""


@rule_for(RequestHandover)
def request_handover(
    state: PoolState, command: RequestHandover, events: list[Event]
) -> CommandOutcome:
    """Ask an active server to hand over a checkout."""
    issuer = state.servers.get(command.issuer)
    server = state.servers.get(command.server)
    if issuer is None or issuer is server or not issuer.is_active:
        return NO_EFFECT
    if not _is_active_and_not_restarted(server, command.server_incarnation):
        return NO_EFFECT
    events.append(command)
    return DONE


@rule_for(HandOver)
def hand_over_checkout(state: PoolState, command: HandOver, events: list[Event]) -> CommandOutcome:
    """Move a checkout to the server that asked to take it over.

    The checkout does not move if that server has restarted since it asked.

    The issuer needs no such check. It proposed this command, so `core.apply` drops it once the
    issuer is marked as down, which is before any `Adopt` of the same checkout.
    """
    issuer = state.servers.get(command.issuer)
    server = state.servers.get(command.server)
    if issuer is None or server is None or issuer is server:
        return NO_EFFECT
    if not _is_active_and_not_restarted(server, command.server_incarnation) or server.removing:
        return NO_EFFECT
    if not command.count and command.product is None:
        # The issuer does not have the checkout. The event is its reply to the waiting server.
        events.append(_make_checkout_moved_event(command))
        return DONE
    if len(issuer.moved_checkouts) >= MAX_MOVE_HISTORY:
        # The checkout stays with a running server. Refusing an adoption would cost the seat.
        return NO_EFFECT
    return _move_checkout(state, command, issuer, server, events)


@rule_for(Adopt)
def adopt_checkout(state: PoolState, command: Adopt, events: list[Event]) -> CommandOutcome:
    """Let a peer take over a checkout from a server that is down, at most once.

    Three conditions must hold:

    1. The failed server has stayed down since the failure that the client was told about.
       Otherwise it may have ended the checkout and granted the seats to another client.
    2. The pool has not reclaimed the failed server's seats.
    3. The failed server still had the checkout when it went down. The client cannot confirm
       this, because a checkout can move without the client's knowledge.
       `moved_checkouts` has every move that matters: the leader forgets one only after its old
       token has expired, and none while the server is down and not reclaimed.

    The adopting server proposed this command, so `core.apply` has checked its incarnation.
    """
    issuer = state.servers.get(command.issuer)
    server = state.servers.get(command.server)
    if issuer is None or issuer.status is not ServerStatus.DOWN or issuer.reclaimed:
        return NO_EFFECT
    if issuer.down_index != command.down_index or command.id in issuer.moved_checkouts:
        return NO_EFFECT
    if server is None or not server.is_active or server.removing:
        return NO_EFFECT
    return _move_checkout(state, command, issuer, server, events)


@rule_for(FenceCheckout)
def fence_checkout(state: PoolState, command: FenceCheckout, events: list[Event]) -> CommandOutcome:
    """Record a revocation for as long as a move, or discard the record.

    `core.apply` drops this command once its server is marked as down. A peer that may adopt the
    checkout has therefore applied it.
    """
    server = state.servers.get(command.server)
    if server is None:
        return NO_EFFECT
    if not command.lifts and len(server.moved_checkouts) >= MAX_MOVE_HISTORY // 2:
        return refused_outcome(DenialCode.OVERLOADED)  # The rest is kept for moves.
    for key in _list_fence_keys(command.id, command.client):
        server.moved_checkouts.pop(key, None)  # The records stay in log order.
        if not command.lifts:
            server.moved_checkouts[key] = ("", state.index)
    if not command.lifts:
        events.append(command)
    return DONE


def is_fenced(state: PoolState, id: str, server: str, client: str) -> bool:
    """Return whether `server` has revoked a checkout whose token `client` may still have."""
    member = state.servers.get(server)
    if member is None or not member.moved_checkouts:
        return False
    return not member.moved_checkouts.keys().isdisjoint(_list_fence_keys(id, client))


def _list_fence_keys(id: str, client: str) -> tuple[str, str]:
    """The first covers all clients that share the seats. The second outlasts a reuse of the ID."""
    return _FENCE_PREFIX + id, f"{_FENCE_PREFIX}{id} {client}"


@rule_for(ForgetMoves)
def discard_move_history(
    state: PoolState, command: ForgetMoves, events: list[Event]
) -> CommandOutcome:
    """Discard the records of checkouts that moved between servers, up to a log index.

    A server that is down may come back, and must then learn which of its checkouts were taken over.
    Its records are therefore kept until the pool reclaims its seats.
    """
    changed = False
    for server in state.servers.values():
        if server.status is ServerStatus.DOWN and not server.reclaimed:
            continue
        retained = {
            id: move for id, move in server.moved_checkouts.items() if move[1] > command.index
        }
        changed = changed or len(retained) < len(server.moved_checkouts)
        server.moved_checkouts = retained
    return DONE if changed else NO_EFFECT


def checkouts_adopted_from(server: ServerState) -> tuple[str, ...]:
    """Return the IDs of the checkouts that peers took over while `server` was down."""
    down_index = server.down_index
    return tuple(id for id, (_, index) in server.moved_checkouts.items() if 0 < down_index < index)


def record_checkout_move(
    state: PoolState,
    id: str,
    issuer: ServerState | None,
    server: ServerState | None,
    *,
    adopted: bool = False,
) -> None:
    """Record that a checkout moved from the server `issuer` to `server`.

    Either server is None if the checkout moved from or to the pool itself, which holds offline and
    booked seats. `adopted` means that the checkout was taken over while `issuer` was down, so
    `issuer` learns of the move only when it comes back up.

    A server trusts its ledger only if it reflects the moves up to `moved_index`. An adoption does
    not advance the issuer's index, because `ServerCameUp` lists the adopted checkouts. Otherwise,
    the issuer would discard a complete ledger when it returns, and go into recovery.
    """
    if issuer is not None:
        issuer.moved_checkouts[id] = (server.name if server is not None else "", state.index)
        if not adopted:
            issuer.moved_index = state.index
    if server is not None:
        server.moved_checkouts.pop(id, None)
        server.moved_index = state.index


def _move_checkout(
    state: PoolState,
    command: Adopt | HandOver,
    issuer: ServerState,
    server: ServerState,
    events: list[Event],
) -> CommandOutcome:
    """Move a checkout's seats and quota claim from the server `issuer` to `server`."""
    seats = state.table.features.get(command.feature)
    product = command.product
    fewest = 1 if product is None else 0
    if seats is None or not fewest <= command.count <= seats.allocations.get(issuer.name, 0):
        return NO_EFFECT
    if product and product.group and not ensure_membership(state, command.id, product, issuer.name):
        return NO_EFFECT  # Its group no longer pays for it.
    move_held_seats(state, seats, issuer.name, server.name, command.count)
    if state.version >= RECEIVED_SINCE:
        server.received[seats.feature] = server.received.get(seats.feature, 0) + command.count
    if isinstance(command, Adopt) and state.version >= _DEDUCTS_SEATS_SINCE:
        # A down server's last usage report still includes the adopted seats.
        issuer.in_use[command.feature] = max(
            0, issuer.in_use.get(command.feature, 0) - command.count
        )
    move_claim(state, seats, command.id, command.count, issuer.name, server.name)
    name = requested_feature(command.feature, product)
    is_booked = False
    for booked_as in (name, command.feature):
        booked = state.pool_held.get(booked_seats_id(job_of_checkout(command.id), booked_as))
        if booked is not None and command.id in booked.lent:
            booked.lent[command.id].server = server.name
            is_booked = True
    if isinstance(command, Adopt) and state.version >= _DEDUCTS_PRODUCTS_SINCE and not is_booked:
        _remove_reported_product(issuer, command)
    record_checkout_move(state, command.id, issuer, server, adopted=isinstance(command, Adopt))
    # Emit the move first, so that its seats are not granted to a waiting request.
    events += (_make_checkout_moved_event(command), AllocationsChanged(command.feature))
    return CommandOutcome(CommandEffect.DONE, command.count)


def _remove_reported_product(issuer: ServerState, command: Adopt) -> None:
    """Take an adopted checkout out of the use of products that a down server last reported."""
    product = command.product
    if product is None or product.is_leveled:
        return
    issuer.products = tuple(
        use._replace(
            seats=max(0, use.seats - product.seats), units=max(0, use.units - command.count)
        )
        if (use.feature, use.product, use.terms)
        == (command.feature, product.feature, product.terms)
        else use
        for use in issuer.products
    )


def _make_checkout_moved_event(command: Adopt | HandOver) -> CheckoutMoved:
    return CheckoutMoved(
        command.id,
        command.feature,
        command.count,
        command.client,
        command.issuer,
        command.server,
        isinstance(command, Adopt),
        isinstance(command, HandOver) and command.revoked,
        command.since_s if isinstance(command, HandOver) else 0.0,
        command.product,
        command.sharers if isinstance(command, HandOver) else (),
        command.origin,
    )


def _is_active_and_not_restarted(server: ServerState | None, incarnation: int) -> bool:
    return server is not None and server.is_active and server.incarnation == incarnation
