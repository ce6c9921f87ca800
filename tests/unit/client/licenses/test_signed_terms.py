"""A client enforces the terms that its vendor signed, whatever the servers say."""

import json
from contextlib import asynccontextmanager
from datetime import UTC, date, datetime, timedelta
from unittest.mock import patch

import msgspec
import pytest
from unit.client.whole_pool import TTL_S, WholePool, new_machine

from licraft.client import InvalidRequest, NotProved
from licraft.client.network.transport import NoResponse
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate, public_text
from licraft.licensing.license_file import write_license_file
from licraft.offline.ticket import parse_ticket, sign_ticket
from licraft.schema.license_proofs import proof_text
from licraft.server.consensus.pool_key import PoolKey
from licraft.testing import run_virtual

PRO = {"edition": "pro"}
DAY_S = 86_400


class Customer(WholePool):
    """A pool with one seat of `cad`, behind a proxy that has the pool's key.

    The proxy signs each grant and renewal again, with `shown` as the license code. It passes on
    no `options`, and a heartbeat has that code only if the proxy `delivers_codes`.
    """

    def __init__(self):
        super().__init__()
        self.shown, self.delivers_codes = "", True
        self.ticket_changes = {}
        self.checkouts = []
        self.responses_to_drop = 0
        self.days_ahead = 0
        self._forward, self.line.request = self.line.request, self._request

    @property
    def pool_key(self):
        return PoolKey(self.server(self.leader).state.secret)

    def utc_now(self):
        now_s = self.server(self.leader).state.time_s + self.days_ahead * DAY_S
        return datetime.fromtimestamp(now_s, UTC)

    def day(self, offset) -> date:
        return self.utc_now().date() + timedelta(days=offset)

    def code(self, key=None, **terms):
        terms = {"feature": "cad", "count": 1, "pool_key": self.pool_key.public, **terms}
        return make_code(key or self.key, **terms)

    async def install_code(self, code):
        self.sequence += 1
        text = write_license_file(None, self.sequence, [read_code(code, [self.key.public])])
        answer = await self.server(self.leader).admin.change_handlers.install_license(text)
        assert answer.sequence == self.sequence
        await self.advance(2)

    async def _request(self, method, url, path, content=None, **arguments):
        asked = json.loads(content or "{}")
        if asked.pop("options", None):
            content = json.dumps(asked).encode()
        if path == "/v1/authorizations":
            self.checkouts.append(asked)
        outcome = await self._forward(method, url, path, content, **arguments)
        if isinstance(outcome, NoResponse):
            return outcome
        if path == "/v1/authorizations" and self.responses_to_drop:
            self.responses_to_drop -= 1
            return NoResponse(url, outcome.sent_at, "no answer in time", may_have_arrived=True)
        body = json.loads(outcome.body or "null")
        if outcome.status < 300 and isinstance(body, dict):
            self._sign_again(asked, body)
        return msgspec.structs.replace(outcome, body=json.dumps(body).encode())

    def _sign_again(self, asked, body):
        key = self.pool_key
        if "ticket" in body:
            ticket = parse_ticket(body["ticket"])[0]
            ticket = msgspec.structs.replace(ticket, code=self.shown, **self.ticket_changes)
            body["ticket"] = sign_ticket(ticket, key.sign)
        if not asked.get("nonce"):
            return
        code = self.shown
        if "results" in body:
            rows = [row for row in body["results"] if "ttl" in row]
            about = [(row["id"], row["status"]) for row in rows]
            shown = {"codes": [self.shown]}
            code = code if self.delivers_codes else ""
            for row in rows:
                row["license_code"] = 0 if code else None
        else:
            rows, about, shown = [body], [(asked["id"], "granted")], {"code": self.shown}
        seats = [(row["id"], "cad", 1, row["ttl"]) for row in rows]
        codes = [code] * len(rows)
        text = proof_text(asked["nonce"], "alpha", key.public, seats, about, codes)
        body["proof"] = {"pool_key": key.public, "server": "alpha", "signature": key.sign(text)}
        body["proof"] |= shown


