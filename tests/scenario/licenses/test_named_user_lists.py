"""Administrators see, assign and remove named users on any server."""

import pytest
from support.virtual.named_users import assign, install, request_for, sign
from support.virtual.older_data import restart_upgraded, write_state_version

from licraft.api.metrics.server_metrics import render_metrics
from licraft.schema.checkouts import ClientInfo
from licraft.schema.named_users import NamedUserCounts, NamedUserRequest
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.testing import InProcessPool


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=12.0)


async def add(pool, user, feature="cad"):
    return await pool.server("beta").admin.named_users.assign(feature, NamedUserRequest(user))


async def remove(pool, user, feature="cad"):
    return await pool.server("beta").admin.named_users.remove(feature, NamedUserRequest(user))


async def users(pool, server="beta"):
    listed = await pool.server(server).admin.named_users.list_users("cad")
    return {each.user: each for each in listed.users}


async def test_the_list_shows_how_each_user_was_assigned_and_their_seats_on_all_servers(pool):
    async with pool:
        await install(pool, sign(pool, named_users=4))
        assert (await add(pool, "ACME\\Bob")).user == "bob"
        await add(pool, "cy")
        for user, server in [("bob", "beta"), ("ann", "alpha"), ("Ann@acme.com", "gamma")]:
            await pool.checkout(server, request_for(user, count=2))
        await pool.advance(0.5)
        assert [
            (name, each.assigned_by, each.in_use, bool(each.reassignable_at))
            for name, each in (await users(pool)).items()
        ] == [
            ("bob", "administrator", 2, True),
            ("cy", "administrator", 0, False),
            ("ann", "first_use", 4, True),
        ]
        leader = pool.server(pool.leader)
        assert leader.admin.views.get_feature("cad").named_users == NamedUserCounts(4, 3)
        metrics = await render_metrics(leader)
        assert 'licraft_pool_named_users_licensed{feature="cad"} 4.0' in metrics
        assert 'licraft_pool_named_users_assigned{feature="cad"} 3.0' in metrics


async def test_a_place_becomes_free_at_the_time_that_the_removal_names(pool):
    async with pool:
        await install(pool, sign(pool, named_users=1, reassign_after=60))
        await pool.checkout("alpha", request_for("ann"))
        assert "(1 of 1 assigned): remove a user" in (await add(pool, "bob")).detail
        removal = await remove(pool, "ann")
        assert (removal.status, removal.assigned) == ("removed", 1)
        assert removal.free_at == (await users(pool))["ann"].reassignable_at
        await pool.advance(50.0)
        refusal = await add(pool, "bob")
        assert (refusal.status, refusal.code) == (403, "limit_reached")
        assert refusal.detail.endswith(f"becomes free at {removal.free_at}")
        await pool.advance(15.0)
        assert (await add(pool, "bob")).status == "active"
        assert (await remove(pool, "bob")).free_at is None


async def test_offline_seats_count_as_use_and_delay_the_free_time(pool):
    async with pool:
        price = sign(pool, feature="mesh", paid_with="cad", price=5)
        await install(pool, sign(pool, named_users=1, reassign_after=0), price)
        request = OfflineRequest("mesh", "lap1", ["id.1234"], 1, client=ClientInfo(user="Ann"))
        _, seat = await pool.server("beta").take_offline(request)
        assert (await remove(pool, "ann")).free_at >= seat.until
        assert (await users(pool))["ann"].in_use == 1


@pytest.mark.parametrize(
    ("change", "feature", "user", "status", "text"),
    [
        (add, "cad", " ", 400, "blank"),
        (add, "sim", "ann", 409, "sim has no valid license code for named users"),
        (remove, "sim", "ann", 409, "sim has no valid license code for named users"),
        (add, "mesh", "ann", 409, "change the named users of cad"),
        (add, "gone", "ann", 404, "gone"),
        (remove, "cad", "ann", 404, "'ann' is not a named user of cad"),
    ],
)
async def test_a_refused_change_names_the_cause(pool, change, feature, user, status, text):
    async with pool:
        price = sign(pool, feature="mesh", paid_with="cad", price=1)
        await install(pool, sign(pool, named_users=1), sign(pool, feature="sim", count=1), price)
        problem = await change(pool, user, feature)
        assert problem.status == status
        assert text in problem.detail


async def test_changes_are_audited(pool):
    async with pool:
        await install(pool, sign(pool, named_users=1))
        REQUESTER.set(AdminRequester("admin 3f2a91bc", "10.0.0.7"))
        await add(pool, "ann lee")
        await remove(pool, "ann lee")
        *_, added, removed = pool.server("beta").admin.views.list_audit_records(0).records
        assert (added.change.action, removed.change.action) == ("assign_user", "remove_user")
        assert added.change.params == removed.change.params == {"feature": "cad", "user": "ann lee"}
        assert added.after == removed.before == "status active, assigned 1"


