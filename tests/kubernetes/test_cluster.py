"""The Helm chart on a real control plane, with its pods running as processes."""

import json
from datetime import UTC, datetime

import msgspec
import pytest
import yaml

from kubernetes.administrator import CHART, administer
from kubernetes.containers import ROOT
from kubernetes.control_plane import ControlPlane, wait_for_cluster
from licraft.cli.kubernetes.desired import DesiredPool

pytestmark = pytest.mark.gate

ALL_OPTIONS = ROOT / "tests/kubernetes/all-options.yaml"
GUARDED = "app.kubernetes.io/instance=guarded"


@pytest.fixture(scope="module")
def control_plane(tmp_path_factory):
    with ControlPlane(tmp_path_factory.mktemp("control-plane")) as control_plane:
        control_plane.start()
        yield control_plane


@pytest.fixture
def admin(control_plane, tmp_path):
    with administer(control_plane, tmp_path) as admin:
        yield admin


@pytest.mark.soak
def test_pool_survives_its_documented_lifecycle_without_losing_a_seat(admin):
    node = admin.node
    admin.follow("licraft status")
    admin.wait_until_healthy(3)
    # The pods were founders together, so the seats are spread evenly.
    wait_for_cluster(
        lambda: all(s["allocated"] >= 33 for s in admin.pool()["servers"]), "the seats"
    )
    instances, first_pods = admin.pool()["instances"], admin.server_pods()
    secrets = [node.secret(name) for name in ("licraft-credentials", "licraft-peer-tls")]
    admin.follow("kubectl wait")
    admin.start_holders(on="licraft-0")

    # A new license reaches the running pods.
    admin.follow("helm upgrade")
    wait_for_cluster(lambda: admin.pool()["license"]["sequence"] == 2, "the new license")
    assert admin.server_pods() == first_pods

    # A new setting restarts every pod.
    admin.follow("helm upgrade")
    admin.wait_until_healthy(3)
    restarted = admin.server_pods()
    assert not set(restarted.values()) & set(first_pods.values())
    admin.assert_seats_are_held()

    # Scaling restarts no pod. New servers join one at a time.
    admin.follow("replicas=5")
    admin.wait_until_healthy(5)
    assert list(admin.generations()) == [0, 1, 2, 3, 4]
    admin.start_holders(on="licraft-4")
    admin.follow("replicas=3")
    assert admin.generations() == {0: 1, 1: 1, 2: 1}
    admin.wait_until_healthy(3)
    assert admin.server_pods() == restarted
    assert not any(pod.restarts for pod in (*first_pods.values(), *restarted.values()))
    admin.assert_seats_are_held()

    # The first pod, which a naive chart would let create a pool, loses its volume.
    admin.start_holders(on="licraft-0")
    admin.follow("kubectl rollout status")
    admin.wait_until_healthy(3)
    assert admin.generations() == {0: 2, 1: 1, 2: 1}
    admin.assert_seats_are_held()

    # Both the founders and the new member know which pool their data belongs to.
    for pod in ("licraft-0", "licraft-1"):
        read = f"kubectl exec {pod} -- cat /var/lib/licraft/data/pool-instance || true"
        wait_for_cluster(
            lambda read=read: admin.run(read) == instances[-1]["id"], f"the ID on {pod}"
        )

    admin.follow("kubectl create secret")

    # A bare `kubectl scale` adds no server. The chart does, also on a left-over volume.
    admin.run("kubectl scale statefulset/licraft --replicas=4")
    admin.wait_for_log("licraft-3", "does not join")
    assert 3 not in admin.generations()
    admin.upgrade("--set replicas=4")
    admin.wait_until_healthy(4)
    assert admin.generations() == {0: 2, 1: 1, 2: 1, 3: 2}
    admin.assert_seats_are_held()

    assert admin.pool()["instances"] == instances
    admin.run("kubectl delete pods --selector role=holder --grace-period=1")

    # An empty pod that reaches no other pod must not take that for "no pool yet".
    admin.run("kubectl scale statefulset/licraft --replicas=0")
    admin.run("kubectl delete persistentvolumeclaim data-licraft-0")
    admin.run("kubectl scale statefulset/licraft --replicas=1")
    admin.wait_for_log("licraft-0", "waiting for licraft-1 (not in DNS), licraft-2 (not in DNS)")

    # Without a quorum, the hook refuses to scale down, even though the surplus pods do not exist.
    admin.upgrade("--set replicas=1 --set scaleDown.timeoutSeconds=1", status=1)
    (hook,) = (name for name in node.pods if name.startswith("licraft-scale-down"))
    assert "removing servers needs a pool with a leader" in node.log(hook)
    admin.run("kubectl scale statefulset/licraft --replicas=2")
    admin.wait_for_log("licraft-0", "waiting for licraft-1 (starting), licraft-2 (not in DNS)")
    assert [node.secret(name) for name in ("licraft-credentials", "licraft-peer-tls")] == secrets


@pytest.fixture(scope="module")
def helm(control_plane):
    """Run a Helm command with the chart and a vendor key, in a namespace without a node."""
    control_plane.run("licraft vendor keygen vendor && kubectl create namespace validation")

    def run(command, options="", **more):
        chart = f"{CHART} --namespace validation --set-file vendorKey=vendor/vendor.pub"
        return control_plane.run(f"helm {command} {chart} {options}", **more)

    return run


