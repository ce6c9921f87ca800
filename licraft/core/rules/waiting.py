"""Notes the facts that decide which waiting client is served first (see `core.waiting`)."""

from __future__ import annotations

from licraft.core.events import Event
from licraft.core.outcomes import DONE, Outcome
from licraft.core.rules.registry import applies
from licraft.core.site_commands import ServeFirst
from licraft.core.state import PoolState

_EACH_S = 1
_MOMENTS = 500
_FIRST = 100


def note_moment(state: PoolState) -> None:
    """Note the log index of the present second.

    Of too many moments the one goes that is closest to its neighbors for its age: so the gaps grow
    with the age, to some percent of it.
    """
    moments, now_s = [*state.waiting.moments], state.clock_s
    known = state.version >= ServeFirst.SINCE
    if not known or (moments and now_s < moments[-1][0] + _EACH_S):
        return
    if len(moments) >= _MOMENTS:
        closest = min(
            range(1, len(moments) - 1),
            key=lambda i: (moments[i + 1][0] - moments[i - 1][0]) / (now_s - moments[i][0]),
        )
        del moments[closest]
    state.waiting.moments = (*moments, (now_s, state.index))


@applies(ServeFirst)
def serve_first(state: PoolState, command: ServeFirst, events: list[Event]) -> Outcome:
    """Put a client that waits first; its later requests have their usual place."""
    first = state.waiting.first
    first.pop(command.id, None)
    first[command.id] = state.index
    if len(first) > _FIRST:
        del first[next(iter(first))]
    events.append(command)
    return DONE
