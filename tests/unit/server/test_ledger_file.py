"""The ledger file: its content after each kind of shutdown or crash, and when it is trusted."""

import errno
import os
import threading
import time
from pathlib import Path

import pytest

from licraft.errors import DataError
from licraft.server.seats.ledger_entries import StoredCheckout
from licraft.server.seats.ledger_file import LedgerFile
from licraft.util.portable.uptime import boot_id

BOOT = "boot-1"


def seat(id: str, count: int = 1) -> StoredCheckout:
    return StoredCheckout(id, "cad", count, f"token-{id}", 1.5)


def started(path: Path, *live: StoredCheckout, incarnation: int = 3) -> LedgerFile:
    log = LedgerFile(path, BOOT)
    log.start_or_rewrite(incarnation, [live], moved_index=0)
    return log


def ids(path: Path) -> list[str] | None:
    saved = LedgerFile(path, BOOT).load()
    return None if saved is None else [a.id for a in saved.checkouts]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "record.log"


def test_checkouts_that_were_granted_and_not_ended_are_read_again(path):
    log = started(path, seat("A", 4))
    log.append_grant(seat("B"))
    log.append_grant(seat("C"))
    log.append_checkout_end("B")
    log.flush()
    saved = LedgerFile(path, BOOT).load()
    assert saved is not None
    assert saved.incarnation == 3
    assert not saved.clean_shutdown
    first = saved.checkouts[0]
    assert [a.id for a in saved.checkouts] == ["A", "C"]
    assert (first.feature, first.count, first.token) == ("cad", 4, "token-A")
    assert first.granted_at_s == 1.5


def test_only_flushed_checkouts_are_on_disk(path):
    log = started(path)
    log.append_grant(seat("A"))
    assert ids(path) == []
    log.flush()
    assert ids(path) == ["A"]


def test_the_file_is_for_its_owner_only(path):
    started(path)
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("cut", range(1, 36))
def test_truncated_line_is_treated_as_never_written(path, cut):
    log = started(path, seat("A"))
    log.append_grant(seat("B"))
    log.flush()
    data = path.read_bytes()
    path.write_bytes(data[:-cut])
    assert ids(path) == ["A"]


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\n",
        b"nonsense\n",
        b'{"type":"orderly"}\n',
        b'{"type":"record","incarnation":3,"boot":"boot-1"}',
        b'{"type":"record","incarnation":3,"boot":"boot-1"}\n["+",1]\n',
        b'{"type":"record","incarnation":3,"boot":"boot-1"}\n\x00\x00\x00\n["-","A"]\n',
    ],
)
def test_damaged_file_gives_no_ledger(path, data):
    path.write_bytes(data)
    assert ids(path) is None


def test_missing_file_gives_no_ledger_and_unreadable_file_is_an_error(path):
    assert LedgerFile(path, BOOT).load() is None
    path.mkdir()
    with pytest.raises(DataError, match="cannot be read"):
        LedgerFile(path, BOOT).load()


@pytest.mark.parametrize(
    ("last_incarnation", "boot", "orderly", "trusted"),
    [
        (3, BOOT, False, True),
        (3, BOOT, True, True),
        (3, "boot-2", False, False),
        (3, "boot-2", True, True),
        (4, BOOT, False, False),
        (4, BOOT, True, False),
        (2, BOOT, True, False),
        (3, "", False, False),
    ],
)
def test_ledger_is_trusted_if_it_is_the_latest_and_complete(
    path, last_incarnation, boot, orderly, trusted
):
    log = started(path, seat("A"))
    if orderly:
        log.close_cleanly()
    saved = LedgerFile(path, boot).load()
    assert saved is not None
    assert saved.is_trustworthy(last_incarnation, boot) is trusted


def test_without_a_boot_id_only_a_clean_shutdown_is_trusted(path):
    log = LedgerFile(path, "")
    log.start_or_rewrite(3, [], moved_index=0)
    saved = LedgerFile(path, "").load()
    assert saved is not None
    assert not saved.is_trustworthy(3, "")
    log.close_cleanly()
    saved = LedgerFile(path, "").load()
    assert saved is not None
    assert saved.is_trustworthy(3, "")


