"""Fast copies of the replicated state, for dry runs of commands."""

import types
import typing
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from functools import cache
from operator import attrgetter
from typing import Any, cast

from licraft.core.pool.state import PoolState


def copy_state(state: PoolState) -> PoolState:
    """Return a copy of the state that shares only immutable values with the original.

    `copy.deepcopy` would take half a second for the thousands of values in a pool's state.
    """
    return cast(PoolState, _make_dataclass_copier(PoolState)(state))


@cache
def _make_copier(kind: Any) -> Callable[[Any], Any] | None:
    """Return a function that copies values of type `kind`, or None if the type is immutable."""
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if origin in (types.UnionType, typing.Union):
        (inner,) = [_make_copier(a) for a in arguments if a is not types.NoneType]
        return inner and (lambda value: None if value is None else inner(value))
    if origin is dict:
        item = _make_copier(arguments[1])
        return dict.copy if item is None else _make_dict_copier(item)
    changes = is_dataclass(kind) and not cast(Any, kind).__dataclass_params__.frozen
    return _make_dataclass_copier(kind) if changes else None


def _make_dict_copier(item: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda value: {name: item(part) for name, part in value.items()}


@cache
def _make_dataclass_copier(kind: Any) -> Callable[[Any], Any]:
    hints = typing.get_type_hints(kind)
    names = [f.name for f in fields(kind)]
    copiers = [(place, _make_copier(hints[name])) for place, name in enumerate(names)]
    changing = [(place, copier) for place, copier in copiers if copier is not None]
    # `attrgetter` is faster than a loop, but returns a tuple only for two or more names.
    several = attrgetter(*names) if len(names) > 1 else lambda value: (getattr(value, names[0]),)

    def copy(value: Any) -> Any:
        row = list(several(value))
        for place, copier in changing:
            row[place] = copier(row[place])
        return kind(*row)

    return copy
