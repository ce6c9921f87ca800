"""What the server says about the codes of a license, before and after it is installed."""

from datetime import timedelta

import pytest

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import write_keys
from licraft.licensing.license_file import write_license_file
from licraft.testing import InProcessPool


@pytest.mark.parametrize(("days", "status"), [(400, "superseded"), (200, "not_started")])
async def test_a_renewal_that_is_replaced_for_its_whole_term_is_shown_as_replaced(days, status):
    async with InProcessPool(1) as pool:
        await pool.advance(2.0)
        server = pool.server("alpha")
        starts, ends = (server.state.pool_day + timedelta(each) for each in (35, 400))
        term = {"feature": "cad", "starts": starts}
        renewal = make_code(pool.key, id="renewal", count=10, expires=ends, **term)
        until = server.state.pool_day + timedelta(days)
        fewer = make_code(
            pool.key, id="fewer", count=5, expires=until, replaces=["renewal"], **term
        )
        await server.admin.change_handlers.add_license_codes(f"{renewal}\n{fewer}")
        assert [code.status for code in server.admin.views.get_license().codes] == [
            status,
            "not_started",
        ]


async def test_a_preview_says_whose_codes_a_file_replaces(tmp_path):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 5})
        server, other = pool.server("alpha"), write_keys(tmp_path / "other")
        handlers = server.admin.change_handlers
        server.license_manager.use_vendor_keys([pool.key.public, other.public])

        async def install(number):
            code = read_code(make_code(other, feature="mesh", count=number), ())
            text = write_license_file(None, number, [code])
            preview = await handlers.preview_license(text)
            await handlers.install_license(text)
            counts = [[code.count for code in each] for each in (preview.added, preview.removed)]
            return preview.summary, *counts

        assert await install(1) == ("File 1 is added beside the codes of other vendors", [1], [])
        assert await install(2) == ("File 2 replaces only its own vendor's codes", [2], [1])
        rollback = (await handlers.preview_license_rollback(1)).changes
        assert ([code.feature for code in rollback.removed], rollback.added) == (["mesh"], [])
