"""LDAP groups take effect in the whole pool, and a failing directory locks nobody out."""

import asyncio

import pytest
from support.virtual.scenario_helpers import count_committed

from licraft.core.log.commands import InstallPolicy, RecountClaims, StageLdapChanges, SyncLdapGroups
from licraft.core.pool.policy import PolicyFile
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.ldap_groups import LdapSyncRequest
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.system.ldap.messages import DirectoryReading, GroupReading
from licraft.testing import InProcessPool

GROUPS = (
    "number: 1\ngroups:\n  design: {ldap: Design}\n  interns: [{ldap: Interns}, guest]\nrules:\n"
)
ONLY_DESIGN = GROUPS + "- {allow: cad, for: group design}\n- {deny: cad, for: everyone}\n"
TWO_TOGETHER = GROUPS + "- {limit: cad, for: group design, together: 2}\n"
MANY = [f"user{number}" for number in range(100)]


class FakeDirectory:
    interval_s = 20.0

    def __init__(self):
        self.groups = {"design": ["ann", "bob"], "interns": ["ivy"]}
        self.details, self.error, self.delay_s, self.reads = {}, "", 0.1, 0
        self.password, self.accepted, self.failed_logins = "right", "right", 0

    async def digest_login(self, key):
        return self.password

    async def read_groups(self, query):
        self.reads += 1
        if self.password != self.accepted:
            self.failed_logins += 1
            await asyncio.sleep(self.delay_s)
            return DirectoryReading(error="invalidCredentials", is_password_rejected=True)
        found = {
            name: GroupReading("\n".join(sorted(self.groups[name])), **self.details)
            if name in self.groups
            else GroupReading(error="it does not exist")
            for name in query.groups
        }
        await asyncio.sleep(self.delay_s)
        return DirectoryReading(error=self.error) if self.error else DirectoryReading(found)


@pytest.fixture(name="directory")
def directory_fixture():
    return FakeDirectory()


@pytest.fixture(name="pool")
def pool_fixture(directory):
    pool = InProcessPool(ttl_s=3600.0)
    pool.directories = dict.fromkeys(pool.names, directory)
    return pool


async def install(pool, text, seats=30, at="alpha"):
    await pool.install({"cad": seats})
    answer = await pool.server(at).admin.change_handlers.install_policy(PolicyRequest(text))
    assert not isinstance(answer, Problem), answer
    await pool.advance(1)


async def seat(pool, user, at="beta", wait=0.0):
    """Request a seat, and return the grant or the denial code."""
    request = CheckoutRequest("cad", wait=wait, client=ClientInfo(user=user, host="ws12"))
    status, answer = await pool.checkout(at, request)
    return answer if status == 201 else answer.code


async def allowed(pool, *users):
    """Return the users who get a seat, which must be the same at every server."""
    found = set()
    for at in pool.running:
        seats = {user: await seat(pool, user, at) for user in users}
        granted = {user: s.token for user, s in seats.items() if isinstance(s, Authorization)}
        await pool.checkin(at, *granted.values())
        found.add(" ".join(granted))
    (names,) = found
    return names


async def sync(pool, *accept, at="gamma"):
    answer = await pool.server(at).admin.ldap.sync_now(LdapSyncRequest(list(accept)))
    await pool.advance(1)
    return answer


def alerts(pool):
    found = pool.server("beta").admin.health_checks.current_alerts()
    return [each.code for each in found if each.topic == "policy"]


async def test_members_follow_the_directory_and_only_changes_are_committed(pool, directory):
    async with pool:
        await install(pool, ONLY_DESIGN)
        assert await allowed(pool, "ACME\\Ann", "bob", "carl", "ivy") == "ACME\\Ann bob"
        directory.groups["design"] = ["ann", "carl"]
        await pool.advance(25)
        assert await allowed(pool, "ann", "bob", "carl") == "ann carl"
        state = pool.server("beta").state
        record = state.audit.recent[-1]
        assert (record.who, record.what) == ("LDAP synchronization", "sync ldap groups")
        assert record.after.startswith("design 2 members")
        index, reads = state.index, directory.reads
        await pool.advance(41)
        assert directory.reads == reads + 2, "one server reads in each interval"
        assert count_committed(pool, StageLdapChanges, index) == 0
        assert (state.audit.recent[-1], alerts(pool)) == (record, [])


