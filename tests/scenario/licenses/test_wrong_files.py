"""A wrong license file is previewed truthfully, ends no job, and can be rolled back."""

from dataclasses import replace
from datetime import date, timedelta

import pytest
from support.virtual.license_installation import a_pool, add, file_of, install
from support.virtual.scenario_helpers import expect_denial, must_checkout, send_one_heartbeat
from support.virtual.sites import Company

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.license_file import write_license_file
from licraft.licensing.received_licenses import ADDITIVE_NOTE
from licraft.schema.features import BorrowingRequest, DistributionRequest
from licraft.schema.licenses import Installed, RollbackRequest
from licraft.schema.servers import ServerRequest

TODAY = date(2026, 11, 21)
DAY = timedelta(days=1)
CAD = {"feature": "cad", "count": 5}
SIM = {"feature": "sim", "count": 50}
PRICE = {"feature": "cad", "paid_with": "sim", "price": 2}
EXPIRED = {"expires": TODAY - 30 * DAY}
PRO = {"options": {"edition": "pro"}}


def admin(pool):
    return pool.server("alpha").admin.change_handlers


async def preview(pool, *codes):
    return await admin(pool).preview_license(file_of(pool, *codes))


async def roll_back(pool):
    found = await admin(pool).preview_license_rollback()
    assert isinstance(await admin(pool).roll_back_license(RollbackRequest(found.to)), Installed)
    await pool.advance(1.0)


@pytest.mark.parametrize(
    ("wide", "narrow", "text"),
    [
        ({"version": "2027"}, {"version": "2025"}, "version 2025 instead of version 2027"),
        ({}, {"pool_key": None}, "no license proofs"),
        ({}, {"max_ttl": 60}, "max_ttl 1m instead of no max_ttl"),
        ({}, {"no_write_off": True}, "write-offs forbidden"),
        ({}, {"grace_days": 1}, "grace_days 1 instead of grace_days 7"),
        ({}, {"options": {"offline": "1d"}}, "offline=1d"),
        ({}, {"options": {"linger": "1h"}}, "linger=1h"),
        ({"options": {"share": "user"}}, {"options": {"share": "user,host"}}, "share=user,host"),
        ({"options": {"overdraft": "5"}}, {}, "the overdraft is 0 instead of 5"),
        ({"named_users": 5}, {"named_users": 5, "reassign_after": 172_800}, "reassign_after 2d"),
    ],
)
async def test_a_narrower_term_is_reported_and_a_wider_one_is_not(wide, narrow, text):
    async with a_pool() as pool:
        bound = CAD | {"pool_key": pool.server("alpha").state.pool_key, "expires": date(2030, 1, 1)}
        await install(pool, bound | wide)
        found = await preview(pool, bound | narrow)
        assert found.fewer
        assert text in found.lines[0]
        await install(pool, bound | narrow)
        assert not (await preview(pool, bound | wide)).fewer


async def test_a_code_that_0_6_stored_without_its_signer_has_the_same_terms():
    async with a_pool() as pool:
        await install(pool, CAD)
        state = pool.server("alpha").state
        codes = tuple(replace(code, signer="") for code in state.license.codes)
        state.license = replace(state.license, codes=codes)
        assert not (await preview(pool, CAD)).fewer


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ([CAD | PRO], [CAD], "no option edition instead of option edition=pro"),
        ([SIM, PRICE | PRO], [SIM, PRICE], "edition=pro"),
        ([CAD | PRO], [CAD | PRO | {"count": 1}, CAD], "edition=pro fall from 5 to 1"),
        (
            [CAD | PRO],
            [CAD | PRO | {"expires": TODAY + DAY}, CAD | {"starts": TODAY + 2 * DAY}],
            "from 2026-11-23 on",
        ),
        (
            [CAD | PRO, CAD | {"version": "1"}],
            [CAD | PRO | {"version": "1"}, CAD],
            "any version and option edition=pro",
        ),
    ],
)
async def test_terms_are_compared_across_codes_and_days(old, new, text):
    async with a_pool() as pool:
        await install(pool, *old)
        found = await preview(pool, *new)
        assert found.fewer
        assert text in found.lines[0]


async def test_another_signer_is_reported_and_its_rollback_restores_the_first():
    async with a_pool() as pool:
        server = pool.server("alpha")
        other = generate()
        server.license_manager.use_vendor_keys([pool.key.public, other.public])
        bound = CAD | {"pool_key": server.state.pool_key}
        await install(pool, bound)
        codes = server.state.license.codes
        text = write_license_file(None, 1, [read_code(make_code(other, **bound), ())])
        (only,) = (await admin(pool).preview_license(text)).lines
        assert "licensed by several vendor keys" in only
        found = await admin(pool).preview_license(text, alone=True)
        assert pool.key.public.fingerprint in found.lines[0]
        await admin(pool).install_license(text, alone=True)
        await roll_back(pool)
        assert server.state.license.codes == codes


async def test_a_withdrawal_file_needs_no_force():
    async with a_pool() as pool:
        assert (await admin(pool).install_license(file_of(pool, CAD | EXPIRED))).cause == "unusable"
        await install(pool, CAD)
        token = await must_checkout(pool, "alpha")
        assert isinstance(
            await admin(pool).install_license(file_of(pool, CAD | EXPIRED)), Installed
        )
        await pool.advance(2.0)
        assert (await expect_denial(pool, "alpha")).code == "not_licensed"
        assert (await send_one_heartbeat(pool, "alpha", token)).status == "renewed"


