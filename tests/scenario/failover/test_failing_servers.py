"""What happens to seats and clients when servers fail and restart (rules 4, 5, 9 and 10)."""

import pytest
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    fate_of,
    heartbeat_and_confirm,
    is_recovering,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.log.commands import ServerDown
from licraft.core.pool.state import ServerStatus
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.problems import Problem
from licraft.testing import COMMITTED, InProcessPool, late

LEASE_S, TTL_S, DRIFT = 3.0, 12.0, 0.1


def a_pool(servers: int = 3) -> InProcessPool:
    return InProcessPool(servers, lease_s=LEASE_S, ttl_s=TTL_S, drift=DRIFT, threshold=1.0)


def status_of(pool: InProcessPool, server: str) -> ServerStatus:
    """Return a server's status according to the leader."""
    return pool.server(pool.leader).state.servers[server].status


def reclaimed(pool: InProcessPool, server: str, by: str = "") -> bool:
    """Return whether the seats of `server` were reclaimed, according to `by` or else the leader."""
    return pool.server(by or pool.leader).state.servers[server].reclaimed


async def test_a_silent_server_is_down_after_its_lease_and_reclaimed_after_ttl():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pool.log.isolate("gamma")
        cut_s = pool.now()
        left_s = pool.server("gamma").lease.lease_remaining_s()
        await pool.until(lambda: status_of(pool, "gamma") is ServerStatus.DOWN)
        down_s = pool.now()
        assert cut_s + left_s < down_s <= cut_s + LEASE_S * (1 + DRIFT) + 0.3
        await pool.until(lambda: reclaimed(pool, "gamma"))
        assert pool.now() - down_s + 0.06 >= TTL_S * (1 + DRIFT)
        assert pool.now() - down_s <= TTL_S * (1 + DRIFT) + 0.3


async def test_new_leader_restarts_all_timers():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pool.crash("gamma")
        await pool.until(lambda: status_of(pool, "gamma") is ServerStatus.DOWN)
        await pool.advance(10.0)
        pool.log.elect("beta")
        elected_s = pool.now()
        await pool.until(lambda: reclaimed(pool, "gamma"))
        assert pool.now() - elected_s >= TTL_S * (1 + DRIFT)


async def test_server_down_command_after_a_newer_renewal_has_no_effect():
    async with a_pool() as pool:
        pool.log.fate = fate_of(ServerDown, late(3.0))
        pool.log.isolate("gamma")
        await pool.advance(LEASE_S * (1 + DRIFT) + 0.5)
        pool.log.heal()
        await pool.advance(6.0)
        assert status_of(pool, "gamma") is ServerStatus.UP
        assert pool.server("gamma").state.servers["gamma"].incarnation == 1
        assert pool.serving()


async def test_server_paused_until_it_was_reclaimed_resumes_with_an_empty_ledger():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.pause("gamma")
        await pool.until(lambda: reclaimed(pool, "gamma"))
        await must_checkout(pool, "alpha", 6, wait=5)
        pool.resume("gamma")
        await pool.until(pool.serving)
        assert len(pool.server("gamma").grants.ledger) == 0
        lost = await send_one_heartbeat(pool, "gamma", token)
        assert (lost.status, lost.code) == ("lost", "no_seats")


async def test_reclaimed_server_starts_a_new_ledger_file_that_survives_a_crash():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "gamma", 2)
        pool.pause("gamma")
        await pool.until(lambda: reclaimed(pool, "gamma"))
        pool.resume("gamma")
        await pool.until(pool.serving)
        token = await must_checkout(pool, "gamma", 1)
        pool.crash("gamma")
        pool.start("gamma")
        await pool.until(pool.serving, within_s=3.0)
        assert [each.token for each in pool.server("gamma").grants.ledger] == [token]


async def test_server_that_crashed_and_was_reclaimed_serves_at_once_with_an_empty_ledger():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        await pool.until(lambda: reclaimed(pool, "gamma"))
        pool.start("gamma")
        await pool.until(pool.serving, within_s=3.0)
        assert len(pool.server("gamma").grants.ledger) == 0
        await must_checkout(pool, "gamma", 2)


async def test_killed_process_restarts_with_its_ledger():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        pool.start("gamma")
        await pool.until(pool.serving, within_s=3.0)
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "renewed"
        assert pool.server("gamma").grants.ledger.in_use["cad"] == 2


