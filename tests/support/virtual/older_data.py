"""Makes the stored data of a release before 1.2, for tests of what an upgrade does with it."""

from licraft.core import state_version
from licraft.core.log.commands import RecordFirstUse, TakePlaces
from licraft.server.checkout.acquisition import acquire


def write_state_version(monkeypatch, version):
    """Until `monkeypatch.undo()`, servers form and serve pools under that version's core rules.

    The rest of the server stays today's, so this says nothing about how that release behaved.
    """
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", version)
    monkeypatch.setattr(state_version, "OLDEST_SERVED_VERSION", 1)
    if version < TakePlaces.SINCE:
        monkeypatch.setattr(acquire, "build_place_commands", _record_first_uses)


def _record_first_uses(state, requests):
    return [RecordFirstUse(each.feature, each.user) for each in requests]


async def restart_upgraded(pool, monkeypatch, version=state_version.LATEST_STATE_VERSION):
    """Kill all servers, and start them on the release that has a later state version."""
    names = list(pool.running)
    for name in names:
        pool.crash(name)
    monkeypatch.undo()
    if version < state_version.LATEST_STATE_VERSION:
        write_state_version(monkeypatch, version)
    for name in names:
        pool.start(name)
    await pool.until(pool.serving)
