"""A running pool can import the settings from a backup, and preview which settings would change."""

from dataclasses import replace

import msgspec
import pytest
from support.virtual.scenario_helpers import must_checkout

from licraft.core.codec import decode_state, encode_state
from licraft.core.log.commands import AssignUser
from licraft.licensing.codes import make_code
from licraft.schema.features import AllocationsRequest, BorrowingRequest, DistributionRequest
from licraft.schema.pool import PoolSettings, SettingChanges
from licraft.testing import InProcessPool

SETTINGS = PoolSettings(
    600.0, "Acme", "Erika", {"cad": "Bo"}, True, False, ["full"], ["night@example.com"]
)


async def backup_of_another_pool():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 10, "sim": 4})
        alpha = pool.server("alpha")
        await alpha.admin.change_handlers.update_pool_settings(SETTINGS)
        await alpha.admin.change_handlers.add_or_retire_seats("cad", AllocationsRequest(-2))
        await alpha.admin.change_handlers.set_distribution(
            "cad", DistributionRequest("alpha:5^beta:3")
        )
        await alpha.admin.change_handlers.set_borrowing_limits("cad", BorrowingRequest(floor=1))
        await alpha.admin.change_handlers.set_distribution("sim", DistributionRequest("gamma:4"))
        return await alpha.admin.backups.create_backup()


async def test_an_import_changes_the_settings_that_its_preview_names():
    saved = await backup_of_another_pool()
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 10})
        beta = pool.server("beta")
        await must_checkout(pool, "gamma")
        await beta.admin.change_handlers.set_borrowing_limits(
            "cad", BorrowingRequest(server="beta", enabled=False)
        )
        before = await beta.admin.settings_restorer.preview(saved)
        assert before == SettingChanges(
            [
                "ttl: 10m (was: 1m)",
                "name: Acme (was: none)",
                "visible without a token: seats (was: nothing)",
                "muted notifications: full (was: none)",
                "additional email recipients: night@example.com (was: none)",
                "contact: Erika (was: none)",
                "contact for cad: Bo (was: none)",
                "retired seats of cad: 2 (was: 0)",
                "distribution of cad: alpha:5^beta:3 (was: none)",
                "borrowing of cad: floor 1 (was: none)",
                "borrowing of cad at beta: none (was: enabled false)",
            ],
            ["the settings of sim: the feature is not licensed"],
        )
        assert beta.admin.views.pool_status().shown_as == ""

        assert await beta.admin.settings_restorer.apply_settings(saved) == before
        await pool.advance(2.0)
        assert (await beta.admin.settings_restorer.preview(saved)).changes == []
        cad = beta.admin.views.get_feature("cad")
        assert (cad.deployed, cad.in_use, cad.servers["alpha"].target) == (8, 1, 5)
        assert (
            beta.admin.views.pool_status().ttl,
            beta.admin.notifier.list_notifications().muted,
        ) == (
            600.0,
            ["full"],
        )


async def test_inapplicable_settings_are_skipped_and_reported():
    saved = await backup_of_another_pool()
    async with InProcessPool(2) as pool:
        await pool.install({"cad": 6, "sim": 4})
        done = await pool.server("alpha").admin.settings_restorer.apply_settings(saved)
        assert done.left_out == [
            "distribution of cad: alpha:5^beta:3 (was: none): refused with exceeds_entitlement",
            "distribution of sim: no server gamma is in this pool",
        ]
        assert pool.server("alpha").admin.views.get_feature("cad").deployed == 4


async def test_an_import_lists_what_only_a_restore_brings_back():
    async with InProcessPool(1) as pool:
        admin = pool.server("alpha").admin
        await admin.change_handlers.add_license_codes(
            make_code(pool.key, feature="cad", named_users=3)
        )
        for user in ("ann", "bob"):
            await admin.change_handlers.commit(AssignUser("cad", user))
        await admin.change_handlers.update_pool_settings(PoolSettings(backup_interval=86400))
        saved = await admin.backups.create_backup()
        assert (await admin.settings_restorer.preview(saved)).left_out == []
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 10})
        assert (await pool.server("alpha").admin.settings_restorer.preview(saved)).left_out == [
            "the named users of cad (ann, bob): assign them again",
            "the backup interval of 1d: schedule the backups again",
        ]


async def test_restored_pool_has_the_notification_settings():
    saved = await backup_of_another_pool()
    async with InProcessPool(3) as pool:
        assert await pool.server("alpha").admin.backups.restore(saved) is None
        listed = pool.server("alpha").admin.notifier.list_notifications()
        assert (listed.muted, listed.mail_to) == (SETTINGS.muted, SETTINGS.mail_to)


@pytest.mark.parametrize("odd", [None, {"mail_to": ("a@b\nBcc: c@d",)}, {"shown_as": "x" * 65}])
async def test_a_damaged_or_altered_file_changes_nothing(odd):
    async with InProcessPool(1) as pool:
        alpha = pool.server("alpha")
        saved = await alpha.admin.backups.create_backup()
        state = replace(decode_state(saved.state.encode()), public=True, **odd or {})
        text = encode_state(state).decode()[: None if odd else -9]
        refusal = await alpha.admin.settings_restorer.apply_settings(
            msgspec.structs.replace(saved, state=text)
        )
        assert (refusal.status, alpha.admin.views.pool_status().public) == (400, False)
