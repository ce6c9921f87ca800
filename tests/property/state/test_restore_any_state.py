"""A new pool can be restored from any reachable state of a lost pool, and never grants too many
seats.
"""

from random import Random

import pytest
from hypothesis import given
from msgspec import json
from property.any_commands.walk import Walk
from support.runner.profiles import examples
from support.state.pools import NAMES, form
from support.state.strategies import histories

from licraft.cli.backup.archive import (
    ArchivedFile,
    BackupArchive,
    read_usage_chunks,
    write_archive,
)
from licraft.cli.backup.contents import read_backup
from licraft.core import backup_parts
from licraft.core.apply import apply
from licraft.core.backup_parts import encode_backup, split_backup
from licraft.core.codec import decode_state, encode_state
from licraft.core.command_outcomes import CommandEffect
from licraft.core.log.commands import InstallLicense, LogEntry, RestorePart, RestorePool, ServerUp
from licraft.core.pool.backup import extract_backup
from licraft.core.pool.invariants import check_invariants
from licraft.core.pool.state import PoolState
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.schema.pool import SavedPool


def commit(state, *commands):
    """Apply an entry, after which the invariants hold; returns its outcomes."""
    applied = apply(state, state.index + 1, LogEntry("", 0, 0, commands))
    assert check_invariants(state) == []
    return [outcome.effect for outcome in applied.outcomes]


@examples(0.5)
@given(histories(administered=True, sites=True))
def test_a_new_pool_can_be_restored_from_any_state(log):
    lost, new = PoolState(), PoolState()
    for index, entry in enumerate(log, 1):
        apply(lost, index, entry)
    commit(new, form(), *(ServerUp(name, 1, 0.8, "nonce", LATEST_STATE_VERSION) for name in NAMES))
    saved = decode_state(encode_state(extract_backup(lost)))
    assert saved.secret == ""
    assert commit(new, RestorePool(saved)) == [CommandEffect.DONE]
    assert not any(s.free or s.allocations for s in new.table.features.values())
    assert commit(new, InstallLicense(lost.license)) == [CommandEffect.DONE]
    for name, seats in new.table.features.items():
        away = sum(kept.count for kept in lost.pool_held.values() if kept.feature == name)
        assert seats.pool_held == away
        assert seats.deployed <= max(away, seats.entitled + seats.overdraft)
    for name, seats in lost.table.features.items():
        if seats.own_target and name in new.table.features:
            assert new.table.features[name].own_target


def empty_pool():
    state = PoolState()
    commit(
        state, form(), *(ServerUp(name, 1, 0.8, "nonce", LATEST_STATE_VERSION) for name in NAMES)
    )
    return state


def through_an_archive(saved, path, random):
    """Write a backup with random files and a random usage log, and read it."""
    names = ["alpha.yaml", "vendors/ä b.pub", "external/" + "long/" * 40 + "key"]
    files = {n: ArchivedFile(random.randbytes(random.randrange(99)), 0o640) for n in names}
    usage = [(f"usage-{n}", b"%f\n" % random.random() * random.randrange(9)) for n in range(3)]
    body = SavedPool(saved.pool, "2027-01-15T08:00:00Z", encode_backup(saved))
    state = {"state.json": json.encode(body), "license.yaml": b"", "policy.yaml": b""}
    write_archive(path, BackupArchive(files, state), usage)
    backup = read_backup(path)
    assert backup.directory.files == files
    assert b"".join(read_usage_chunks(path)) == b"".join(data for _, data in usage)
    return backup.state


def content(state):
    """Return the restored content, without the log indexes of the new pool."""
    bookings = {job: (b.features, b.until_s, b.is_held) for job, b in state.bookings.items()}
    return state.table, state.pool_held, bookings, state.quotas.claims, state.contacts, state.ttl_s


@pytest.mark.gate
@pytest.mark.parametrize("seed", range(12))
def test_a_random_pool_is_restored_from_its_archive_in_parts_as_in_one(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(backup_parts, "_ONE_LINE_BYTES", seed % 2 * 10**6)
    walk, random = Walk(seed), Random(seed)
    for _ in range(6):
        walk.go(50)
        saved = through_an_archive(extract_backup(walk.state), tmp_path / "acme.tgz", random)
        assert saved == extract_backup(walk.state)
        whole, pieced = empty_pool(), empty_pool()
        assert commit(whole, RestorePool(saved)) == [CommandEffect.DONE]

        head, *parts = [part for part, _ in split_backup(saved, random.randrange(600))]
        for count in (random.randint(0, len(parts)), len(parts)):  # Interrupted, then repeated.
            assert commit(pieced, RestorePool(head, None, len(parts))) == [CommandEffect.DONE]
            index = pieced.index
            for number, part in enumerate(parts[:count], start=1):
                assert commit(pieced, InstallLicense(walk.state.license)) == [CommandEffect.REFUSED]
                command = RestorePart(index, len(parts) - number, part)
                assert commit(pieced, command, command) == [CommandEffect.DONE, CommandEffect.NONE]
        assert content(pieced) == content(whole)
        assert pieced.restore_parts == 0
