"""Recordings of the disk and wire formats, one directory per format.

`format-1` was written by the first release. A format never changes: a release that adds a version
to `licraft.core.state_version` adds a directory, and must read all of them.
"""

import json
import time
from functools import partial
from pathlib import Path

from licraft.core.state_version import LATEST_STATE_VERSION
from released import (
    activations,
    calls,
    cancellations,
    data,
    exports,
    license_models,
    license_updates,
    machine_files,
    messages,
    privacy,
    replicated,
    shop,
    text,
)

FOLDER = Path(__file__).parent
FORMATS = sorted(FOLDER.glob("format-*"))


def write_newest() -> None:
    """Write the directory of the newest version, unless it exists."""
    folder = FOLDER / f"format-{LATEST_STATE_VERSION}"
    if folder.exists():
        return
    folder.mkdir()
    write_lines(folder / "commands.txt", replicated.every_command(LATEST_STATE_VERSION))
    write_lines(folder / "state.txt", unfolded(replicated.whole_state(LATEST_STATE_VERSION)))
    logs = [list(replicated.written(log, LATEST_STATE_VERSION)) for log in replicated.logs()]
    write_lines(folder / "logs.txt", [line for log in logs for line in [*log, ""]])
    write_lines(folder / "messages.txt", messages.lines())
    write_pool_files(folder)
    exports.write_register(folder / "register")
    license_models.write(folder)
    license_updates.write(folder / "updates")
    machine_files.write(folder)
    activations.write(folder / "activation", time.time())
    privacy.write(folder / "privacy")
    cancellations.write(folder / "canceled")
    shop.write(folder / "shop")


def write_pool_files(folder: Path) -> None:
    """Record everything that needs a running pool."""
    data.write(folder / "data", partial(exports.write, folder))
    calls.write(folder, calls.use_pool)
    (folder / "answers.json").write_text(text.dump(data.answers(folder / "data")) + "\n", "utf-8")
    restored = exports.restore_archive(folder)
    (folder / "saved-pool/restored.json").write_text(text.dump(restored) + "\n", "utf-8")


def write_lines(path: Path, lines: list[str]) -> None:
    """Write a file of text."""
    path.write_text("\n".join(lines) + "\n", "utf-8")


def read_lines(path: Path) -> list[str]:
    """The lines of a file of text."""
    return path.read_text("utf-8").split("\n")[:-1]


def read_logs(path: Path) -> list[list[str]]:
    """Read logs that are separated by blank lines."""
    return [log.split("\n") for log in path.read_text("utf-8").strip().split("\n\n")]


def unfolded(state: str) -> list[str]:
    """A version and a list of JSON, with a line for each item of the list."""
    version, _, plain = state.partition(" ")
    items = [
        json.dumps(item, separators=(",", ":"), ensure_ascii=False) for item in json.loads(plain)
    ]
    lines = [f"{item}," for item in items[:-1]] + [f"{items[-1]}]"]
    assert "".join(lines) == plain[1:]
    return [f"{version} [", *lines]