async def test_a_dry_run_reports_the_places_of_the_units_and_takes_none(pool):
    async with pool:
        price = sign(pool, feature="mesh", paid_with="cad", price=1)
        await install(pool, sign(pool, named_users=2), price)
        await add(pool, "ann")
        for feature, user in [("cad", "bob"), ("mesh", "bob"), ("mesh", "Ann")]:
            check = await pool.server("beta").check(feature, 1, "", user, "ws1")
            assert (check.granted, check.is_assigned) == (True, user == "Ann")
            assert check.named_users == NamedUserCounts(2, 1)


async def test_use_is_known_again_when_a_failed_leaders_checkouts_have_expired(pool):
    async with pool:
        await install(pool, sign(pool, named_users=1))
        await pool.checkout(pool.leader, request_for("ann"))
        pool.crash(pool.leader)
        await pool.advance(5.0)
        assert (await users(pool, pool.leader))["ann"].in_use is None
        await pool.advance(30.0)
        assert (await users(pool, pool.leader))["ann"].in_use == 0


async def test_without_a_quorum_the_list_can_be_read_but_not_changed(pool):
    async with pool:
        await install(pool, sign(pool, named_users=2))
        await add(pool, "ann")
        for name in ("alpha", "gamma"):
            pool.crash(name)
        await pool.advance(12.0)
        assert (await add(pool, "bob")).code == (await remove(pool, "ann")).code == "no_quorum"
        assert {name: each.in_use for name, each in (await users(pool)).items()} == {"ann": None}


COMPOSED, DECOMPOSED = "j\u00f6rg", "jo\u0308rg"


@pytest.mark.parametrize(
    ("removed", "status"),
    [((), "active"), ((DECOMPOSED,), "active"), ((COMPOSED, DECOMPOSED), "removed")],
)
async def test_an_upgrade_merges_the_unicode_forms_of_a_name(pool, monkeypatch, removed, status):
    write_state_version(monkeypatch, 4)
    async with pool:
        await install(pool, sign(pool, named_users=2))
        for name in (DECOMPOSED, COMPOSED):
            assert (await pool.checkout("beta", request_for(name)))[0] == 201
        for name in removed:
            await remove(pool, name)
        assert list(await users(pool)) == [DECOMPOSED, COMPOSED]
        await restart_upgraded(pool, monkeypatch)
        await pool.advance(1.0)
        for server in pool.names:
            assert [(u.user, u.status) for u in (await users(pool, server)).values()] == [
                (COMPOSED, status)
            ]
        await assign(pool, DECOMPOSED)  # As proposed just before the upgrade
        for name, expected in [("ann", 201), (DECOMPOSED, 201), (COMPOSED, 201), ("bob", 403)]:
            assert (await pool.checkout("beta", request_for(name)))[0] == expected


@pytest.mark.parametrize(("named", "user"), [(COMPOSED, DECOMPOSED), (DECOMPOSED, COMPOSED)])
async def test_both_unicode_forms_share_a_seat_and_match_searches_and_rules(pool, named, user):
    async with pool:
        await install(pool, sign(pool, count=1, options={"share": "user"}))
        for name in (user, named):
            assert (await pool.checkout("beta", request_for(name)))[0] == 201
        admin = pool.server("beta").admin
        assert (await admin.views.list_checkouts("cad", named, None, named)).authorizations
        for number, subject in enumerate([named, f"={named}", f"{named[:-1]}*"], 1):
            text = f"number: {number}\nrules:\n- deny: cad\n  for: {subject}\n"
            await admin.change_handlers.install_policy(PolicyRequest(text, anyway=True))
            await pool.advance(1.0)
            assert (await pool.checkout("beta", request_for(user)))[1].code == "excluded"


async def test_malformed_names_take_no_place_but_stored_ones_can_be_removed(pool):
    async with pool:
        await install(pool, sign(pool, named_users=9))
        assert (await add(pool, "\ufeffann\u240d")).user == "ann"
        for name in ("ann,bob", "-", "gil@acme.com;hal@acme.com"):
            assert (await add(pool, name)).status == 400
        for stored in ("ann\u240d", "ann,bob", "-", "\ufeffcy"):
            await assign(pool, stored)
            await pool.advance(0.5)
            assert (await remove(pool, stored.lstrip("\ufeff"))).user == stored
        assert list(await users(pool)) == ["ann"]
