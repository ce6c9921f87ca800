"""A change with `If-Match` never overwrites a change to the same subject, on whichever server."""

import asyncio
from itertools import combinations

import pytest
from support.virtual.api_administrator import Administrator

from licraft.core import state_version
from licraft.core.pool import revisions
from licraft.testing import InProcessPool


async def staff(pool):
    await pool.install({"cad": 30, "sim": 30})
    return Administrator(pool, "alpha", "ann"), Administrator(pool, "beta", "bob")


CHANGES = {
    "the policy": lambda n, _: ("PUT /v1/policy", {"text": f"number: {n}\nrules: []"}),
    "the license": lambda n, pool: (
        "PUT /v1/license",
        pool.license_text({"cad": 30 + n, "sim": 30}, sequence=10 + n),
    ),
    "the ttl": lambda n, _: ("PUT /v1/pool", {"ttl": 100 + n}),
    "the grace": lambda n, _: ("PUT /v1/pool", {"grace": n}),
    "the pool's display name": lambda n, _: ("PUT /v1/pool", {"shown_as": f"Acme {n}"}),
    "the contact for the pool": lambda n, _: ("PUT /v1/pool", {"contact": f"Desk {n}"}),
    "the contact for cad": lambda n, _: ("PUT /v1/pool", {"contacts": {"cad": f"Desk {n}"}}),
    "guest access": lambda n, _: ("PUT /v1/pool", {"public": True, "public_names": n % 2 == 1}),
    "the muted topics": lambda n, _: ("PUT /v1/pool", {"muted": [("full", "seats")[n % 2]]}),
    "the email recipients": lambda n, _: ("PUT /v1/pool", {"mail_to": [f"{n}@example.com"]}),
    "the backup interval": lambda n, _: ("PUT /v1/pool", {"backup_interval": n * 86400}),
    "the leader priority": lambda n, _: (
        "PUT /v1/priority",
        {"servers": ["alpha", ("beta", "gamma")[n % 2]]},
    ),
    "the distribution of cad": lambda n, _: (
        "PUT /v1/features/cad/distribution",
        {"distribution": {"alpha": n}},
    ),
    "the distribution of sim": lambda n, _: (
        "PUT /v1/features/sim/distribution",
        {"distribution": {"alpha": n}},
    ),
    "the borrowing limits of cad": lambda n, _: ("PUT /v1/features/cad/borrowing", {"floor": n}),
    "the retired seats of cad": lambda n, _: ("POST /v1/features/cad/allocations", {"count": -1}),
    "the limits of the site oslo for cad": lambda n, _: (
        "PUT /v1/sites/oslo/limits",
        {"features": {"cad": {"cap": n}}},
    ),
    "the limits of the site oslo for sim": lambda n, _: (
        "PUT /v1/sites/oslo/limits",
        {"features": {"sim": {"cap": n}}},
    ),
}


async def test_a_change_conflicts_with_one_of_the_same_subject_and_with_no_other():
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        await ann.send("POST /v1/sites/oslo", {})
        first = await ann.look()
        for subject, change in CHANGES.items():  # All earlier subjects have changed since `first`.
            assert (await bob.send(*change(1, pool), first)).status == 200, subject
        for subject, change in CHANGES.items():
            refused = await ann.send(*change(2, pool), first)
            assert (refused.status, refused.body["code"]) == (412, "precondition_failed"), subject
            assert f"bob changed {subject} " in refused.body["detail"]
        second = await ann.look()
        assert second == await bob.look()
        for subject, change in reversed(CHANGES.items()):
            assert (await ann.send(*change(2, pool), second)).status == 200, subject


@pytest.mark.parametrize("subject", ["the contact for cad", "the license", "the policy"])
async def test_only_one_of_two_simultaneous_changes_is_made(subject):
    async with InProcessPool(3) as pool:
        people = (*await staff(pool), Administrator(pool, "gamma", "cy"))
        for turn, pair in enumerate(combinations(people, 2)):
            etag = await pair[0].look()
            sends = (
                each.send(*CHANGES[subject](1 + 2 * turn + n, pool), etag)
                for n, each in enumerate(pair)
            )
            assert sorted(reply.status for reply in await asyncio.gather(*sends)) == [200, 412]
        if "contact" in subject:  # Files are checked in a thread, so one change may finish first.
            await pool.advance(1.0)
            outcomes = {record.outcome for record in pool.server("alpha").state.audit.recent}
            assert "refused precondition_failed" in outcomes


