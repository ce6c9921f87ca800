"""The Paddle receiver's database, with its activation service, from format 9 on.

One buyer has got a key, the mail to the second has failed, and the third sale is still queued.
"""

import contextlib
import shutil
import tempfile
from pathlib import Path
from unittest import mock

import pytest
from support.external.paddle import History
from support.external.paddle_histories import month, sign_up
from support.real.paddle_receiver import World


def build_histories():
    histories = [History(name) for name in ("mailed", "unsent", "queued")]
    for history in histories:
        sign_up(history, (0, 30), [month()])
    return histories


@contextlib.contextmanager
def open_world():
    with (
        tempfile.TemporaryDirectory() as name,
        pytest.MonkeyPatch.context() as monkeypatch,
        contextlib.closing(World(Path(name), monkeypatch)) as world,
    ):
        yield world


def load(world, folder):
    """Replace the files of a new world with the recorded ones."""
    world.store.close()
    shutil.rmtree(world.vendor.directory)
    shutil.copytree(folder / "service", world.vendor.directory)
    shutil.copy(folder / "receiver.db", world.directory)
    world.vendor.token = (folder / "shop.token").read_text()
    world.open_service()


# --- Recording a new format ---


def write(folder):
    mailed, unsent, queued = build_histories()
    with open_world() as world:
        world.start()
        world.send(*mailed.events)
        with mock.patch.object(world.receiver, "send_mail", side_effect=OSError("refused")):
            world.send(*unsent.events)
        world.receiver.queue_hint(queued.events[-1])
        world.stop()
        world.store.close()
        shutil.copytree(world.vendor.directory, folder / "service")
        shutil.copy(world.directory / "receiver.db", folder)
        (folder / "shop.token").write_text(world.vendor.token)
