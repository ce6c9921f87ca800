"""Personal tokens end on time, never outlast their creator's access, and refusals are audited."""

import pytest
from support.virtual.api_administrator import Administrator

from licraft.api.roles import Caller
from licraft.core import state_version
from licraft.core.rules import administrators
from licraft.testing import InProcessPool
from licraft.util.clock import format_timestamp

DAY_S = 86400


async def add(person, name, role="administers", **more):
    return await person.send("POST /v1/administrators", {"name": name, "role": role, **more})


def sign_in(pool, admin, role, name="erika@example.com", subject="42"):
    caller = Caller(role, name, subject, pool.server("alpha").clock.wall() + 300)
    admin.access.set_verifier({b"id-token": caller}.get)
    return admin.using("id-token")


def list_refusals(pool):
    recent = pool.server("alpha").state.audit.recent
    return [each.what for each in recent if each.what.startswith("record refused tokens")]


async def test_a_token_ends_at_every_server_with_its_streams_and_is_never_cached():
    async with InProcessPool(3) as pool:
        token = (await add(Administrator(pool, "alpha", "ann"), "tim", expires_in=20)).body["token"]
        await pool.advance(1)
        admin = Administrator(pool, "beta", "ann")
        tim = admin.using(token)
        assert admin.route("POST /v1/checkins").is_cacheable
        slow = tim.route("POST /v1/checkins")
        assert not slow.is_cacheable
        events = tim.route("GET /v1/events")
        ended = events.endpoint.watch_for_token_revocation(events.authorization)
        await pool.advance(17)
        assert not ended.done()
        await pool.advance(2.1)
        assert ended.result().status == 401
        assert slow.handle(b'{"tokens": []}').status == 401  # Its body came too late.


async def test_no_token_outlives_the_one_that_created_it():
    async with InProcessPool(1) as pool:
        admin = Administrator(pool, "alpha", "ann")
        made = (await add(admin, "tim", expires_in=3600)).body
        tim = admin.using(made["token"])
        assert (await add(tim, "heir")).body["expires"] == made["expires"]
        assert (await add(tim, "brief", expires_in=60)).body["expires"] < made["expires"]
        refused = await add(tim, "long", expires_in=7200)
        assert (refused.status, made["expires"] in refused.body["detail"]) == (400, True)
        assert "expires" not in (await add(admin, "lasting")).body


@pytest.mark.parametrize("role", ["helpdesk", "reads", "administers"])
async def test_a_signed_in_person_creates_tokens_that_end_within_30_days(role):
    async with InProcessPool(1) as pool:
        admin = Administrator(pool, "alpha", "ann")
        name = "Erika (IT)"
        erika = sign_in(pool, admin, role, name)
        latest = format_timestamp(pool.server("alpha").clock.wall() + 30 * DAY_S)
        first = (await add(erika, name, role)).body
        assert (first["name"], first["expires"]) == ("Erika _IT_", latest)
        assert pool.server("alpha").state.audit.recent[-1].who == f"{name} ({role} subject 42)"
        assert (await add(erika, name, role, expires_in=31 * DAY_S)).status == 400
        second = (await add(erika, name, role, expires_in=DAY_S)).body
        me = [await admin.using(each["token"]).send("GET /v1/me") for each in (first, second)]
        assert [each.status for each in me] == [401, 200]

        others = [(name, each) for each in ("helpdesk", "reads", "administers") if each != role]
        for whose, which in (("bob", role), *others):
            made = await add(erika, whose, which)
            assert made.status == (201 if role == "administers" else 403)
            assert made.status == 403 or made.body["expires"]
        namesake = sign_in(pool, admin, role, name, subject="43")
        assert (await add(namesake, name, role)).status == 409


async def test_an_expired_token_gives_up_its_name_and_its_place(monkeypatch):
    monkeypatch.setattr(administrators, "MAX_ADMINISTRATORS", 2)
    async with InProcessPool(1) as pool:
        admin = Administrator(pool, "alpha", "ann")
        for name in ("tim", "tom"):
            await add(admin, name, expires_in=10)
        assert [(await add(admin, name)).status for name in ("tim", "bob")] == [409, 409]
        await pool.advance(20)
        statuses = [(await add(admin, name)).status for name in ("tim", "bob", "eve")]
        assert statuses == [201, 201, 409]


async def test_limits_that_the_previous_release_would_ignore_wait_for_the_upgrade(monkeypatch):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", 8)
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1})
        admin = Administrator(pool, "alpha", "ann")
        for refused in (
            await add(admin, "hank", "helpdesk"),
            await add(admin, "tim", expires_in=60),
            await add(sign_in(pool, admin, "administers"), "bob"),
            await admin.send("PUT /v1/pool", {"client_names": False}),
        ):
            assert (refused.status, "first upgrade" in refused.body["detail"]) == (409, True)
        assert (await admin.using("wrong").send("GET /v1/pool")).status == 401
        assert (await add(admin, "rita", "reads")).status == 201
        assert list(pool.server("beta").state.administrators) in ([], ["rita"])
        assert not list_refusals(pool)


async def test_the_helpdesk_revokes_a_seat_under_its_own_name():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        admin = Administrator(pool, "alpha", "ann")
        hank = admin.using((await add(admin, "hank", "helpdesk")).body["token"])
        seat = (await admin.send("POST /v1/authorizations", {"feature": "cad"})).body
        assert (await hank.send(f"POST /v1/changes/revoke?id={seat['id']}")).status == 200
        (*_, record) = (await admin.send("GET /v1/audit")).body["records"]
        assert (record["change"]["user"], record["outcome"]) == ("hank", "done")


async def test_refused_tokens_are_audited_at_a_bounded_rate(monkeypatch):
    monkeypatch.setattr("licraft.server.admin.changes.administrators._REFUSALS_INTERVAL_S", 100)
    async with InProcessPool(1) as pool:
        admin = Administrator(pool, "alpha", "ann")
        intruder = admin.using("a-wrong-secret")
        await intruder.send("GET /v1/me")
        await pool.advance(1)
        assert not pool.server("alpha").state.audit.count  # The pool can still be restored.
        await pool.install({"cad": 1})
        await pool.advance(60)
        for _ in range(50):
            await intruder.send("GET /v1/pool")
            await admin.using("fingerprint:01234567").send("GET /v1/pool")
            await admin.using("").send("GET /v1/pool")
            await pool.advance(1)
        assert len(list_refusals(pool)) == 1
        await pool.advance(200)
        assert [each.split()[4] for each in list_refusals(pool)] == ["count=1", "count=50"]
        audit = (await admin.send("GET /v1/audit")).body
        assert audit["records"][-1]["where"] == "::1"
        assert "was refused 50 times at alpha" in str(audit)
        assert "a-wrong-secret" not in str(audit)
