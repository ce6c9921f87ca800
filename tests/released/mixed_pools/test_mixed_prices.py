"""No server of an earlier release is ever part of a pool that has price codes."""

import pytest
from support.real.processes import wait_for

from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.vendor import load_private_key, make_code, read_code, write_license_file
from released.upgrade_fixtures import PATIENCE_S, pool, python, start_with_one_released  # noqa: F401  # Fixtures.

pytestmark = pytest.mark.gate

RELEASES = [pytest.param(commit, marks=pytest.mark.soak) for commit in ("8784bca", "1d774c8")]


@pytest.mark.parametrize("python", [*RELEASES, "94bd2dce"], indirect=True)
def test_prices_need_all_servers_upgraded_and_keep_old_ones_out(python, pool, tmp_path):  # noqa: F811
    def released(config):
        return [*python, "-m", "licraft", "run", "--config", config]

    start_with_one_released(pool, python, "gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    key = load_private_key(tmp_path / "vendor/vendor.key")
    units = make_code(key, feature="units", count=100)
    sim, mesh = (
        make_code(key, feature=feature, paid_with="units", price=25, count=cap)
        for feature, cap in (("sim", None), ("mesh", 2))
    )
    for code, at, said in (
        (sim, "gamma", "too old for price codes: first upgrade all servers"),
        (mesh, "gamma", "too old for price codes: first upgrade all servers"),
        (sim, "alpha", "older releases of licraft cannot enforce: first upgrade and start gamma"),
    ):
        file = write_license_file(None, 2, [read_code(each, ()) for each in (units, code)])
        (pool.directory / "new.lic").write_text(file)
        refused = pool.licraft("license", "install", "new.lic", at=at)
        assert (refused.returncode, said in refused.stderr) == (4, True), refused.stderr

    pool.stop("gamma")
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    wait_for(
        lambda: pool.licraft("license", "add-code", f"{mesh}\n{units}").returncode == 0,
        PATIENCE_S,
        "the price is installed",
    )

    pool.stop("gamma")
    pool.start("gamma", run=released)
    wait_for(lambda: not pool.running("gamma"), PATIENCE_S, "the old server exits")
    assert f"version {LATEST_STATE_VERSION}" in (pool.directory / "gamma.log").read_text()
