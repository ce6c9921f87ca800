"""What a pod does at startup, and what the scale-down hook does, in each state of a pool."""

import itertools
import random
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import MagicMock, call

import pytest
from click.testing import CliRunner

from licraft.alerts.alerts import make_alert
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.kubernetes import scale_down
from licraft.cli.kubernetes.desired import Bootstrap, DesiredPool
from licraft.cli.kubernetes.pods import PodStatus, StatefulSet, WaitingPod
from licraft.cli.kubernetes.scale_down import plan_scale_down
from licraft.cli.kubernetes.startup_plan import Action, StartupPlanner
from licraft.cli.kubernetes.volume import FirstStart, PodVolume
from licraft.cli.main import cli
from licraft.schema.licenses import LicenseView
from licraft.schema.pool import PoolInstanceView, PoolView
from licraft.schema.servers import ServerAnswer, ServerView

PODS = StatefulSet("my-pool", "my-pool-headless.licenses.svc.cluster.local")
NOW = datetime(2027, 1, 31, tzinfo=UTC)
JUST_INSTALLED = Bootstrap(NOW)


def running(ordinal, states, *, leader=0, index=10, removed=(), busy=(), unheard=(), pool="own"):
    """A server that lists members with these states by ordinal; "-" is no member."""
    servers = [
        ServerView(PODS.pod_name(n), "follower", state, "", 1, None, 0, int(n in busy))
        for n, state in enumerate(states.split())
        if state != "-"
    ]
    for server in servers:
        server.heard = PODS.ordinal(server.name) not in unheard
    led_by = None if leader is None else PODS.pod_name(leader)
    name, no_license = PODS.pod_name(ordinal), LicenseView(0, "")
    view = PoolView("acme", name, "serving", led_by, 1, index, [], servers, no_license, [], "")
    view.removed = {PODS.pod_name(n): generation for n, generation in dict(removed).items()}
    view.instances = [PoolInstanceView("restored-from"), PoolInstanceView(pool)]
    return PodStatus(ordinal, view=view)


def waiting(ordinal, volume="empty", replicas=3):
    return PodStatus(ordinal, waiting=WaitingPod(PODS.host(ordinal), volume, replicas))


def silent(ordinal):
    return PodStatus(ordinal, error="timed out")


def planner(ordinal, others, replicas=3, bootstrap=JUST_INSTALLED):
    known = {other.ordinal: other for other in others}
    statuses = [known.get(n, PodStatus(n, exists=False)) for n in range(9) if n != ordinal]
    return StartupPlanner(PODS, ordinal, DesiredPool(replicas, bootstrap), statuses)


def action_when_empty(pod):
    return pod.plan_without_data(NOW, expiry_s=63, quiet_s=64).action


@pytest.mark.parametrize(
    ("others", "action"),
    [
        ([waiting(0), waiting(1, "founding")], Action.AGREE),
        # Nothing but an explicit "I have no data" from every pod allows a new pool.
        ([], Action.WAIT),
        ([waiting(0)], Action.WAIT),
        ([waiting(0), silent(1)], Action.WAIT),
        ([waiting(0), waiting(1, "has_data")], Action.WAIT),
        ([waiting(0), waiting(1, replicas=2)], Action.WAIT),
        ([waiting(0), waiting(1), silent(4)], Action.WAIT),
        ([waiting(0), running(1, "up up up", leader=None)], Action.WAIT),
        # A member with this name may have voted, unless it is still joining.
        ([running(0, "up up up")], Action.REMOVE),
        ([running(0, "up up down")], Action.REMOVE),
        ([running(0, "up up new")], Action.REMOVE),
        ([running(0, "up up removing")], Action.WAIT),
        ([running(0, "up up joining")], Action.JOIN),
        ([running(0, "up up")], Action.JOIN),
        ([running(0, "up up removing"), running(1, "up up", index=11)], Action.JOIN),
        # One at a time.
        ([running(0, "up joining")], Action.WAIT),
        ([running(0, "up")], Action.WAIT),
        ([running(0, "up", removed={1: 1}), waiting(1)], Action.WAIT),
        ([running(0, "up", removed={1: 1}), silent(1)], Action.JOIN),
        ([running(0, "up up"), waiting(3)], Action.JOIN),
    ],
)
def test_pod_with_an_empty_volume(others, action):
    assert action_when_empty(planner(2, others)) is action