async def test_an_outage_locks_nobody_out_and_raises_an_alert(pool, directory):
    async with pool:
        await install(pool, ONLY_DESIGN)
        directory.error, directory.delay_s = "connection refused", 5.0
        await pool.advance(30)
        assert alerts(pool) == ["ldap_sync_failing"]
        assert "connection refused" in (await sync(pool)).detail
        await pool.stop("beta")
        pool.start("beta")
        await pool.until(pool.serving)
        assert await allowed(pool, "ann", "carl") == "ann"
        directory.error = ""
        await pool.until(lambda: not alerts(pool))


@pytest.mark.gate
@pytest.mark.parametrize(
    ("members", "details"),
    [
        ([], {}),
        (MANY[:70], {}),
        (MANY[:99], {"lost_subgroup": "cn=team"}),
        (MANY[:90], {"unresolved": 10}),
        (MANY[:99], {"unresolved": 1}),
    ],
)
async def test_a_suspicious_shrink_waits_for_an_administrator(pool, directory, members, details):
    directory.groups["design"] = MANY
    async with pool:
        await install(pool, ONLY_DESIGN)
        directory.groups["design"], directory.details = members, details
        await pool.advance(25)
        assert (await allowed(pool, "user99"), alerts(pool)) == ("user99", ["ldap_group_shrank"])
        directory.groups["design"] = members + [f"new{number}" for number in range(1000)]
        for _ in range(2):
            design, _ = (await sync(pool)).groups
            assert design.pending_removals == 100 - len(members)
        assert await allowed(pool, "new1", "user99") == "new1 user99"
        await sync(pool, "DESIGN")
        assert (await allowed(pool, "new1", "user99"), alerts(pool)) == ("new1", [])


async def test_removals_stay_held_until_the_group_has_nearly_recovered(pool, directory):
    directory.groups["design"] = MANY
    async with pool:
        await install(pool, ONLY_DESIGN)
        for size in (50, 81, 94):
            directory.groups["design"] = MANY[:size]
            design, _ = (await sync(pool)).groups
            assert (design.size, design.pending_removals) == (100, 100 - size)
            assert alerts(pool) == ["ldap_group_shrank"]
        directory.groups["design"] = MANY[:95]
        await sync(pool)
        assert (await allowed(pool, "user94", "user95"), alerts(pool)) == ("user94", [])


@pytest.mark.parametrize(("listed", "size"), [(1, 6), (2, 6), (3, 3)])
async def test_a_small_group_does_not_lose_most_of_its_members(pool, directory, listed, size):
    directory.groups["design"] = MANY[:6]
    directory.details = {"unresolved": 2}  # Entries that were never readable hold nothing back.
    async with pool:
        await install(pool, ONLY_DESIGN.replace("{ldap: Interns}, ", ""))
        directory.groups["design"] = MANY[:listed]
        (design,) = (await sync(pool)).groups
        assert (design.size, bool(alerts(pool))) == (size, size > listed)


async def test_a_vanished_group_keeps_its_members_while_the_others_change(pool, directory):
    async with pool:
        await install(pool, GROUPS + "- {deny: cad, for: 'group design, group interns'}\n")
        directory.groups = {"interns": ["ivy", "joe"]}
        await sync(pool, "design")
        assert await allowed(pool, "ann", "carl", "guest", "joe") == "carl"
        assert alerts(pool) == ["ldap_group_missing"]
        directory.groups["design"] = ["ann", "bob"]
        await pool.until(lambda: not alerts(pool))


