"""Released and current servers understand each other's peer RPCs, which bypass the Raft log.

The released server is simulated with plain MessagePack.
"""

import asyncio
import hashlib
import json
from typing import Any

import msgspec
from support.virtual.sites import Company

from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.server.health.gossip import HealthReport
from licraft.testing import InProcessPool, run_virtual
from released import data

ANN = ClientInfo(id="c-1", user="ann", host="ws1", pid=4711, app="cad")
CLIENT = ["c-1", "ann", "ws1", 4711, "cad"]
LINE = ["b-1", "cad", 3, ["c-2", "bob", "ws2", 17, "sim"], 1000.5, 1001.5]
"""A ledger entry: id, feature, count, client, grant time and time of the last heartbeat."""

pack = msgspec.msgpack.encode
unpack = msgspec.msgpack.decode


async def checked_out(pool: InProcessPool, server: str, id: str) -> Authorization:
    await pool.install({"cad": 10}, distribution={"cad": "alpha:5^beta:5"})
    _, seat = await pool.checkout(server, CheckoutRequest("cad", 2, id=id, client=ANN))
    assert isinstance(seat, Authorization)
    return seat


def test_rpcs_of_a_released_server_are_answered() -> None:
    async def program() -> None:
        async with InProcessPool(2) as pool:
            await checked_out(pool, "alpha", "a-1")

            async def ask(question: Any) -> Any:
                body = question if isinstance(question, bytes) else pack(question)
                return unpack(await pool.engine("beta").ask("alpha", body, 2.0))

            lines, truncated, as_of_s = await ask(["lines", "cad", "ann", 10])
            assert [line[:4] for line in lines] == [["a-1", "cad", 2, CLIENT]]
            assert lines[0][4] <= lines[0][5] <= as_of_s
            assert not truncated
            assert (await ask(["lines", "cad", "", 0]))[:2] == [[], True]
            assert (await ask(["lines", "cad", "bob", 10]))[:2] == [[], False]

            term = pool.engine("alpha").status().term
            assert await ask(["report", term, 1, 0, [LINE], []]) == [True]
            assert await ask(["report", term, 1, 2, [], []]) == [False]
            assert (await ask(["part", "beta", "cad", "bob", 10]))[:2] == [[LINE], False]
            assert await ask(["report", term, 1, 1, [], ["b-1"]]) == [True]
            assert (await ask(["part", "beta", "", "", 10]))[:2] == [[], False]

            renewal = await ask(b"renewal?")
            assert renewal.pop("serial") > 0
            assert renewal.pop("wall_s") == int(pool.clocks["alpha"].wall())
            # Added in version 4; earlier releases ignore unknown keys.
            del renewal["real_s"], renewal["slow_disk"], renewal["waiting"], renewal["products"]
            assert renewal.pop("lingering") == {}  # Earlier releases ignore unknown keys.
            del renewal["unconfirmed"], renewal["lease_end"], renewal["resuming"]  # Version 6.
            del renewal["first_use"]
            assert renewal == {"server": "alpha", "incarnation": 1, "in_use": {"cad": 2}}

            assert await ask(["strike", ["a-1", "a-2"]]) == [["a-1"]]

    run_virtual(program())


def test_a_released_server_receives_unchanged_rpcs() -> None:
    async def program() -> None:
        async with InProcessPool(3) as pool:
            asked: dict[str, list[Any]] = {}

            def listen(name: str) -> None:
                answer = pool.engine(name).handler

                async def note(server: str, body: bytes) -> bytes:
                    question = [body] if body == b"renewal?" else unpack(body)
                    asked.setdefault(str(question[0]), []).append([server, name, *question[1:]])
                    return bytes(await answer(server, body))

                pool.engine(name).handler = note

            for name in pool.names:
                listen(name)
            seat = await checked_out(pool, "beta", "b-1")
            await pool.advance(10)
            term = pool.engine("alpha").status().term
            reports = [said for said in asked["report"] if said[5]]
            ((*head, number, lines, removed),) = reports
            assert head == ["beta", "alpha", term, 1]
            assert number > 0
            assert [line[:4] for line in lines] == [["b-1", "cad", 2, CLIENT]]
            assert removed == []
            assert ["alpha", "beta"] in asked["b'renewal?'"]

            await pool.server("gamma").admin.views.list_checkouts("cad", "ann", None)
            assert ["gamma", "beta", "cad", "ann", 10_000] in asked["lines"]
            pool.pause("beta")
            await pool.server("gamma").admin.views.list_checkouts("cad", "ann", None)
            assert asked["part"] == [["gamma", "alpha", "beta", "cad", "ann", 10_000]]
            pool.resume("beta")
            await pool.until(pool.serving)
            assert await pool.server("gamma").admin.change_handlers.revoke_checkout(seat.id) is None
            assert ["gamma", "beta", ["b-1"]] in asked["strike"]

    run_virtual(program())