@pytest.mark.parametrize(
    ("allowed_minutes_ago", "delay", "quiet_s", "action"),
    [
        (1, True, 60, Action.WAIT),
        (11, True, 610, Action.AGREE),
        (0, False, 0, Action.AGREE),
        # The permission lasts 15 minutes, plus the wait for a `ttl` of 10 minutes.
        (24, True, 610, Action.AGREE),
        (26, True, 10**6, Action.WAIT),
        (16, False, 10**6, Action.WAIT),
        (None, False, 10**6, Action.WAIT),
        # The administrator's clock may be ahead, but a future date is no lasting permission.
        (-5, False, 0, Action.AGREE),
        (-16, False, 0, Action.WAIT),
    ],
)
def test_pool_is_created_only_shortly_after_it_was_allowed(
    allowed_minutes_ago, delay, quiet_s, action
):
    allowed_at = (
        None if allowed_minutes_ago is None else NOW - timedelta(minutes=allowed_minutes_ago)
    )
    alone = planner(0, [], replicas=1, bootstrap=Bootstrap(allowed_at, delay))
    assert alone.plan_without_data(NOW, expiry_s=603, quiet_s=quiet_s).action is action


def test_pod_beyond_the_replicas_of_the_chart_does_not_join():
    assert action_when_empty(planner(3, [running(0, "up up up")])) is Action.WAIT


LEFT_OVER = running(3, "up up up up", leader=None, index=900, removed={2: 2}, pool="old")
LEFT_OVER_LEADER = running(3, "up up up up", leader=3, index=900, removed={2: 2}, pool="old")


@pytest.mark.parametrize(
    ("others", "action", "confirmed"),
    [
        ([], Action.RESUME, False),
        ([running(0, "up up", leader=None)], Action.RESUME, False),
        ([running(1, "up up")], Action.RESUME, False),  # A follower may lag behind.
        ([running(0, "up up down", removed={2: 1})], Action.RESUME, True),
        ([running(0, "up up", leader=None, removed={2: 2})], Action.ERASE, False),
        ([running(0, "up up removing")], Action.WAIT, True),
        ([running(0, "up up")], Action.WAIT, False),
        # What another pool says about this name does not apply to this data.
        ([LEFT_OVER], Action.RESUME, False),
        ([running(0, "up up up"), LEFT_OVER], Action.RESUME, True),
        ([running(0, "up up up"), LEFT_OVER_LEADER], Action.RESUME, True),
        ([LEFT_OVER_LEADER], Action.WAIT, False),
        ([running(0, "up up up", pool="new")], Action.WAIT, False),
    ],
)
def test_pod_with_data_of_generation_2(others, action, confirmed):
    pod = planner(2, others)
    assert pod.plan_with_data(2, "own").action is action
    assert pod.is_membership_confirmed("own") is confirmed


@pytest.mark.parametrize(
    ("others", "action"),
    [
        ([LEFT_OVER], Action.RESUME),
        ([running(0, "up up up"), LEFT_OVER_LEADER], Action.RESUME),
        ([running(0, "up up", removed={2: 2})], Action.ERASE),
        ([running(0, "up up")], Action.WAIT),
    ],
)
def test_pod_that_does_not_know_its_pool_erases_only_if_every_leader_agrees(others, action):
    assert planner(2, others).plan_with_data(2, None).action is action


def test_erased_data_is_kept_until_the_pod_is_a_member_again(tmp_path):
    volume = PodVolume(tmp_path / "data")
    volume.record_first_start(FirstStart([0], join=False))
    (volume.data_dir / "journal").write_text("state")
    volume.record_membership("old")
    volume.erase()
    assert (volume.state, volume.read_instance()) == ("empty", None)
    volume.record_founding(FirstStart([0], join=False))
    volume.erase()
    assert volume.state == "empty"
    assert (tmp_path / "data.removed/journal").read_text() == "state"
    volume.record_membership("new")
    assert (list(tmp_path.iterdir()), volume.read_instance()) == ([volume.data_dir], "new")


