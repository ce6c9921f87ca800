"""Detection of hold and wait: requests that wait for units which only waiting groups hold.

This is the safety check of the banker's algorithm, for a queue that is served in order. Every
holder that is not waiting is assumed to finish, and so is every leveled group once one of its
requests is served. If the first request in the queue is then still short of units, it is stuck,
and so are the groups behind it.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from licraft.alerts.alerts import MAX_LISTED, make_alert
from licraft.core.client_identity import ClientIdentity
from licraft.schema.pool import Concern
from licraft.server.license.expiry import format_truncated_list


@dataclass(frozen=True, slots=True)
class UnitsWanted:
    """A request for `needed` units, whose leveled `group`, if any, already holds `group_units`."""

    client: ClientIdentity
    product: str
    needed: int
    may_overtake: bool
    group: str
    group_units: int

    @property
    def requester(self) -> str:
        """The user and host of the waiting program."""
        return " on ".join(filter(None, (self.client.user, self.client.host))) or "somebody"

    @property
    def text(self) -> str:
        """A clause that says what the requester holds and waits for."""
        purpose = f" for {self.product}" if self.product else ""
        if not self.group_units:
            return f"{self.requester} is first in the queue and waits for {self.needed}{purpose}"
        return (
            f"{self.requester} holds {self.group_units} and waits for {self.needed} more{purpose}"
        )


@dataclass(frozen=True, slots=True)
class Deadlock:
    """Requests for units of `feature`, of which at most `obtainable` can become free."""

    feature: str
    requests: list[UnitsWanted]
    obtainable: int

    @property
    def text(self) -> str:
        """A sentence that names the requesters and says what resolves the deadlock."""
        return (
            f"{self.feature}: requests are waiting for each other: "
            f"{format_truncated_list([each.text for each in self.requests])}; at most "
            f"{self.obtainable} can become free until one of these holders closes a program"
        )

    def to_alert(self) -> Concern:
        """Return the alert about this deadlock."""
        users = ",".join(each.requester for each in self.requests[:MAX_LISTED])
        return make_alert("deadlock", self.text, self.feature, users=users)


def find_deadlock(feature: str, in_service: int, queue: Iterable[UnitsWanted]) -> Deadlock | None:
    """Return the requests of a queue that block each other, or None if all can be served."""
    # A request that would not fit into an otherwise empty pool does not wait for anybody else.
    requests = [each for each in queue if each.group_units + each.needed <= in_service]
    holding = {each.group: each.group_units for each in requests if each.group_units}
    obtainable = in_service - sum(holding.values())
    overtaking = sorted((each for each in requests if each.may_overtake), key=lambda e: -e.needed)
    for first in requests:
        if first.group_units and first.group not in holding:
            continue  # Its group has finished.
        while overtaking and overtaking[-1].needed <= obtainable:
            obtainable += holding.pop(overtaking.pop().group, 0)
        if first.needed > obtainable:
            stuck = {first.group if first.group_units else "": first}
            for each in requests:
                if each.group_units and each.group in holding:
                    stuck.setdefault(each.group, each)
            return Deadlock(feature, list(stuck.values()), max(0, obtainable))
        obtainable += holding.pop(first.group, 0)
    return None
