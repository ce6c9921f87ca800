"""A pool installs a vendor's limits only if it can enforce them, and shows vendors its restores."""

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.testing import InProcessPool


def license_with(code):
    return write_license_file(None, 1, [read_code(code, ())])


def instances(pool):
    return pool.server("alpha").admin.views.pool_status().instances


async def test_each_restore_adds_an_instance_to_the_history():
    backup, earlier = None, []
    for _ in range(3):
        async with InProcessPool(1) as pool:
            await pool.until(pool.serving)
            await pool.advance(5)
            backups = pool.server("alpha").admin.backups
            for _ in range(2 if backup else 0):  # A repeated restore adds nothing.
                assert await backups.restore(backup) is None
            *ancestors, own = instances(pool)
            assert ancestors == earlier
            assert own.id not in [each.id for each in earlier]
            assert own.backup == (backup.time[:10] if backup else "")
            backup, earlier = await backups.create_backup(), instances(pool)


async def test_installing_says_when_codes_of_a_feature_differ_in_their_options():
    async with InProcessPool(1) as pool:
        await pool.until(pool.serving)
        manager = pool.server("alpha").license_manager

        async def add(id, count, edition, **terms):
            terms |= {"id": id, "count": count, "options": {"edition": edition}}
            code = make_code(pool.key, feature="sim", **terms)
            lines = (await manager.preview(code)).lines
            await manager.add_code(code, None, None)
            return lines

        assert await add("o-1", 40, "basic") == await add("o-2", 10, "basic") == []
        assert await add("o-3", 1, "pro") == [
            "sim: the codes differ in their options, so their seats are counted separately: "
            "50 with edition=basic; 1 with edition=pro"
        ]
        assert await add("o-4", 50, "pro", replaces=["o-1", "o-2"]) == [
            "sim: with this code, option edition=pro instead of option edition=basic"
        ]