@pytest.mark.parametrize(
    ("others", "replicas", "action"),
    [
        ([waiting(0, "founding"), waiting(1)], 3, Action.WAIT),
        ([waiting(0, "founding"), waiting(1, "founding")], 3, Action.FOUND),
        ([running(0, "", leader=None)], 3, Action.FOUND),
        ([running(0, "up up new")], 3, Action.FOUND),
        ([running(0, "up up")], 3, Action.ERASE),
        ([waiting(0, "founding"), waiting(1, "founding")], 5, Action.ERASE),
    ],
)
def test_founder_of_a_pool_of_three(others, replicas, action):
    assert planner(2, others, replicas).plan_as_founder(3).action is action


@pytest.mark.parametrize("replicas", [2, 3, 5])
def test_no_founder_starts_twice_while_any_data_of_its_pool_remains(replicas):
    """Pods take turns at random, miss each other, and lose their volumes."""
    formed = 0
    for seed in range(60):
        rng, volumes, started = random.Random(seed), ["empty"] * replicas, set()
        for _ in range(120):
            me = rng.randrange(replicas)
            others = [
                silent(n)
                if rng.random() < 0.15
                else running(n, "", leader=None)
                if volume == "has_data"
                else waiting(n, volume, replicas)
                for n, volume in enumerate(volumes)
            ]
            pod = planner(me, others, replicas)
            if rng.random() < 0.04:
                volumes[me] = "empty"
                started = started if "has_data" in volumes else set()
            elif volumes[me] == "empty":
                if action_when_empty(pod) is Action.AGREE:
                    volumes[me] = "founding"
            elif volumes[me] == "founding" and pod.plan_as_founder(replicas).action is Action.FOUND:
                assert me not in started, seed
                started.add(me)
                volumes[me] = "has_data"
                formed += len(started) == replicas
    assert formed > 10


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ([running(0, "up up up")], "done"),
        ([running(0, "up up up up up")], "drain my-pool-4"),
        ([running(0, "up up up up draining")], "drain my-pool-3"),
        ([running(0, "up up up draining draining", busy=[3])], "wait"),
        ([running(0, "up up up draining draining")], "remove my-pool-4"),
        ([running(0, "up up up down draining", busy=[3])], "remove my-pool-3"),
        ([running(0, "up up up joining removing")], "remove my-pool-3"),
        ([running(0, "up up up removing")], "wait"),
        # The remaining servers must have a quorum, and one must grant seats.
        ([running(0, "up up down up up")], "drain my-pool-4"),
        ([running(0, "up down down up up")], "wait"),
        ([running(0, "up up down up up", unheard=[1])], "wait"),
        ([running(0, "draining draining draining up")], "wait"),
        # A pod that is about to join would become a member without a pod.
        ([running(0, "up up up"), waiting(3, replicas=5)], "wait"),
        ([running(0, "up up up"), waiting(3, replicas=3)], "done"),
        # A rollout could cost the quorum while a pod replaces its volume.
        ([running(1, "down up up", leader=1), waiting(0)], "wait"),
        ([running(1, "removing up up", leader=1)], "wait"),
        ([running(1, "- up up", leader=1), waiting(0)], "wait"),
        ([running(1, "joining up up", leader=1)], "wait"),
        # A pod with an invalid configuration, or an extra pod, needs the upgrade.
        ([running(0, "up up down"), silent(2)], "done"),
        ([running(0, "up up"), waiting(2, replicas=2)], "done"),
        # Without a leader, only upgrades that delete no server may proceed.
        ([], "done"),
        ([silent(0), running(1, "up up up", leader=None)], "done"),
        ([waiting(0, replicas=5), waiting(3, replicas=5)], "done"),
        ([silent(0), silent(3)], "wait"),
        ([running(0, "up up up up", leader=None)], "wait"),
    ],
)
def test_scaling_down_to_three(statuses, expected):
    step = plan_scale_down(PODS, 3, 0, statuses)
    assert f"{step.action} {step.server}".strip() == expected


