"""Explains which servers keep the pool at an older state version, and what to do."""

from licraft.core.command_outcomes import DenialCode
from licraft.core.pool.state import PoolState
from licraft.schema.problems import Problem


def describe_upgrade_steps(state: PoolState, version: int) -> str:
    """Return what brings the pool to a state version, such as "upgrade and start gamma"."""
    behind = [s for s in state.servers.values() if s.max_state_version < version]
    names_by_step = {
        "upgrade and start": [s.name for s in behind if s.starts and not s.removing],
        "start or remove": [s.name for s in behind if not s.starts and not s.removing],
        "wait for the removal of": [s.name for s in behind if s.removing],
    }
    steps = [f"{step} {', '.join(names)}" for step, names in names_by_step.items() if names]
    return ", and ".join(steps)


def require_state_version(state: PoolState, version: int, what: str) -> Problem | None:
    """Return an error if the pool is still too old for `what`, or else None."""
    if state.version >= version:
        return None
    steps = describe_upgrade_steps(state, version) or "wait a few seconds"
    detail = f"the pool does not support {what} yet: first {steps}"
    return Problem(409, DenialCode.INVALID_REQUEST, detail)