async def test_ledger_is_trusted_after_a_clean_shutdown_even_across_a_reboot():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "alpha", 2)
        await pool.stop("alpha")
        await pool.advance(0.1)
        assert pool.leader != "alpha"
        pool.start("alpha", reboot=True)
        await pool.until(pool.serving, within_s=3.0)
        assert (await send_one_heartbeat(pool, "alpha", token)).status == "renewed"


def lose_file(pool: InProcessPool):
    (pool.data_dir("gamma") / "record.log").unlink()


def damage_file(pool: InProcessPool):
    path = pool.data_dir("gamma") / "record.log"
    path.write_bytes(path.read_bytes()[:-20] + b"\n{]\n")


def leave_file_intact(pool: InProcessPool):
    """Leave the file valid. After a power loss, unsynced entries may be missing without any
    sign.
    """


@pytest.mark.parametrize(
    ("harm", "reboot"), [(lose_file, False), (damage_file, False), (leave_file_intact, True)]
)
async def test_server_without_ledger_and_ceilings_grants_nothing_for_one_ttl(harm, reboot):
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        assert callable(harm)
        harm(pool)
        (pool.data_dir("gamma") / "ceilings.json").unlink()
        pool.start("gamma", reboot=reboot)
        started_s = pool.now()
        await pool.until(lambda: is_recovering(pool, "gamma"), within_s=3.0)
        assert pool.server("gamma").status() == "recovering"
        problem = await expect_denial(pool, "gamma")
        assert (problem.status, problem.code) == (503, "recovering")
        assert problem.retry_after is not None
        assert 0 < problem.retry_after <= TTL_S * (1 + DRIFT)
        assert problem.servers is not None
        assert (await heartbeat_and_confirm(pool, "gamma", token)).status == "renewed"
        assert pool.server("gamma").grants.ledger.in_use["cad"] == 2
        await pool.until(pool.serving)
        assert pool.now() - started_s >= TTL_S * (1 + DRIFT)
        assert (await heartbeat_and_confirm(pool, "gamma", token)).status == "renewed"


@pytest.mark.parametrize("orderly", [False, True])
async def test_recovery_continues_after_a_restart_during_recovery(orderly):
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"), within_s=3.0)
        if orderly:
            await pool.stop("gamma")
        else:
            pool.crash("gamma")
        pool.start("gamma")
        await pool.until(lambda: pool.server("gamma").status() not in ("starting", "no_quorum"))
        # The new ledger does not contain the checkouts that the server granted earlier.
        assert is_recovering(pool, "gamma")


@pytest.mark.usefixtures("handovers")
async def test_recovering_server_takes_over_checkouts_together_with_their_seats():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "beta")
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"))
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "adopted"
        assert allocated(pool, "gamma") == {"alpha": 2, "beta": 1, "gamma": 3}


async def test_recovering_server_readmits_no_more_seats_than_it_has():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        old = await must_checkout(pool, "gamma", 2)
        await pool.advance(TTL_S * (1 + DRIFT) + 1)  # Expired: its seats go to somebody else.
        new = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"))
        assert (await heartbeat_and_confirm(pool, "gamma", new)).status == "renewed"
        assert (await heartbeat_and_confirm(pool, "gamma", old)).status == "pending"


async def test_recovering_server_does_not_trust_an_expired_token():
    """The seats already belong to another client. Only a client whose checkout is valid sends a
    confirmation.
    """

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        old = await must_checkout(pool, "gamma", 2)
        await pool.advance(TTL_S * (1 + DRIFT) + 1)
        await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"))
        for stale in (None, 0, 1, pool.log.index):
            confirm = {} if stale is None else {"X": stale}
            answer = await pool.heartbeat("gamma", old, confirm=confirm)
            assert not isinstance(answer, Problem)
            assert (answer[0].status, answer[0].ttl) == ("confirm", None)
        assert len(pool.server("gamma").grants.ledger) == 0