EVENT = (
    b'{"id":"beta.1797854400.1","time":"2026-12-21T12:00:00Z","kind":"denied","server":"beta",'
    b'"feature":"cad","count":2,"client":{"id":"c-2","user":"bob"},"reason":"no_seats"}'
)


def test_rpcs_of_the_second_release_are_answered() -> None:
    async def program() -> None:
        async with InProcessPool(2) as pool:
            await checked_out(pool, "alpha", "a-1")
            request = CheckoutRequest("cad", 9, wait=30, id="a-2", client=ANN)
            waiting = asyncio.create_task(pool.checkout("alpha", request))
            await pool.advance(1)

            async def ask(question: bytes) -> bytes:
                return bytes(await pool.engine("beta").ask("alpha", question, 2.0))

            ((*queued, client, server),) = unpack(await ask(b"queue?"))
            assert [queued[0], *queued[3:], client, server] == ["cad", "c-1", 9, CLIENT, "alpha"]
            assert 0 < queued[2] <= pool.clocks["alpha"].wall()
            assert unpack(await ask(pack(["unused", "cad"])))[:3] == [2, 0, 1]

            assert await ask(b"events:" + pack([EVENT])) == b""
            (denied,) = pool.server("alpha").activity.denials.list_recent("cad", "bob").events
            assert (denied.server, denied.count, denied.reason) == ("beta", 2, "no_seats")
            waiting.cancel()

    run_virtual(program())


def test_the_second_release_receives_unchanged_rpcs() -> None:
    async def program() -> None:
        async with InProcessPool(2) as pool:
            asked: list[bytes] = []
            answer = pool.engine("beta").handler

            async def note(server: str, body: bytes) -> bytes:
                asked.append(bytes(body))
                return bytes(await answer(server, body))

            pool.engine("beta").handler = note
            await checked_out(pool, "alpha", "a-1")
            await pool.advance(2)
            events = [e for body in asked if body[:7] == b"events:" for e in unpack(body[7:])]
            granted = [json.loads(event) for event in events if b'"granted"' in event]
            assert [(event["checkout"], event["count"]) for event in granted] == [("a-1", 2)]
            await pool.server("alpha").admin.queue.list_waiting("", "")
            assert b"queue?" in asked
            await pool.server("alpha").check("cad", 7, "", "ann", "ws1")
            assert pack(["unused", "cad"]) in asked

    run_virtual(program())


def recorded_requests(pool, server):
    """Return a list that collects the RPCs that a server receives from now on."""
    received, handler = [], pool.engine(server).handler

    async def record(sender, body):
        received.append(bytes(body))
        return bytes(await handler(sender, body))

    pool.engine(server).handler = record
    return received


def payloads(received, prefix):
    return [body.removeprefix(prefix) for body in received if body.startswith(prefix)]


def test_rpcs_of_the_third_release_are_answered():
    async def program():
        async with InProcessPool(2) as pool:
            seat = await checked_out(pool, "alpha", "a-1")
            await pool.advance(2)

            async def ask(body):
                return bytes(await pool.engine("beta").ask("alpha", body, 2.0))

            search = ["search", "alpha", "cad", "ann", "ws", "a-1", 10, 0, 0.0]
            lines, truncated, as_of_s, _ = unpack(await ask(pack(search)))
            assert [line[:4] for line in lines] == [["a-1", "cad", 2, CLIENT]]
            assert not truncated
            # A different value in any one position excludes the checkout.
            others = {2: "sim", 3: "bob", 4: "lap", 5: "a-2", 7: 3600, 8: as_of_s + 60}
            for position, value in others.items():
                changed = [*search[:position], value, *search[position + 1 :]]
                assert unpack(await ask(pack(changed)))[:2] == [[], False], changed
            lines, truncated, _, total = unpack(await ask(pack([*search[:6], 0, 0, 0.0])))
            assert (lines, truncated, total) == ([], True, 1)

            assert unpack(await ask(pack(["over", ["b-1", "b-2"]]))) == [[]]
            assert unpack(await ask(b"service:")) == [True, [], []]
            assert unpack(await ask(b"service:log")) == [True, [], []]
            assert await ask(b"policy:number: 1\n") == b""

            alert = {"text": "the disk is nearly full", "topic": "files", "code": "disk_full"}
            alerts = ["", [alert["text"]], "", None, True, ["files"], [alert]]
            assert await ask(b"trouble:" + pack(alerts)) == b""
            assert "the disk is nearly full" in " ".join(
                pool.server("alpha").admin.views.pool_status().trouble
            )

            fates = unpack(await ask(b"checkin:" + pack([seat.token, "no token"])))
            assert fates == {seat.token: "ended", "no token": "unknown"}
            assert unpack(await ask(pack(search)))[0] == []

    run_virtual(program())


