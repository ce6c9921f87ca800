"""A previewed change is made only to what the preview showed, on whichever server."""

import asyncio
from types import SimpleNamespace

import pytest
from support.virtual.api_administrator import Administrator

from licraft.core import state_version
from licraft.licensing.codes import make_code
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.testing import InProcessPool

CLIENT = ClientInfo("c-dan", "dan", "ws1")


async def prepare(pool):
    await pool.install({"cad": 9}, options={"share": "host"})
    ann, bob = Administrator(pool, "alpha", "ann"), Administrator(pool, "beta", "bob")
    for terms in (
        {"feature": "sim", "count": 9, "named_users": 5},
        {"feature": "ed", "count": 1, "options": {"edition": "pro"}},
        {"feature": "ed", "count": 3, "options": {"edition": "basic"}},
    ):
        added = await ann.send("POST /v1/license/codes", {"code": make_code(pool.key, **terms)})
        assert added.status == 200, added
    await pool.advance(1.0)
    return ann, bob


async def take(pool, user, feature="cad", host="ws1", at="gamma", **more):
    client = ClientInfo(f"c-{user}", user, host)
    return (await pool.checkout(at, CheckoutRequest(feature, client=client, **more)))[1]


async def list_statuses(pool, seats, at="gamma"):
    return [(await pool.heartbeat(at, each.token))[0].status for each in seats]


@pytest.mark.parametrize("version", [8, 9])
async def test_filters_match_every_user_of_a_shared_seat_and_every_spelling(monkeypatch, version):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", version)
    async with InProcessPool(3) as pool:
        ann, _ = await prepare(pool)
        for user, host in ("ida", "NODE1"), ("hal", "NODE1"), ("hal", "node10"):
            await take(pool, user, host=host)
        await take(pool, "hal", "sim", "node1.acme.example")
        (shared,) = (await ann.send("GET /v1/authorizations?user=ida")).body["authorizations"]
        assert [each["user"] for each in (shared["client"], *shared["sharers"])] == ["ida", "hal"]
        preview = (await ann.send("GET /v1/changes/revoke?user=hal&host=node1")).body
        assert (len(preview["steps"]), "node10" in str(preview)) == (2, False)
        assert "hal and ida use shared seats" in preview["warning"]


@pytest.mark.parametrize("version", [8, 9])
async def test_a_preview_warns_if_the_owner_is_too_old_to_name_sharers(monkeypatch, version):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", version)
    async with InProcessPool(3) as pool:
        ann, _ = await prepare(pool)
        for feature, is_uncertain in ("cad", version == 8), ("sim", False):
            seat = await take(pool, "ida", feature)
            for query in f"id={seat.id}", f"user=ida&feature={feature}":
                warning = (await ann.send(f"GET /v1/changes/revoke?{query}")).body["warning"]
                assert ("Other users may share a seat on gamma" in warning) == is_uncertain


@pytest.mark.parametrize("owner", ["alpha", "gamma"])
async def test_the_owner_keeps_a_seat_that_someone_joins_during_its_revocation(owner):
    async with InProcessPool(3) as pool:
        ann, _ = await prepare(pool)
        seats = [await take(pool, "ida", at=owner)]
        call = f"/v1/changes/revoke?id={seats[0].id}"
        etag = (await ann.send(f"GET {call}")).etag
        handlers = pool.server("alpha").admin.change_handlers
        audit = handlers.audit_revocation

        async def join_after_the_first_check(*arguments):
            seats.append(await take(pool, "hal", at=owner))
            return await audit(*arguments)

        handlers.audit_revocation = join_after_the_first_check
        assert (await ann.send(f"POST {call}", etag=etag)).status == 412
        assert await list_statuses(pool, seats, owner) == ["renewed"] * 2
        handlers.audit_revocation = audit
        result = await ann.send(f"POST {call}", etag=(await ann.send(f"GET {call}")).etag)
        assert result.body["message"] == "Revoked 1 seat of cad from ida and hal."
        assert await list_statuses(pool, seats, owner) == ["lost"] * 2


