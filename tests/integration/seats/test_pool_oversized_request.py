"""A request for more seats than the pool has is denied immediately, even if it is willing to
wait.
"""

pytest_plugins = ["support.real.pool_fixtures"]


def test_oversized_booking_is_denied_once_with_the_reason(calm):
    first = calm.names[0]
    there = calm.feature(first, "cam")["deployed"]
    before = calm.feature(first, "cam")["denied"]
    words = "booking", "make", "j1", "sim", f"cam={there + 1}", "--wait", "1h"
    made = calm.licraft(*words, at=first)
    assert made.returncode == 1
    assert f"the pool has only {there} in total: request fewer seats" in made.stderr
    assert calm.feature(first, "cam")["denied"] == before + 1
