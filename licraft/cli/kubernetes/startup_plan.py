"""Decides what a pod must do before it starts its server. These functions do no I/O.

A pod with an empty volume cannot know by itself whether it is new or has lost its data. These rules
keep it from creating a second pool, and from reusing a Raft identity:

* A pool is created only shortly after `helm install` or an administrator has allowed it.
* A pool is created only if *every* pod confirms that it has no data. Silence confirms nothing.
* A pod with an empty volume starts only as a founder or as a member that has never voted. Any other
  member with its name is removed first.

Founders agree in two phases. Each first records on its volume that it is `founding`, and starts its
server only when all have done so. A slow founder can therefore distinguish the pool that it
helped to create from a pool in which it has lost its data.

A volume may also be left over from an earlier pool with the same name and Secrets. A pod with data
therefore acts only on what the servers of its own pool instance report.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import Enum, auto

from licraft.cli.kubernetes.desired import DesiredPool
from licraft.cli.kubernetes.pods import (
    PodStatus,
    StatefulSet,
    describe_pods,
    instance_id,
    newest_view,
)
from licraft.schema.pool import PoolView
from licraft.schema.servers import ServerView


class Action(Enum):
    """The next step of a pod's startup."""

    WAIT = auto()
    RESUME = auto()
    """Start the server with the data on the volume."""
    ERASE = auto()
    """Empty the volume, because what it holds is no longer valid."""
    AGREE = auto()
    """Record on the volume that this pod is a founder."""
    FOUND = auto()
    """Start the server as a founder of a new pool."""
    REMOVE = auto()
    """Remove the member that has this pod's name, because its data is lost."""
    JOIN = auto()
    """Add this pod to the pool, and start the server."""


@dataclass(frozen=True, slots=True)
class Step:
    """An action, and its reason for the log."""

    action: Action
    reason: str


