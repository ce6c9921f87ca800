"""The web UI and the commands show each holder's edition, at a parent and at its site."""

from contextlib import closing

import pytest
from support.real.bound_licenses import install
from support.real.processes import READY_S, ServerPool, wait_for
from support.real.site_processes import add_site, join

from licraft.licensing.codes import make_code
from page.browser import missing
from page.helpers import accessibility_problems, feature_row

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate


def take(pool, user, feature, edition):
    client = {"user": user, "host": f"ws-{user}"}
    pool.grant("alpha", feature, wait=30, client=client, options=[f"edition={edition}"])


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    """Ann runs basic and Zoe pro, at the site. Sam has two options of sim that no code has both."""
    directory = tmp_path_factory.mktemp("editions")
    with (
        closing(ServerPool(directory / "pool", 1, ttl_s=600.0)) as pool,
        closing(ServerPool(directory / "site", 1, ttl_s=600.0)) as site,
    ):
        for each in pool, site:
            each.start()
            each.wait_ready()

        def sell(feature, count, version, **options):
            terms = {"feature": feature, "count": count, "version": version, "options": options}
            return make_code(pool.vendor, **terms)

        kept = sell("cad", 3, "2025", edition="basic"), sell("cad", 1, "2026", edition="pro")
        kept += (sell("sim", 2, "1", edition="basic", solver="slow"),)
        install(
            pool, *kept, sell("sim", 1, "1", edition="pro", solver="fast"), sequence=8, at="alpha"
        )
        take(pool, "ann", "cad", "basic")
        take(pool, "sam", "sim", "pro")
        split = (
            sell("sim", 1, "1", edition="pro", solver="slow"),
            sell("sim", 1, "1", edition="basic", solver="fast"),
        )
        install(pool, *kept, *split, sequence=9, at="alpha")
        join(site, add_site(pool, "lyon"))
        take(site, "bob", "cad", "basic")
        take(site, "zoe", "cad", "pro")
        wait_for(lambda: pool.feature("alpha")["in_use_at_sites"] == 2, READY_S, "the site's use")
        yield pool


@pytest.mark.parametrize("width", [1280, 390])
def test_the_holders_have_a_column_for_the_edition(open_ui, width):
    page = open_ui("#/holders", viewport={"width": width, "height": 700})
    expect(page.get_by_role("row").filter(has_text="zoe")).to_contain_text("2026 edition=pro")
    expect(page.get_by_role("row").filter(has_text="sam")).to_contain_text("solver=fast")
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    assert accessibility_problems(page) == []


def test_a_seat_that_cannot_be_granted_is_not_shown_as_free(open_ui, pool):
    held = "1 held for holders from an earlier license"
    expect(feature_row(open_ui(), "sim")).to_contain_text(held)
    assert held in pool.licraft("features", "sim").stdout
    assert pool.licraft("free", "sim").stdout == "2\n"


def test_the_commands_send_a_user_to_the_holder_of_the_edition(pool):
    (zoe,) = (row for row in pool.licraft("holders").stdout.splitlines() if "zoe" in row)
    assert zoe.split()[-3:-1] == ["2026", "edition=pro"]
    for need in ("--option", "edition=pro"), ("--version", "2026"):
        why = pool.licraft("why", "cad", *need).stdout
        assert [user in why for user in ("ws-ann", "ws-bob", "ws-zoe")] == [False, False, True], why
        assert f"licraft ask cad {' '.join(need)} --note" in why
    assert "asked zoe" in pool.licraft("ask", "cad", "--option", "edition=pro").stdout
    refused = pool.licraft("ask", "cad", "--version", "2026", "--user", "ann")
    assert "ann has no seat of cad that would help you" in refused.stderr
    assert "a seat is free" in pool.licraft("ask", "cad", "--option", "edition=basic").stderr