async def test_a_client_of_a_server_that_was_reclaimed_is_converted_by_another():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        await pool.until(lambda: reclaimed(pool, "gamma", "beta"))
        moved = await send_one_heartbeat(pool, "beta", token)
        assert (moved.status, moved.server, moved.ttl) == ("converted", "beta", TTL_S)
        assert moved.token is not None
        assert moved.token != token
        assert (await send_one_heartbeat(pool, "beta", moved.token)).status == "renewed"
        # The response may have been lost, so the same heartbeat gets the same checkout.
        again = await send_one_heartbeat(pool, "beta", token)
        assert (again.status, again.token) == ("converted", moved.token)
        assert pool.server("beta").grants.ledger.in_use["cad"] == 2


async def test_failover_without_a_free_seat_is_pending_until_the_reclaim_and_then_lost():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        others = await must_checkout(pool, "alpha", 4, wait=5)
        pool.crash("gamma")
        assert (await send_one_heartbeat(pool, "beta", token)).status == "pending"
        await pool.until(lambda: status_of(pool, "gamma") is ServerStatus.DOWN)
        assert (await send_one_heartbeat(pool, "beta", token)).status == "confirm"
        while not reclaimed(pool, "gamma"):
            await send_one_heartbeat(pool, "alpha", others)
            await pool.advance(2.0)
        assert (await send_one_heartbeat(pool, "alpha", others)).status == "renewed"
        await must_checkout(pool, "alpha", 2, wait=5)
        lost = await send_one_heartbeat(pool, "beta", token)
        assert (lost.status, lost.code) == ("lost", "no_seats")


async def test_holders_keep_their_seats_when_all_servers_crash():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        tokens = {name: await must_checkout(pool, name, 2) for name in pool.names}
        for name in pool.names:
            pool.crash(name)
        await pool.advance(2.0)
        for name in pool.names:
            pool.start(name, replayed=3)
        await pool.until(pool.serving, within_s=5.0)
        for name, token in tokens.items():
            assert (await send_one_heartbeat(pool, name, token)).status == "renewed"
        assert allocated(pool) == {"alpha": 2, "beta": 2, "gamma": 2}
        assert pool.server("beta").admin.views.get_license().sequence == 1


async def test_a_server_that_starts_from_a_snapshot_has_the_same_state():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        pool.log.compact()
        await pool.advance(0.5)
        pool.start("gamma")
        await pool.until(pool.serving, within_s=3.0)
        await pool.advance(0.4)
        digests = {pool.server(name).replicated.snapshot() for name in pool.names}
        assert len(digests) == 1
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "renewed"


async def test_the_servers_list_names_the_leader_first_and_those_that_are_down_last():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pool.crash("alpha")
        await pool.until(lambda: pool.log.commits(pool.log.leader))
        await pool.until(lambda: status_of(pool, "alpha") is ServerStatus.DOWN)
        other = next(name for name in pool.running if name != pool.leader)
        await pool.advance(1.0)
        view = pool.server(other).admin.views.pool_status()
        assert view.priority == [pool.leader, other, "alpha"]
        assert view.leader == pool.leader


# -- licenses ---------------------------------------------------------------------------------


async def test_any_server_installs_a_license_and_all_have_it():
    async with a_pool() as pool:
        await pool.install({"cad": 6}, at="gamma")
        for name in pool.names:
            assert pool.server(name).admin.views.get_license().sequence == 1
            copy = pool.data_dir(name) / "license.yaml"
            assert copy.read_text() == pool.server(name).admin.views.get_license().text


async def test_older_or_conflicting_license_files_are_rejected_and_reinstalling_is_idempotent():
    async with a_pool() as pool:
        first = pool.license_text({"cad": 6}, sequence=7)
        older = pool.license_text({"cad": 60}, sequence=6)
        other = pool.license_text({"cad": 60}, sequence=7)
        server = pool.server("beta")
        for text, code in ((first, None), (first, None), (older, 409), (other, 409)):
            answer = await server.admin.change_handlers.install_license(text)
            if code is None:
                assert not isinstance(answer, Problem)
                assert answer.sequence == 7
            else:
                assert isinstance(answer, Problem)
                assert (answer.status, answer.code) == (409, "stale_sequence")
                assert answer.sequence == 7
        assert isinstance(answer, Problem)
        assert "with other content" in answer.detail
        assert server.admin.views.get_license().text == first