@dataclass(frozen=True, slots=True)
class StartupPlanner:
    """Chooses the next step for the pod `ordinal`, given the status of the `others`."""

    pods: StatefulSet
    ordinal: int
    desired: DesiredPool
    others: Sequence[PodStatus]

    def plan_with_data(self, generation: int, instance: str | None) -> Step:
        """Plan for a volume with the data of this generation of the pod's server.

        `instance` is the ID of the data's pool, or None if the server stopped before it was known.
        """
        own = self._list_views_of(instance)
        removed = [view.removed.get(self._name, 0) >= generation for view in own]
        # Without an ID, the views may be of different pools, so all of them have to agree.
        if any(removed) and (instance is not None or all(removed)):
            return Step(Action.ERASE, "the volume is left over from a server that was removed")
        views = [other.view for other in self.others if other.view is not None]
        leaders = [view for view in views if view.server == view.leader and view.servers]
        members = [
            member for view in leaders if view in own and (member := self._find_member(view))
        ]
        if leaders and not members:
            return Step(
                Action.WAIT,
                f"the volume belongs to a different pool than the one that {leaders[0].server} "
                "leads: to join that pool, delete this pod and its PersistentVolumeClaim",
            )
        if any(member.state == "removing" for member in members):
            return Step(Action.WAIT, "this server is being removed from the pool")
        return Step(Action.RESUME, "the volume has this server's data")

    def is_membership_confirmed(self, instance: str | None) -> bool:
        """Whether the pool `instance` has a leader, and lists this pod's server as a member."""
        return any(
            view.leader and self._find_member(view) for view in self._list_views_of(instance)
        )

    def _list_views_of(self, instance: str | None) -> list[PoolView]:
        """Return the views of a pool instance or, if that is unknown, the views with a leader."""
        views = [other.view for other in self.others if other.view and other.view.servers]
        if instance is None:
            return [view for view in views if view.leader is not None]
        return [view for view in views if instance_id(view) == instance]

    def plan_as_founder(self, founders: int) -> Step:
        """Plan for a pod that has agreed to create a pool of this size, but has not started."""
        view = newest_view(self.others, with_leader=False)
        if view is not None:
            member = self._find_member(view)
            if not view.servers or (member and (member.state, member.generation) == ("new", 1)):
                return Step(Action.FOUND, f"{view.server} has started the new pool")
            return Step(Action.ERASE, "the pool no longer expects this pod as a founder")
        if founders != self.desired.replicas:
            return Step(Action.ERASE, "the number of replicas has changed")
        pending = [
            other
            for other in self.others
            if other.ordinal < founders
            and not (self._confirms_no_data(other) and _is_founding(other))
        ]
        if pending:
            return Step(Action.WAIT, f"creating a pool with {describe_pods(self.pods, pending)}")
        return Step(Action.FOUND, "all pods have agreed to create a new pool")

    def plan_without_data(self, now: datetime, *, expiry_s: float, quiet_s: float) -> Step:
        """Plan for an empty volume.

        A checkout lasts `expiry_s` without a server, and no server has been seen for `quiet_s`.
        """
        if self.ordinal >= self.desired.replicas:
            return Step(
                Action.WAIT,
                f"the chart has replicas={self.desired.replicas}, so this pod does not join the "
                "pool: scale the pool with `helm upgrade`, not with `kubectl scale`",
            )
        if (view := newest_view(self.others, with_leader=True)) is not None:
            return self._plan_joining(view)
        unconfirmed = [
            other
            for other in self.others
            if (other.exists or other.ordinal < self.desired.replicas)
            and not self._confirms_no_data(other)
        ]
        if unconfirmed:
            return Step(
                Action.WAIT,
                "the volume is empty, and no pool with a leader was found; a new pool is created "
                f"only if all pods are empty: waiting for {describe_pods(self.pods, unconfirmed)}",
            )
        delay_s = expiry_s if self.desired.bootstrap.delay else 0.0
        if not self.desired.bootstrap.is_allowed(now, delay_s):
            return Step(
                Action.WAIT,
                "all volumes are empty, but a new pool needs your permission, because clients may "
                "still hold seats from a lost pool (see docs/operate/kubernetes.rst): "
                "if none do, run "
                "`helm upgrade` with `--set bootstrap.allowedAt=$(date -u +%FT%TZ)`",
            )
        if quiet_s < delay_s:
            return Step(
                Action.WAIT,
                "all volumes are empty: a new pool is created after `lease` + `ttl`, when any "
                "seats from an earlier pool have expired",
            )
        return Step(Action.AGREE, "all volumes are empty")

    def _plan_joining(self, view: PoolView) -> Step:
        member = self._find_member(view)
        if member is None:
            if ahead := self._list_pods_ahead(view):
                return Step(Action.WAIT, f"servers join one at a time: {ahead[0]} is first")
            return Step(Action.JOIN, "joining the pool as a new member")
        if member.state == "joining":
            return Step(Action.JOIN, "continuing to join the pool")
        if member.state == "removing":
            return Step(
                Action.WAIT,
                "the previous server with this name is being removed, which takes up to `lease` + "
                "`ttl`",
            )
        return Step(Action.REMOVE, "this server has lost its data: removing it from the pool")

    def _list_pods_ahead(self, view: PoolView) -> list[str]:
        """Return the servers that are joining, and the lower pods that are about to join.

        A lower pod that has never been a member goes first even if it has not started yet. A silent
        pod that was removed does not, because it could block the repair of this server forever.
        """
        known = {*view.removed, *(server.name for server in view.servers)}
        joining = [server.name for server in view.servers if server.state == "joining"]
        return joining + [
            self.pods.pod_name(other.ordinal)
            for other in self.others
            if other.ordinal < self.ordinal
            and (other.has_no_data or self.pods.pod_name(other.ordinal) not in known)
        ]

    def _confirms_no_data(self, other: PodStatus) -> bool:
        report = other.waiting
        return other.has_no_data and report is not None and report.replicas == self.desired.replicas

    def _find_member(self, view: PoolView) -> ServerView | None:
        return next((server for server in view.servers if server.name == self._name), None)

    @property
    def _name(self) -> str:
        return self.pods.pod_name(self.ordinal)


def _is_founding(status: PodStatus) -> bool:
    return status.waiting is not None and status.waiting.volume == "founding"
