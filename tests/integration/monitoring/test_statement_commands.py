"""`licraft report statement` on a real server, and `licraft vendor verify` on its files."""

import json
from datetime import UTC, datetime

from click.testing import CliRunner
from support.polling import wait_for

from licraft.cli.main import cli
from licraft.vendor import make_code, write_keys

pytest_plugins = ["support.real.pool_fixtures"]


def test_statements_are_written_chained_and_verified(make_pool, tmp_path):
    pool, folder = make_pool({"cad": 6}, servers=1), tmp_path / "statements"
    view = pool.ask("alpha", "GET", "/v1/pool").body

    def write(month, *options, token=pool.admin):
        where = "--server", view["servers"][0]["url"], f"--token={token}"
        arguments = "report", "statement", str(folder), "--month", month, *where, *options
        return CliRunner().invoke(cli, arguments)

    def verify():
        return CliRunner().invoke(
            cli, ["vendor", "verify", str(folder), f"--pool-key={view['pool_key']}"]
        )

    assert "starts a new chain" in write("2024-12").stderr
    assert "write it first, with --month 2025-01" in str(write("2025-02").stderr)
    second = json.loads(write("2025-01", "--json").stdout)
    assert [gap["kind"] for gap in second["statement"]["gaps"]] == ["no_log"]
    assert verify().exit_code == 0
    assert "exists" in write("2024-12").stderr
    assert "2025-01 does not follow" in write("2024-12", "--replace", "--feature", "cad").stderr
    assert write("2025-02", token=pool.client).exit_code == 5
    assert write("2025-13").exit_code == 2


def test_each_vendor_gets_its_own_statement_and_directory(make_pool, tmp_path):
    pool, rival = make_pool({"cad": 6}, servers=1), write_keys(tmp_path / "rival")
    with (pool.directory / "vendor.pub").open("a") as file:
        file.write((tmp_path / "rival/vendor.pub").read_text())
    body = {"code": make_code(rival, feature="sim", count=250)}
    wait_for(lambda: pool.ask("alpha", "POST", "/v1/license/codes", body).status == 200, 60, "key")

    def write(directory, *options):
        where = "--server", pool.urls["alpha"], f"--token={pool.admin}"
        month = "--month", f"{datetime.now(UTC):%Y-%m}"
        arguments = "report", "statement", str(tmp_path / directory), *month, *where, *options
        return CliRunner().invoke(cli, arguments)

    refused = write("all")
    assert f"{rival.public.fingerprint} (sim)" in refused.stderr
    assert (refused.exit_code != 0, (tmp_path / "all").exists()) == (True, False)
    done = json.loads(write("own", "--json", "--vendor", pool.vendor.public.fingerprint).stdout)
    assert [use["feature"] for use in done["statement"]["features"]] == ["cad"]
    assert "a directory for each" in write("own", "--vendor", rival.public.fingerprint).stderr
