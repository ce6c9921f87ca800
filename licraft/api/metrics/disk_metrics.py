"""Prometheus metrics for the latency of a server's disk."""

from collections.abc import Iterator
from itertools import accumulate

from prometheus_client.metrics_core import GaugeMetricFamily, HistogramMetricFamily, Metric

from licraft.replication.fsync_latency import BUCKETS_S, FsyncLatencyTracker


def collect_disk_metrics(fsync_latency: FsyncLatencyTracker | None) -> Iterator[Metric]:
    """Yield the fsync latency metrics of the Raft log, or nothing if the engine has no disk."""
    if fsync_latency is None:
        return
    bounds = [*map(str, BUCKETS_S), "+Inf"]
    yield HistogramMetricFamily(
        "licraft_disk_sync_seconds",
        "Time taken to sync the Raft log to disk",
        buckets=list(zip(bounds, accumulate(fsync_latency.counts), strict=True)),
        sum_value=fsync_latency.total_s,
    )
    yield GaugeMetricFamily(
        "licraft_disk_sync_pending_seconds",
        "Duration of the sync in progress; it keeps growing while the disk hangs",
        fsync_latency.pending_s,
    )