@asynccontextmanager
async def customer(ttl_s=TTL_S):
    """Yield a pool whose own license has no limits, and a client with the vendor's key."""
    pool = Customer()
    pool.ttl_s = ttl_s
    async with pool:
        await pool.install_code(pool.code(options={"offline": "365d"}))
        with new_machine(), patch("licraft.client.proofs.license_terms.datetime") as calendar:
            calendar.now = lambda _: pool.utc_now()
            async with pool.client(vendor_key=public_text(pool.key.public)) as client:
                yield pool, client


def in_virtual_time(test):
    """Run an async test that takes the pool, the client and its `case`, if it has one."""

    async def run(*case):
        async with customer() as (pool, client):
            await test(pool, client, *case)

    def with_case(case):
        run_virtual(run(case))

    def without_case():
        run_virtual(run())

    return with_case if "case" in test.__code__.co_varnames else without_case


@pytest.mark.parametrize(
    "case",
    [
        ({"version": "2030"}, "is for version 2025, not 2030"),
        ({"version": "nightly"}, "is for version 2025, not nightly"),
        ({"options": PRO}, "does not have edition=pro"),
    ],
)
@in_virtual_time
async def test_code_must_cover_the_request(pool, client, case):
    request, reason = case
    pool.shown = pool.code(version="2025", options={"edition": "basic"})
    await pool.install_code(pool.code(count=3))
    with pytest.raises(NotProved, match=reason):
        await client.checkout("cad", **request)
    await pool.advance(1)
    assert not pool.in_use()
    seat = await client.checkout("cad", version="2024.1", options={"edition": "basic"})
    assert (seat.version, seat.options) == ("2025", {"edition": "basic"})


def test_ttl_is_limited_at_checkout_and_on_renewals():
    async def run():
        async with customer(ttl_s=3600) as (pool, client):
            pool.shown = pool.code(max_ttl=30)
            seat = await client.checkout("cad")
            for _ in range(10):
                assert 19 < seat.remaining <= 30
                await pool.advance(4)

    run_virtual(run())


@in_virtual_time
async def test_delivered_code_replaces_the_terms(pool, client):
    pool.shown = pool.code(version="2025", expires=pool.day(1), options=PRO)
    seat = await client.checkout("cad", version="2025", options=PRO)
    requests = len(pool.checkouts)
    pool.shown = pool.code(version="2026", expires=pool.day(400), options={**PRO, "a": "b"})
    pool.days_ahead = 100
    await pool.advance(TTL_S)
    assert (seat.valid, seat.version, seat.options["a"]) == (True, "2026", "b")
    assert (seat.expires, seat.expires_in_days) == (str(pool.day(300)), 300)
    assert len(pool.checkouts) == requests


@pytest.mark.parametrize(
    "case",
    [{"key": generate()}, {"version": "2024"}, {"options": {}}, {"feature": "cam"}],
)
@in_virtual_time
async def test_unsuitable_delivered_code_is_ignored(pool, client, case):
    pool.shown = pool.code(version="2025", expires=pool.day(1), options=PRO)
    seat = await client.checkout("cad", version="2025", options=PRO)
    pool.shown = pool.code(**{"options": PRO, **case})
    await pool.advance(2 * TTL_S)
    assert (seat.valid, seat.expires) == (True, str(pool.day(1)))


@pytest.mark.parametrize("case", [({}, 7), ({"grace_days": 0}, 0), ({"grace_days": 30}, 30)])
@in_virtual_time
async def test_seat_is_lost_after_the_grace_period(pool, client, case):
    terms, grace_days = case
    last_day, lost = pool.day(0), []
    pool.shown = pool.code(expires=last_day, **terms)
    seat = await client.checkout("cad", grace=600, on_lost=lost.append)
    pool.days_ahead = grace_days + 1
    await pool.advance(3 * TTL_S)
    assert seat.valid
    assert pool.in_use() == {seat.id}
    assert len(pool.checkouts) == 2
    pool.days_ahead += 1
    await pool.advance(TTL_S / 2)
    assert (lost, seat.lost_reason) == ([seat], "not_licensed")
    assert seat.lost_detail == f"the license expired on {last_day}"
    assert len(pool.checkouts) == 3
    assert not pool.in_use()


