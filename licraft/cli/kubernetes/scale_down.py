"""Drains and removes the servers whose pods a smaller StatefulSet would delete.

This runs before every upgrade, so it also holds back a rollout while a server is rejoining, and
refuses one that the pool's release does not allow.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal

from licraft.cli.common.rolling_upgrade import explain_no_rolling_upgrade
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import print_message
from licraft.cli.kubernetes.pods import (
    POLL_S,
    PodStatus,
    StatefulSet,
    describe_pods,
    newest_view,
    query_pods,
)
from licraft.client import Client
from licraft.errors import ClientError
from licraft.schema.pool import PoolView
from licraft.schema.servers import ServerView

_ACTIVE_STATES = ("up", "draining")


@dataclass(frozen=True, slots=True)
class ScaleStep:
    """The next step of a scale-down, its description, and the server that it applies to."""

    action: Literal["done", "wait", "drain", "remove", "refuse"]
    message: str
    server: str = ""


def plan_scale_down(
    pods: StatefulSet, replicas: int, previous: int, statuses: Sequence[PodStatus]
) -> ScaleStep:
    """Return the next step toward a pool that needs only its first `replicas` pods.

    `previous` is the chart's `replicas` before this upgrade, or 0 if it is not installed.
    """

    def is_surplus(server: ServerView) -> bool:
        return (pods.ordinal(server.name) or 0) >= replicas

    done = ScaleStep("done", f"no server has to be removed for replicas={replicas}")
    # The pods of a stopped pool do not exist, but its servers are still members.
    expected = [status for status in statuses if status.exists or status.ordinal < previous]
    surplus_pods = [status for status in expected if status.ordinal >= replicas]
    view = newest_view(statuses, with_leader=True)
    if view is None:
        # An upgrade that removes no server may be what repairs the pool, so let it through.
        stale = newest_view(statuses, with_leader=False)
        # An empty surplus pod may be a member that lost its volume, unless all pods are empty.
        must_be_empty = expected if previous > replicas else surplus_pods
        if all(status.has_no_data for status in must_be_empty) and not (
            stale and any(map(is_surplus, stale.servers))
        ):
            return done
        seen = describe_pods(pods, expected)
        return ScaleStep("wait", f"removing servers needs a pool with a leader, but found {seen}")
    if reason := explain_no_rolling_upgrade(view):
        return ScaleStep("refuse", reason)
    surplus = [server for server in reversed(view.servers) if is_surplus(server)]
    if members := [server for server in surplus if server.state != "removing"]:
        return _plan_removal(members, [server for server in view.servers if not is_surplus(server)])
    if surplus:
        names = ", ".join(server.name for server in surplus)
        return ScaleStep("wait", f"removing {names}, which takes up to `lease` + `ttl`")
    for status in surplus_pods:
        # Its ConfigMap still has the old size, so it could join just before it is deleted.
        if status.waiting is not None and status.ordinal < status.waiting.replicas:
            return ScaleStep("wait", f"{pods.pod_name(status.ordinal)} is about to join the pool")
    # A rollout may delete a pod without waiting for the others to be ready.
    if joining := _list_joining(pods, replicas, statuses, view):
        return ScaleStep(
            "wait",
            f"waiting for {', '.join(joining)} to join the pool, because restarting another pod "
            "now could cost the quorum; if this upgrade is the repair, run it with --no-hooks and "
            "without changing `replicas`",
        )
    return done


def _list_joining(
    pods: StatefulSet, replicas: int, statuses: Sequence[PodStatus], view: PoolView
) -> list[str]:
    """Return the remaining pods that are joining or rejoining.

    A server that is merely down does not count, because it may need the upgrade in order to start.
    """
    names = {server.name for server in view.servers if server.state in ("joining", "removing")}
    for status in statuses:
        if status.waiting is not None and status.ordinal < status.waiting.replicas:
            names.add(pods.pod_name(status.ordinal))
    return [name for name in map(pods.pod_name, range(replicas)) if name in names]


def _plan_removal(surplus: Sequence[ServerView], remaining: Sequence[ServerView]) -> ScaleStep:
    voters = [server for server in remaining if server.state not in ("joining", "removing")]
    working = [server for server in voters if _is_working(server)]
    if 2 * len(working) <= len(voters) or not any(server.state == "up" for server in working):
        states = ", ".join(f"{server.name} is {server.state}" for server in remaining)
        return ScaleStep("wait", f"the remaining servers could not serve on their own: {states}")
    # Drain all of them first, so that no client moves to a server that is also leaving.
    for server in surplus:
        if server.state == "up":
            return ScaleStep("drain", f"draining {server.name}", server.name)
    for server in surplus:
        if server.state == "draining" and (server.allocated or server.in_use):
            return ScaleStep("wait", f"waiting for the clients of {server.name} to move")
    # Remove failed servers first, so that the working ones are a majority after every step.
    name = min(surplus, key=_is_working).name
    return ScaleStep("remove", f"removing {name}", name)


def _is_working(server: ServerView) -> bool:
    return server.state in _ACTIVE_STATES and server.heard


class ScaleDown:
    """Carries out the steps of `plan_scale_down`."""

    def __init__(
        self, pods: StatefulSet, replicas: int, previous: int, read_token: Callable[[], str]
    ) -> None:
        self._previous = previous
        self._pods = pods
        self._replicas = replicas
        self._read_token = read_token
        self._drained: set[str] = set()
        self._changed_index = 0

    def run(self, timeout_s: float) -> bool:
        """Remove the surplus servers, and return whether that succeeded within `timeout_s`.

        If this fails or is interrupted, servers that were only drained return to service.
        """
        deadline_s = time.monotonic() + timeout_s
        last_message = ""
        try:
            while (step := self._plan()).action != "done":
                if step.action == "refuse":
                    raise CommandError(step.message)
                if step.message != last_message:
                    print_message(last_message := step.message)
                if time.monotonic() > deadline_s:
                    return False
                if step.action == "wait" or not self._change_pool(step):
                    time.sleep(POLL_S)  # A drain or a removal takes up to a `ttl`.
        finally:
            self._undrain()
        return True

    def _plan(self) -> ScaleStep:
        statuses = query_pods(self._pods, self._read_token())
        view = newest_view(statuses, with_leader=True)
        if self._changed_index and (view is None or view.applied_index < self._changed_index):
            return ScaleStep("wait", "waiting for the pool to confirm the last change")
        return plan_scale_down(self._pods, self._replicas, self._previous, statuses)

    def _change_pool(self, step: ScaleStep) -> bool:
        try:
            with self._create_client() as client:
                if step.action == "drain":
                    self._drained.add(step.server)
                    answer = client.drain_server(step.server)
                else:
                    answer = client.remove_server(step.server)
                    self._drained.discard(step.server)
        except ClientError as error:
            print_message(f"the pool did not accept the change, retrying: {error}")
            return False
        self._changed_index = max(self._changed_index, answer.index)
        return True

    def _undrain(self) -> None:
        for name in sorted(self._drained):
            try:
                with self._create_client() as client:
                    client.undrain_server(name)
            except ClientError as error:
                print_message(f"{name} could not be undrained: {error}")

    def _create_client(self) -> Client:
        urls = [self._pods.api_url(n) for n in range(self._replicas)]
        return Client(urls, self._read_token(), verify=self._pods.create_tls_context())
