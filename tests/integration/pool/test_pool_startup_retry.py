"""A server starts even if a port, file or address becomes available late, or has changed."""

import os
import signal
import socket
import subprocess

import pytest
from support.network.loopback import free_ports
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

from licraft.replication.data_directory import DirectoryLock

pytest_plugins = ["support.real.pool_fixtures"]


@pytest.fixture
def service(tmp_path):
    """A pool of one that systemd starts, and that does not run yet."""
    pool = ServerPool(tmp_path / "pool", servers=1)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        pool.environ["NOTIFY_SOCKET"] = str(tmp_path / "notify")
        yield pool
    pool.close()


def wait_for_retry(pool: ServerPool, what: str):
    """Wait until the server logs `what` and that it is retrying."""
    log = pool.directory / "alpha.log"
    wait_for(lambda: log.exists() and what in log.read_text(), 20, f"it says {what!r}")
    assert "retrying until this is fixed" in log.read_text()
    assert pool.running("alpha")


@pytest.mark.parametrize("which", ["api_port", "peer_port"])
def test_startup_waits_for_a_port_in_use(service, which):
    with socket.create_server(("127.0.0.1", getattr(service.planned["alpha"], which))):
        service.start("alpha")
        wait_for_retry(service, "is already in use")
    service.wait_ready("alpha")


def test_token_changed_during_the_startup_wait_takes_effect(service):
    with socket.create_server(("127.0.0.1", service.planned["alpha"].api_port)):
        service.start("alpha")
        wait_for_retry(service, "is already in use")
        (service.directory / "client.token").write_text("c3" * 20)
        service.processes["alpha"].process.send_signal(signal.SIGHUP)
    service.wait_ready("alpha")

    def counts() -> bool:
        return service.licraft("status", LICRAFT_TOKEN="c3" * 20).returncode == 0

    wait_for(counts, 20, "the new token is valid")


@pytest.mark.parametrize("name", ["admin.token", "client.token", "alpha.key", "ca.crt"])
def test_startup_waits_for_a_missing_file(service, name):
    file = service.directory / name
    file.rename(file.with_suffix(".late"))
    if name == "admin.token":
        file.touch()  # It is just being written.
    service.start("alpha")
    wait_for_retry(service, str(file))
    file.with_suffix(".late").rename(file)
    service.wait_ready("alpha")


def test_startup_waits_for_a_locked_data_directory(service):
    """A container is replaced, and the old one is still stopping when the new one starts."""
    folder = service.directory / "data" / "alpha"
    held = DirectoryLock(folder)
    service.start("alpha")
    wait_for_retry(service, "is in use by another server")
    held.release()
    service.wait_ready("alpha")


def test_vendor_key_that_appears_later_is_loaded(service):
    key = service.directory / "vendor.pub"
    key.rename(key.with_suffix(".late"))
    service.start("alpha")
    service.wait_ready("alpha")
    content = service.license_text({"cad": 3}).encode()
    assert service.ask("alpha", "PUT", "/v1/license", content=content).status == 422
    key.with_suffix(".late").rename(key)

    def installed() -> bool:
        return service.ask("alpha", "PUT", "/v1/license", content=content).status == 200

    wait_for(installed, 20, "the key is read")


def test_waiting_server_exits_when_stopped(service):
    (service.directory / "client.token").unlink()
    service.start("alpha")
    wait_for_retry(service, "client.token")
    service.stop("alpha")


@pytest.mark.parametrize("variable", ["LICRAFT_API_LISTEN", "LICRAFT_PEER_LISTEN"])
def test_startup_waits_for_a_missing_address_without_systemd_too(service, variable):
    """No machine has 192.0.2.1, which is for documentation; nothing is sent."""
    del service.environ["NOTIFY_SOCKET"]
    service.environ[variable] = "192.0.2.1:7700"
    service.start("alpha")
    wait_for_retry(service, "192.0.2.1:7700 is not an address of this machine")
    service.stop("alpha")


@pytest.mark.gate
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a file system needs root")
def test_read_only_disk_is_reported_with_the_exit_status_for_a_retry(service, tmp_path):
    folder = tmp_path / "disk"
    folder.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "ro", "tmpfs", str(folder)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("mounting a file system is not permitted here")
    try:
        done = service.licraft("run", "--config", "alpha.yaml", LICRAFT_DATA_DIR=str(folder))
    finally:
        subprocess.run(["umount", str(folder)], check=True)
    assert done.returncode == 70
    assert "Read-only file system" in done.stderr.splitlines()[-1]


def test_server_announces_its_new_addresses_to_the_pool(make_pool):
    pool = make_pool({"cad": 3}, lease_s=SHORT_LEASE_S)
    pool.stop("alpha")
    config = pool.directory / "alpha.yaml"
    text, before = config.read_text(), pool.planned["alpha"]
    api, peer = free_ports(2)
    text = text.replace(str(before.api_port), str(api)).replace(str(before.peer_port), str(peer))
    config.write_text(text)
    pool.urls["alpha"] = f"http://127.0.0.1:{api}"
    # The others dial alpha, and know its old address alone.
    pool.start("alpha")
    pool.wait_ready()
    for name in pool.names:
        servers = pool.get(name, "/v1/pool")["servers"]
        assert [server["url"] for server in servers] == list(pool.urls.values())
        wait_for(lambda name=name: not pool.get(name, "/v1/pool")["trouble"], 20, "all is well")