async def test_a_colleagues_change_conflicts_only_if_it_has_the_same_subject():
    async with InProcessPool(3) as pool:
        ann, bob = await prepare(pool)
        gamma = pool.server("gamma")
        await gamma.book(BookingRequest("job", {"sim": 1}, 600.0, client=CLIENT))
        await gamma.take_offline(OfflineRequest("sim", id="lap", machine=["m.1"], client=CLIENT))
        calls = [
            f"revoke?id={(await take(pool, 'ida')).id}",
            "end-booking?id=job",
            "write-off?id=lap",
            "remove-user?id=dan&feature=sim",
            "drain?id=gamma",
        ]
        etags = [(await ann.send(f"GET /v1/changes/{each}")).etag for each in calls]
        for call, etag in zip(calls, etags, strict=True):
            assert (await bob.send(f"POST /v1/changes/{call}", etag=etag)).status == 200
            refused = await ann.send(f"POST /v1/changes/{call}", etag=etag)
            assert (refused.status, "bob changed" in refused.body["detail"]) == (412, True), refused


async def test_the_committed_command_notices_what_clients_have_changed():
    async with InProcessPool(3) as pool:
        ann, _ = await prepare(pool)
        await ann.send("POST /v1/features/sim/named-users", {"user": "ida"})
        preview = await ann.send("GET /v1/changes/remove-user?id=IDA&feature=sim")
        assert "free immediately" in preview.body["lines"][-1]
        seat = await take(pool, "ida", "sim")
        removal = "POST /v1/features/sim/named-users/remove", {"user": "ida"}
        assert (await ann.send(*removal, preview.etag)).status == 412
        assert await list_statuses(pool, [seat]) == ["renewed"]
        preview = await ann.send("GET /v1/changes/remove-user?id=ida&feature=sim")
        free_at = (await ann.send(*removal, preview.etag)).body["free_at"]
        assert preview.body["lines"][-1] == f"The place of ida stays taken until {free_at}."


async def test_only_one_of_two_administrators_drains_the_last_two_servers():
    async with InProcessPool(3) as pool:
        ann, bob = await prepare(pool)
        await ann.send("POST /v1/changes/drain?id=gamma")
        calls = {ann: "/v1/changes/drain?id=alpha", bob: "/v1/changes/drain?id=beta"}
        assert await confirm_at_once(calls) == [200, 412]
        (last,) = pool.server("alpha").state.list_granting_servers()
        assert "denied" in (await ann.send(f"GET /v1/changes/drain?id={last}")).body["warning"]


async def test_free_seats_of_one_edition_are_not_held_for_the_queue_of_another():
    async with InProcessPool(3) as pool:
        ann, _ = await prepare(pool)
        await take(pool, "pia", "ed", options=["edition=pro"])
        waiting = asyncio.create_task(take(pool, "eve", "ed", wait=20.0, options=["edition=pro"]))
        await pool.advance(5.0)
        for name in pool.names:
            seen = pool.server(name).admin.views.get_feature("ed")
            assert (seen.counts.available, seen.waiting_for) == (3, {"seats": 1})
        (listed,) = (await ann.send("GET /v1/queue?user=EVE")).body["waiting"]
        assert listed["options"] == ["edition=pro"]
        for query in "count=9", "count=2&options=edition%3Dpro":
            check = (await ann.send(f"GET /v1/features/ed/check?{query}")).body
            assert (check["place"], check["help"][:17]) == (0, "a smaller request"), check
        await waiting


async def test_a_denial_has_what_a_dry_run_needs_to_agree_with_the_next_checkout():
    async with InProcessPool(3) as pool:
        ann, _ = await prepare(pool)
        await pool.server("gamma").book(BookingRequest("job", {"sim": 1}, 600.0, client=CLIENT))
        requests = {
            "dan": ("sim", {"booking": "job"}, "&booking=job"),
            "eve": ("ed", {"alternatives": ["cad"], "count": 5}, "&alternatives=cad&count=5"),
        }
        seats = [await take(pool, "dan", "sim", booking="job"), await take(pool, "ida", count=9)]
        for user, (feature, more, _) in requests.items():
            await take(pool, user, feature, "ws2", **more)
        await pool.advance(10.0)
        eve, dan = sorted(
            (await ann.send("GET /v1/denials")).body["events"], key=lambda e: e["count"]
        )[::-1]
        assert (dan["booking"], {eve["feature"], *eve["alternatives"]}) == ("job", {"ed", "cad"})
        for expected in [False, False], ["sim", "cad"]:
            checks = [
                (await ann.send(f"GET /v1/features/{feature}/check?user={user}{query}")).body
                for user, (feature, _, query) in requests.items()
            ]
            assert [each["granted"] and each["feature"] for each in checks] == expected, checks
            for each in seats:
                await ann.send(f"DELETE /v1/authorizations/{each.id}")
            await pool.advance(3.0)


