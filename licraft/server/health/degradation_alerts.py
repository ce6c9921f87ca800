"""Alerts about a running server that has a slow disk or took itself out of service."""

from collections.abc import Iterator

from licraft.alerts.alerts import make_alert
from licraft.replication.fsync_latency import BUCKETS_S
from licraft.replication.network_filesystem import mount_source
from licraft.schema.pool import Concern
from licraft.server.consensus.health_monitor import HealthMonitor
from licraft.server.context import ServerContext


class DegradationAlerts:
    """Converts the findings of this server's `HealthMonitor` into alerts."""

    def __init__(self, context: ServerContext, health_monitor: HealthMonitor) -> None:
        self._context = context
        self._health_monitor = health_monitor
        # Look this up now, because the disk may hang later.
        self._device = mount_source(context.config.data_dir)

    def current_alerts(self) -> Iterator[Concern]:
        """Yield the slow-disk and out-of-service alerts that currently apply."""
        own_name = self._context.name
        health_monitor = self._health_monitor
        fsync_latency = self._context.raft_status().syncs
        if health_monitor.slow_disk and fsync_latency is not None:
            # Rounded down to a bucket, because each change of an alert is sent to all peers.
            seconds = max(
                (bound for bound in BUCKETS_S if bound <= fsync_latency.latency_s), default=0.0
            )
            directory = str(self._context.config.data_dir)
            disk = f"{self._device} ({directory})" if self._device else directory
            text = (
                f"server {own_name} has a slow disk: a sync of {disk} takes more than {seconds:g} s"
            )
            yield make_alert(
                "disk_slow",
                text,
                own_name,
                directory=directory,
                device=self._device,
                seconds=seconds,
            )
        if cause := health_monitor.out_of_service_cause():
            text = (
                f"server {own_name} is out of service because "
                f"{health_monitor.out_of_service_reason()}; its "
                "clients move to the other servers, and it returns by itself when it has "
                "recovered"
            )
            yield make_alert("server_unhealthy", text, own_name, cause=cause)
