"""Procedures with the Helm chart that take too long for the gate."""

import json

import pytest

from kubernetes.administrator import CHART, administer
from kubernetes.control_plane import ControlPlane, wait_for_cluster

pytestmark = pytest.mark.soak


@pytest.fixture
def admin(tmp_path, tmp_path_factory):
    with ControlPlane(tmp_path_factory.mktemp("control-plane")) as control_plane:
        control_plane.start()
        with administer(control_plane, tmp_path) as admin:
            yield admin


def test_pool_that_lost_most_volumes_is_restored_from_the_survivor(admin):
    admin.follow("licraft status")
    pool_key = admin.pool()["pool_key"]
    admin.run("kubectl scale statefulset/licraft --replicas=0")
    admin.run("kubectl delete persistentvolumeclaims data-licraft-0 data-licraft-2")
    admin.run("kubectl scale statefulset/licraft --replicas=3")
    # The two empty pods are a majority, but must not create a pool.
    admin.wait_for_log("licraft-0", "waiting for licraft-1 (starting)")
    admin.follow("kubectl create secret", run=False)
    admin.follow("pool restore")
    admin.wait_until_healthy(3)
    assert (admin.pool()["pool_key"], admin.pool()["license"]["sequence"]) == (pool_key, 1)

    # Once the permission has expired, losing all volumes needs the administrator's decision.
    instances = admin.pool()["instances"]
    admin.upgrade("--set bootstrap.allowedAt=2020-01-01T00:00:00Z")
    admin.run("kubectl delete persistentvolumeclaims --all --wait=false")
    admin.run("kubectl delete pods --selector app.kubernetes.io/component=server")
    admin.wait_for_log("licraft-0", "a new pool needs your permission")
    waiting = admin.server_pods()
    admin.follow("bootstrap.allowedAt")
    wait_for_cluster(lambda: admin.pool().get("instances"), "the new pool")
    assert admin.pool()["instances"][-1] not in instances
    assert waiting.items() <= admin.server_pods().items()
    assert not admin.page


def test_pool_switches_between_http_and_https(admin):
    admin.follow("licraft status")
    instances = admin.pool()["instances"]
    for scheme in ("http", "https"):
        admin.upgrade(f"--wait --set https={json.dumps(scheme == 'https')}")
        admin.wait_until_healthy(3)
        assert {each["url"].partition(":")[0] for each in admin.pool()["servers"]} == {scheme}
    assert (admin.pool()["instances"], admin.generations()) == (instances, {0: 1, 1: 1, 2: 1})


def test_single_server_grows_to_three_and_is_rolled_back(admin):
    admin.follow("set-context")
    admin.follow("kubectl wait", run=False)
    admin.run("licraft vendor code --key vendor/vendor.key --feature cad --count 100 > cad.code")
    admin.run("licraft vendor file --pool acme --sequence 1 cad.code > acme.lic")
    admin.run(
        f"helm install licraft {CHART} --values values.yaml --wait --set replicas=1"
        " --set-file vendorKey=vendor/vendor.pub --set-file license=acme.lic"
        " --set bootstrap.delay=true"
    )
    assert "a new pool is created after `lease` + `ttl`" in admin.node.log("licraft-0")
    admin.start_holders(on="licraft-0")
    admin.upgrade("--wait --set replicas=3")
    admin.start_holders(on="licraft-2")
    admin.run("helm rollback licraft --wait")
    admin.wait_until_healthy(1)
    admin.assert_seats_are_held()

    # After a stop, the left-over pods may start before the pool, and still have to rejoin.
    admin.run("kubectl delete pods --selector role=holder --grace-period=1")
    admin.run("helm uninstall licraft --wait")
    admin.run(
        f"helm install licraft {CHART} --values values.yaml --wait"
        " --set-file vendorKey=vendor/vendor.pub"
    )
    admin.wait_until_healthy(3)
    assert admin.generations() == {0: 1, 1: 2, 2: 2}
