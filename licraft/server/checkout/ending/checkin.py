"""Checkin processing, including checkins that arrive at a server that does not own the checkout.

The token names the server that issued it, and the replicated state records later moves. A checkout
in transit briefly belongs to no server, so the checkin is retried until the move completes.

The holder's own checkin is not in the Raft log. One from another process is *committed*: the holder
may still use the token, so the checkout is fenced like a revoked one before it is checked in.
"""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial

import msgspec

from licraft.core.pool.state import PoolState
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.errors import PeerUnreachable
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.consensus.rpc import Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_ownership import locate_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.peer_checkouts import PeerCheckouts
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tombstones import EndState

_RPC_TIMEOUT_S = 2.0
_MOVE_TIMEOUT_S = 5.0
_RETRY_DELAY_S = 0.05

ENDED, MOVES, UNKNOWN = "ended", "moves", "unknown"
"""The results of a checkin on one server: ended, moving or moved away, or not found."""

_CheckinResults = dict[str, str]
"""`ENDED`, `MOVES` or `UNKNOWN` for each token."""

CHECKIN_RPC = Rpc(
    b"checkin:",
    msgpack_codec(list[str]),
    msgpack_codec(_CheckinResults),
    flushes_ledger=True,
)
"""Checks in the checkouts of these tokens at the server that has them."""
COMMIT_CHECKIN_RPC = replace(CHECKIN_RPC, prefix=b"commit checkin:", since=9)
"""Like `CHECKIN_RPC`, but a checkout is `ENDED` only after its fence has been committed."""


