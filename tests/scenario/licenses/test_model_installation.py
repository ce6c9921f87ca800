"""A pool refuses the license models that it cannot enforce, and previews changes of model."""

from datetime import date

import pytest
from support.virtual.license_installation import a_pool, add, file_of, install

from licraft.errors import LicenseError
from licraft.licensing.codes import make_code
from licraft.schema.licenses import Installed
from licraft.schema.problems import Problem

FLOATING = {"id": "f", "feature": "cad", "count": 5}
UNCOUNTED = {"id": "u", "feature": "cad", "uncounted": True}
NAMED = {"id": "n", "feature": "cad", "named_users": 3}
LAST_DAY, NEXT_DAY = date(2090, 12, 31), date(2091, 1, 1)


async def test_a_local_code_is_refused_as_a_code_and_in_a_file():
    async with a_pool() as pool:
        await install(pool, FLOATING)
        manager = pool.server("alpha").license_manager
        code = make_code(pool.key, feature="cad", trial_days=14)
        for text in (code, f"sequence: 9\ncodes:\n- code: {code}"):
            for attempt in (manager.preview, manager.install):
                with pytest.raises(LicenseError, match="trial license for cad, which a pool"):
                    await attempt(text)
        assert "a pool cannot use" in (await add(pool, {"feature": "x", "trial_days": 1})).detail


@pytest.mark.parametrize(
    ("terms", "is_refused"),
    [
        ({}, True),
        ({"starts": LAST_DAY}, True),
        ({"replaces": ["f"], "expires": date(2089, 1, 1)}, False),
        ({"starts": NEXT_DAY}, False),
        ({"replaces": ["f"]}, False),
        ({"feature": "sim"}, False),
    ],
)
async def test_named_and_unnamed_codes_are_never_valid_on_the_same_day(terms, is_refused):
    async with a_pool() as pool:
        await install(pool, {**FLOATING, "expires": LAST_DAY})
        answer = await add(pool, {**NAMED, **terms})
        assert isinstance(answer, Problem if is_refused else Installed), answer
        assert not is_refused or "cannot have both kinds" in answer.detail


@pytest.mark.parametrize(
    ("old", "new", "lines"),
    [
        ([UNCOUNTED], [FLOATING], ["cad: uncounted seats now, 5 with this file"]),
        ([UNCOUNTED, FLOATING], [UNCOUNTED], []),
        ([FLOATING], [UNCOUNTED], []),
        ([NAMED], [NAMED, {**NAMED, "id": "m", "named_users": 1}], []),
        (
            [NAMED],
            [{**NAMED, "named_users": 2}],
            ["cad: 2 named users with this file, instead of 3"],
        ),
        (
            [UNCOUNTED],
            [NAMED],
            ["cad: 3 named users with this file, instead of any number of users"],
        ),
    ],
)
async def test_the_preview_warns_of_fewer_seats_or_users(old, new, lines):
    async with a_pool() as pool:
        await install(pool, *old)
        preview = await pool.server("alpha").license_manager.preview(file_of(pool, *new))
        assert (preview.lines, preview.fewer) == (lines, bool(lines))
