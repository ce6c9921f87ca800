"""A server that stalls during a checkout leaves the C client with one seat, which it keeps."""

from contextlib import ExitStack, closing

import pytest
from integration.helpers.c_programs import CProgram
from integration.helpers.c_programs import commands_fixture as commands_fixture
from support.real.processes import wait_for

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate


def test_duplicates_end_and_the_seats_survive_a_failover(make_pool, commands):
    """In manual mode, a waiting request keeps its ID at the next server. Others get a new one."""
    pool = make_pool({"cad": 60}, lease_s=6.0, ttl_s=60.0)
    leader = pool.leader()
    stalled, second = (name for name in pool.names if name != leader)
    urls = [pool.urls[name] for name in (stalled, second, leader)]
    with ExitStack() as stack:
        manual, automatic, brief = (
            stack.enter_context(closing(CProgram(commands, urls, pool.client, by_hand=by_hand)))
            for by_hand in (1, 0, 0)
        )
        for program in (manual, automatic, brief):
            assert program.do("checkout 0 cad 1 0") == "checkout 0"
        assert brief.do("checkin 0") == "checkin 0"
        pool.pause(stalled)
        for program in (manual, automatic, brief):
            program.tell("checkout 1 cad 1 60")
        assert manual.line() == automatic.line() == brief.line() == "checkout 0"
        brief.close()  # Only the pool can end its duplicate now.
        pool.resume(stalled)
        wait_for(lambda: len(pool.holders(stalled)) > 4, 20, "the stalled server grants again")

        def list_servers():
            manual.do("heartbeat")
            return [each["server"] for each in pool.holders(stalled)]

        wait_for(lambda: len(list_servers()) == 4, 30, "the duplicates end")
        assert list_servers().count(stalled) == 2
        pool.kill(second)
        wait_for(lambda: len(list_servers()) == 4 and second not in list_servers(), 55, "failover")
        for program in (manual, automatic):
            assert program.do("valid 1").startswith("valid 1")