class CheckinProcessor:
    """Ends checkouts at checkin, locally or by forwarding to the server that owns them."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        peer_checkouts: PeerCheckouts,
        seat_modes: SeatModes,
        quota_claimer: QuotaClaimer,
    ) -> None:
        self._context = context
        self._grants = grants
        self._peer_checkouts = peer_checkouts
        self._seat_modes = seat_modes
        self._quota_claimer = quota_claimer
        context.peers.register(CHECKIN_RPC, lambda _, tokens: self._check_in_tokens_locally(tokens))
        context.peers.register(COMMIT_CHECKIN_RPC, lambda _, tokens: self._commit_checkins(tokens))

    @property
    def _state(self) -> PoolState:
        return self._grants.state

    def check_in(self, checkout: LedgerCheckout, token: str) -> None:
        """Check in the checkout that `token` identifies.

        Its seats are freed, unless other clients share them or they linger (stay held for the same
        user for a while). If the pool has ended the checkout, this is its holder's confirmation.
        """
        reason = self._seat_modes.ends.find_reason(checkout, token)
        if not is_step_checkout(checkout.id):
            if self._seat_modes.sharing.remove_client(checkout, token):
                return
            if not reason and self._seat_modes.lingering.start_lingering(checkout):
                return
        if reason:
            self._grants.revoke(checkout.id, reason)
        else:
            self._grants.checkin(checkout.id)

    def check_in_locally(self, token: str, fields: TokenFields) -> str:
        """Check in a checkout on this server, even if the client's token is outdated.

        Return `ENDED` on success, `MOVES` if the checkout is moving or has moved to another server,
        and `UNKNOWN` if it was not found.
        """
        sharing = self._seat_modes.sharing
        if (checkout := sharing.find_by_old_token(fields)) is not None:
            self.check_in(checkout, token)
            self._quota_claimer.release_stale_claims([checkout.id])
            return ENDED
        if self._grants.has_moved_away(fields.id):
            return MOVES
        if fields.sharer is not None and sharing.rosters.end_state(fields) is EndState.LOST:
            sharing.rosters.mark_ended(fields)
        return UNKNOWN

    def _check_in_tokens_locally(self, tokens: Iterable[str]) -> _CheckinResults:
        results = {}
        for token in tokens:
            fields = self._grants.token_issuer.verify(token)
            results[token] = self.check_in_locally(token, fields) if fields else UNKNOWN
        return results

    async def _commit_checkins(self, tokens: list[str]) -> _CheckinResults:
        results = await asyncio.gather(*map(self._commit_checkin, tokens))
        return dict(zip(tokens, results, strict=True))

    async def _commit_checkin(self, token: str) -> str:
        """Like `check_in_locally`, but fence the token first. `MOVES` also means: not committed."""
        if (fields := self._grants.token_issuer.verify(token)) is None:
            return UNKNOWN
        sharing = self._seat_modes.sharing
        revoker = self._seat_modes.revoker
        check_in = partial(self.check_in_locally, token, fields)
        if (checkout := sharing.find_by_old_token(fields)) is None:
            return check_in()
        if sharing.may_have_other_clients(checkout):
            return check_in() if await revoker.fence_sharer(fields) else MOVES
        if checkout.id in revoker.pending:
            return MOVES  # An earlier checkout with this ID is being fenced.
        revoker.end_after_fence(checkout.id, check_in)
        return ENDED if await revoker.wait([checkout.id], _RPC_TIMEOUT_S) else MOVES

    async def check_in_remotely(
        self, remote_checkouts: Mapping[str, TokenFields], within_s: float, *, commit: bool
    ) -> set[str]:
        """Forward checkins to their servers, and return the tokens confirmed in `within_s`.

        Forwarding continues in the background, so a hung server does not keep the client from
        exiting.
        """
        for fields in remote_checkouts.values():
            if fields.sharer is not None:
                self._seat_modes.sharing.rosters.mark_ended(fields)
            elif fields.product is not None or not self._seat_modes.sharing.is_shareable(
                fields.feature
            ):
                self._grants.tombstones.mark_permanently_ended(
                    fields.id, fields.client
                )  # Even if its server is down.
        if commit and (copies := [t for t, f in remote_checkouts.items() if self._has_copy(f)]):
            self._context.tasks.start(self._commit_checkins(copies))
        ended: set[str] = set()
        forwarding = self.forward_in_background(remote_checkouts, ended, commit=commit)
        await asyncio.wait([forwarding], timeout=within_s)
        return set(ended)

    def _has_copy(self, fields: TokenFields) -> bool:
        """Return whether a token names another server, but its client has seats here too.

        The client may have missed the token of its reacquired seats, or have repeated its request.
        """
        is_elsewhere = locate_checkout(self._state, fields) != self._context.name
        return is_elsewhere and self._seat_modes.sharing.find_by_old_token(fields) is not None

    def forward_in_background(
        self, remote_checkouts: Mapping[str, TokenFields], ended: set[str], *, commit: bool = False
    ) -> asyncio.Task[None]:
        """Start a task that forwards checkins and adds each confirmed token to `ended`."""
        return self._context.tasks.start_detached(
            self._forward_with_retries(dict(remote_checkouts), ended, commit)
        )

    async def _forward_with_retries(
        self, remote_checkouts: dict[str, TokenFields], ended: set[str], commit: bool
    ) -> None:
        """Forward each checkin to the server that owns the checkout, retrying while it moves."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + _MOVE_TIMEOUT_S
        while remote_checkouts:
            places: dict[str, list[str]] = {}
            for token, fields in remote_checkouts.items():
                places.setdefault(locate_checkout(self._state, fields), []).append(token)
            answers = await asyncio.gather(
                *(
                    self._check_in_on_server(server, tokens, remote_checkouts, commit)
                    for server, tokens in places.items()
                )
            )
            results = {token: fate for response in answers for token, fate in response.items()}
            ended |= {token for token, fate in results.items() if fate == ENDED}
            remote_checkouts = {
                token: remote_checkouts[token] for token, fate in results.items() if fate == MOVES
            }
            if loop.time() > deadline_s:
                return
            if remote_checkouts:
                await asyncio.sleep(_RETRY_DELAY_S)

    async def _check_in_on_server(
        self,
        server: str,
        tokens: list[str],
        remote_checkouts: Mapping[str, TokenFields],
        commit: bool,
    ) -> _CheckinResults:
        """Check in tokens on `server`. If it does not respond, the checkouts are left to expire."""
        if server == self._context.name:
            if commit:
                return await self._commit_checkins(tokens)
            return self._check_in_tokens_locally(tokens)
        if server not in self._state.servers:
            return {}
        peers = self._context.peers
        may_commit = commit and peers.supports(server, COMMIT_CHECKIN_RPC)
        rpc = COMMIT_CHECKIN_RPC if may_commit else CHECKIN_RPC
        try:
            return await peers.call(server, rpc, tokens, _RPC_TIMEOUT_S)
        except PeerUnreachable, msgspec.MsgspecError:
            for token in tokens:
                self._peer_checkouts.report_undelivered_checkin(remote_checkouts[token].id)
            return {}