async def test_a_policy_is_installed_only_together_with_its_groups(pool, directory):
    async def refusal(anyway=True):
        answer = await pool.server("beta").admin.change_handlers.install_policy(
            PolicyRequest(ONLY_DESIGN, anyway)
        )
        assert (answer.status, pool.server("beta").state.policy.number) == (409, 0)
        return answer.detail

    async with pool:
        await pool.install({"cad": 30})
        directory.groups["design"] = []
        assert "line 3: LDAP group `design` has no members" in await refusal(anyway=False)
        del directory.groups["design"]
        assert "line 3: LDAP group `design`: it does not exist" in await refusal()
        directory.groups["design"] = [f"{n:0120}" for n in range(27_000)]
        assert "more than 3,145,728 bytes" in await refusal()
        directory.error = "timed out"
        assert "timed out" in await refusal()


async def test_a_new_policy_keeps_known_groups_during_an_outage_and_drops_others(pool, directory):
    async with pool:
        await install(pool, ONLY_DESIGN)
        directory.error = "timed out"
        text = "number: 2\ngroups: {d: {ldap: design}}\nrules: [{deny: cad, for: group d}]\n"
        await install(pool, text)
        assert await allowed(pool, "ann", "ivy") == "ivy"
        assert pool.server("beta").admin.ldap.list_members().members == {"design": ["ann", "bob"]}


async def test_a_policy_from_an_earlier_release_keeps_its_meaning(pool):
    async with pool:
        await pool.install({"cad": 30})
        text = GROUPS + "- {deny: cad, for: group interns}\n"
        await pool.server("alpha").proposer.submit(InstallPolicy(PolicyFile(1, text)))
        await pool.advance(1)
        assert (await allowed(pool, "guest"), alerts(pool)) == ("guest", ["policy_problem"])


@pytest.mark.gate
@pytest.mark.parametrize("leader_has", ["no settings", "no route", "crashed"])
async def test_another_server_synchronizes_if_the_leader_cannot(pool, directory, leader_has):
    unreachable = FakeDirectory()
    unreachable.error = "no route to host"
    pool.directories = {"gamma": directory}
    if leader_has != "no settings":
        pool.directories["alpha"] = unreachable
    async with pool:
        await install(pool, ONLY_DESIGN, at="alpha" if leader_has == "no settings" else "gamma")
        if leader_has == "crashed":
            pool.crash("alpha")
        directory.groups["design"].append("carl")
        await pool.advance(85)
        assert (await allowed(pool, "carl"), alerts(pool)) == ("carl", [])


@pytest.mark.gate
async def test_an_alert_is_raised_if_no_server_synchronizes(directory):
    pool = InProcessPool(["beta"], tick_s=0.5)
    pool.directories = {"beta": directory}
    async with pool:
        await install(pool, ONLY_DESIGN, at="beta")
        await pool.stop("beta")
        pool.directories = {}
        pool.start("beta")
        await pool.advance(700)
        assert alerts(pool) == ["ldap_sync_failing"]


async def test_a_slow_reading_does_not_undo_a_newer_one(pool, directory):
    async with pool:
        await install(pool, ONLY_DESIGN)
        directory.groups["design"], directory.delay_s = ["ann", "bob", "old"], 5.0
        slow = asyncio.ensure_future(sync(pool, at="beta"))
        await pool.advance(1)
        directory.groups["design"], directory.delay_s = ["ann", "bob", "new"], 0.1
        await sync(pool)
        await slow
        assert await allowed(pool, "old", "new") == "new"


async def test_a_large_change_is_staged_in_small_entries_and_applied_at_once(pool, directory):
    async with pool:
        await install(pool, ONLY_DESIGN)
        server, sizes = pool.server("beta"), set()
        server.replicated.on_applied.append(
            lambda _: sizes.add(server.state.ldap.groups["design"].size)
        )
        index = server.state.index
        directory.groups["design"] += [f"first.last.{number}" for number in range(10_000)]
        await asyncio.gather(*(sync(pool, at=name) for name in pool.names))
        assert sizes == {2, 10_002}
        assert count_committed(pool, StageLdapChanges, index) >= 3
        assert await allowed(pool, "first.last.9999") == "first.last.9999"


