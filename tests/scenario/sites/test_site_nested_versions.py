"""A code for version 2026 also covers 2026.5, which one for 2026.1 does not."""

import pytest
from support.virtual.sites import Company, ask

from licraft.schema.checkouts import Authorization
from licraft.vendor import make_code, read_code, write_license_file

pytestmark = pytest.mark.gate


async def install(pool, sequence, *versions, **terms):
    bound = terms | {"feature": "cad", "count": 1, "pool_key": pool.server("alpha").state.pool_key}
    codes = [make_code(pool.key, version=each, **bound) for each in versions]
    text = write_license_file(None, sequence, [read_code(c, [pool.key.public]) for c in codes])
    await pool.server("alpha").admin.change_handlers.install_license(text, force=True)
    await pool.advance(3)


@pytest.mark.parametrize("first", ["site", "parent"])
async def test_the_only_seat_for_the_later_version_is_granted_once(first):
    async with Company({}) as company:
        await install(company.parent, 1, "2026.1", "2026")
        pools = [await company.add_site(), company.parent][:: 1 if first == "site" else -1]
        holder = await company.hold(pools[0], version="2026.5", wait=20)
        assert not isinstance(await ask(pools[1], version="2026.5", wait=20), Authorization)
        await company.hold(pools[1], version="2026.1", wait=20)
        assert holder.is_valid


@pytest.mark.parametrize("versions", [("2026", "2026.5"), ("2026.5", "2026")], ids=" then ".join)
async def test_a_shared_seat_counts_at_the_later_version(versions):
    async with Company({}) as company:
        pool = company.parent
        await install(pool, 1, "2025", "2026.1", "2026", options={"share": "user"})
        for version in versions:
            await company.hold(pool, version=version)
        assert not isinstance(await ask(pool, user="bob", version="2026.5"), Authorization)
