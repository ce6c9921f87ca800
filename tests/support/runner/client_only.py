"""The plugin that replaces `conftest.py` on the client's oldest Python, where no server runs."""

import asyncio
import inspect
import random

import pytest

from licraft.testing import run_virtual


@pytest.fixture(autouse=True)
def _isolate(request, monkeypatch, tmp_path_factory):
    random.seed(request.node.nodeid)
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path_factory.mktemp("home")))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    run = asyncio.run if pyfuncitem.get_closest_marker("real_time") else run_virtual
    run(pyfuncitem.obj(**arguments))
    return True
