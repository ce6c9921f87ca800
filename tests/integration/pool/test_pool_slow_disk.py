"""What an administrator sees when the disk of a real server becomes slow, and then recovers."""

from functools import partial

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.patches import slow_disk
from support.real.processes import ServerPool, wait_for

pytestmark = pytest.mark.gate

PATIENCE_S = 60.0


@pytest.fixture
def pool(tmp_path):
    pool = ServerPool(tmp_path / "pool", lease_s=1.0, ttl_s=10.0)
    yield pool
    slow_disk.set_delay(tmp_path / "delay", 0.0)
    print(pool.logs())
    pool.close()


def metric(pool, server, name):
    headers = {"authorization": f"Bearer {pool.admin}"}
    text = httpx.get(f"{pool.urls[server]}/metrics", headers=headers, trust_env=False).text
    samples = (s for family in text_string_to_metric_families(text) for s in family.samples)
    return next(sample.value for sample in samples if sample.name == name)


def test_status_log_and_metrics_point_to_the_disk(pool, tmp_path):
    pool.start("alpha", "beta")
    pool.start("gamma", run=partial(slow_disk.command, tmp_path / "delay"))
    pool.wait_ready(within_s=PATIENCE_S)
    pool.install({"cad": 3})
    tolerated = partial(metric, pool, "alpha", "licraft_pool_failures_tolerated")
    wait_for(lambda: tolerated() == 1, PATIENCE_S, "one server may fail")

    def status():
        return pool.licraft("status", "--server", pool.urls["alpha"]).stdout

    slow_disk.set_delay(tmp_path / "delay", 1.5)
    wait_for(lambda: "gamma has a slow disk" in status(), PATIENCE_S, "status names the disk")
    wait_for(lambda: tolerated() == 0, PATIENCE_S, "no other server may fail")
    wait_for(lambda: "its disk is slow" in pool.logs(), PATIENCE_S, "the log names the disk")
    # The alert can be raised during the first slow sync, but the metric records only finished ones.
    synced_s = partial(metric, pool, "gamma", "licraft_disk_sync_seconds_sum")
    wait_for(lambda: synced_s() >= 1.5, PATIENCE_S, "the metric includes a slow sync")

    slow_disk.set_delay(tmp_path / "delay", 0.0)
    wait_for(lambda: tolerated() == 1 and "disk" not in status(), PATIENCE_S, "all is well again")
