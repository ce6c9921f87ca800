"""A pool can hold license files from several vendors. Each file replaces only its own vendor's
codes.
"""

from datetime import date, timedelta

import pytest
import yaml

from licraft.licensing.codes import make_code
from licraft.licensing.keys import VendorPrivateKey, generate
from licraft.schema.licenses import CodeRequest, Installed
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

TODAY = date(2026, 11, 21)
OTHER = generate()
GAMMA_CONFLICT = "server gamma has a license file with the same number"


def trust_both(pool: InProcessPool, *names: str):
    """Make the servers trust the second vendor too, as another key in `vendor_keys` would."""
    for name in names or pool.running:
        pool.server(name).license_manager.reload([pool.key.public, OTHER.public])


def seats(pool: InProcessPool, at: str = "alpha") -> dict[str, int]:
    """The licensed seats by feature."""
    return {
        f.feature: f.entitled
        for f in pool.server(at).admin.views.list_features().features
        if f.entitled
    }


async def install(pool: InProcessPool, text: str, at: str = "beta") -> Installed | Problem:
    answer = await pool.server(at).admin.change_handlers.install_license(text)
    if isinstance(answer, Installed):
        await pool.until(
            lambda: (
                {s.admin.views.get_license().sequence for s in map(pool.server, pool.running)}
                == {answer.sequence}
            )
        )
    return answer


async def must_install(pool: InProcessPool, text: str, at: str = "beta") -> int:
    """Install a file, assert that it is accepted, and return the pool's new sequence number."""
    answer = await install(pool, text, at)
    assert isinstance(answer, Installed), answer
    return answer.sequence


def file(
    pool: InProcessPool, sequence: int, features: dict[str, int], key: VendorPrivateKey = OTHER
) -> str:
    return pool.license_text(features, sequence=sequence, key=key)


def servers_alerting(pool: InProcessPool, text: str) -> list[str]:
    """Return the running servers that report an alert containing `text`."""
    return [
        n
        for n in pool.running
        if any(text in line for line in pool.server(n).admin.views.pool_status().trouble)
    ]


async def test_a_vendors_file_leaves_the_codes_of_others_alone():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        first = pool.license_text({"cad": 170}, sequence=1)
        assert await must_install(pool, first) == 1
        assert pool.server("alpha").admin.views.get_license().text == first
        assert await must_install(pool, file(pool, 7, {"flow": 5, "mesh": 2})) == 7
        assert seats(pool) == {"cad": 170, "flow": 5, "mesh": 2}
        # Each vendor continues its own sequence numbers, and replaces only its own codes.
        second = file(pool, 2, {"cad": 180}, pool.key)
        assert await must_install(pool, second, "gamma") == 8
        assert await must_install(pool, file(pool, 8, {"flow": 6})) == 9
        assert seats(pool) == {"cad": 180, "flow": 6}
        # The same again changes nothing.
        assert await must_install(pool, second, "alpha") == 9


async def test_an_older_file_of_a_vendor_is_refused_by_that_vendors_number():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        await pool.install({"cad": 6})
        await must_install(pool, file(pool, 7, {"flow": 5}))
        for sequence, key, why in [
            (
                6,
                OTHER,
                "the pool has 7 of this vendor installed; ask the vendor for a file numbered 8",
            ),
            (7, OTHER, "the pool has 7 of this vendor with other content installed"),
            (1, pool.key, "the pool has 1 of this vendor with other content installed"),
        ]:
            answer = await install(pool, file(pool, sequence, {"cad": 1}, key))
            assert isinstance(answer, Problem)
            assert (answer.status, answer.code) == (409, "stale_sequence")
            assert why in answer.detail
        assert seats(pool) == {"cad": 6, "flow": 5}


async def test_file_on_a_restarted_server_is_installed_if_it_is_newer_for_its_vendor():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        await pool.install({"cad": 6})
        await must_install(pool, file(pool, 7, {"flow": 5}))
        old = file(pool, 1, {"cad": 6}, pool.key)
        pool.given_license("gamma").write_text(file(pool, 2, {"cad": 9}, pool.key))
        pool.crash("gamma")
        pool.start("gamma")
        trust_both(pool, "gamma")
        await pool.until(lambda: seats(pool) == {"cad": 9, "flow": 5})
        # An old file on a server's disk does not bring back codes that were replaced.
        await must_install(pool, file(pool, 3, {"cad": 12}, pool.key))
        pool.given_license("beta").write_text(old)
        for name in ("beta", "gamma"):
            pool.crash(name)
            pool.start(name)
            trust_both(pool, name)
        await pool.until(pool.serving)
        await pool.advance(5.0)
        assert seats(pool) == {"cad": 12, "flow": 5}
        assert servers_alerting(pool, "license") == []


async def test_conflicting_file_is_reported_until_its_own_vendor_issues_a_newer_one():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        await pool.install({"cad": 6})
        await must_install(pool, file(pool, 7, {"flow": 5}))
        pool.given_license("gamma").write_text(file(pool, 1, {"cad": 90}, pool.key))
        pool.server("gamma").license_manager.reload()
        await pool.until(lambda: servers_alerting(pool, GAMMA_CONFLICT) == list(pool.names))
        # A newer file from the other vendor does not resolve the conflict.
        await must_install(pool, file(pool, 8, {"flow": 6}))
        await pool.advance(3.0)
        assert servers_alerting(pool, GAMMA_CONFLICT) == list(pool.names)
        await must_install(pool, file(pool, 2, {"cad": 7}, pool.key))
        await pool.until(lambda: servers_alerting(pool, GAMMA_CONFLICT) == [])
        await pool.advance(3.0)
        assert servers_alerting(pool, GAMMA_CONFLICT) == []
        assert seats(pool) == {"cad": 7, "flow": 6}