async def test_held_seats_join_and_leave_a_limit_with_their_users(pool, directory):
    rules = TWO_TOGETHER + "- {limit: cad, for: everyone, each: 5}\n"
    async with pool:
        await install(pool, rules)
        assert (await seat(pool, "carl", "alpha")).token
        offline = OfflineRequest(
            id="trip",
            feature="cad",
            seconds=86400,
            machine=["id.1234", "board.5678"],
            client=ClientInfo(user="dora", host="pc"),
        )
        assert not isinstance(await pool.server("gamma").take_offline(offline), Problem)
        directory.groups["design"] += ["carl", "dora"]
        await pool.server("gamma").admin.ldap.sync_now(LdapSyncRequest())
        assert await seat(pool, "ann", "gamma") == "limit_reached"
        waiting = asyncio.ensure_future(seat(pool, "ann", wait=10))
        await pool.advance(1)
        directory.groups["design"].remove("carl")
        await sync(pool)
        assert (await waiting).token
        assert await seat(pool, "bob") == "limit_reached"


async def test_a_change_forgets_neither_a_down_server_nor_an_address(pool, directory):
    async with pool:
        await install(pool, TWO_TOGETHER + "- {limit: cad, for: address 10.0.0.1, together: 1}\n")
        assert all([(await seat(pool, user, "gamma")).token for user in ("ann", "bob")])
        address = CLIENT_ADDRESS.set("10.0.0.1")
        assert (await seat(pool, "carl")).token
        CLIENT_ADDRESS.reset(address)
        pool.crash("gamma")
        directory.groups["design"].append("dora")
        await pool.advance(30)
        assert await seat(pool, "dora") == "limit_reached"
        CLIENT_ADDRESS.set("10.0.0.1")
        assert await seat(pool, "erin") == "limit_reached"


@pytest.mark.gate
@pytest.mark.parametrize(
    "clients",
    ["for: group design, except: address 10.0.0.0/8", "for: 'group interns, without address'"],
)
@pytest.mark.parametrize("rule", ["limit: cad, together: 1", "reserve: cad, seats: 1"])
async def test_a_seat_stays_out_of_a_rule_that_its_address_kept_it_out_of(
    pool, directory, rule, clients
):
    rules = f"- {{{rule}, {clients}}}\n- {{limit: cad, for: everyone, each: 5}}\n"
    async with pool:
        await install(pool, GROUPS + rules, seats=2)
        address = CLIENT_ADDRESS.set("10.1.1.1")
        assert (await seat(pool, "ann")).token
        CLIENT_ADDRESS.reset(address)
        directory.groups["design"].append("dora")
        await pool.advance(30)
        if rule.startswith("reserve"):
            CLIENT_ADDRESS.set("10.1.1.2")
            assert await seat(pool, "carl") == "limit_reached"
            CLIENT_ADDRESS.set("")
        assert isinstance(await seat(pool, "bob"), Authorization)


async def test_a_checkout_in_flight_is_checked_against_its_new_group(pool, directory):
    async with pool:
        await install(pool, TWO_TOGETHER + "- {limit: cad, for: everyone, each: 5}\n")
        assert all([(await seat(pool, user, "alpha")).token for user in ("ann", "bob")])
        directory.groups["design"].append("carl")
        server = pool.server("alpha")
        submit, held, release = server.proposer.submit, [], asyncio.Event()

        async def submit_later(command):
            held.append(command)
            await release.wait()
            return await submit(command)

        def delay_sync(command):
            if isinstance(getattr(command, "command", None), SyncLdapGroups):
                return asyncio.ensure_future(submit_later(command))
            if held and not release.is_set():  # Commit the claim and the change in one entry.
                release.set()
                submit(StageLdapChanges("none", False, ()))
                claim = submit(command)
                submit(held[0])
                return claim
            return submit(command)

        server.proposer.submit = delay_sync
        await pool.until(lambda: bool(held))
        assert await seat(pool, "carl", "alpha") == "limit_reached"


