"""What `pool save` and `setup` tell the pool about backups, and when they cannot."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from msgspec import UNSET

from licraft.cli.backup.save import _record_backup
from licraft.cli.setup import daily
from licraft.errors import PoolUnavailable


@pytest.mark.parametrize(
    ("leader", "requests", "message"),
    [(None, 0, "alpha has no leader"), ("beta", 1, "no quorum")],
)
def test_a_backup_that_cannot_be_recorded_succeeds(capsys, leader, requests, message):
    options = MagicMock()
    record = options.create_client().__enter__().record_backup
    record.side_effect = PoolUnavailable("no quorum", "no_quorum")
    _record_backup(options, SimpleNamespace(leader=leader, server="alpha"))
    assert record.call_count == requests
    assert capsys.readouterr().err.rpartition(": ")[2].strip() == message


@pytest.mark.parametrize(
    ("interval_s", "by_setup", "is_set"),
    [(UNSET, False, True), (0.0, False, False), (0.0, True, True), (604_800.0, True, False)],
)
def test_the_daily_job_keeps_an_administrators_interval(monkeypatch, interval_s, by_setup, is_set):
    view = SimpleNamespace(last_backup="", backup_interval=interval_s)
    monkeypatch.setattr(daily, "ManagedPool", lambda *_: SimpleNamespace(view=view))
    monkeypatch.setattr(daily, "capture_command", run := MagicMock())
    daily.expect_daily_backups("pool", even_if_turned_off=by_setup)
    assert run.called is is_set
