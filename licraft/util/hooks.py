"""Hooks that must be set: callbacks from a component to one that is built after it.

A default that does nothing would silently switch off a safety rule if its wiring were lost.
"""

from typing import NoReturn


def unset_hook(*_: object) -> NoReturn:
    """Stand in for a hook until it is set."""
    raise AssertionError("a hook was called before it was set")


def require_hooks(component: object, *names: str) -> None:
    """Raise `AssertionError` unless the named hooks of a component are set."""
    for name in names:
        if getattr(component, name) is unset_hook:
            raise AssertionError(f"{type(component).__name__}.{name} is not set")