@pytest.mark.parametrize(
    "codes",
    [[EXPIRED, EXPIRED | {"feature": "sim"}], [{"pool": "other"}], [{"starts": TODAY + 40 * DAY}]],
)
async def test_an_unusable_file_needs_force_and_stays_away_after_a_rollback(codes):
    async with a_pool() as pool:
        await install(pool, CAD)
        server = pool.server("alpha")
        text = file_of(pool, *(CAD | terms for terms in codes))
        assert (await admin(pool).install_license(text)).cause == "unusable"
        pool.given_license("alpha").write_text(text)
        server.license_manager.reload()
        await pool.advance(2.0)
        assert [each.code for each in server.license_manager.alerts] == ["license_file_rejected"]
        assert (await admin(pool).install_license(text, force=True)).sequence == 2
        for _ in range(2):
            assert (await admin(pool).roll_back_license(RollbackRequest(1))).sequence == 3
        server.license_manager.reload()
        await pool.advance(2.0)
        assert not server.license_manager.alerts
        assert not server.state.license_conflicts
        await must_checkout(pool, "alpha")


async def test_the_grace_period_counts_from_the_installation_and_cannot_be_extended():
    async with a_pool(expiry_grace_s=86_400.0) as pool:
        await install(pool, CAD, SIM)
        token = await must_checkout(pool, "alpha")
        text = "\n".join((await preview(pool, CAD | EXPIRED, SIM)).lines)
        assert "cad: 1 checkout would end at 2026-11-23 00:00 UTC" in text
        assert "checked in" not in text
        for status in ("renewed", "renewed", "lost"):
            await install(pool, SIM)
            await install(pool, CAD | EXPIRED, SIM)
            assert (await send_one_heartbeat(pool, "alpha", token)).status == status
            pool.clocks["alpha"].set_wall(pool.clocks["alpha"].wall() + 86_400)
            await pool.advance(2.0)


@pytest.mark.parametrize("good", [CAD, PRICE, {"feature": "cad", "uncounted": True}])
@pytest.mark.parametrize("wrong", [EXPIRED, {"pool": "other"}, {"feature": "cam"}])
async def test_jobs_at_a_parent_and_its_site_outlast_a_wrong_file(good, wrong):
    async with Company({}, servers=1) as company:
        parent = company.parent
        await install(parent, good, SIM)
        site = await company.add_site()
        holders = [await company.hold(pool, wait=5.0) for pool in (parent, site)]
        await install(parent, good | wrong, SIM)
        await parent.advance(30.0)
        assert all(each.is_valid for each in holders)
        await roll_back(parent)
        await parent.advance(20.0)
        assert all(each.is_valid and not each.task.done() for each in holders)


def read_targets(pool):
    view = pool.server("alpha").admin.views.get_feature("cad")
    return {name: each.target for name, each in view.servers.items() if each.target}


async def test_an_administrators_distribution_survives_added_codes_and_wrong_files():
    async with a_pool(3) as pool:
        await pool.install({"cad": 10}, distribution={"cad": "alpha:5^beta:5"})
        await admin(pool).set_distribution("cad", DistributionRequest("alpha:2^gamma:8"))
        await add(pool, CAD)
        await add(pool, CAD, distribution="beta:5")
        for wrong in (SIM, CAD):
            pool.sequence += 10
            await install(pool, wrong)
            await roll_back(pool)
            assert read_targets(pool) == {"alpha": 2, "beta": 5, "gamma": 8}
        pool.sequence += 10
        found = await admin(pool).preview_license(
            pool.license_text({"cad": 20}, distribution={"cad": "beta:20"})
        )
        assert found.fewer
        assert "licraft seats distribute cad alpha:2^gamma:8^beta:5" in found.lines[0]


async def test_a_replacement_server_gets_the_settings_of_its_name():
    async with a_pool(3, raft=True, lease_s=1.0, ttl_s=4.0) as pool:
        await pool.install({"cad": 10})
        state = pool.server("alpha").state
        old = state.servers["gamma"]
        await admin(pool).set_distribution("cad", DistributionRequest("alpha:2^gamma:8"))
        await admin(pool).set_borrowing_limits("cad", BorrowingRequest(server="gamma", floor=3))
        pool.crash("gamma")
        await admin(pool).remove_server("gamma")
        await pool.until(lambda: "gamma" not in pool.server("alpha").state.servers)
        pool.forget("gamma")
        await admin(pool).add_server(ServerRequest("gamma", old.api, old.peer))
        pool.join("gamma", 2)
        await pool.advance(10.0)
        gamma = pool.server("alpha").admin.views.get_feature("cad").servers["gamma"]
        assert (gamma.target, gamma.allocated, gamma.floor) == (8, 8, 3)


@pytest.mark.parametrize("is_configured", [False, True], ids=["uploaded", "license_file"])
async def test_a_file_of_added_codes_keeps_the_installed_ones(is_configured):
    async with a_pool() as pool:
        await install(pool, CAD)
        server = pool.server("alpha")

        async def reload_and_list_features():
            server.license_manager.reload()
            await pool.advance(2.0)
            assert (server.license_manager.alerts, server.license_manager.conflict) == ([], None)
            return [code.feature for code in server.state.license.codes]

        pool.sequence = 1_800_000_000  # A sales register numbers its files by the time.
        text = f"{ADDITIVE_NOTE}\n{file_of(pool, SIM)}"
        assert not (await admin(pool).preview_license(text)).fewer
        assert (await admin(pool).preview_license(text, alone=True)).fewer
        if is_configured:
            pool.given_license("alpha").write_text(text)
        else:
            assert isinstance(await admin(pool).install_license(text), Installed)
        assert await reload_and_list_features() == ["cad", "sim"]
        sequence = server.state.license.sequence
        assert (await admin(pool).install_license(text)).sequence == sequence
        assert await reload_and_list_features() == ["cad", "sim"]
        await roll_back(pool)
        assert await reload_and_list_features() == ["cad"]
