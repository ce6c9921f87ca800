"""Released servers reject a vendor's limits, and released vendor tools read today's requests."""

import pytest
from support.real.processes import wait_for

from licraft.vendor import Register, load_private_key, make_code, read_code, write_license_file
from released.upgrade_fixtures import PATIENCE_S, pool, python, run, start_with_one_released  # noqa: F401  # Fixtures.

pytestmark = pytest.mark.gate

RELEASES = [pytest.param(commit, marks=pytest.mark.soak) for commit in ("8784bca", "1d774c8")]
LIMITS = {"max_ttl": 60, "no_write_off": True, "grace_days": 0}


@pytest.mark.parametrize("python", [*RELEASES, "94bd2dce"], indirect=True)
def test_no_server_of_a_mixed_pool_installs_limits(python, pool, tmp_path):  # noqa: F811
    start_with_one_released(pool, python, "alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    key = load_private_key(tmp_path / "vendor/vendor.key")
    for name, value in LIMITS.items():
        code = make_code(key, feature="sim", count=1, **{name: value})
        refused = pool.licraft("license", "add-code", code, at="alpha")
        assert refused.returncode == 4
        assert f"unknown field `{name}`. The server is too old" in refused.stderr
    (pool.directory / "new.lic").write_text(write_license_file(None, 2, [read_code(code, ())]))
    for at, said in (("alpha", "first upgrade all servers"), ("beta", "upgrade and start alpha")):
        refused = pool.licraft("license", "install", "new.lic", at=at)
        assert (refused.returncode, said in refused.stderr) == (4, True), refused.stderr

    # The first and the last of many upgrades do not add up, whichever release counts them.
    register, id = Register(tmp_path / "sales.csv"), "0b6f0c52-6d3e-4c4b-9a55-3f0f4f1d7a10"
    codes = [register.sell(key, "Acme", id=id, feature="mesh", count=10, version="2020").code]
    for year in range(2021, 2028):
        codes.append(register.upgrade(key, codes[-1].id, str(year))[0].code)
    added = pool.licraft("license", "add-code", f"{codes[1].code}\n{codes[-1].code}", at="alpha")
    assert added.returncode == 0, added.stderr
    wait_for(lambda: pool.get("alpha", "/v1/license")["sequence"] == 3, PATIENCE_S, "both codes")
    assert pool.feature("alpha", "mesh")["entitled"] == 10

    request = pool.licraft("license", "request", at="beta").stdout
    assert "  instance  " in request
    (tmp_path / "request.txt").write_text(request)
    if "KEY|FILE" in run(python, "-m", "licraft", "vendor", "code", "--help"):
        terms = ("--feature=cad", "--count=1", "--pool-key", tmp_path / "request.txt")
        sign = ("vendor", "code", "--key", tmp_path / "vendor/vendor.key", *terms)
        code = read_code(run(python, "-m", "licraft", *sign), ())
        assert code.pool_key == pool.get("beta", "/v1/pool")["pool_key"]
