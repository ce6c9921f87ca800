"""The Python API: modules, their public names, arguments, attributes and exceptions.

A module's public names are those in `__all__`, or otherwise all names that its source defines
without a leading underscore. A name that a package re-exports is described only under the package.
"""

import ast
import enum
import functools
import importlib
import inspect
import logging
import re
import sys
import typing
from collections.abc import Iterator, Mapping
from types import ModuleType
from typing import Any, TypeGuard

PACKAGES = ("licraft.client", "licraft.testing", "licraft.vendor")
WHOLE = (
    "licraft",
    "licraft.bookings",
    "licraft.errors",
    "licraft.monitoring.administrators",
    "licraft.monitoring.asks",
    "licraft.monitoring.check",
    "licraft.monitoring.events",
    "licraft.monitoring.history",
    "licraft.monitoring.license_preview",
    "licraft.monitoring.queue",
    "licraft.monitoring.rules",
    "licraft.offline.bodies",
    "licraft.offline.by_hand",
    "licraft.offline.saved_seats",
    "licraft.pool_bodies",
    "licraft.schema.config_reload",
    "licraft.schema.release_own_seats",
    "licraft.wire",
    *PACKAGES,
    "licraft.testing.clock",
    "licraft.testing.loop",
    "licraft.testing.pool",
    "licraft.testing.shared_log",
    "licraft.vendor.codes",
    "licraft.vendor.keys",
    "licraft.vendor.license_file",
    "licraft.vendor.mending",
    "licraft.vendor.paste",
    "licraft.vendor.wording",
)
"""The public modules. The manifest records all their public names, with signatures.

The manifest also lists internal modules of `licraft.client` from the first two releases. Their
recorded names must stay importable, but no new modules or names are added to them.
"""

Entry = dict[str, Any]
Manifest = dict[str, dict[str, Entry]]

GIVEN = {"AsyncSeat", "Seat"}
"""Classes whose instances applications receive but never construct."""

_PROTOCOLS = re.compile("__a?(enter|exit|iter|next)__|__(await|bool|call|contains|getitem|len)__")


def describe(released: Mapping[str, Mapping[str, Entry]] | None = None) -> Manifest:
    """Describe the current public names. Names in `released` may also be re-exports."""
    manifest: Manifest = {}
    for name in sorted({*WHOLE, *(released or ())}):
        try:
            module = importlib.import_module(name)
        except ModuleNotFoundError:
            continue
        known = (released or {}).get(name, {})
        names = {key.partition(".")[0] for key in known}
        if name in WHOLE:
            names.update(_public(module))
        manifest[name] = {}
        for each in sorted(names):
            if hasattr(module, each):
                manifest[name] |= _entries(name, each, getattr(module, each))
    return manifest


def _public(module: ModuleType) -> list[str]:
    if module.__name__ == "licraft":
        return ["__version__"]
    if hasattr(module, "__all__"):
        return list(module.__all__)
    names: list[str] = []
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.append(node.name)
        elif isinstance(node, ast.TypeAlias):
            names.append(node.name.id)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            names += [part.id for to in targets for part in ast.walk(to) if type(part) is ast.Name]
    own = (logging.Logger, typing.TypeVar, typing.TypeVarTuple, typing.ParamSpec)
    return [n for n in names if n[0] != "_" and not isinstance(getattr(module, n, None), own)]


def _entries(module: str, name: str, value: Any) -> dict[str, Entry]:
    package = module.rpartition(".")[0]
    if package in PACKAGES:
        door = importlib.import_module(package)
        # The package may wrap the module's function, as long as the arguments are the same.
        if name in door.__all__ and inspect.unwrap(getattr(door, name)) is inspect.unwrap(value):
            return {name: {"same as": f"{package}.{name}"}}
    if module not in WHOLE:
        return {name: {"is": _kind(value)}}
    if not inspect.isclass(value):
        return {name: {"is": "value"} if name == "__version__" else _described(value)}
    entry: Entry = {"is": "class", "arguments": _arguments(value)}
    if issubclass(value, BaseException):
        entry["except"] = [base.__name__ for base in value.__mro__[1:-2]]
    if issubclass(value, enum.Enum) or name in GIVEN:
        del entry["arguments"]
    members = {f"{name}.{member}": found for member, found in _members(value)}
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
    """The attributes that a class declares, and those that its own methods give to `self`."""
    return set(inspect.get_annotations(kind)) | _by_class(kind.__module__).get(kind.__name__, set())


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


def _kind(value: Any) -> str:
    if inspect.isclass(value):
        return "class"
    return "function" if inspect.isroutine(value) else "value"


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
    if "same as" in before or before.get("is") != now.get("is"):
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
