"""The errors of a checkout for which this machine has no usable node-locked or trial license."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from licraft.errors import ClientError, NotLicensed
from licraft.offline import machine_id
from licraft.offline.connection_file import describe_installation
from licraft.offline.license_files import license_directories
from licraft.util.text_input import to_safe_line

MAX_MESSAGE_BYTES = 499
"""The limit of the C client, which applications may have sized their dialogs for."""
_MAX_PATH_BYTES = 110
_MAX_NAME_BYTES = 64
_CAUSES = (
    *("unsupported", "canceled", "expired", "not_started", "other_terms", "damaged"),
    *("other_vendor", "unreadable", "clock_set_back", "trial_not_saved", "trial_ended"),
    *("replaced", "other_machine", "pool_license", "other_feature", "no_license"),
)
"""The causes of a problem, starting with the one that most likely explains the failure."""


class LicenseProblem(Struct, frozen=True):
    """Why a file or a code cannot be used. `text` is a predicate whose subject is the `source`.

    If there is a pool, only a problem that `is_relevant` is added to the pool's error.
    """

    cause: str
    source: str
    text: str
    is_relevant: bool
    code_id: str = ""


def build_not_licensed(
    features: Sequence[str],
    problems: Iterable[LicenseProblem],
    connection_problems: Sequence[str] = (),
) -> NotLicensed:
    """Return the error for a client without a pool."""
    ranked = _rank(problems)
    subject = _shorten(", ".join(features), _MAX_NAME_BYTES)
    start = f"no license for {subject}: "
    if connection_problems and not any(each.is_relevant for each in ranked):
        message = _shorten(start + "; ".join(connection_problems), MAX_MESSAGE_BYTES)
        return NotLicensed(message, "not_licensed", "damaged")
    described = _describe(start, ranked, suggests_server=not connection_problems)
    message = _shorten("; ".join([described, *connection_problems]), MAX_MESSAGE_BYTES)
    return NotLicensed(message, "not_licensed", ranked[0].cause if ranked else "no_license")


def add_local_problems(error: ClientError, problems: Iterable[LicenseProblem]) -> None:
    """Extend the pool's error with the problems of licenses that were meant for this checkout."""
    if ranked := _rank(problem for problem in problems if problem.is_relevant):
        error.args = (f"{error}; {_describe('on this machine, ', ranked)}",)


def _rank(problems: Iterable[LicenseProblem]) -> list[LicenseProblem]:
    """Sort problems by importance. Each cause is named once before any is repeated."""
    first: dict[str, LicenseProblem] = {}
    ranked = sorted(problems, key=_importance)
    repeats = [each for each in ranked if first.setdefault(each.cause, each) is not each]
    return [*first.values(), *repeats]


def _importance(problem: LicenseProblem) -> tuple[bool, int]:
    # Any file that cannot be read may be the one for this machine.
    is_secondary = not problem.is_relevant or problem.cause == "other_machine"
    return is_secondary, _CAUSES.index(problem.cause)


def _describe(start: str, ranked: Sequence[LicenseProblem], suggests_server: bool = False) -> str:
    """Return as many problems as fit, followed by what to send the vendor."""
    advice = f". Send the vendor this machine ID: {machine_id.read_machine_id()}"
    if code_id := next((each.code_id for each in ranked if each.code_id), ""):
        advice += f" (license ID: {_shorten(code_id, _MAX_NAME_BYTES)})"
    room = MAX_MESSAGE_BYTES - len(advice.encode())
    texts = [f"{_shorten_path(each.source)} {each.text}" for each in ranked] or [
        "no license file was found. For a license server, "
        f"{describe_installation(_shorten_path(license_directories()[0]))}. For a license of your "
        "own, put it there, or set LICRAFT_LICENSE"
    ]
    if suggests_server and ranked and ranked[0].cause == "trial_ended":
        directory = _shorten_path(license_directories()[0])
        texts.append(f"for a license server, {describe_installation(directory)}")
    first, *rest = dict.fromkeys(texts)
    message = _shorten(start + first, room)
    for text in map(to_safe_line, rest):
        if len(f"{message}; {text}".encode()) <= room:
            message += f"; {text}"
    return message + advice


def _shorten(text: str, limit: int) -> str:
    line = to_safe_line(text).encode()
    return (
        line.decode() if len(line) <= limit else f"{line[: limit - 3].decode(errors='ignore')}..."
    )


def _shorten_path(path: str) -> str:
    """Shorten a path at its start, so that the name of the file remains."""
    return _shorten(path[::-1], _MAX_PATH_BYTES)[::-1]