async def test_the_tag_of_a_change_undoes_only_that_change():
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        undone = await ann.set_contact("", (await ann.set_contact("Ann")).etag)
        assert undone.status == 200
        own, _ = await asyncio.gather(ann.set_contact("Ann"), bob.set_contact("Bob"))
        await pool.advance(1.0)
        is_last = pool.server("alpha").state.contacts[""] == "Ann"
        assert (await ann.set_contact("", own.etag)).status == (200 if is_last else 412)


async def test_saving_the_same_value_is_no_conflict_and_a_removed_site_is_one():
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        await ann.set_contact("Desk")
        await ann.send("POST /v1/sites/oslo", {})
        etag = await ann.look()
        await bob.set_contact("Desk")
        await bob.send("DELETE /v1/sites/oslo")
        await bob.send("POST /v1/sites/oslo", {})
        assert (await ann.set_contact("Ann", etag)).status == 200
        for call in ("DELETE /v1/sites/oslo", "DELETE /v1/sites/oslo/credential"):
            assert (await ann.send(call, etag=etag)).status == 412


async def test_a_tag_survives_proxies_relays_and_restarts_but_not_another_pool():
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        etag = await ann.look()
        assert (await ann.set_contact("Ann", f'W/{etag[:-1]}-gzip"')).status == 200
        relayed = await ann.send("PUT /server-beta/v1/pool", {"contact": "Lost"}, etag)
        assert relayed.status == 412
        assert (await ann.send("GET /server-beta/v1/administrators")).etag == await bob.look()
        for header, status in (("*", 200), ('"0123456789ab-99"', 412), ("", 412)):
            assert (await bob.set_contact("Bob", header)).status == status
        await pool.stop("gamma")
        pool.start("gamma")
        await pool.until(pool.serving)
        assert (await Administrator(pool, "gamma", "cy").set_contact("Cy", etag)).status == 412


async def test_an_import_changes_nothing_if_one_of_its_settings_has_changed():
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        saved = (await ann.send("GET /v1/saved")).body
        await ann.send("PUT /v1/pool", {"ttl": 600, "contact": "Ann"})
        preview = await ann.send("POST /v1/saved/preview", saved)
        await bob.set_contact("Bob")
        await pool.advance(1.0)
        assert (await ann.send("PUT /v1/saved/settings", saved, preview.etag)).status == 412
        assert pool.server("alpha").state.ttl_s == 600
        done = await ann.send("PUT /v1/saved/settings", saved, await ann.look())
        assert len(done.body["changes"]) == 2


@pytest.mark.production_tick
async def test_an_import_stops_at_a_simultaneous_change_and_says_what_it_has_done():
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        saved = (await ann.send("GET /v1/saved")).body
        await ann.send("PUT /v1/pool", {"ttl": 600, "contact": "Ann"})
        preview = await ann.send("POST /v1/saved/preview", saved)
        await bob.set_contact("Bob")  # Ann's server has not applied this yet.
        refused = await ann.send("PUT /v1/saved/settings", saved, preview.etag)
        assert refused.status == 412
        assert refused.body["detail"].startswith("after ttl: 1m (was: 10m), the rest of your")
        await pool.advance(1.0)
        shown = (await ann.send("GET /v1/pool")).body
        assert (shown["ttl"], shown["contact"]) == (60, "Bob")


async def test_a_subject_that_is_no_longer_tracked_still_conflicts(monkeypatch):
    monkeypatch.setattr(revisions, "MAX_SUBJECTS", 2)
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        etag = await ann.look()
        await bob.set_contact("Bob")
        await bob.send("PUT /v1/pool", {"ttl": 600, "grace": 5})
        assert len(pool.server("beta").state.revisions.latest) == 2
        assert (await ann.set_contact("Ann", etag)).status == 412


async def test_in_the_previous_state_version_any_change_of_the_same_kind_conflicts(monkeypatch):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", 8)
    async with InProcessPool(3) as pool:
        ann, bob = await staff(pool)
        saved = (await ann.send("GET /v1/saved")).body
        etag = await ann.look()
        await bob.send("PUT /v1/pool", {"ttl": 600, "contact": "Bob"})
        refused = await ann.set_contact("Ann", etag)
        assert refused.status == 412
        assert "bob made a similar change" in refused.body["detail"]
        assert (await ann.send(*CHANGES["the policy"](1, pool), etag)).status == 200
        done = await ann.send("PUT /v1/saved/settings", saved, await ann.look())
        assert len(done.body["changes"]) == 2
        assert pool.server("alpha").state.revisions == revisions.Revisions()
