"""The command-line interface that scripts rely on: commands, arguments, options and exit
statuses.
"""

import contextlib
import inspect
import io
from collections.abc import Iterator
from typing import Any

import click

from licraft import errors
from licraft.cli.main import cli, main

Entry = dict[str, Any]
Manifest = dict[str, dict[str, Entry]]


def describe() -> Manifest:
    """Describe every command, and the exit status of every error under `exit statuses`."""
    root = click.Context(cli, info_name="licraft", **cli.context_settings)
    return {**dict(_commands(cli, root)), "exit statuses": _statuses()}


def _commands(command: click.Command, context: click.Context) -> Iterator[tuple[str, Any]]:
    parameters: dict[str, Entry] = {}
    place = 0
    for parameter in command.get_params(context):
        if isinstance(parameter, click.Option):
            # click keeps the names from when a command was first called, perhaps by another test.
            opts = context.help_option_names if "--help" in parameter.opts else parameter.opts
            parameters[", ".join(opts)] = _option(parameter)
        else:
            place += 1
            parameters[f"argument {place}"] = _argument(parameter)
    if not isinstance(command, click.Group):
        first, passed_on = not context.allow_interspersed_args, context.ignore_unknown_options
        if first or passed_on:
            parameters["options"] = {"come first": first, "unknown ones are arguments": passed_on}
    yield context.command_path, parameters
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            assert found is not None
            inner = click.Context(found, context, name, **found.context_settings)
            yield from _commands(found, inner)


def _option(option: click.Option) -> Entry:
    entry = _argument(option)
    if option.is_flag:
        entry["type"] = "flag"
    if option.secondary_opts:
        entry["off"] = ", ".join(option.secondary_opts)
    return entry


def _argument(parameter: click.Parameter) -> Entry:
    entry = _type(parameter.type)
    told = parameter.to_info_dict()
    if told["required"]:
        entry["required"] = True
    if told["multiple"] or told["nargs"] == -1:
        entry["many"] = True
    elif told["nargs"] != 1:
        entry["values"] = told["nargs"]
    default = told["default"]() if callable(told["default"]) else told["default"]
    if default not in (None, False, ()):
        entry["default"] = default if isinstance(default, int | float) else str(default)
    if told["envvar"]:
        entry["variable"] = told["envvar"]
    return entry


def _type(kind: Any) -> Entry:
    told = kind.to_info_dict()
    entry: Entry = {"type": told["name"]}
    if told.get("choices"):
        entry["choices"] = [str(choice) for choice in told["choices"]]
    if told.get("exists"):
        entry["exists"] = True
    return entry | {key: told[key] for key in ("min", "max") if told.get(key) is not None}


def _statuses() -> dict[str, Entry]:
    kinds = [kind for kind in vars(errors).values() if inspect.isclass(kind)]
    raised: list[BaseException] = [
        kind("a file", ["a problem"]) if kind is errors.SettingsError else kind("a fault")
        for kind in kinds
        if issubclass(kind, errors.LicraftError)
    ]
    raised += [click.UsageError("x"), click.Abort(), KeyboardInterrupt()]
    return {type(error).__name__: {"status": exit_status(error)} for error in raised}


def exit_status(error: BaseException) -> int:
    """Return the exit status of `licraft` when a command raises this error."""

    def fail() -> None:
        raise error

    before, cli.callback = cli.callback, fail
    output = io.StringIO()
    try:
        with contextlib.redirect_stderr(output), contextlib.redirect_stdout(output):
            main(["status"])
    except SystemExit as end:
        return int(end.code or 0)
    finally:
        cli.callback = before


# --- Breaking changes ---


def broken(released: Manifest, today: Manifest) -> list[str]:
    """Return the changes that would break existing scripts, one per line."""
    found = []
    for command, before in released.items():
        now = today.get(command)
        if now is None:
            found.append(f"{command}: there is no such command")
            continue
        known = set()
        for names, entry in before.items():
            same = [name for name in now if _spellings(names) <= _spellings(name)]
            known |= {*same}
            found += [
                f"{command} {names}{fault}"
                for fault in (_changes(entry, now[same[0]]) if same else [" is gone"])
            ]
        for names in now.keys() - known:
            if now[names].get("required") or now[names].get("come first"):
                found.append(f"{command} {names} was not asked for before")
    return found


def _spellings(names: str) -> set[str]:
    return {*names.split(", ")}


def _changes(before: Entry, now: Entry) -> Iterator[str]:
    for key in sorted({*before, *now}):
        old, new = before.get(key), now.get(key)
        if old != new and not _is_superset(key, old, new):
            yield f": {key} was {old} and is {new}"


def _is_superset(key: str, old: Any, new: Any) -> bool:
    """Whether everything that was accepted is still accepted, with the same meaning."""
    match key:
        case "required" | "exists" | "come first":
            return not new
        case "many" | "unknown ones are arguments":
            return bool(new)
        case "choices":
            return old is None or (new is not None and {*old} <= {*new})
        case "min":
            return new is None or (old is not None and new < old)
        case "max":
            return new is None or (old is not None and new > old)
        case "off" | "variable":
            return old is None
    return False
