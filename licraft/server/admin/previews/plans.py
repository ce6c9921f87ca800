"""A change as it would be made now. Its preview and its execution both start from this plan."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from licraft.core.pool.state import PoolState
from licraft.schema.changes import ChangePreview, ChangeResult
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import Precondition
from licraft.server.consensus.preconditions import refuse_outdated


@dataclass(frozen=True, slots=True)
class ChangePlan:
    """What a change would do, and how to make it."""

    preview: ChangePreview
    digest: str
    """Identifies the facts that must still hold when the preview is confirmed."""
    run: Callable[[], Awaitable[str | Problem]]
    """Makes the change, and says what happened."""
    refusal_code: str = ""

    @classmethod
    def refuse(cls, title: str, problem: Problem) -> ChangePlan:
        """Return the plan of a change that cannot be made."""

        async def run() -> Problem:
            return problem

        return cls(ChangePreview(title, refusal=problem.detail), "", run, problem.code)

    async def execute(
        self, state: PoolState, precondition: Precondition, id: str
    ) -> ChangeResult | Problem:
        """Make the change to the subject `id`, unless it is no longer as it was previewed."""
        if precondition.is_foreign or precondition.digest not in ("", self.digest):
            problem = refuse_outdated(state, precondition.seen, id, self.preview.refusal)
            problem.cause = self.refusal_code or None
            return problem
        result = await self.run()
        return result if isinstance(result, Problem) else ChangeResult(result)
