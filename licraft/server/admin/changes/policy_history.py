"""Lists, shows and restores the policies that a pool has had."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import islice

from licraft.core.command_outcomes import DenialCode
from licraft.core.pool.policy import PastPolicy
from licraft.core.rules.policies import describe_installed_policy
from licraft.errors import TextError
from licraft.policies.policy import read_policy
from licraft.schema.audit import describe_actor
from licraft.schema.policies import (
    PolicyDocument,
    PolicyHistory,
    PolicyInstalled,
    PolicyRequest,
    PolicyRollbackRequest,
    PolicyVersion,
)
from licraft.schema.problems import Problem
from licraft.server.context import ServerContext

_NUMBER = re.compile(r"""(?m)^(?![ \t]*#).*?\bnumber["']?\s*:\s*["']?([0-9]+)""")
_MAX_ATTEMPTS = 5


@dataclass(eq=False, repr=False)
class PolicyHistoryHandlers:
    """Handlers for the history of the policy, which includes the installed one."""

    _context: ServerContext
    _install: Callable[[PolicyRequest], Awaitable[PolicyInstalled | Problem]]

    def list_policies(self) -> PolicyHistory:
        """Return the installed policy and the earlier ones, newest first."""
        return PolicyHistory(
            [
                PolicyVersion(number, each.time, describe_actor(each.who))
                for number, each in self._collect().items()
            ]
        )

    def get_policy(self, number: int) -> PolicyDocument | Problem:
        """Return the text of a policy."""
        policies = self._collect()
        if number in policies:
            return PolicyDocument(number, policies[number].text)
        known = f", only {', '.join(map(str, policies))}" if policies else ""
        return Problem(404, DenialCode.NOT_FOUND, f"the pool has no policy {number}{known}")

    async def roll_back(self, request: PolicyRollbackRequest) -> PolicyInstalled | Problem:
        """Install an earlier policy under the next number, unless its rules are installed."""
        earlier = self.get_policy(request.to)
        if isinstance(earlier, Problem):
            return earlier
        installed = self._context.state.policy
        try:
            text = await asyncio.to_thread(_renumber, earlier.text, installed.number or 1)
            if text != installed.text:
                text = await asyncio.to_thread(_renumber, text, max(self._collect()) + 1)
        except TextError as error:
            return Problem(409, DenialCode.INVALID_REQUEST, f"policy {request.to}: {error}")
        return await self._install(PolicyRequest(text, request.anyway))

    def _collect(self) -> dict[int, PastPolicy]:
        state = self._context.state
        number = state.policy.number
        installed = {number: describe_installed_policy(state)} if number else {}
        past = reversed(state.past_policies.items())
        return installed | {each: policy for each, policy in past if each != number}


def _renumber(text: str, number: int) -> str:
    """Replace a policy's number, and keep its layout and comments. Raises TextError."""
    for found in islice(_NUMBER.finditer(text), _MAX_ATTEMPTS):
        changed = f"{text[: found.start(1)]}{number}{text[found.end(1) :]}"
        if read_policy(changed).number == number:
            return changed
    raise TextError("its number cannot be replaced: save it, raise the number, and install it")
