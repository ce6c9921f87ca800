"""Fixtures that the tests of the manual share."""

import pytest

from docs.fork_server import forked_commands
from licraft.pytest_fixtures import _run_server


@pytest.fixture(scope="session")
def forking(tmp_path_factory):
    """A directory with the `licraft` of `fork_server`, for a `Reader`."""
    with forked_commands(tmp_path_factory.mktemp("forks")) as directory:
        yield directory


@pytest.fixture(scope="module")
def licraft_pool():
    """The plugin's server, which would otherwise keep running during all later tests."""
    with _run_server({}) as pool:
        yield pool