def test_starting_over_replaces_the_whole_file(path):
    log = started(path, seat("A"))
    log.append_grant(seat("B"))
    log.flush()
    log.start_or_rewrite(4, [[seat("C")]], moved_index=0)
    log.append_grant(seat("D"))
    log.flush()
    saved = LedgerFile(path, BOOT).load()
    assert saved is not None
    assert saved.incarnation == 4
    assert [a.id for a in saved.checkouts] == ["C", "D"]


def test_file_needs_compaction_when_most_of_its_checkouts_have_ended(path):
    log = started(path)
    for number in range(15_000):
        log.append_grant(seat(str(number)))
        log.append_checkout_end(str(number))
    assert not log.needs_compaction(0)
    log.flush()
    assert log.needs_compaction(live=0)
    assert not log.needs_compaction(live=10_000)
    log.start_or_rewrite(3, [], moved_index=0)
    assert not log.needs_compaction(live=0)


def test_a_file_that_missed_a_grant_is_removed(path, monkeypatch):
    log = started(path, seat("A"))

    def full(file: int, data: bytes) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "write", full)
    log.append_grant(seat("B"))
    log.flush()
    monkeypatch.undo()
    assert not path.exists()
    log.append_grant(seat("C"))
    log.flush()
    log.close_cleanly()
    assert not path.exists()


def test_file_that_missed_a_grant_and_cannot_be_removed_is_never_trusted(path, monkeypatch):
    log = started(path, seat("A"))

    def read_only(*arguments: object, **named: object) -> int:
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(os, "write", read_only)
    monkeypatch.setattr(Path, "unlink", read_only)
    silent = 0
    for id in "BCD":
        log.append_grant(seat(id))
        try:
            log.flush()
        except OSError, DataError:
            continue  # The response is never sent.
        silent += 1
    monkeypatch.undo()
    saved = LedgerFile(path, BOOT).load()
    assert not silent or saved is None or not saved.is_trustworthy(3, BOOT)


def test_this_machine_has_a_boot_id():
    assert boot_id() == boot_id()


def moved_index(path: Path) -> int:
    saved = LedgerFile(path, BOOT).load()
    assert saved is not None
    return saved.moved_index


def test_ledger_stores_the_log_index_up_to_which_it_has_all_moves(path):
    log = LedgerFile(path, BOOT)
    log.start_or_rewrite(3, [[seat("A")]], moved_index=7)
    assert moved_index(path) == 7
    log.append_grant(seat("B"))
    log.append_checkout_move_index(9)
    log.append_checkout_end("A")
    log.append_checkout_move_index(12)
    assert moved_index(path) == 7
    log.flush()
    assert (moved_index(path), ids(path)) == (12, ["B"])
    log.start_or_rewrite(4, [[seat("B")]], moved_index=12)
    assert moved_index(path) == 12


@pytest.mark.parametrize("cut", range(1, 8))
def test_a_move_whose_line_was_cut_off_is_not_known(path, cut):
    """What moved is written before the index that vouches for it."""
    log = started(path)
    log.append_grant(seat("A"))
    log.append_checkout_move_index(9)
    log.flush()
    path.write_bytes(path.read_bytes()[:-cut])
    assert (moved_index(path), ids(path)) == (0, ["A"])


def test_a_file_without_a_moved_index_has_no_moves(path):
    path.write_bytes(b'{"type":"record","incarnation":3,"boot":"boot-1"}\n')
    assert moved_index(path) == 0


def begun(path: Path) -> LedgerFile:
    """Return the ledger file of a process that continues its predecessor's file."""
    log = LedgerFile(path, "boot-2")
    assert log.load() is not None
    log.prepare_for_incarnation(loaded=True)
    return log


def test_later_incarnation_continues_the_previous_file(path):
    log = started(path, seat("A"), seat("B"))
    log.close_cleanly()
    log = begun(path)
    log.append_checkout_end("A")
    log.append_grant(seat("C"))
    assert not log.is_active
    log.start_or_rewrite(4, [], moved_index=7)
    assert log.is_active
    log.append_grant(seat("D"))
    log.flush()
    saved = LedgerFile(path, "boot-2").load()
    assert saved is not None
    assert (saved.incarnation, saved.boot, saved.clean_shutdown) == (4, "boot-2", False)
    assert (saved.moved_index, ids(path)) == (7, ["B", "C", "D"])