@pytest.mark.parametrize("case", [(1, 0), (400, 0), (1, 1), (1, 3)])
@in_virtual_time
async def test_checkout_is_exchanged_if_heartbeats_deliver_no_code(pool, client, case):
    days_ahead, dropped = case
    pool.delivers_codes, pool.shown, events = False, pool.code(expires=pool.day(0)), []
    seat = await client.checkout("cad", on_lost=events.append)
    pool.shown = pool.code(expires=pool.day(500))
    pool.days_ahead, pool.responses_to_drop = days_ahead, dropped
    await pool.advance(3 * TTL_S)
    assert (seat.valid, seat.expires, events) == (True, str(pool.day(500 - days_ahead)), [])
    assert pool.in_use() == {seat.id}
    assert len({request["id"] for request in pool.checkouts}) == 2


@in_virtual_time
async def test_request_for_a_new_proof_is_repeated_after_an_hour(pool, client):
    pool.delivers_codes, pool.shown = False, pool.code(expires=pool.day(0))
    seat = await client.checkout("cad")
    pool.days_ahead = 3
    with patch("licraft.client.checkouts.proof_renewal.RETRY_S", 2 * TTL_S):
        await pool.advance(TTL_S)
        pool.shown = pool.code()
        assert seat.expires is not None
        await pool.advance(2 * TTL_S)
    assert (seat.valid, seat.expires, len(pool.checkouts)) == (True, None, 3)


@pytest.mark.parametrize(
    "case",
    [
        ({"options": {"offline": "0"}}, {"days": 1}, "forbids offline use"),
        ({"options": {"offline": "2d"}}, {"days": 3}, "limits offline use to 2d"),
        ({}, {"days": 31}, "limits offline use to 30d"),
        ({"version": "2025"}, {"version": "2030"}, "is for version 2025, not 2030"),
        ({}, {"options": PRO}, "does not have edition=pro"),
    ],
)
@in_virtual_time
async def test_offline_seat_must_be_within_the_signed_terms(pool, client, case):
    terms, request, reason = case
    pool.shown = pool.code(**terms)
    with pytest.raises(NotProved, match=reason):
        await client.take_offline("cad", **request)
    await pool.advance(3)
    assert not pool.kept()


@in_virtual_time
async def test_postdated_offline_ticket_is_rejected(pool, client):
    pool.shown = pool.code()
    later_s = int(pool.utc_now().timestamp()) + 300 * DAY_S
    pool.ticket_changes = {"taken": later_s, "until": later_s + DAY_S}
    with pytest.raises(NotProved, match="limits offline use to 30d"):
        await client.take_offline("cad")


@in_virtual_time
async def test_saved_offline_seat_is_used_only_within_the_signed_terms(pool, client):
    await pool.install_code(pool.code(count=2))
    pool.shown = pool.code(version="2025", options=PRO)
    await client.take_offline("cad", 30)
    async with client.checkout("cad", version="2025", options=PRO) as seat:
        assert seat.offline
    pool.shown = pool.code(options={"edition": "basic"})
    for request in ({"version": "2030"}, {"options": {"edition": "basic"}}):
        async with client.checkout("cad", **request) as seat:
            assert not seat.offline
    with pytest.raises(InvalidRequest, match="without edition=basic: return that checkout first"):
        await client.take_offline("cad", options={"edition": "basic"})


@in_virtual_time
async def test_an_offline_seat_is_not_renewed_in_place_of_a_newer_version(pool, client):
    pool.shown = pool.code(version="2025")
    await pool.install_code(pool.shown)
    seat = await client.take_offline("cad", 1)
    assert (await client.take_offline("cad", 1, version="2024")).id == seat.id
    with pytest.raises(InvalidRequest, match="without version 2030: return that checkout first"):
        await client.take_offline("cad", 1, version="2030")
