"""What commands do with a Kubernetes pod's files, and before a pool has formed."""

import json
import re
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

from licraft.cli.backup.directory import POD_MARKER_FILE
from licraft.cli.kubernetes import pods
from licraft.cli.kubernetes.startup import PodStartup
from licraft.cli.kubernetes.volume import FirstStart
from licraft.client import Client
from licraft.errors import PoolUnavailable
from licraft.provisioning import pool_directory

pytest_plugins = ["support.real.pool_fixtures"]


def write_pod_directory(pool, run, monkeypatch):
    """Write what the pod of alpha would. As in the chart, the other files are elsewhere."""
    mounted = pool.directory
    files = {"ca": "ca.crt", "cert": "alpha.crt", "key": "alpha.key"}
    shared = {
        "pool": "acme",
        "api": {"listen": "[::]:7700"},
        "peer_listen": "[::]:7800",
        "peer_tls": {key: str(mounted / name) for key, name in files.items()},
        "tokens": {role: str(mounted / f"{role}.token") for role in ("admin", "client")},
        "pool_secret": str(mounted / "pool.secret"),
        "vendor_keys": [str(mounted / "vendor.pub")],
    }
    run.mkdir()
    (config := run.with_name("node.yaml")).write_text(json.dumps(shared))
    monkeypatch.setenv("LICRAFT_DATA_DIR", str(run.with_name("data")))
    monkeypatch.setattr("licraft.cli.kubernetes.startup.check_startup_files", lambda _: None)
    startup = PodStartup(pods.StatefulSet("pod", "example"), 0, config, config)
    text = startup._render(FirstStart([0, 1], join=False))
    (run / "alpha.yaml").write_text(text.replace('"pod-0"', '"alpha"'))
    (run / POD_MARKER_FILE).touch()


def test_a_pods_backup_has_the_secrets_or_says_that_it_is_incomplete(
    make_pool, tmp_path, monkeypatch
):
    pool, run = make_pool({"cad": 5}, servers=2, lease_s=SHORT_LEASE_S), tmp_path / "run"
    write_pod_directory(pool, run, monkeypatch)
    in_pod = "--dir", str(run), "--server", pool.urls["alpha"], "--token-file", "admin.token"
    done = pool.licraft("pool", "save", "acme.tgz", *in_pod)
    assert (done.returncode, done.stderr, "contains its keys" in done.stdout) == (0, "", True)
    done = pool.licraft("pool", "restore", "acme.tgz", "--into", str(tmp_path / "restored"))
    files = dict(re.findall(r"(?:--from-file=|--set-file )([\w.]+)=(\S+)", done.stdout))
    assert files.keys() == {"admin.token", "client.token", "pool.secret", "vendorKey"}
    for path in map(Path, files.values()):
        assert path.is_relative_to(tmp_path / "restored")
        assert path.read_bytes() == (pool.directory / path.name).read_bytes()

    shutil.move(pool.directory / "pool.secret", tmp_path)
    done = pool.licraft("pool", "save", "other.tgz", *in_pod)
    assert "is incomplete without its pool.secret" in done.stdout
    assert done.returncode == 1
    done = pool.licraft("pool", "restore", "other.tgz", "--into", str(tmp_path / "other"))
    assert (done.returncode, "is missing pool.secret" in done.stderr) == (2, True)


def test_an_installed_file_is_read_in_place_unless_the_directory_has_a_copy(tmp_path):
    server = pool_directory.ConfiguredServer(tmp_path / "alpha.yaml", SimpleNamespace())
    installed = pool_directory.INSTALL_DIR / "vendor.pub"
    assert server.locate_file(installed) == installed
    (tmp_path / "vendor.pub").touch()
    assert server.locate_file(installed) == tmp_path / "vendor.pub"


def test_a_waiting_pod_gives_clients_its_reason(monkeypatch):
    monkeypatch.setattr(pods, "API_PORT", 0)
    responder = pods.WaitingResponder(pods.WaitingPod("pod-0", "empty", 3, "waiting for pod-1"))
    with responder.serving(), Client([f"http://127.0.0.1:{responder.server_address[1]}"]) as client:
        for request in (client.pool, lambda: client.preview_license("a license")):
            with pytest.raises(PoolUnavailable, match="waiting for pod-1") as raised:
                request()
            assert raised.value.cause == "pod_waiting"


def test_nothing_is_judged_against_a_pool_that_has_not_formed(tmp_path):
    pool = ServerPool(tmp_path)
    try:
        pool.start("alpha")
        wait_for(lambda: pool.get("alpha", "/healthz").status == 200, 60, "alpha responds")
        for method, path, body in (
            ("POST", "/v1/license/preview", pool.license_text({"cad": 5})),
            ("POST", "/v1/policy/preview", {"text": "number: 1\nrules: []\n"}),
            ("POST", "/v1/saved/preview", {"pool": "acme", "time": "", "state": ""}),
            ("GET", "/v1/saved", None),
        ):
            response = pool.ask("alpha", method, path, body)
            assert (response.status, response.code) == (503, "no_quorum"), path
    finally:
        pool.close()
