"""A pool installs a vendor's limits only if it can enforce them, and shows vendors its restores."""

from types import SimpleNamespace

import pytest

from licraft.core import state_version
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.licenses import CodeRequest, Installed
from licraft.testing import InProcessPool

OLDER = SimpleNamespace(LATEST_STATE_VERSION=3)
REFUSAL = "the code o-1 has vendor limits (max_ttl) that older releases of licraft cannot enforce"


def license_with(code):
    return write_license_file(None, 1, [read_code(code, ())])


async def upgrade(pool, monkeypatch):
    monkeypatch.undo()
    for name in list(pool.running):
        await pool.stop(name)
        pool.start(name)
        await pool.until(pool.serving)


def instances(pool):
    return pool.server("alpha").admin.views.pool_status().instances


@pytest.mark.parametrize("limit", [{"max_ttl": 60}, {"no_write_off": True}, {"grace_days": 0}])
async def test_limits_are_refused_until_all_servers_are_upgraded(monkeypatch, limit):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", 3)
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        code = make_code(pool.key, feature="cad", count=5, id="o-1", **limit)
        changes, ((name, value),) = pool.server("alpha").admin.change_handlers, limit.items()
        for problem in (
            await changes.add_license_code(CodeRequest(code)),
            await changes.install_license(license_with(code)),
        ):
            assert REFUSAL.replace("max_ttl", name) in problem.detail
            assert problem.detail.endswith("first upgrade and start alpha, beta, gamma")
        before = instances(pool)
        await upgrade(pool, monkeypatch)
        assert instances(pool) == before
        admin = pool.server("alpha").admin
        assert isinstance(
            await admin.change_handlers.add_license_code(CodeRequest(code)), Installed
        )
        assert getattr(admin.views.get_license().codes[0], name) == value


async def test_a_configured_file_with_limits_waits_for_the_last_upgrade(monkeypatch):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", 3)
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        monkeypatch.undo()
        await pool.stop("alpha")
        code = make_code(pool.key, feature="cad", count=5, id="o-1", max_ttl=60)
        pool.given_license("alpha").write_text(license_with(code))
        pool.start("alpha")
        manager = pool.server("alpha").license_manager
        await pool.until(lambda: any(REFUSAL in alert.text for alert in manager.alerts))
        for name in ("beta", "gamma"):
            assert not manager.state.license.sequence
            await pool.stop(name)
            pool.start(name)
            await pool.until(pool.serving)
        await pool.until(lambda: manager.state.license.sequence)
        assert (manager.state.license.codes[0].max_ttl, manager.alerts) == (60, [])


async def test_a_pool_with_older_servers_gets_no_limits_from_a_backup(monkeypatch):
    async with InProcessPool() as lost:
        await lost.install({"cad": 5})
        backup = await lost.server("alpha").admin.backups.create_backup()
    monkeypatch.setattr("licraft.server.consensus.server_lease.state_version", OLDER)
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        text = license_with(make_code(pool.key, feature="cad", count=5, id="o-1", max_ttl=60))
        admin = pool.server("alpha").admin
        assert await admin.backups.restore(backup) is None
        assert REFUSAL in (await admin.change_handlers.install_license(text)).detail
        await upgrade(pool, monkeypatch)
        admin = pool.server("alpha").admin
        assert await admin.backups.restore(backup) is None
        assert isinstance(await admin.change_handlers.install_license(text), Installed)
        assert len(instances(pool)) == 2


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
