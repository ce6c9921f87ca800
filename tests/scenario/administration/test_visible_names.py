"""The client token sees who uses seats now but not who did, or no names at all."""

import asyncio
import json

from support.virtual.api_administrator import Administrator
from support.virtual.sites import Company

from licraft.api import redaction
from licraft.testing import InProcessPool

POLICY = """number: 1
rules:
- deny: sim
  for: user eve, user secret-colleague
- limit: cam
  for: user eve, user secret-colleague
  together: 1
- offline: cam
  for: user eve, user secret-colleague
  time: 0
"""


def as_user(name, **request):
    return {"client": {"id": name, "user": name, "host": f"{name}-pc", "pid": 1}, **request}


async def check_out(person, name, feature="cad", **more):
    return await person.send("POST /v1/authorizations", as_user(name, feature=feature, **more))


async def watch(person, query):
    """Return a list to which the events of a stream are added, and the task that does so."""
    stream = person.route(f"GET /v1/events?{query}").handle(b"").more
    events = []

    async def read():
        async for chunk in stream:
            lines = (each for each in chunk.splitlines() if each.startswith(b"data:"))
            events.extend(json.loads(each[5:]) for each in lines)

    return events, asyncio.create_task(read())


def list_users(events):
    return [(each["kind"], each.get("client", {}).get("user")) for each in events]


async def test_only_readers_see_names_in_the_past(monkeypatch):
    monkeypatch.setattr(redaction, "_RECENT_DENIALS_S", 20)
    async with InProcessPool(2) as pool:
        await pool.install({"cad": 1})
        admin = Administrator(pool, "alpha", "ann")
        seat = await check_out(Administrator(pool, "beta", "ann"), "dan", wait=5)
        await check_out(admin, "old")
        await pool.advance(30)
        await check_out(admin, "new")
        await pool.advance(10)
        await admin.send("PUT /v1/pool", {"public": True, "public_names": True})
        tokens = ["client", ""]
        for role in ("helpdesk", "reads"):
            made = await admin.send("POST /v1/administrators", {"name": role, "role": role})
            tokens.append(made.body["token"])
        people = [admin.using(token) for token in tokens]
        query = "last=99&kind=granted,returned,denied"
        streams = [await watch(person, query) for person in people]
        filtered, task = await watch(people[0], f"{query}&user=old")
        await admin.send("POST /v1/checkins", {"tokens": [seat.body["token"]]})
        await pool.advance(3)
        present = [("granted", None), ("denied", None), ("denied", "new"), ("returned", "dan")]
        past = [("granted", "dan"), ("denied", "old"), *present[2:]]
        assert [list_users(events) for events, _ in streams] == [present, present, present, past]
        assert filtered == []
        for person, expected in zip(people, (present, present, present, past), strict=True):
            denials = (await person.send("GET /v1/denials")).body["events"]
            assert list_users(denials) == expected[2:0:-1]
            own = (await person.send("GET /v1/denials?user=old")).body["events"]
            assert len(own) == (expected is past)
        for each in (task, *(task for _, task in streams)):
            each.cancel()


async def test_no_denial_names_a_colleague_once_names_are_hidden():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2, "sim": 1, "cam": 3})
        admin = Administrator(pool, "alpha", "ann")
        eve = admin.using("client")
        assert (await admin.send("PUT /v1/policy", {"text": POLICY, "anyway": True})).status == 200
        await check_out(eve, "secret-holder")
        job = {"id": "7", "features": {"cad": 1}}
        await eve.send("POST /v1/bookings", as_user("secret-owner", **job))
        await pool.advance(2)

        async def list_denials():
            return [
                await check_out(eve, "eve"),
                await check_out(eve, "eve", "sim"),
                await check_out(eve, "eve", "cam", count=2),
                await check_out(eve, "eve", booking="7"),
                await eve.send("POST /v1/bookings", as_user("eve", **job)),
                await eve.send("POST /v1/bookings/7/end", as_user("eve")),
                await eve.send("POST /v1/bookings/7/change", as_user("eve", features={"cad": 2})),
                await eve.send(
                    "POST /v1/offline", as_user("eve", feature="cam", id="a", machine=["a" * 16])
                ),
                await eve.send("GET /v1/features/cad/check?user=eve&host=eve-pc"),
                await eve.send("GET /v1/features/sim/check?user=eve"),
                await eve.send("GET /v1/authorizations"),
            ]

        named = await list_denials()
        assert [each for each in named if "secret" not in str(each)] == []
        waiting = asyncio.create_task(check_out(eve, "secret-waiter", wait=20))
        await pool.advance(1)
        assert (await admin.send("PUT /v1/pool", {"client_names": False})).status == 200
        (own,) = (await eve.send("GET /v1/queue?id=secret-waiter")).body["waiting"]
        assert (own["place"], "secret" in str(own)) == (1, False)
        hidden = await list_denials()
        assert [each.status for each in hidden] == [each.status for each in named]
        assert [each for each in hidden if "secret" in str(each)] == []
        for query in ("authorizations?user=a", "authorizations?search=a", "queue?host=a"):
            assert (await eve.send(f"GET /v1/{query}")).status == 403
        assert "secret-holder" in str(await admin.send("GET /v1/authorizations"))
        assert (await admin.send("PUT /v1/pool", {"public_names": True})).status == 409
        assert (await waiting).status == 409
        saved = (await admin.send("GET /v1/saved")).body

    async with InProcessPool(1) as pool:
        admin = Administrator(pool, "alpha", "ann")
        assert (await admin.send("PUT /v1/saved", saved)).status == 204
        assert not (await admin.using("client").send("GET /v1/me")).body["sees_names"]


async def test_a_site_hides_names_while_its_parent_does():
    async with Company() as company:
        lyon = await company.add_site()
        await company.hold(lyon, user="secret-holder")
        admin = Administrator(company.parent, "alpha", "ann")
        at_site = Administrator(lyon, lyon.names[0], "ann")
        site = lyon.server(lyon.names[0])
        for has_names in (False, True):
            await admin.send("PUT /v1/pool", {"client_names": has_names})
            await lyon.until(lambda on=has_names: site.state.clients_see_names == on, 600)
            for person in (admin, at_site):
                found = await person.using("client").send("GET /v1/authorizations?sites=true")
                assert (found.body["total"], "secret" in str(found)) == (1, has_names)
            shown = await at_site.send("PUT /v1/pool", {"client_names": True})
            assert shown.status == (200 if has_names else 409)