@pytest.mark.parametrize(
    ("replicas", "existing", "expected"),
    [
        (1, [], "wait"),
        (1, [running(0, "", leader=None)], "wait"),
        (1, [silent(0), waiting(1), waiting(2)], "wait"),
        (1, [waiting(0), waiting(1), waiting(2)], "done"),
        (3, [], "done"),
        (5, [], "done"),
    ],
)
def test_stopped_pool_of_three_cannot_shrink(replicas, existing, expected):
    missing = [PodStatus(n, exists=False) for n in range(len(existing), 9)]
    assert plan_scale_down(PODS, replicas, 3, existing + missing).action == expected


def test_server_outside_the_statefulset_is_never_removed():
    status = running(0, "up up")
    status.view.servers[1].name = "other-pool-7"
    assert plan_scale_down(PODS, 1, 1, [status]).action == "done"


def test_scale_down_that_times_out_returns_drained_servers_to_service(monkeypatch):
    """The clients of the last server never move, and the pool's first response is stale."""
    views = [running(0, "up up up up"), running(0, "up up up up")]
    stuck = running(0, "up up up draining", index=11, busy=[3])
    client = MagicMock()
    client.__enter__.return_value = client
    client.drain_server.return_value = ServerAnswer("my-pool-3", "draining", 11)
    seconds = itertools.count()
    clock = SimpleNamespace(monotonic=lambda: next(seconds), sleep=lambda _: None)
    monkeypatch.setattr(scale_down, "time", clock)
    monkeypatch.setattr(scale_down, "Client", lambda *_, **__: client)
    monkeypatch.setattr(scale_down, "query_pods", lambda *_: [views.pop() if views else stuck])
    assert not scale_down.ScaleDown(PODS, 3, 4, lambda: "token").run(timeout_s=10)
    assert client.method_calls == [call.drain_server("my-pool-3"), call.undrain_server("my-pool-3")]


@pytest.mark.parametrize(
    ("pod", "error"),
    [("my-pool-0", "node.yaml: ttl: found 'soon'"), ("my-pool", "a name such as licraft-0")],
)
def test_pod_with_bad_settings_exits_before_it_contacts_the_pool(tmp_path, monkeypatch, pod, error):
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "node.yaml").write_text("{pool: acme, ttl: soon}")
    options = f"--pod {pod} --domain invalid --config node.yaml --desired a --write-config b"
    result = CliRunner().invoke(cli, f"kubernetes run {options}")
    assert result.exit_code == 2
    assert error in result.stderr


@pytest.mark.parametrize(
    ("version", "states", "is_incomplete", "reason"),
    [
        ("0.2.0.dev0", "up up up", False, "my-pool-0 runs licraft 0.2.0.dev0"),
        ("1.1.0", "up up up", False, "or upgrade to 1.2 first"),
        ("1.2.0", "up up down", True, "or first upgrade and start my-pool-2"),
        ("1.1.0", "up", False, ""),
        ("1.2.0", "up up up", False, ""),
        ("2.0.0", "up up up", True, ""),
    ],
)
def test_the_hook_refuses_a_rollout_that_would_split_the_pool(
    monkeypatch, version, states, is_incomplete, reason
):
    pod, replicas = running(0, states), len(states.split())
    pod.view.version = version
    if is_incomplete:
        detail = "upgrade and start my-pool-2"
        pod.view.concerns = [make_alert("upgrade_incomplete", "", detail=detail)]
    monkeypatch.setattr(scale_down, "query_pods", lambda *_: [pod])
    hook = scale_down.ScaleDown(PODS, replicas, replicas, str)
    if reason:
        with pytest.raises(CommandError, match=reason):
            hook.run(60.0)
    else:
        assert hook.run(60.0)
