"""The journal's end after a clean shutdown and after a crash."""

import pytest

from licraft.errors import DataError
from licraft.replication.journal import DurableJournal, has_stored_log
from licraft.replication.journal_damage import inspect_journal, record_clean_shutdown


def append(directory, *indexes, compact=False):
    journal = DurableJournal(directory, "pool", "alpha")
    for index in indexes:
        journal.setCurrentTerm(index, "alpha")
        journal.add(b"\0x", index, 1)
        journal.sync()
    if compact:
        journal.deleteEntriesTo(len(journal) - 2)
        journal.sync()
    journal.close_without_sync()
    return journal.path


@pytest.mark.gate
def test_any_change_after_a_clean_shutdown_is_damage(tmp_path):
    path = append(tmp_path, 1, 2, 3)
    record_clean_shutdown(tmp_path)
    whole = path.read_bytes()
    cuts = [whole[:size] for size in range(len(whole))]
    for damaged in (*cuts, *(cut.ljust(len(whole), b"U") for cut in cuts), whole + b"\0"):
        path.write_bytes(damaged)
        with pytest.raises(DataError, match="after a clean shutdown"):
            inspect_journal(tmp_path)
    path.unlink()
    with pytest.raises(DataError, match="missing after a clean shutdown"):
        inspect_journal(tmp_path)


def test_later_crashes_leave_torn_writes_of_which_three_are_kept(tmp_path):
    path = append(tmp_path, 1, 2)
    record_clean_shutdown(tmp_path)
    assert inspect_journal(tmp_path) is None
    for index in range(3, 8):
        torn = path.read_bytes() + b"torn"
        path.write_bytes(torn)
        copy = inspect_journal(tmp_path)
        append(tmp_path, index)
        assert copy.read_bytes() == torn
    assert len(list(tmp_path.glob("journal.damaged-*"))) == 3


@pytest.mark.parametrize("compact", [False, True])
def test_an_earlier_release_may_run_after_a_clean_shutdown(tmp_path, compact):
    append(tmp_path, 1, 2, 3)
    record_clean_shutdown(tmp_path)
    append(tmp_path, 4, compact=compact)
    assert inspect_journal(tmp_path) is None


def test_the_journal_of_a_server_that_never_found_its_pool_is_no_data(tmp_path):
    append(tmp_path, 1)
    assert not has_stored_log(tmp_path)
    append(tmp_path, 2)
    assert has_stored_log(tmp_path)
