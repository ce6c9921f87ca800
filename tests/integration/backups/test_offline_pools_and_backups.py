"""The command line with offline seats from several pools, or restored from a backup."""

import json
import shutil

import pytest
from support.real.processes import SHORT_LEASE_S

pytest_plugins = ["support.real.pool_fixtures"]


@pytest.fixture(name="run")
def run_fixture(tmp_path):
    """Run a command on this machine against a pool, and return its output."""

    def run(pool, *words, status=0):
        done = pool.licraft(*words, LICRAFT_OFFLINE=str(tmp_path / "here"))
        assert done.returncode == status, done.stderr
        return done.stderr if status else done.stdout

    return run


def offline_counts(pool):
    return [seat["count"] for seat in pool.get(pool.leader(), "/v1/offline")["seats"]]


def test_a_machine_has_seats_of_two_pools(make_pool, run):
    office, customer = (make_pool({"cad": 5}, servers=1) for _ in range(2))
    run(office, "offline", "take", "cad")
    elsewhere = run(customer, "offline", "return", "cad", status=1)
    name = json.loads(run(office, "offline", "list", "--json"))[0]["pool"]
    assert f"cad was checked out from pool {name}: use one of its servers" in elsewhere
    assert f"cad was checked out from pool {name}" in run(
        customer, "offline", "renew", "cad", status=1
    )
    run(customer, "offline", "take", "cad", "-n", "2")
    assert (offline_counts(office), offline_counts(customer)) == ([1], [2])
    assert run(customer, "offline", "list").count(name) == 2
    run(customer, "offline", "renew", "cad")
    run(customer, "offline", "return", "cad")
    assert (offline_counts(office), offline_counts(customer)) == ([1], [])
    run(office, "offline", "return", "cad")
    assert offline_counts(office) == []


def test_restoring_a_backup_does_not_revive_a_checked_in_seat(make_pool, run, tmp_path):
    pool = make_pool({"cad": 1}, servers=1, lease_s=SHORT_LEASE_S)
    here, backup = tmp_path / "here", tmp_path / "backup"

    def restore():
        shutil.rmtree(here)
        shutil.copytree(backup, here)

    run(pool, "offline", "take", "cad")
    shutil.copytree(here, backup)
    restore()
    assert "good" in run(pool, "offline", "list")
    assert run(pool, "exec", "cad", "--", "echo", "works") == "works\n"
    run(pool, "offline", "return", "cad")
    restore()
    assert "it was given back" in run(pool, "offline", "list")
    restore()
    assert "1 seat of cad" in run(pool, "offline", "take", "cad"), "it is a new one"
    restore()
    assert "1 of 1 seat is in use" in run(pool, "exec", "cad", "--", "true", status=1)