async def test_a_reservation_follows_its_group(pool, directory):
    async with pool:
        await install(pool, GROUPS + "- {reserve: cad, for: group design, seats: 1}\n", seats=2)
        assert (await seat(pool, "carl")).token
        assert await seat(pool, "dora") == "limit_reached"
        directory.groups["design"].append("carl")
        await sync(pool)
        assert (await seat(pool, "dora")).token
        assert await seat(pool, "ann") == "no_seats"


async def test_the_preview_reads_new_groups_and_stores_nothing(pool):
    async with pool:
        await pool.install({"cad": 30})
        assert all([(await seat(pool, user)).token for user in ("ann", "carl")])
        await pool.advance(2)
        found = await pool.server("beta").admin.policy_preview.preview(PolicyRequest(ONLY_DESIGN))
        assert ([rule.refused for rule in found.rules], found.doubts) == ([[], ["carl"]], [])
        assert pool.server("beta").admin.ldap.list_groups().groups == []


async def preview(pool, text):
    return await pool.server("beta").admin.policy_preview.preview(PolicyRequest(text))


async def test_previews_share_a_recent_reading_but_an_installation_does_not(pool, directory):
    async with pool:
        await pool.install({"cad": 30})
        for edit in range(5):
            await preview(pool, "# A comment\n" * edit + ONLY_DESIGN)
            await pool.advance(10)
        assert directory.reads == 1
        await pool.advance(11)
        await preview(pool, ONLY_DESIGN)
        assert directory.reads == 2
        directory.groups["design"].append("carl")
        await install(pool, ONLY_DESIGN, at="beta")
        assert await allowed(pool, "carl") == "carl"


async def test_a_preview_soon_finds_a_group_that_was_missing(pool, directory):
    text = ONLY_DESIGN.replace("Design", "Lab")
    async with pool:
        await pool.install({"cad": 30})
        assert (await preview(pool, ONLY_DESIGN)).doubts == []
        assert "does not exist" in (await preview(pool, text)).detail
        directory.groups["lab"] = ["ann"]
        await pool.advance(6)
        assert (await preview(pool, text)).doubts == []


async def test_previews_do_not_queue_up_behind_a_hung_directory(pool, directory):
    directory.error, directory.delay_s = "timed out", 100.0
    async with pool:
        await pool.install({"cad": 30})
        texts = [ONLY_DESIGN.replace("Design", name) for name in ("L", "La", "Lab")]
        edits = asyncio.gather(*(preview(pool, text) for text in texts))
        await pool.until(lambda: directory.reads)
        assert (await preview(pool, "number: 1\nrules: []\n")).doubts == []
        assert not edits.done()
        assert all("timed out" in answer.detail for answer in await edits)
        assert directory.reads == 1


@pytest.mark.parametrize("more", [0, 20_000])
async def test_a_restore_does_not_need_the_directory(pool, directory, more):
    directory.groups["design"] += [f"first.last.{number}" for number in range(more)]
    async with pool:
        await install(pool, ONLY_DESIGN)
        saved = await pool.server("beta").admin.backups.create_backup()
    async with InProcessPool() as restored:
        server = restored.server("beta")
        assert await server.admin.backups.restore(saved) is None
        assert (
            await server.admin.change_handlers.install_policy(
                PolicyRequest(ONLY_DESIGN, anyway=True)
            )
        ).number == 1
        await restored.install({"cad": 30})
        assert await allowed(restored, "ann", "carl") == "ann"