async def test_a_code_counts_as_the_next_file_of_its_own_vendor_only():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        await pool.install({"cad": 6})
        # Two vendors may give their codes the same id.
        for key, feature in ((OTHER, "flow"), (pool.key, "cam")):
            code = make_code(key, feature=feature, count=3, id="order-1")
            assert isinstance(
                await pool.server("alpha").admin.change_handlers.add_license_code(
                    CodeRequest(code)
                ),
                Installed,
            )
        assert seats(pool) == {"cad": 6, "cam": 3, "flow": 3}
        answer = await install(pool, file(pool, 2, {"cad": 6}, pool.key))
        assert isinstance(answer, Problem)
        assert "the pool has 2 of this vendor" in answer.detail
        await must_install(pool, file(pool, 2, {"flow": 4}))
        await must_install(pool, file(pool, 3, {"cad": 7}, pool.key))
        assert seats(pool) == {"cad": 7, "flow": 4}


async def test_merged_file_is_backward_compatible_and_keeps_the_vendors_sequence_numbers():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        await pool.install({"cad": 6})
        await must_install(pool, file(pool, 7, {"flow": 5}))
        await must_install(pool, file(pool, 8, {"flow": 6}))
        backup = pool.server("gamma").admin.views.get_license().text
    # Released servers refuse keys that they do not know.
    document = yaml.safe_load(backup)
    assert list(document) == ["pool", "sequence", "codes"]
    assert [list(entry) for entry in document["codes"]] == [["code"], ["code"]]
    async with InProcessPool(3, key=pool.key) as new:
        trust_both(new)
        assert await must_install(new, backup) == 8
        assert new.server("alpha").admin.views.get_license().text == backup
        await must_install(new, file(new, 2, {"cad": 7}, new.key))
        assert seats(new) == {"cad": 7, "flow": 6}
        # The backup is now older, and cannot be used to roll back.
        assert isinstance(await install(new, backup), Problem)


async def test_vendor_can_withdraw_all_codes_with_a_file_that_has_only_an_expired_code():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        await pool.install({"cad": 6})
        await must_install(pool, file(pool, 7, {"flow": 5}))
        last = pool.license_text(
            {"flow": 1}, sequence=8, key=OTHER, expires=TODAY - timedelta(days=1)
        )
        assert isinstance(await install(pool, last, "beta"), Installed)
        await pool.advance(1.0)
        assert seats(pool) == {"cad": 6}


async def test_a_file_of_both_vendors_has_to_be_newer_for_both():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        await pool.install({"cad": 6})
        await must_install(pool, file(pool, 7, {"flow": 5}))
        codes = [
            make_code(pool.key, feature="cad", count=8),
            make_code(OTHER, feature="flow", count=8),
        ]
        both = "pool: null\nsequence: {}\ncodes:\n" + "".join(f"- code: {code}\n" for code in codes)
        assert isinstance(await install(pool, both.format(6)), Problem)
        assert await must_install(pool, both.format(8)) == 8
        assert seats(pool) == {"cad": 8, "flow": 8}


async def test_the_codes_of_a_vendor_who_is_not_needed_any_more_can_be_removed():
    async with InProcessPool(3) as pool:
        trust_both(pool)
        first = pool.license_text({"cad": 6}, sequence=1)
        await must_install(pool, first)
        await must_install(pool, file(pool, 7, {"flow": 5}))
        found = await pool.server("beta").admin.change_handlers.preview_license(first, alone=True)
        assert found.lines == ["flow: 5 seats now, none with this file"]
        answer = await pool.server("beta").admin.change_handlers.install_license(first, alone=True)
        assert isinstance(answer, Installed)
        assert answer.sequence == 8
        assert seats(pool, "beta") == {"cad": 6}
        await pool.until(lambda: seats(pool) == {"cad": 6})
        # The remaining vendor continues its own sequence numbers.
        await must_install(pool, file(pool, 2, {"cad": 7}, pool.key))
        assert seats(pool) == {"cad": 7}


@pytest.mark.parametrize(
    ("terms", "is_shared"),
    [
        ({}, True),
        ({"version": "2"}, True),  # It would replace the first vendor's code.
        ({"starts": TODAY + timedelta(days=30)}, True),
        ({"replaces": ["first"]}, False),  # The same vendor has a new key.
        ({"feature": "cam"}, False),
    ],
    ids=str,
)
async def test_a_feature_name_of_two_vendors_is_reported_before_and_after(terms, is_shared):
    async with InProcessPool(1) as pool:
        trust_both(pool)
        first = make_code(pool.key, id="first", feature="cad", count=5, version="1", vendor="Acme")
        await must_install(pool, f"sequence: 1\ncodes:\n- code: {first}\n", "alpha")
        second = make_code(OTHER, **{"feature": "cad", "count": 3, "vendor": "Zenit"} | terms)
        text = f"sequence: 1\ncodes:\n- code: {second}\n"
        preview = await pool.server("alpha").admin.change_handlers.preview_license(text)
        assert preview.fewer or not is_shared, "the installation needs confirmation"
        await must_install(pool, text, "alpha")
        await pool.advance(2)
        vendors = (
            f"cad: licensed by several vendor keys (5 by {pool.key.public.fingerprint} (Acme), "
            f"3 by {OTHER.public.fingerprint} (Zenit))"
        )
        for part in (vendors, "a feature name with its own prefix, or use a separate pool"):
            assert any(part in line for line in preview.lines) == is_shared
            assert servers_alerting(pool, part) == ["alpha"] * is_shared
