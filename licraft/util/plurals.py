"""Counts and lists in sentences. This module imports nothing, so `licraft exec` can use it."""


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Return `1 seat` or `2 seats`. Pass `plural` unless it only adds an s, as for `seat is`."""
    return f"{count} {singular if count == 1 else plural or singular + 's'}"


def format_list(parts: list[str]) -> str:
    """Return `cad, cam and sim`, or "" for an empty list."""
    return " and ".join(filter(None, (", ".join(parts[:-1]), *parts[-1:])))