def test_the_third_release_can_fetch_the_usage_log():
    async def program():
        async with InProcessPool(2) as pool:
            await checked_out(pool, "alpha", "a-1")
            await pool.advance(5)

            async def ask(before, number):
                body = b"usage:" + pack([before, number])
                return bytes(await pool.engine("beta").ask("alpha", body, 10.0))

            first_time = (await ask("", 0)).decode()
            events = [json.loads(line) for line in (await ask("2999-01-01", 0)).splitlines()]
            assert events[0]["time"] == first_time
            assert [event["checkout"] for event in events if event["kind"] == "granted"] == ["a-1"]
            assert await ask("2999-01-01", 1) == b""

    run_virtual(program())


def test_the_third_release_receives_the_rpcs_that_it_knows():
    async def program():
        async with InProcessPool(2) as pool:
            received = recorded_requests(pool, "beta")
            seat = await checked_out(pool, "beta", "b-1")
            alpha = pool.server("alpha")
            await pool.advance(15)
            assert pack(["", 0]) in payloads(received, b"usage:")

            await alpha.admin.views.list_checkouts("cad", "ann", None, "ws", silent_s=5)
            assert pack(["search", "beta", "cad", "ann", "ws", "", 10_000, 5, 0.0]) in received
            await pool.checkin("alpha", seat.token)
            assert payloads(received, b"checkin:") == [pack([seat.token])]
            await alpha.admin.process_control.read_log("beta")
            assert payloads(received, b"service:") == [b"log"]
            await alpha.admin.change_handlers.install_policy(PolicyRequest("number: 1\n"))
            assert payloads(received, b"policy:") == [b"number: 1\n"]

            # Alerts are sent again to a server that has restarted.
            await pool.stop("beta")
            pool.start("beta")
            received = recorded_requests(pool, "beta")
            await pool.advance(15)
            assert unpack(payloads(received, b"trouble:")[-1])[:6] == ["", [], "", None, False, []]

    run_virtual(program())


async def test_rpcs_of_the_fifth_release_are_answered():
    async with InProcessPool(2) as pool:
        seat = await checked_out(pool, "alpha", "a-1")

        async def ask(body):
            return bytes(await pool.engine("beta").ask("alpha", body, 2.0))

        assert unpack(await ask(b"several users:a-1")) is False
        assert await ask(b"sharers ended:" + pack(["b-1"])) == b""
        assert await ask(b"undo join:" + pack([seat.token])) == b""


async def test_the_fifth_release_can_call_a_site_through_a_peer():
    async with Company({"cad": 10}, 2) as company:
        await company.add_site()
        pool = company.parent
        at_alpha, at_beta = (recorded_requests(pool, name) for name in pool.names)
        operation = json.dumps({"type": "ListAsks", "feature": "cad", "user": ""})
        call = {"id": "c" * 32, "operation": operation, "max_bytes": 1000}
        body = b"site call:" + pack({"call": call, "sites": ["lyon"]})
        for sender, server in (("alpha", "beta"), ("beta", "alpha")):  # The site polls either.
            assert unpack(await pool.engine(sender).ask(server, body, 2.0)) == []
        await pool.advance(2)
        (result,) = map(unpack, payloads(at_alpha + at_beta, b"site result:"))
        assert json.loads(result.pop("body"))["asks"] == []
        assert result == {"id": call["id"], "site": "lyon", "is_error": False}


