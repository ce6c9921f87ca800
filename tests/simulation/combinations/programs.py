"""A program that makes one generated request with the real client, and holds what it gets."""

import asyncio
import json
from contextlib import suppress
from functools import partial

import msgspec
from consistency import wire

from licraft.client.checkouts.validity import EXPIRED
from licraft.client.network.transport import ReceivedResponse
from licraft.errors import LicraftError
from licraft.licensing.keys import public_text
from licraft.schema.checkouts import Authorization, CheckoutsAnswer
from licraft.testing.clock import ManualClock
from simulation.actors.real_clients import SimulatedTransport, create_client
from simulation.combinations.checker import Holding
from simulation.holders import SafetyBroken
from simulation.injection.network import NoAnswer

WAIT_S = 15.0
MIN_STAYS_S = (0.0, 0.0, 15.0, 45.0)
"""How long programs are left alone. Without that, few would last until their first heartbeat."""
POLL_S = 1.0
_GRANTS = {"/v1/authorizations": Authorization, "/v1/checkouts": CheckoutsAnswer}


class Program(SimulatedTransport):
    """As its client's transport, a program also sees the codes in each response."""

    def __init__(self, workload, asked, old_token=""):
        clock = ManualClock(source=workload.pool.now)
        super().__init__(asked.id, workload.network, clock, lambda: None)
        self.workload, self.asked = workload, asked
        self.status = "waiting"
        self.seats = {}
        """The `Holding` of each `AsyncSeat` that is still valid."""
        self.is_idle = False
        self.stays_until_s = 0.0
        self._added_fields = {"booking": asked.job, "instead_of": old_token}
        self._grants = {}
        self._last_checkout = None
        self._leaving = asyncio.Event()

    async def run(self):
        asked, names = self.asked, list(self.workload.pool.names)
        first = asked.at % len(names)
        client = create_client(
            self,
            [f"http://{name}.invalid:7700" for name in names[first:] + names[:first]],
            asked.client.user,
            asked.client.host,
            display=asked.client.display or None,
            project=asked.client.project or None,
            client_id=f"client-{asked.id}",
            vendor_key=public_text(wire.signing_key(asked.proof).public) if asked.proof else None,
        )
        try:
            await self._use_seats(client)
        finally:
            client._closed = True  # A killed program, or a failed run, checks nothing in.

    async def _use_seats(self, client):
        self._checkout = asyncio.create_task(self._check_out(client))
        try:
            await self._checkout
        except asyncio.CancelledError:
            if asyncio.current_task().cancelling():
                raise
        while self.status == "running" and self.seats:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await self._leaving.wait()
            self._judge_losses()
        if self.status == "killed":
            await client._checkout_manager.stop_heartbeats()
        else:
            self.status = "checked in" if self.seats else "ended"
            await client.aclose()

    def leave(self, status="checked in"):
        self._judge_losses()
        self.status = status
        self._checkout.cancel()
        self._leaving.set()

    async def repeat_checkout(self, server):
        """Send the last checkout request again, as a client behind a load balancer would."""
        path, body = self._last_checkout
        content = json.dumps(body | {"retry": True, "wait": 0}).encode()
        with suppress(NoAnswer):
            await self._network.exchange(
                self.name, server, "POST", path, content, 5.0, lambda: True
            )

    async def _check_out(self, client):
        asked, workload, sent_s = self.asked, self.workload, self.workload.pool.now()
        terms = {
            "wait": WAIT_S * asked.waits,
            "version": str(asked.version) if asked.version else None,
            "options": {"edition": asked.edition} if asked.edition else None,
        }
        first, *others = asked.parts.items()
        try:
            if others:
                seats = (await client.checkout_all(asked.parts, **terms)).values()
            else:
                seats = [await client.checkout(*first, alternatives=asked.alternatives, **terms)]
        except LicraftError as error:
            workload.note_denial(asked, getattr(error, "code", None) or "unavailable", error)
            return
        self.status, self._added_fields["instead_of"] = "running", ""
        self.stays_until_s = workload.pool.now() + workload.faults.rng.choice(MIN_STAYS_S)
        for seat in seats:
            seat._checkout.reacquire = None
            if seat.id not in self._grants:
                continue  # It has been converted on its way here, so its terms are unknown.
            said, has_joined = self._grants[seat.id]
            is_relied_on = partial(self._relies_on, seat, seat.id)
            self.seats[seat] = Holding(seat.id, asked, said, sent_s, is_relied_on, has_joined)
            workload.note_grant(self.seats[seat])

    def _relies_on(self, seat, id):
        return self.status == "running" and seat.valid and seat.id == id

    def _judge_losses(self):
        workload = self.workload
        for seat in [seat for seat in self.seats if seat.lost and self.status == "running"]:
            holding, reason = self.seats.pop(seat), seat.lost_reason
            workload.tally[f"lost: {reason}"] += 1
            workload.trace.tell(self.name, f"has lost {seat.id}: {reason}: {seat.lost_detail}")
            if not (self.is_idle and reason == "idle") and not workload.may_end(holding, reason):
                # Faults can keep heartbeats from arriving, but excuse no refusal of a timely one.
                if reason != EXPIRED and not workload.has_lost_a_ledger():
                    raise SafetyBroken(f"a heartbeat has lost its seat ({reason}): {holding}")
                ago_s = self.clock.now() - seat._checkout.current_validity().sent_at
                workload.liveness.lost(self.name, seat.id, reason, ago_s)

    # The transport.

    async def request(self, method, url, path, content=None, **more):
        body = json.loads(content or "{}")
        if path in _GRANTS:
            body |= {name: value for name, value in self._added_fields.items() if value}
            self._last_checkout = path, body
        elif path == "/v1/heartbeats" and self.is_idle:
            body["idle"] = [86_400.0] * len(body["tokens"])
        content = content and json.dumps(body).encode()
        response = await super().request(method, url, path, content, **more)
        if isinstance(response, ReceivedResponse):
            try:
                self._inspect(path, body, response)
            except SafetyBroken as fault:
                self.workload.fail(fault)  # The client would survive an exception.
        return response

    def _inspect(self, path, body, response):
        if response.status == 500:
            raise SafetyBroken(f"status 500 for {self.asked}: {response.body}")
        if response.status < 300 and path in _GRANTS:
            answer = msgspec.json.decode(response.body, type=_GRANTS[path])
            said = wire.read_grant(self.asked, answer, self.workload.codes).seats
            for each, seats in zip(wire.list_checkouts(answer), said, strict=True):
                self._grants[each.id] = seats, body["id"] not in each.id
                if each.proof:
                    self._check_ttl(each.ttl, [each.proof.code, each.proof.units_code])
        elif response.status < 300 and path == "/v1/heartbeats" and self.asked.proof:
            self._check_renewal_proof(json.loads(response.body))

    def _check_renewal_proof(self, answer):
        codes, checker = answer.get("proof", {}).get("codes"), self.workload.checker
        holdings = {each.id: each for each in self.seats.values() if each.is_relied_on()}
        for row in answer["results"]:
            holding = holdings.get(row["id"])
            if not holding or "ttl" not in row or holding.id in checker.freed_ids:
                continue
            shown = [
                codes[row[key]] for key in ("license_code", "units_license_code") if key in row
            ]
            self._check_ttl(row["ttl"], shown)
            self.workload.tally["heartbeats with a proof"] += bool(shown)
            if not shown and checker.is_unchanged(holding.counted, holding.sent_s):
                raise SafetyBroken(f"a heartbeat has lost its proof: {holding}: {answer}")

    def _check_ttl(self, ttl_s, shown):
        for code in (self.workload.codes[text] for text in shown if text):
            if ttl_s > code.max_ttl_s:
                raise SafetyBroken(f"beyond what was sold: a ttl of {ttl_s} s under {code}")
