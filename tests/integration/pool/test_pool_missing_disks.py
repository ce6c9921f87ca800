"""Servers that start without their disks, with a damaged journal, or before their LDAP files."""

import shutil

import pytest
from support.real.processes import READY_S, ServerPool, wait_for

pytest_plugins = ["support.real.pool_fixtures"]


def unmount(pool: ServerPool, *names: str):
    for name in names:
        data = pool.directory / "data" / name
        data.rename(data.with_suffix(".disk"))
        data.mkdir()


def mount(pool: ServerPool, name: str):
    """Bring a server's data back. This fails if anything was written into the mount point."""
    data = pool.directory / "data" / name
    data.with_suffix(".disk").rename(data)


def start_without_data(pool: ServerPool, *names: str):
    pool.start(*names)
    for name in names:
        wait_for(lambda name=name: pool.get(name, "/healthz").status == 200, READY_S, "it is alive")
        response = pool.get(name, "/readyz")
        assert (response.status, response["state"]) == (503, "data_missing")


def alert_codes(pool: ServerPool) -> list[str]:
    return [alert["code"] for alert in pool.get("alpha", "/v1/pool")["concerns"]]


@pytest.mark.gate
def test_servers_wait_for_their_disks_and_say_why(make_pool, tmp_path):
    pool = make_pool({"cad": 7})
    check = ["check", "--all", "--seen", str(tmp_path / "seen")]
    pool.kill(*pool.names)
    unmount(pool, *pool.names)
    start_without_data(pool, *pool.names)
    assert "licraft pool allow-empty --dir" in pool.logs()
    denial = pool.checkout("beta")
    assert (denial.code, denial["cause"]) == ("no_quorum", "data_missing")
    for command in (["status"], check):
        done = pool.licraft(*command)
        assert done.returncode == 3
        assert "gamma is waiting for its data" in done.stdout + done.stderr

    mount(pool, "gamma")
    mount(pool, "beta")
    pool.wait_ready("beta", "gamma")
    wait_for(lambda: pool.state_of("alpha", by="beta") == "down", READY_S, "alpha is down")
    for command in (["status"], check):
        wait_for(
            lambda command=command: "! alpha is waiting for" in pool.licraft(*command).stdout,
            READY_S,
            "the reason is shown",
        )
    assert pool.licraft("exec", "cad", "--wait", "60", "--", "true").returncode == 0
    mount(pool, "alpha")
    pool.wait_ready()
    assert pool.feature("alpha")["deployed"] == 7


def test_one_command_starts_afresh_once_and_a_laptop_keeps_its_seat(make_pool, tmp_path):
    pool = make_pool({"cad": 7}, servers=1)

    def laptop(*words):
        return pool.licraft("offline", *words, LICRAFT_OFFLINE=str(tmp_path / "laptop"))

    assert laptop("take", "cad").returncode == 0
    pool.kill("alpha")
    unmount(pool, "alpha")
    start_without_data(pool, "alpha")
    assert laptop("return", "cad").returncode == 3
    assert pool.licraft("pool", "allow-empty", "--yes", "--dir", str(tmp_path)).returncode == 2
    assert pool.licraft("pool", "allow-empty", "--yes").returncode == 0
    pool.wait_ready()
    assert laptop("renew", "cad").returncode == 1

    pool.kill("alpha")
    shutil.rmtree(pool.directory / "data/alpha")
    start_without_data(pool, "alpha")
    mount(pool, "alpha")
    pool.wait_ready()
    assert laptop("renew", "cad").returncode == 0


def test_an_upgraded_server_with_a_read_only_configuration_is_guarded(make_pool, tmp_path):
    pool = make_pool({"cad": 7}, servers=1, https=True)
    pool.kill("alpha")
    (pool.directory / "acme.alpha.formed").unlink()
    # Not even root can write the marker now.
    (pool.directory / "acme.alpha.formed.licraft.new").mkdir()
    pool.environ["XDG_STATE_HOME"] = str(pool.directory / "data/alpha/state")
    pool.start()
    pool.wait_ready()
    wait_for(lambda: "marker_missing" in alert_codes(pool), READY_S, "an alert")

    pool.kill("alpha")
    pool.environ["XDG_STATE_HOME"] = str(tmp_path / "state")
    pool.start()
    pool.wait_ready()
    pool.kill("alpha")
    pool.environ["LICRAFT_DATA_DIR"] = str(tmp_path / "mistyped")
    start_without_data(pool, "alpha")
    pool.stop("alpha")
    assert not (tmp_path / "mistyped").exists()


def test_the_only_server_starts_with_join_and_without_its_ldap_files(make_pool):
    pool = make_pool({"cad": 7}, servers=1)
    pool.kill("alpha")
    config = pool.directory / "alpha.yaml"
    ldap = "urls: ['ldaps://127.0.0.1:1'], base: dc=a, bind_dn: cn=b, password_file: c, ca_file: d"
    config.write_text(f"{config.read_text()}join: true\nldap: {{{ldap}}}\n")
    unmount(pool, "alpha")
    start_without_data(pool, "alpha")
    mount(pool, "alpha")
    pool.wait_ready()
    assert "ldap.password_file" in pool.logs()


def test_journal_damage_after_a_clean_shutdown_stops_the_server(make_pool):
    pool = make_pool({"cad": 7}, servers=1)
    pool.stop("alpha")
    journal = pool.directory / "data/alpha/journal"
    damaged = journal.read_bytes()[:-3] + b"bad"
    journal.write_bytes(damaged)
    done = pool.licraft("run", "--config", "alpha.yaml")
    assert done.returncode == 2
    assert f"delete {journal}.closed" in done.stderr
    assert journal.read_bytes() == damaged

    journal.with_suffix(".closed").unlink()
    pool.start()
    pool.wait_ready()
    wait_for(lambda: "journal_repaired" in alert_codes(pool), READY_S, "an alert")
    assert [copy.read_bytes() for copy in journal.parent.glob("journal.damaged-*")] == [damaged]
