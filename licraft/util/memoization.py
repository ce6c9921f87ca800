"""Memoization of a value that must be recomputed whenever a key changes."""

from collections.abc import Callable


def memoize_by[T](compute: Callable[[], T], *, key: Callable[[], object]) -> Callable[[], T]:
    """Return a function that caches the result of `compute()` until `key()` changes."""
    known: list[tuple[object, T]] = []

    def value() -> T:
        source = key()
        if not known or known[0][0] != source:
            known[:] = [(source, compute())]
        return known[0][1]

    return value
