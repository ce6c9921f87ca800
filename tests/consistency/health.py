"""Checks that all views have one health verdict, which is that of the most severe alert."""

import json
import re

from consistency.responses import require
from consistency.terminal import Connection
from licraft.api.metrics.server_metrics import render_metrics
from licraft.api.routes.pool import get_pool_status
from licraft.cli.check import check
from licraft.cli.status import status


def find_worst(severities):
    known = set(severities)
    return next((each for each in ("critical", "warning") if each in known), "ok")


async def check_health(pool, server):
    views = {name: get_pool_status(pool.server(name), {}) for name in pool.running}
    view = views[server.config.server]
    worst = find_worst(each.severity for each in view.concerns)
    down = {
        each.about for each in view.concerns if each.code in ("server_down", "server_not_started")
    }
    require(down == set(pool.names) - set(views), "wrong alerts about down servers", down)
    require(view.health.severity == worst, "wrong verdict in the web UI", view.health)
    _check_status(view, server.admin.views.list_features().features, worst)
    _check_check(view, views, pool.data_dir("checked.json"))
    text = await render_metrics(server)
    shown = re.findall(r'^licraft_alerts\{.*severity="(\w+)"', text, re.MULTILINE)
    require(find_worst(shown) == worst, "wrong verdict in metrics", shown)


def _check_status(view, features, worst):
    text = Connection(pool=lambda: view, features=lambda: features).run(status)
    require(("\n! " in text) == (worst != "ok"), "wrong alerts in status", text)
    # Only a critical alert is more important than a shortage.
    if worst == "critical" or not any(each.wanted for each in features):
        require(text.startswith(view.health.summary), "wrong verdict in status", text)
        require(
            text.startswith("Healthy") == (worst != "critical"), "wrong verdict in status", text
        )


def _check_check(view, views, state_file):
    """`licraft check` asks every server."""
    peers = {name: Connection(pool=lambda name=name: views[name]) for name in views}
    connection = Connection(peers, pool=lambda: view)
    connection.as_json = True
    verdict = json.loads(connection.run(check, seen=state_file))["health"]
    worst = find_worst(alert.severity for each in views.values() for alert in each.concerns)
    shown = verdict["severity"], connection.status
    require(shown == (worst, int(worst != "ok")), "wrong verdict in check", shown)