@pytest.mark.parametrize("owner", ["alpha", "gamma"])
async def test_the_owner_keeps_a_seat_that_another_host_joins_during_its_release(owner):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9}, options={"share": "user"})
        ann = Administrator(pool, "alpha", "ann")
        policy = "number: 1\nrules:\n- {self_release: cad, for: everyone}\n"
        assert (await ann.send("PUT /v1/policy", {"text": policy})).status == 200
        seats = [await take(pool, "ida", at=owner)]
        call = f"/v1/releases/{seats[0].id}"
        etag = (await ann.send(f"GET {call}")).etag
        handlers = pool.server("alpha").admin.change_handlers
        audit = handlers.audit_revocation

        async def join_after_the_first_check(*arguments):
            request = CheckoutRequest("cad", client=ClientInfo("c-2", "ida", "ws2"))
            seats.append((await pool.checkout(owner, request))[1])
            return await audit(*arguments)

        handlers.audit_revocation = join_after_the_first_check
        assert (await ann.send(f"POST {call}?user=ida", etag=etag)).status == 412
        await pool.advance(1.0)
        assert await list_statuses(pool, seats, owner) == ["renewed"] * 2
        handlers.audit_revocation = audit
        etag = (await ann.send(f"GET {call}")).etag
        assert (await ann.send(f"POST {call}?user=ida", etag=etag)).status == 200
        await pool.advance(1.0)
        assert await list_statuses(pool, seats, owner) == ["lost"] * 2


async def confirm_at_once(calls):
    """Return the sorted statuses of two administrators' simultaneous, previewed changes."""
    etags = {who: (await who.send(f"GET {call}")).etag for who, call in calls.items()}
    sent = (who.send(f"POST {call}", etag=etags[who]) for who, call in calls.items())
    return sorted(each.status for each in await asyncio.gather(*sent))


@pytest.mark.parametrize(("tick_s", "refusal"), [(0.2, 412), (0.05, 409)])
async def test_only_one_of_two_simultaneous_stops_is_made(tick_s, refusal):
    """With the shorter timer, the second server knows of the first stop, and keeps the quorum."""
    async with InProcessPool(3, tick_s=tick_s) as pool:
        ann, bob = await prepare(pool)
        signals = []
        for name in pool.names:
            pool.server(name).admin.process_control.log_and_signals = SimpleNamespace(
                supported_actions=lambda: ["stop"], send_signal=signals.append
            )
        calls = {ann: "/v1/changes/stop?id=gamma", bob: "/v1/changes/stop?id=alpha"}
        assert await confirm_at_once(calls) == [200, refusal]
        await pool.advance(1.0)
        assert signals == ["stop"]


@pytest.mark.parametrize(("other", "statuses"), [("ed", [200, 412]), ("cad", [200, 200])])
async def test_simultaneous_moves_conflict_only_in_the_same_queue(other, statuses):
    async with InProcessPool(3) as pool:
        ann, bob = await prepare(pool)
        for feature, count in ("cad", 9), ("ed", 4):
            await take(pool, "pia", feature, count=count)
        waiting = asyncio.gather(
            take(pool, "eve", "ed", "ws2", wait=20.0), take(pool, "hal", other, "ws3", wait=20.0)
        )
        await pool.advance(3.0)
        queue = (await ann.send("GET /v1/queue")).body["waiting"]
        calls = [f"/v1/changes/move-to-front?id={each['id']}" for each in queue]
        for name in "alpha", "beta":
            handlers = pool.server(name).admin.change_handlers

            async def commit_after_both_plans(command, commit=handlers.commit):
                await asyncio.sleep(1.0)
                return await commit(command)

            handlers.commit = commit_after_both_plans
        assert await confirm_at_once(dict(zip((ann, bob), calls, strict=True))) == statuses
        await waiting
