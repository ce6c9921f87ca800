"""The systemd units that setup adds to the one that `licraft deploy` installs."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

SERVER_UNIT = "licraft.service"
DAILY_UNIT = "licraft-daily.service"
DAILY_TIMER = "licraft-daily.timer"
NAMES = SERVER_UNIT, DAILY_UNIT, DAILY_TIMER
DROP_IN = "setup.conf"

HEADER = "# Written by `licraft setup`. Make your own changes with `systemctl edit`.\n"
_QUOTED_WORDS = r'(?: ?"(?:[^"\\\n]|\\.)*")+'
_DAILY = """
[Unit]
Description=licraft backup and certificate renewal
After=licraft.service remote-fs.target

[Service]
Type=oneshot
ExecStart={command}
TimeoutStartSec=1h
Nice=10
"""
_TIMER = """
[Unit]
Description=Daily licraft backup and certificate renewal

[Timer]
OnCalendar=daily
# Catch up if the machine was off at midnight.
Persistent=true

[Install]
WantedBy=timers.target
"""
_USER_SERVER = """
[Unit]
Description=licraft floating-license server
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
TimeoutStartSec=300
TimeoutStopSec=20
Restart=on-failure
RestartSec=2
RestartPreventExitStatus=2
UMask=0077

[Install]
WantedBy=default.target
"""
_VISIBLE_PATHS = """
# The server sees its Python installation, but nothing else in /home, /root and /tmp.
[Unit]
RequiresMountsFor={paths}

[Service]
ProtectHome=tmpfs
BindReadOnlyPaths={optional}
"""


def render_daily_units(command: Iterable[str]) -> dict[str, str]:
    """Return the service and the timer that run `command` every day, by file name."""
    service = _DAILY.format(command=_quote_command(command))
    return {DAILY_UNIT: HEADER + service, DAILY_TIMER: HEADER + _TIMER}


def render_user_server(command: Iterable[str]) -> str:
    """Return the server's unit for a user's service manager, which cannot sandbox it."""
    return HEADER + _USER_SERVER.format(command=_quote_command(command))


def render_visible_paths(paths: Sequence[Path]) -> str:
    """Return a drop-in that lets the sandboxed server read `paths`."""
    optional = _quote_words(f"-{path}" for path in paths)  # An archive may replace them later.
    return HEADER + _VISIBLE_PATHS.format(optional=optional, paths=_quote_words(map(str, paths)))


def is_unedited(content: bytes | None) -> bool:
    """Return whether a file is one of these units as setup wrote it, with any paths."""
    text = re.sub(f"(?m)={_QUOTED_WORDS}$", "=", (content or b"").decode("latin-1"))
    units = _DAILY, _TIMER, _USER_SERVER, _VISIBLE_PATHS
    return any(text == HEADER + re.sub(r"\{\w+\}", "", unit) for unit in units)


def is_damaged(old: str, unit: str) -> bool:
    """Return whether a file has zeros, or is `unit` cut off before its last section."""
    is_cut = unit.startswith(old) and len(old) <= unit.rindex("\n[")
    return "\0" in old or (bool(old) and is_cut)  # To systemd, an empty file is a mask.


def update_paths(edited: str, unit: str) -> str:
    """Give an edited unit the paths of a new one, in the lines that still have setup's form."""
    new = dict(re.findall(rf"(?m)^(\w+)=({_QUOTED_WORDS})$", unit))

    def update(line: re.Match[str]) -> str:
        value = new.get(line[1])
        is_kept = value is None or (line[1] == "ExecStart" and value in line[0])  # It is wrapped.
        return line[0] if is_kept else f"{line[1]}={value}"

    return re.sub(rf"(?m)^(\w+)={_QUOTED_WORDS}$", update, edited)


def _quote_command(command: Iterable[str]) -> str:
    """systemd rejects a program whose path has quotes or a backslash, but not such an argument."""
    program, *arguments = command
    prefix = [] if set(program).isdisjoint("'\"\\") else ["/usr/bin/env"]
    return _quote_words([*prefix, program, *arguments])


def _quote_words(words: Iterable[str]) -> str:
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%"})
    return " ".join(f'"{word.translate(escapes)}"' for word in words)