async def test_a_shared_seat_counts_toward_the_groups_of_all_its_users(pool, directory):
    async with pool:
        await install(pool, TWO_TOGETHER)
        await pool.install({"cad": 30}, options={"share": "host"})
        assert (await seat(pool, "ivy")).id == (await seat(pool, "ann")).id
        before, rights = pool.log.index, pool.server("beta").state.quotas
        await pool.advance(3)
        assert (list(rights.counts.values()), count_committed(pool, RecountClaims, before)) == (
            [1],
            0,
        )
        directory.groups["design"] = ["bob", "cy"]
        await sync(pool, "design")
        await pool.advance(1)
        assert not rights.counts


async def restart(pool, name):
    pool.crash(name)
    await pool.advance(8)
    pool.start(name)
    await pool.until(pool.serving)


@pytest.mark.gate
async def test_the_whole_pool_sends_a_wrong_password_only_once(pool, directory):
    async with pool:
        await install(pool, ONLY_DESIGN)
        directory.accepted = "changed"
        refusals = await asyncio.gather(*(sync(pool, at=name) for name in pool.names))
        assert all("invalidCredentials. licraft does not send" in r.detail for r in refusals)
        for name in pool.names:
            await restart(pool, name)
            await sync(pool, at=name)
        await preview(pool, ONLY_DESIGN.replace("Design", "Lab"))
        await pool.advance(85)
        assert (directory.failed_logins, alerts(pool)) == (1, ["ldap_sync_failing"])
        directory.password = "changed"
        await pool.until(lambda: not alerts(pool))


async def test_a_stale_password_on_some_servers_is_sent_once_and_stops_no_other(pool, directory):
    stale = pool.directories["alpha"] = pool.directories["beta"] = FakeDirectory()
    stale.password = "old"
    async with pool:
        await install(pool, ONLY_DESIGN, at="gamma")
        directory.groups["design"].append("carl")
        await pool.advance(110)
        assert (stale.failed_logins, await allowed(pool, "carl")) == (1, "carl")


async def test_an_administrator_can_retry_a_password_even_before_the_first_policy(pool, directory):
    async def install_or_explain():
        return await pool.server("beta").admin.change_handlers.install_policy(
            PolicyRequest(ONLY_DESIGN)
        )

    directory.accepted = "not set yet"
    async with pool:
        await pool.install({"cad": 30})
        ldap = pool.server("gamma").admin.ldap
        for failed_logins in (1, 2):
            for _ in range(2):
                assert "--retry-password" in (await install_or_explain()).detail
            assert directory.failed_logins == failed_logins
            await ldap.sync_now(LdapSyncRequest(retry_password=True))
            await pool.advance(1)
        directory.accepted = directory.password
        assert (await install_or_explain()).number == 1


@pytest.mark.parametrize("interruption", ["request canceled", "quorum lost"])
async def test_an_interrupted_synchronization_still_records_the_rejection(
    pool, directory, interruption
):
    async with pool:
        await install(pool, ONLY_DESIGN)
        directory.accepted, directory.delay_s = "changed", 5.0
        request = asyncio.ensure_future(sync(pool, at="gamma"))
        await pool.until(lambda: directory.failed_logins)
        if interruption == "request canceled":
            request.cancel()
        else:
            pool.crash("alpha")
            pool.crash("beta")
            await request
            pool.start("alpha")
            pool.start("beta")
        await pool.advance(15)
        await restart(pool, "gamma")
        await asyncio.gather(*(sync(pool, at=name) for name in pool.names))
        assert directory.failed_logins == 1


async def test_a_server_that_crashes_during_its_turn_does_not_block_the_others(pool, directory):
    async with pool:
        await install(pool, ONLY_DESIGN)
        directory.delay_s, reads = 100.0, directory.reads
        await pool.until(lambda: directory.reads > reads)
        pool.crash(pool.server("gamma").state.ldap_login.reader)
        directory.delay_s = 0.1
        async with asyncio.timeout(15):
            assert (await sync(pool)).error == ""
