"""A pool gets sites, or becomes one, only when none of its servers is of an earlier release."""

import pytest
from support.real.site_processes import add_site

from released.upgrade_fixtures import PATIENCE_S, start_with_one_released
from released.upgrade_fixtures import pool as pool
from released.upgrade_fixtures import python as python

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_site_add_names_the_server_that_must_be_upgraded(python, pool):
    start_with_one_released(pool, python, "gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    for at in ("alpha", "gamma"):
        refused = pool.licraft("site", "add", "lyon", at=at)
        assert (refused.returncode != 0, refused.stdout) == (True, "")
        assert "upgrade" in refused.stderr
        assert "gamma" in refused.stderr or at == "gamma"

    pool.stop("gamma")
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    assert add_site(pool, "lyon")["site"] == "lyon"
