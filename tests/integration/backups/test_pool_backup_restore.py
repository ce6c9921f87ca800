"""A pool that has lost all its machines is restored from a `licraft pool save` backup."""

import json
import shutil
import stat
import subprocess

import httpx
import pytest
from support.network.loopback import free_ports
from support.real.processes import SHORT_LEASE_S, forker, wait_for

from licraft.client import Client, NoSeatsAvailable
from licraft.config.loading import load_settings
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

pytest_plugins = ["support.real.pool_fixtures"]

POLICY = "number: 3\nrules:\n- deny: cad\n  for: bob\n"


def run(pool, place, *words, status=0):
    """Run a command outside the pool directory, which may no longer exist."""
    environ = pool.environ | {"LICRAFT_OFFLINE": str(place / "offline")}
    done = forker().run(words, environ, place, 60.0)
    assert done.returncode == status, done.stderr
    return done


def license_for_this_pool(pool, count):
    """A license file whose code is bound to the pool's key."""
    key = pool.get(pool.names[0], "/v1/pool")["pool_key"]
    code = make_code(pool.vendor, feature="cad", count=count, pool_key=key)
    return write_license_file("acme", 1, [read_code(code, [pool.vendor.public])])


def read_log(url, token):
    return httpx.get(f"{url}/v1/usage", headers={"authorization": f"Bearer {token}"}).content


def test_clients_continue_after_the_pool_is_restored_from_a_backup(make_pool, tmp_path):
    pool = make_pool(lease_s=SHORT_LEASE_S)
    folder, file, at = pool.directory, tmp_path / "acme.tgz", ("--server", pool.urls["beta"])
    admin, client = ("--token-file", folder / "admin.token"), pool.client
    pool.ask("alpha", "PUT", "/v1/license", content=license_for_this_pool(pool, 5).encode())
    pool.ask("alpha", "PUT", "/v1/policy", {"text": POLICY, "anyway": True})
    pool.ask("alpha", "POST", "/v1/features/cad/allocations", {"count": -1})
    program = Client(list(pool.urls.values()), client, vendor_key=folder / "vendor.pub")
    with program:
        # None is granted before the retired seat has left.
        seats = [program.checkout("cad", wait=10)]
        run(pool, tmp_path, "offline", "take", "cad", "-n", "2", *at, *map(str, admin))
        usage = folder / "data/beta/usage"
        wait_for(lambda: any('"offline"' in f.read_text() for f in usage.glob("*")), 20, "a log")
        (folder / "pool.secret").unlink()  # Older releases did not make it.
        done = run(pool, tmp_path, "pool", "save", str(file), "--dir", str(folder), *at, status=1)
        assert "pool.secret is missing" in done.stderr
        shutil.copy(folder / "data/gamma/pool.secret", folder)
        done = run(pool, tmp_path, "pool", "save", str(file), "--dir", str(folder), *at)
        assert "store it securely" in done.stdout
        assert not done.stderr
        assert stat.S_IMODE(file.stat().st_mode) == 0o600

        pool.kill(*pool.names)
        folder.rename(tmp_path / "lost")
        done = run(pool, tmp_path, "pool", "restore", str(file), "--into", str(folder))
        assert f"licraft pool restore {file}" in done.stdout
        pool.start()
        done = run(pool, tmp_path, "pool", "restore", str(file), *at)
        assert "from the backup of" in done.stdout

        seats += [program.checkout("cad", wait=10) for _ in range(2)]
        assert seats[1].valid
        with pytest.raises(NoSeatsAvailable):  # 1 of 5 is retired, and 2 are offline.
            program.checkout("cad")
    assert pool.get("alpha", "/v1/policy")["text"] == POLICY
    whats = [record["what"] for record in pool.get("alpha", "/v1/audit")["records"]]
    assert any("add allocations" in what for what in whats[:-3])
    run(pool, tmp_path, "offline", "return", "cad", *at, *map(str, admin))
    wait_for(lambda: pool.feature("alpha")["commuters"] == 0, 20, "the offline seats are back")

    for url in pool.urls.values():  # Each server knows who took seats offline in the lost pool.
        assert b'"kind":"offline"' in read_log(url, pool.admin).split(b"restore pool")[0]

    (tmp_path / "again").mkdir()
    subprocess.run(["tar", "xzf", file, "-C", tmp_path / "again"], check=True)
    report = run(
        pool, tmp_path, "report", "usage", "--json", "--dir", str(tmp_path / "again/saved/usage")
    )
    assert [each["feature"] for each in json.loads(report.stdout)["features"]] == ["cad"]


def test_restored_directory_has_the_latest_membership(make_pool, tmp_path):
    pool = make_pool(servers=1, ttl_s=1.0, lease_s=0.2)
    folder, file, again = pool.directory, tmp_path / "acme.tgz", tmp_path / "again"
    at = ("--server", pool.urls["alpha"])
    api, peer = free_ports(2)
    run(
        pool,
        tmp_path,
        "server",
        "add",
        "beta",
        f"127.0.0.1:{api}:{peer}",
        "--dir",
        str(folder),
        *at,
    )
    (folder / "alpha.lic").write_text("offered when the server starts")
    run(pool, tmp_path, "pool", "save", str(file), "--dir", str(folder), *at)
    done = run(pool, tmp_path, "pool", "restore", str(file), "--into", str(again))
    assert "2 servers" in done.stdout
    assert "skipped alpha.lic" in done.stderr
    assert not (again / "alpha.lic").exists()
    for name in ("alpha", "beta"):
        settings = load_settings(again / f"{name}.yaml", {})
        assert [server.name for server in settings.servers] == ["alpha", "beta"]
        assert not settings.join
        assert settings.pool_secret == again / "pool.secret"
    assert stat.S_IMODE((again / "ca.key").stat().st_mode) == 0o600
    done = run(pool, tmp_path, "pool", "restore", str(file), "--into", str(again), status=2)
    assert "nothing is overwritten" in done.stderr
    done = run(pool, tmp_path, "pool", "restore", str(folder / "ca.crt"), status=2)
    assert "a certificate, not a backup" in done.stderr


def test_the_restore_names_an_old_server_that_still_runs(make_pool, tmp_path):
    pool = make_pool({"cad": 5}, lease_s=SHORT_LEASE_S)
    assert pool.licraft("pool", "save", "acme.tgz").returncode == 0
    pool.kill("beta", "gamma")
    wait_for(lambda: pool.get("alpha", "/v1/pool")["leader"] is None, 30, "no quorum")
    done = pool.licraft("pool", "restore", "acme.tgz")
    assert done.returncode == 2
    assert "alpha still runs with the data of a licensed pool" in done.stderr
    shutil.rmtree(pool.directory / "data/beta")
    assert pool.licraft("pool", "allow-empty", "--yes").returncode == 0
    pool.start("beta")
    wait_for(lambda: not pool.running("beta"), 30, "the empty server exits")
    assert "To restore a backup instead, first stop every" in pool.logs()
