"""The C client's read-only functions are thread-safe according to ThreadSanitizer."""

from contextlib import closing

import pytest
from integration.helpers.c_programs import THREADS, CProgram, build
from integration.helpers.client_responses import BEAT
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

pytestmark = pytest.mark.gate


def test_read_only_functions_do_not_race_with_heartbeats_checkouts_and_checkins(pool, tmp_path):
    pool.ttl = 3.0
    readers = build(tmp_path, "tests/readers.c", *THREADS)
    # Closing the program fails the test if ThreadSanitizer has reported anything.
    with closing(CProgram(readers, pool.urls)) as program:
        assert program.opened == "ready"
        wait_for(lambda: sum(len(server.calls(BEAT)) for server in pool.members) >= 2)
