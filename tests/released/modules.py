"""The Python API that the manual shows: names, arguments, attributes and exceptions."""

import ast
import enum
import functools
import importlib
import inspect
import re
import sys
from collections.abc import Iterator
from typing import Any, TypeGuard

PUBLIC = {
    "licraft.client": None,
    "licraft.offline.by_hand": ("accept", "ask"),
    "licraft.offline.saved_seats": ("SavedSeats",),
    "licraft.pytest_fixtures": ("LicensePool", "licraft_pool", "licraft_pool_factory"),
    "licraft.schema.events": ("EventKind",),
    "licraft.testing": ("FakeClient", "InProcessPool", "ManualClock", "PriceCode", "run_virtual"),
    "licraft.vendor": None,
    "licraft.wire": None,
}
"""The names that the manual shows, by module. None stands for the module's `__all__`."""

Entry = dict[str, Any]
Manifest = dict[str, dict[str, Entry]]

GIVEN = {"AsyncSeat", "Seat"}
"""Classes whose instances applications receive but never construct."""

OPAQUE = {"SavedSeats"}
"""Classes that applications only construct and pass on."""

_PROTOCOLS = re.compile("__a?(enter|exit|iter|next)__|__(await|bool|call|contains|getitem|len)__")


def describe() -> Manifest:
    """Describe the current public names."""
    manifest: Manifest = {}
    for name, listed in PUBLIC.items():
        module = importlib.import_module(name)
        manifest[name] = {}
        for each in listed or module.__all__:
            manifest[name] |= _entries(each, getattr(module, each))
    return manifest


def _entries(name: str, value: Any) -> dict[str, Entry]:
    if not inspect.isclass(value):
        return {name: _described(value)}
    entry: Entry = {"is": "class", "arguments": _arguments(value)}
    if issubclass(value, BaseException):
        entry["except"] = [base.__name__ for base in value.__mro__[1:-2]]
    if issubclass(value, enum.Enum) or name in GIVEN:
        del entry["arguments"]
    members = {f"{name}.{member}": found for member, found in _members(value) if name not in OPAQUE}
    return {name: entry} | members


def _members(kind: type) -> Iterator[tuple[str, Entry]]:
    ours = [base for base in kind.__mro__ if base.__module__.partition(".")[0] == "licraft"]
    names = {name for base in ours for name in (*vars(base), *_assigned(base))}
    for name in sorted(names):
        if name[0] == "_" and not _PROTOCOLS.fullmatch(name):
            continue
        value = inspect.getattr_static(kind, name, None)
        if isinstance(value, enum.Enum):
            word = re.fullmatch(r"\w+", str(value.value))
            yield name, {"value": repr(value.value)} if word else {"is": "value"}
        elif isinstance(value, staticmethod | classmethod):
            yield name, _described(getattr(kind, name))
        elif inspect.isfunction(value):
            yield name, _described(value, bound=True)
        else:
            yield name, {"is": "attribute"}


def _assigned(kind: type) -> set[str]:
    """The attributes that a class declares, and those of `self` that its docstrings mention."""
    assigned = _by_class(kind.__module__).get(kind.__name__, set())
    source = inspect.getsource(kind)
    return {*inspect.get_annotations(kind), *(name for name in assigned if f"`{name}" in source)}


@functools.cache
def _by_class(module: str) -> dict[str, set[str]]:
    tree = ast.parse(inspect.getsource(sys.modules[module]))
    return {
        node.name: {part.attr for part in ast.walk(node) if _is_own(part)}
        for node in tree.body
        if isinstance(node, ast.ClassDef)
    }


def _is_own(node: ast.AST) -> TypeGuard[ast.Attribute]:
    return (
        isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and isinstance(node.value, ast.Name)
        and node.value.id == "self"
    )


def _described(value: Any, bound: bool = False) -> Entry:
    if inspect.isroutine(value):
        waits = inspect.iscoroutinefunction(value)
        return {
            "is": "async function" if waits else "function",
            "arguments": _arguments(value, bound),
        }
    return {"value": repr(value)} if _is_plain(value) else {"is": "value"}


def _is_plain(value: Any) -> bool:
    if isinstance(value, tuple | frozenset):
        return all(map(_is_plain, value))
    return isinstance(value, str | bytes | int | float) and not isinstance(value, enum.Enum)


def _arguments(value: Any, bound: bool = False) -> str:
    """`(feature, count=1, *, wait=0.0)`: Python, without annotations."""
    try:
        signature = inspect.signature(value)
    except TypeError, ValueError:
        return "(*args, **kwargs)"
    plain = [
        parameter.replace(annotation=parameter.empty, default=_Text.of(parameter.default))
        for parameter in signature.parameters.values()
    ]
    return str(inspect.Signature(plain[1:] if bound else plain))