@pytest.mark.parametrize("file", ["given.lic", "license.yaml"])
async def test_newer_license_file_on_a_restarted_server_spreads_to_the_pool(file):
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pool.crash("gamma")
        newer = pool.license_text({"cad": 9}, sequence=5)
        (pool.data_dir("gamma") / file).write_text(newer)
        pool.start("gamma")
        await pool.until(
            lambda: pool.server("alpha").admin.views.get_license().sequence == 5, within_s=10.0
        )
        await pool.advance(1.0)
        assert (pool.data_dir("alpha") / "license.yaml").read_text() == newer


async def test_a_server_that_missed_a_file_gets_it():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pool.crash("gamma")
        await pool.install({"cad": 9})
        pool.start("gamma")
        await pool.until(
            lambda: pool.server("gamma").admin.views.get_license().sequence == 2, within_s=10.0
        )
        await pool.advance(1.0)
        copy = pool.data_dir("gamma") / "license.yaml"
        assert copy.read_text() == pool.server("alpha").admin.views.get_license().text


async def test_a_server_without_the_vendors_key_grants_none_and_says_so():
    async with InProcessPool(3, strangers=["gamma"]) as pool:
        await pool.install({"cad": 6}, at="alpha")
        await pool.advance(0.5)
        problem = await expect_denial(pool, "gamma")
        assert (problem.status, problem.code) == (403, "not_licensed")
        assert any(
            "vendor_keys" in line for line in pool.server("gamma").admin.views.pool_status().trouble
        )
        await must_checkout(pool, "beta")
        answer = await pool.server("gamma").admin.change_handlers.install_license(
            pool.license_text({"cad": 60})
        )
        assert isinstance(answer, Problem)
        assert (answer.status, answer.code) == (422, "invalid_license")


async def test_a_smaller_license_takes_effect_as_seats_come_back():
    async with a_pool() as pool:
        await pool.install({"cad": 9})
        tokens = {name: await must_checkout(pool, name, 2) for name in pool.names}
        await pool.install({"cad": 3})
        await pool.advance(1.0)
        assert sum(allocated(pool).values()) == 6  # The unused seats are retired immediately.
        for name, token in tokens.items():
            assert (await send_one_heartbeat(pool, name, token)).status == "renewed"
            assert (await expect_denial(pool, name)).code == "no_seats"
        await pool.checkin("alpha", tokens["alpha"])
        await pool.advance(0.5)
        assert sum(allocated(pool).values()) == 4
        assert (await expect_denial(pool, "alpha")).code == "no_seats"
        await pool.checkin("beta", tokens["beta"])
        await pool.advance(0.5)
        assert sum(allocated(pool).values()) == 3
        await must_checkout(pool, "alpha")
        assert (await expect_denial(pool, "alpha")).code == "no_seats"


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_excess_seats_of_a_down_server_are_retired_when_it_returns(by_snapshot):
    async with a_pool() as pool:
        await pool.install({"cad": 9})
        pool.crash("gamma")
        await pool.install({"cad": 2})
        if by_snapshot:
            await pool.advance(0.5)
            pool.log.compact()
        pool.start("gamma")
        await pool.until(pool.serving)
        await pool.advance(5.0)
        assert sum(allocated(pool).values()) == 2
        await must_checkout(pool, "alpha", 2, wait=5)


async def test_a_version_that_the_license_does_not_cover_is_refused():
    async with a_pool(1) as pool:
        await pool.install({"cad": 9}, version="2026")
        for version, status in (("2025.4", 201), ("2026.1", 201), ("2027", 403), (None, 201)):
            answer = await pool.checkout("alpha", CheckoutRequest("cad", version=version))
            assert answer[0] == status, version
        _, problem = await pool.checkout("alpha", CheckoutRequest("cam"))
        assert isinstance(problem, Problem)
        assert (problem.status, problem.code) == (404, "unknown_feature")


async def test_minority_cannot_grant_while_the_majority_continues():
    async with a_pool(5) as pool:
        await pool.install({"cad": 10})
        pool.log.isolate("alpha", "beta")
        await pool.advance(LEASE_S + 0.1)
        for name in ("alpha", "beta"):
            assert (await expect_denial(pool, name)).code == "no_quorum"
        await must_checkout(pool, "gamma", 6, wait=5)
        pool.log.heal()
        pool.log.fate = lambda server, command: COMMITTED
        await pool.until(pool.serving)
        await must_checkout(pool, "alpha", 4, wait=5)
        assert (await expect_denial(pool, "alpha", 1)).code == "no_seats"
