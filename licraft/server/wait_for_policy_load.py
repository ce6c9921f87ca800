"""Delays requests that a policy may deny while a newly installed policy is being loaded.

The previous policy may allow more than the new one, so it must not decide these requests.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator


def defer_until_policy_loaded[**P, R](
    policy_evaluator: PolicyEvaluator, handler: Callable[P, R]
) -> Callable[P, R | Awaitable[Any]]:
    """Wrap a request handler so that it runs only when the installed policy is loaded."""

    def call_handler(*args: P.args, **kwargs: P.kwargs) -> R | Awaitable[Any]:
        if policy_evaluator.loading is None:
            return handler(*args, **kwargs)
        return _call_when_policy_loaded(policy_evaluator, partial(handler, *args, **kwargs))

    return call_handler


async def _call_when_policy_loaded(
    policy_evaluator: PolicyEvaluator, handler: Callable[[], object]
) -> object:
    await policy_evaluator.wait_until_loaded()
    result = handler()
    return await result if isinstance(result, Awaitable) else result
