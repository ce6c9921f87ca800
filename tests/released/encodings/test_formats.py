"""Released and current servers can read each other's log entries, states and messages."""

import json
from pathlib import Path

import pytest

from licraft.core.rules import RULES
from licraft.core.state_version import LATEST_STATE_VERSION
from released import data, formats, messages, replicated

every_format = pytest.mark.parametrize("folder", formats.FORMATS, ids=lambda folder: folder.name)


def test_the_released_formats_exist() -> None:
    assert [folder.name for folder in formats.FORMATS[:4]] == [f"format-{n}" for n in range(1, 5)]


@every_format
def test_every_command_is_read_and_written_as_it_was(folder: Path) -> None:
    assert replicated.misread_entries(formats.read_lines(folder / "commands.txt")) == []


@every_format
def test_a_state_is_read_and_written_as_it_was(folder: Path) -> None:
    text = "".join(formats.read_lines(folder / "state.txt"))
    assert replicated.state_again(text) == text


@every_format
def test_a_log_leads_to_the_same_states(folder: Path) -> None:
    """Else servers of two releases disagree, in one pool or after a restart."""
    logs = formats.read_logs(folder / "logs.txt")
    found = [fault for log in logs if (fault := replicated.other_state(log))]
    assert not found, found[0]


def test_every_released_command_takes_effect_in_the_logs() -> None:
    newest = len(formats.FORMATS)
    kinds = {kind.__name__ for kind in RULES if newest >= kind.SINCE}
    logs = [log for folder in formats.FORMATS for log in formats.read_logs(folder / "logs.txt")]
    assert kinds - replicated.effective(logs) == {"Audited"}  # It only wraps other commands.


@every_format
def test_messages_between_servers_are_read_and_written_as_they_were(folder: Path) -> None:
    assert messages.misread(formats.read_lines(folder / "messages.txt")) == []


@every_format
def test_a_server_starts_on_the_data_of_a_released_server(folder: Path) -> None:
    """The commands print the same JSON as they did for the released server."""
    before = json.loads((folder / "answers.json").read_text("utf-8"))
    assert list(data.lost(before, data.answers(folder / "data"))) == []


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("folder", formats.FORMATS[2:], ids=lambda folder: folder.name)
def test_a_server_keeps_the_tombstones_and_logs_of_a_released_one(folder):
    """A server replaces a `former.log` that it cannot read, and its responses may not show that."""
    recorded = folder / "data/alpha"
    files = [recorded / "former.log", recorded / "audit.log", *recorded.glob("usage/**/*.jsonl")]
    assert b"ann-6" in files[0].read_bytes()
    with data.served(folder / "data") as (_, copy):
        for file in files:
            continued = copy / "alpha" / file.relative_to(recorded)
            assert continued.read_bytes().startswith(file.read_bytes()), file.name


FIRST = formats.FOLDER / "format-1"


def test_a_command_with_a_changed_name_or_shape_is_detected() -> None:
    drain = '1 ["alpha",2,7,[["Drain",["server 1",true]]]]'
    others = [
        drain.replace("Drain", "Empty"),
        drain.replace(",true", ""),
        drain.replace("1", str(LATEST_STATE_VERSION + 1), 1),
    ]
    assert replicated.misread_entries([drain, *others]) == others


def test_a_state_with_a_changed_shape_is_detected() -> None:
    text = "".join(formats.read_lines(FIRST / "state.txt"))
    assert replicated.state_again(text.replace('"secret 2",', "")) != text


def test_a_changed_effect_of_an_entry_is_detected() -> None:
    log = formats.read_logs(FIRST / "logs.txt")[0]
    licensed = next(number for number, line in enumerate(log) if '"InstallLicense"' in line)
    log[licensed] = log[licensed].replace('"cad",', '"cam",')
    assert replicated.other_state(log) == f"entry {licensed + 1}: {log[licensed]}"


def test_a_changed_response_is_detected() -> None:
    before = {"features": [{"feature": "cad", "free": 2, "index": 7}], "sequence": 7}
    more = {"features": [{"feature": "cad", "free": 2, "index": 9, "to": 1}], "sequence": 7}
    less = {"features": [{"feature": "cad", "free": 3}]}
    assert list(data.lost(before, more)) == []
    assert list(data.lost(before, less)) == [
        ".features.0.free: was 2, is 3",
        ".features.0.index is gone",
        ".sequence is gone",
    ]


def test_a_changed_message_is_detected() -> None:
    lines = formats.read_lines(FIRST / "messages.txt")
    vote = lines.index("950709030807")
    lines[vote] = "950709030708"  # index and term are swapped
    assert messages.misread(lines) == [str(messages.MESSAGES[vote])]