FAILOVER = {
    "id": "gamma.1",
    "server": "gamma",
    "failed_at": "2999-11-21T09:14:03Z",
    "planned": True,
    "was_leader": True,
    "leader": "beta",
    "leader_since": "2999-11-21T09:14:04Z",
    "returned_at": "2999-11-21T09:20:00Z",
    **{"checkouts": 10, "moved": 4, "ended": 3, "kept": 2, "expired": 1, "pending": 0},
    "expired_holders": [{"user": "ann", "host": "ws7", "feature": "cad"}],
    "final": True,
    "text": "",
}


async def test_failover_records_are_exchanged_with_the_sixth_release():
    async with InProcessPool(2) as pool:
        handler = pool.engine("beta").handler

        async def respond(sender, body):
            return pack([FAILOVER]) if body == b"failovers?" else await handler(sender, body)

        pool.engine("beta").handler = respond
        await pool.advance(2)
        await pool.server("alpha").admin.failovers.records.list_all()
        (record,) = unpack(await pool.engine("beta").ask("alpha", b"failovers?", 2.0))
        assert {key: record[key] for key in FAILOVER} == FAILOVER


async def test_a_stop_is_announced_to_and_by_the_sixth_release():
    async with InProcessPool(3) as pool:
        await checked_out(pool, "beta", "b-1")
        assert await pool.engine("beta").ask("alpha", b"stopping:" + pack(1), 2.0) == b""
        await pool.advance(1)
        (record,) = pool.server("alpha").admin.failovers.records.list_known()
        assert (record.server, record.planned) == ("beta", True)

        received = recorded_requests(pool, "alpha")
        await pool.stop("gamma")
        assert payloads(received, b"stopping:") == [pack(1)]


async def test_a_lease_renewal_has_the_fields_of_the_sixth_release():
    async with InProcessPool(2) as pool:
        await checked_out(pool, "alpha", "a-1")
        renewal = unpack(await pool.engine("beta").ask("alpha", b"renewal?", 2.0))
        assert (renewal["unconfirmed"], renewal["resuming"], renewal["first_use"]) == ({}, [], True)
        assert renewal["lease_end"].keys() >= {"boot", "until_s", "index"}


def test_a_health_report_of_the_sixth_release_is_read_and_written_as_it_was():
    update = {
        "vendor": "91d617912ded6c03",
        "url": "https://vendor.example/licenses/a.update",
        "checked_at": "2026-11-21T09:00:00Z",
        "failing_since": "2026-11-21T15:00:00Z",
        "error": "the file is empty",
        "note": "outdated",
        "held": [{"feature": "cad", "codes": ["order-1"], "reason": "fewer", "rejected": True}],
    }
    sent = ["", [], "", None, False, [], [], None, "0.6.0", True, [update]]
    report = unpack(pack(sent), type=HealthReport)
    assert report.may_grant
    assert list(data.lost(sent, unpack(pack(report))[: len(sent)])) == []


def digest_of(holder):
    """Return the digest that 2.0 has for a preview of ann's checkout."""
    facts = json.dumps(["cad", holder.granted_at, [["ann", "ws1"]]])
    return hashlib.sha256(facts.encode()).hexdigest()[:16]


async def test_rpcs_of_state_version_9_are_answered():
    async with InProcessPool(2) as pool:
        await checked_out(pool, "alpha", "a-1")

        async def ask(body):
            return unpack(await pool.engine("beta").ask("alpha", body, 2.0))

        search = ["host", "alpha", "cad", "", "", "", 10, 0, 0.0]
        assert (await ask(pack([*search, "ws2"])))[0] == []
        (line,) = (await ask(pack([*search, "WS1"])))[0]
        assert (line[:4], line[8]) == (["a-1", "cad", 2, CLIENT], [])
        listed = await pool.server("alpha").admin.views.list_checkouts("cad", "ann", None)
        digest = digest_of(*listed.authorizations)
        assert await ask(b"release if:" + pack([["a-1", line[4]], "outdated"])) is False
        assert await ask(b"release if:" + pack([["a-1", line[4]], digest])) is True
        assert await ask(pack(["strike if", ["a-1"], "outdated"])) == [[]]
        assert await ask(pack(["strike if", ["a-1"], digest])) == [["a-1"]]

        _, seat = await pool.checkout("alpha", CheckoutRequest("cad", id="a-2", client=ANN))
        assert await ask(b"commit checkin:" + pack([seat.token])) == {seat.token: "ended"}
