"""The renewal of seats that were granted after a long wait, before the application gets them.

A checkout's TTL is measured from when its request was sent, so waiting uses it up. Behind a load
balancer the renewal may reach any server, which may take the checkouts over.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace

from licraft.client.checkouts.heartbeat_timing import FIRST_RETRY_S, MIN_PENDING_S, QUICK_S
from licraft.client.checkouts.heartbeats import HELPED
from licraft.client.clock import Clock
from licraft.client.network.hedging import HedgedSender
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.proofs.proof import LicenseProofVerifier, summarize_checkouts
from licraft.schema.checkouts import Authorization, HeartbeatAnswer, HeartbeatRequest

_MAX_HEARTBEATS = 12


class GrantRenewal(Struct, frozen=True):
    """The checkouts with their current tokens, and the start of their new TTL (None on failure)."""

    checkouts: list[Authorization]
    sent_at: float | None = None


class GrantRenewer:
    """Renews checkouts at the URL that has just granted them."""

    def __init__(
        self,
        transport: Transport,
        sender: HedgedSender,
        clock: Clock,
        verifier: LicenseProofVerifier | None,
        read_timeout_s: float,
    ) -> None:
        self._transport = transport
        self._sender = sender
        self._clock = clock
        self._verifier = verifier
        self._read_timeout_s = read_timeout_s

    async def renew(self, url: str, granted: list[Authorization], sent_at: float) -> GrantRenewal:
        """Renew all the checkouts that were granted to a request sent at `sent_at`."""
        valid_until = sent_at + min(each.ttl for each in granted)
        deadline = self._clock() + self._read_timeout_s
        confirm: dict[str, int] = {}
        for _ in range(_MAX_HEARTBEATS):
            response = await self._send_heartbeat(url, granted, confirm)
            if response is None:
                break
            reply, renewed_at = response
            granted = [
                replace(
                    each,
                    id=result.id or each.id,
                    token=result.token or each.token,
                    server=result.server or each.server,
                )
                if result.status in HELPED
                else each
                for each, result in zip(granted, reply.results, strict=False)
            ]
            unrenewed = [result for result in reply.results if result.status not in HELPED]
            if not unrenewed:
                return GrantRenewal(granted, renewed_at)
            if any(result.status not in ("pending", "confirm") for result in unrenewed):
                break
            confirm = {r.id: r.down_index for r in unrenewed if r.down_index is not None}
            # Only a checkout that is still valid may be confirmed: its seats are nobody else's.
            if self._clock() >= (valid_until if confirm else deadline):
                break
            if not confirm:
                delay_s = min(result.retry_after or FIRST_RETRY_S for result in unrenewed)
                await asyncio.sleep(min(max(delay_s, MIN_PENDING_S), QUICK_S))
        return GrantRenewal(granted)

    async def _send_heartbeat(
        self, url: str, granted: list[Authorization], confirm: dict[str, int]
    ) -> tuple[HeartbeatAnswer, float] | None:
        """Return a valid response to a heartbeat and the time when its request was sent."""
        nonce = self._verifier.make_nonce() if self._verifier else UNSET
        tokens = [each.token for each in granted]
        body = msgspec.json.encode(HeartbeatRequest(tokens=tokens, confirm=confirm, nonce=nonce))
        timeout_s = self._read_timeout_s

        def send(
            url: str, gate: SingleServerLatch
        ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
            return self._transport.request(
                "POST",
                url,
                "/v1/heartbeats",
                body,
                read_timeout_s=timeout_s,
                repeat=True,
                gate=gate,
            )

        def validate(
            outcome: ReceivedResponse | NoResponse,
        ) -> tuple[HeartbeatAnswer, float] | None:
            response = self._sender.process_response(outcome, HeartbeatAnswer)
            if not isinstance(response, HeartbeatAnswer) or len(response.results) != len(granted):
                return None
            is_proved = self._verifier is None or self._verifier.is_valid_renewal(
                nonce, response, summarize_checkouts(granted)
            )
            is_own = all(
                result.id in (each.id, "") or result.status == "converted"
                for each, result in zip(granted, response.results, strict=False)
            )
            return (response, outcome.sent_at) if is_proved and is_own else None

        return await self._sender.send_with_failover(
            iter([url]), send, validate, [], QUICK_S, backoff=1.0
        )
