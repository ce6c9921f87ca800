"""The Prometheus metrics of a real pool, and the alert rules that use them."""

import json
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for
from support.tokens.token_pool import run_token_pool

from docs.reference import load_generator
from licraft.licensing.codes import make_code

pytest_plugins = ["support.real.pool_fixtures"]
CONFIG = Path(__file__).resolve().parents[3] / "config"
RULES = CONFIG / "prometheus"
PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.skipif(not PROMTOOL, reason="needs promtool: Debian's `prometheus`")


def scrape(pool: ServerPool, server: str) -> str:
    """Scrape a server's metrics with the client token."""
    answer = pool.ask(server, "GET", "/metrics", token=pool.client)
    assert answer.status == 200, answer
    assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
    return answer.body


def metric_sums(pool: ServerPool, feature: str = "cad") -> Counter[str]:
    """Return each metric of a feature, summed over the running servers."""
    found: Counter[str] = Counter()
    for server in filter(pool.running, pool.names):
        for family in text_string_to_metric_families(scrape(pool, server)):
            for sample in family.samples:
                if sample.labels.get("feature") == feature:
                    found[sample.name] += sample.value
    return found


def metrics_match_api(pool: ServerPool) -> bool:
    """Return whether the summed metrics match the API of every server."""
    told = metric_sums(pool)
    for server in filter(pool.running, pool.names):
        feature = pool.feature(server)
        if (
            told["licraft_seats_in_use"] != feature["in_use"]
            or told["licraft_pool_seats_in_use"] != feature["in_use"]
            or told["licraft_pool_seats_in_service"] != feature["deployed"]
            or told["licraft_pool_seats_licensed"] != feature["entitled"]
        ):
            return False
    return True


def test_metrics_match_the_api_even_after_the_leader_is_killed(make_pool):
    pool = make_pool({"cad": 30}, lease_s=SHORT_LEASE_S)
    tokens = [pool.grant(server, count=4)["token"] for server in pool.names]
    wait_for(lambda: metrics_match_api(pool), 20, "the figures agree")
    assert metric_sums(pool)["licraft_seats_in_use"] == 12
    leader = pool.leader()
    pool.kill(leader)
    left = [server for server in pool.names if server != leader]
    wait_for(lambda: pool.state_of(leader, left[0]) == "down", 20, "the server is down")

    # Their holders move to another server, with their seats.
    def moved() -> bool:
        for token in tokens:
            answer = pool.heartbeat(left[0], token)
            for result in answer["results"] if answer.status == 200 else ():
                if result["status"] == "confirm":
                    pool.heartbeat(left[0], token, confirm={result["id"]: result["down_index"]})
        return metric_sums(pool)["licraft_seats_in_use"] == 12

    wait_for(moved, 20, "all seats are in use at the servers that are left")
    wait_for(lambda: metrics_match_api(pool), 20, "the figures agree again")


def test_metrics_require_a_token(calm):
    assert calm.ask("alpha", "GET", "/metrics", token="").status == 401
    assert calm.ask("alpha", "HEAD", "/metrics", token=calm.client).status == 200


@pytest.fixture(scope="module")
def all_metrics(tmp_path_factory):
    """The metrics of a leader with products and named users: all but those of sites."""
    with run_token_pool(tmp_path_factory.mktemp("tokens") / "pool") as pool:
        code = make_code(pool.vendor, feature="paint", named_users=1)
        assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
        return scrape(pool, "alpha")


def test_rules_and_dashboards_use_only_existing_metrics(all_metrics):
    files = [*RULES.glob("*.yml"), *(CONFIG / "grafana").glob("*.json")]
    asked = {name for file in files for name in re.findall(r"licraft_\w+", file.read_text())}
    assert len(asked) > 10
    asked = {re.sub("_seconds_(sum|count)$", "_seconds", name) for name in asked}  # Histograms
    assert {name for name in asked if f"# TYPE {name} " not in all_metrics} == set()


def test_docs_list_every_metric_and_every_alert(all_metrics):
    """`test_site_status.py` checks the metrics that sites add."""
    listed = {metric.name: set(metric.labels) for metric in load_generator().list_metrics()}
    assert set(re.findall(r"# TYPE (licraft_\w+)", all_metrics)) <= listed.keys()
    for name, labels in re.findall(r"(?m)^(licraft_\w+)(?<!_bucket)\{(.*)\}", all_metrics):
        assert set(re.findall(r'(\w+)="', labels)) == listed[name], name
    page = (CONFIG.parent / "docs/reference/metrics.rst").read_text()
    assert set(re.findall(r"licraft_(?!pool_\.)\w+", page)) <= listed.keys()
    alerts = (RULES / "licraft-alerts.yml").read_text()
    assert set(re.findall(r"Licraft\w+", page)) == set(re.findall(r"alert: (\w+)", alerts))


def list_dashboard_targets() -> list[dict]:
    """Return the dashboard's queries, including those in collapsed rows."""
    board = json.loads((CONFIG / "grafana" / "licraft.json").read_text())
    panels = [each for row in board["panels"] for each in (row, *row.get("panels", ()))]
    return [target for panel in panels for target in panel.get("targets", ())]


def promtool(*arguments: str | Path, text: str | None = None, within: Path = RULES) -> str:
    """Run promtool, which must succeed, and return its output."""
    run = [PROMTOOL, *map(str, arguments)]
    done = subprocess.run(run, input=text, cwd=within, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.gate
@needs_promtool
def test_metrics_pass_promtool_lint(calm):
    for server in calm.names:
        assert promtool("check", "metrics", text=scrape(calm, server)) == ""


@pytest.mark.gate
@needs_promtool
def test_the_configuration_for_prometheus_is_valid(tmp_path):
    files = shutil.copytree(RULES, tmp_path / "prometheus")
    (files / "client.token").write_text("a-token")
    (files / "ca.crt").touch()
    promtool("check", "config", "prometheus.yml", within=files)


@pytest.mark.gate
@needs_promtool
def test_dashboard_queries_are_valid_promql(tmp_path):
    asked = [target["expr"] for target in list_dashboard_targets()]
    rules = [
        {"record": f"panel{number}", "expr": re.sub(r"\$__(rate_)?interval", "1m", expression)}
        for number, expression in enumerate(asked)
    ]
    (tmp_path / "board.yml").write_text(json.dumps({"groups": [{"name": "b", "rules": rules}]}))
    assert f"{len(asked)} rules found" in promtool("check", "rules", "board.yml", within=tmp_path)


def test_bars_of_the_dashboard_count_each_event_once():
    """`$__rate_interval` is longer than a step, so its bars overlap."""
    targets = list_dashboard_targets()
    bars = [each for each in targets if "increase(" in each["expr"] and not each.get("instant")]
    assert {("[$__interval]" in each["expr"], each.get("interval")) for each in bars} == {
        (True, "1m")
    }


@pytest.mark.gate
@needs_promtool
def test_alert_rules_pass_their_promtool_tests():
    promtool("check", "rules", "licraft-alerts.yml", "flexlm-names.yml")
    promtool("test", "rules", "tests.yml")