class _Text:
    """A default, as an expression that names neither a module nor an address."""

    def __init__(self, text: str) -> None:
        self.text = text

    def __repr__(self) -> str:
        return self.text

    @classmethod
    def of(cls, default: Any) -> Any:
        if default is inspect.Parameter.empty:
            return default
        if isinstance(default, enum.Enum):
            return cls(str(default))
        if inspect.isclass(default) or inspect.isroutine(default):
            return cls(default.__name__)
        text = repr(default)
        return cls(type(default).__name__ if text.startswith("<") else text)


# --- Breaking changes ---


def broken(released: Manifest, today: Manifest) -> list[str]:
    """Return the changes that would break existing applications, one per line."""
    found = []
    for module, names in released.items():
        if module not in today:
            found.append(f"{module}: there is no such module")
            continue
        for name, entry in names.items():
            now = today[module].get(name)
            if now is None:
                found.append(f"{module}.{name} is gone")
            else:
                found += [f"{module}.{name}{fault}" for fault in _changes(entry, now)]
    return found


def _changes(before: Entry, now: Entry) -> Iterator[str]:
    if before.get("is") != now.get("is"):
        if before != now:
            yield f" was {_format_entry(before)} and is {_format_entry(now)}"
        return
    if before.get("value") != now.get("value") and not _has_more(before["value"], now["value"]):
        yield f" was {before['value']} and is {now['value']}"
    if missing := [base for base in before.get("except", ()) if base not in now.get("except", ())]:
        yield f" is not caught by `except {', '.join(missing)}`"
    if "arguments" in before:
        yield from _call_changes(before["arguments"], now["arguments"])


def _format_entry(entry: Entry) -> str:
    return " ".join(str(value) for key, value in entry.items() if key != "except")


def _has_more(before: str, now: str) -> bool:
    """Whether a tuple only has further members."""
    try:
        old, new = ast.literal_eval(before), ast.literal_eval(now)
    except ValueError:
        return False
    return isinstance(old, tuple) and isinstance(new, tuple) and set(old) <= set(new)


def _call_changes(before: str, now: str) -> Iterator[str]:
    old, new = _parsed(before), _parsed(now)
    places = [name for name, (kind, _) in old.items() if kind in ("place", "either")]
    new_places = [name for name, (kind, _) in new.items() if kind in ("place", "either")]
    for number, name in enumerate(places):
        if new_places[number : number + 1] != [name]:
            yield f"{now}: argument {number + 1} was `{name}`"
    if len(new_places) > len(places) and any(kind == "*" for kind, _ in old.values()):
        yield f"{now}: takes what was one of any number of arguments before"
    for name, (kind, default) in old.items():
        if name not in new:
            yield f"{now}: `{name}` is gone"
            continue
        new_kind, new_default = new[name]
        if kind != new_kind and new_kind != "either":
            yield f"{now}: `{name}` can not be given as before"
        if default is not None and default != new_default:
            yield f"{now}: `{name}` was {default} where it was left out"
    for name, (kind, default) in new.items():
        if name not in old and default is None and kind[0] != "*":
            yield f"{now}: `{name}` was not asked for before"


def _parsed(arguments: str) -> dict[str, tuple[str, str | None]]:
    """Name -> how it can be given (place, name, either, *, **) and its default."""
    arguments = arguments.replace("<lambda>", "_lambda")  # The name of an anonymous function.
    (function,) = ast.parse(f"def f{arguments}: ...").body
    assert isinstance(function, ast.FunctionDef)
    given = function.args
    places = [("place", arg) for arg in given.posonlyargs] + [("either", arg) for arg in given.args]
    lacking: list[ast.expr | None] = [None] * (len(places) - len(given.defaults))
    defaults = lacking + list(given.defaults)
    parsed = {
        arg.arg: (kind, _unparsed(default))
        for (kind, arg), default in zip(places, defaults, strict=True)
    }
    for arg, default in zip(given.kwonlyargs, given.kw_defaults, strict=True):
        parsed[arg.arg] = ("name", _unparsed(default))
    if given.vararg:
        parsed[given.vararg.arg] = ("*", None)
    if given.kwarg:
        parsed[given.kwarg.arg] = ("**", None)
    return parsed


def _unparsed(default: ast.expr | None) -> str | None:
    return None if default is None else ast.unparse(default)