def test_file_is_not_trusted_for_an_incarnation_that_it_does_not_record(path):
    """Others may have adopted what the file still has."""
    started(path, seat("A")).flush()
    log = begun(path)
    log.append_grant(seat("C"))
    log.flush()
    saved = LedgerFile(path, BOOT).load()
    assert saved is not None
    assert not saved.is_trustworthy(4, BOOT)


def test_later_incarnation_truncates_a_partly_written_line(path):
    log = started(path, seat("A"))
    log.detach()
    with path.open("ab") as file:
        file.write(b'["=","B","ca')
    log = begun(path)
    log.start_or_rewrite(4, [], moved_index=0)
    log.append_grant(seat("C"))
    log.flush()
    assert ids(path) == ["A", "C"]


def test_file_is_compacted_in_the_background(path):
    """Whenever the process is killed, its last file has every checkout."""
    live = {str(number): seat(str(number)) for number in range(9_000)}
    parts = [[live[str(number)] for number in range(n, n + 900)] for n in range(0, 9_000, 900)]
    log = started(path)
    for part in parts:
        for held in part:
            log.append_grant(held)
    log.flush()
    size = path.stat().st_size
    log.start_or_rewrite(3, ([a for a in part if a.id in live] for part in parts), moved_index=0)
    turns = 0
    while log.is_rewriting:
        turns += 1
        log.append_checkout_end(str(turns))
        log.append_checkout_end(str(8_000 + turns))
        del live[str(turns)], live[str(8_000 + turns)]
        live[f"new-{turns}"] = seat(f"new-{turns}")
        log.append_grant(live[f"new-{turns}"])
        log.flush()
        assert set(ids(path) or ()) == live.keys()
        log.continue_rewrite()
    assert turns > 2
    log.append_grant(seat("last"))
    log.flush()
    assert set(ids(path) or ()) == {*live, "last"}
    assert path.stat().st_size < size + 1_000
    assert [file.name for file in path.parent.iterdir()] == ["record.log"]


def test_stopped_server_has_the_whole_ledger_on_disk(path):
    live = [[seat(f"{part}-{number}") for number in range(900)] for part in range(9)]
    log = LedgerFile(path, BOOT)
    log.start_or_rewrite(3, live, moved_index=0)
    assert log.is_rewriting
    log.close_cleanly()
    saved = LedgerFile(path, "").load()
    assert saved is not None
    assert saved.clean_shutdown
    assert len(saved.checkouts) == 8100


def test_lines_of_version_0_1_are_read(path):
    path.write_bytes(
        b'{"type":"record","incarnation":3,"boot":"boot-1","moved_index":5}\n'
        b'["+","A","cad",2,"token-A",["c","ann","ws",1,"x"],1.5]\n'
        b'["+","B","cad",1,"token-B",["c","ann","ws",1,"x"],1.5]\n["-","A"]\n'
        b'{"type":"orderly"}\n'
    )
    saved = LedgerFile(path, BOOT).load()
    assert saved is not None
    assert (saved.clean_shutdown, saved.moved_index) == (True, 5)
    assert saved.checkouts == (seat("B"),)


def test_removed_ledger_does_not_reappear(path, monkeypatch):
    """Not even if a compacted copy was about to replace it: peers may have its seats by now."""
    monkeypatch.setattr("licraft.server.seats.ledger_file._BLOCKING_RENAME_MAX_LINES", 0)
    replace = os.replace
    renamed = threading.Event()

    def slowly(*paths: Path):
        time.sleep(0.1)  # The ledger is removed in the meantime.
        try:
            replace(*paths)
        finally:
            renamed.set()

    monkeypatch.setattr(os, "replace", slowly)
    log = LedgerFile(path, BOOT)
    log.start_or_rewrite(3, [[seat("A")]], moved_index=0)
    assert log.is_rewriting
    log.remove()
    assert renamed.wait(30)
    assert list(path.parent.iterdir()) == []