APPLY = "kubectl apply --namespace validation --validate=strict --warnings-as-errors --filename -"


def test_api_server_accepts_every_manifest_under_the_restricted_standard(control_plane, helm):
    options = f"--values {ALL_OPTIONS} --set serviceMonitor.enabled=false"
    for manifests in (helm("template plain --set https=true"), helm("template full", options)):
        control_plane.run(f"{APPLY} --dry-run=server", stdin=manifests)
    # Both checks are in effect.
    unsafe = helm(
        "template plain", "--set https=true,securityContext.allowPrivilegeEscalation=true"
    )
    assert "restricted" in control_plane.run(f"{APPLY} --dry-run=server", stdin=unsafe, status=1)
    misspelled = manifests.replace("minReadySeconds", "minReadySecs")
    printed = control_plane.run(f"{APPLY} --dry-run=server", stdin=misspelled, status=1)
    assert "unknown field" in printed


def test_rendering_without_a_cluster_cannot_replace_generated_secrets(control_plane, helm):
    only_secrets = "--set https=true --show-only templates/secrets.yaml"
    control_plane.run(APPLY, stdin=(first := helm("template gitops", only_secrets)))
    assert "helm.sh/hook" not in first  # Argo CD deletes and recreates hooks.
    printed = control_plane.run(APPLY, stdin=helm("template gitops", only_secrets), status=1)
    assert printed.count("field is immutable") == 3


@pytest.fixture(scope="module")
def kubectl(helm):
    """Install the release `guarded`, and return the start of a command for its namespace."""
    helm("install guarded", "--set scaleDown.guard=true")
    return "kubectl --namespace validation"


def test_later_revisions_neither_renew_the_bootstrap_permission_nor_revert_secrets(
    control_plane, helm, kubectl
):
    def read_data(resource):
        return json.loads(control_plane.run(f"{kubectl} get {resource} -o jsonpath={{.data}}"))

    def read_bootstrap():
        text = read_data("configmap/guarded-licraft")["desired.json"]
        return msgspec.json.decode(text, type=DesiredPool).bootstrap

    installed = read_bootstrap()
    assert installed.is_allowed(datetime.now(UTC), 0)
    wait_for_cluster(
        lambda: (datetime.now(UTC) - installed.allowed_at).total_seconds() > 1, "a new time"
    )
    rotated = {"credentials": "client.token", "peer-tls": "ca.crt"}
    for secret, key in rotated.items():
        path = f"/api/v1/namespaces/validation/secrets/guarded-licraft-{secret}"
        assert control_plane.request("PATCH", path, {"data": {key: "bmV3"}})[0] == 200

    # This namespace has no node for the hook's Job, so check which hooks Helm would have run.
    helm("upgrade guarded", "--reset-then-reuse-values --no-hooks")
    assert read_bootstrap() == installed
    assert "kind: Secret" not in control_plane.run("helm get hooks guarded --namespace validation")
    control_plane.run("helm rollback guarded 1 --namespace validation --no-hooks")
    hooks = control_plane.run("helm get hooks guarded --namespace validation")
    assert hooks.count("pre-rollback") == 1
    assert read_bootstrap() == installed
    for secret, key in rotated.items():
        assert read_data(f"secret/guarded-licraft-{secret}")[key] == "bmV3"


def test_pool_keeps_its_protocol_and_only_a_new_one_defaults_to_https(control_plane, helm, kubectl):
    def uses_https(release):
        get = f"{kubectl} get configmap/{release}-licraft -o jsonpath={{.data}}"
        return "tls" in yaml.safe_load(json.loads(control_plane.run(get))["node.yaml"])["api"]

    assert uses_https("guarded")
    ingress = "--no-hooks --set ingress.enabled=true,ingress.host=a,ingress.tlsSecret=a"
    assert "then set https=true" in helm("upgrade guarded", ingress, status=1)
    moved = "--no-hooks --set publicUrl=https://10.0.0.5"
    assert "not valid for 10.0.0.5" in helm("upgrade guarded", moved, status=1)

    released = f"git -C {ROOT} archive db725024:packaging/helm | tar -xf -"
    install = "helm install old ./licraft --set-file vendorKey=vendor/vendor.pub"
    control_plane.run(f"{released} && {install} --namespace validation")
    helm("upgrade old", f"--reuse-values {ingress}")
    assert not uses_https("old")
    control_plane.run("helm uninstall old --namespace validation")
    helm("install old")
    assert not uses_https("old")


def test_installed_release_rejects_a_new_pool_name_and_a_bare_scale_down(
    control_plane, helm, kubectl
):
    assert "immutable" not in control_plane.run(f"{kubectl} get secrets -l {GUARDED} -o yaml")
    assert "set pool=guarded" in helm("upgrade guarded", "--set pool=other", status=1)
    scale = f"{kubectl} scale statefulset/guarded-licraft --dry-run=server --replicas"
    wait_for_cluster(lambda: "helm upgrade" in control_plane.run(f"{scale}=2 || true"), "the guard")
    control_plane.run(f"{scale}=0 && {scale}=3")
