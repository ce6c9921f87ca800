"""A real server summarizes its usage log by itself, and `licraft report` uses the summaries."""

import json
import shutil
from pathlib import Path

import httpx
import pytest
from click.testing import CliRunner
from support.real.processes import wait_for
from support.real.synthetic_usage import start_server_with_usage, year

from licraft.cli.main import cli
from licraft.cli.report import usage_logs
from licraft.server.usage.log_files import UsageFiles, list_usage_files, summary_path

DAYS = 12


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    """A server that is upgraded with a log of one file per day, all but one from a peer."""
    *earlier, last = lines = list(year(DAYS))
    running = start_server_with_usage(tmp_path_factory.mktemp("summaries") / "pool", [last])
    try:
        running.stop("alpha")
        shutil.rmtree(folder(running) / "earlier", ignore_errors=True)
        files = UsageFiles(folder(running) / "earlier", daily=True)
        for line in earlier:
            files.append([line])
        running.start()
        running.wait_ready()
        wait_for(lambda: len(list(folder(running).rglob("*.summary"))) == DAYS, 90, "summaries")
        running.lines = lines
        yield running
    finally:
        running.close()


def folder(pool):
    return pool.directory / "data" / "alpha" / "usage"


def download(pool, path, **query):
    headers = {"authorization": f"Bearer {pool.admin}"}
    return httpx.get(pool.urls["alpha"] + path, params=query, headers=headers, trust_env=False)


def list_files(pool, **query):
    return list(map(json.loads, download(pool, "/v1/usage/summaries", **query).text.splitlines()))


def test_the_files_of_the_summaries_make_up_the_log(pool):
    begin = json.loads(pool.lines[200])["time"]
    files = list_files(pool, **{"from": begin})
    has_summary = [bool(file["summary"]) for file in files]
    assert has_summary == [False, *[True] * (len(files) - 2), False]
    parts = [download(pool, "/v1/usage", file=f["file"], **{"from": begin}).text for f in files]
    expected = [line for line in pool.lines if json.loads(line)["time"] >= begin]
    assert "".join(parts).encode().splitlines()[: len(expected)] == expected
    other = download(pool, "/v1/usage", file=files[0]["file"].replace("alpha", "beta"))
    assert (other.status_code, other.json()["field"]) == (400, "file")


def list_shares(*options):
    done = CliRunner().invoke(cli, ["report", "usage", "--by", "user", "--json", *options])
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)["shares"]


def test_the_command_works_through_a_load_balancer_without_a_public_url(pool, monkeypatch):
    """Each request for a file reaches the wrong server, unless its URL names the right one."""
    stream = usage_logs.stream_response_body

    def misroute(options, url, path):
        is_pinned = url.endswith("/server-alpha")
        return stream(options, url, path if is_pinned else path.replace("=alpha", "=beta"))

    options = "--server", pool.urls["alpha"], "--token", pool.admin
    expected = list_shares(*options)
    monkeypatch.setattr(usage_logs, "stream_response_body", misroute)
    assert list_shares(*options) == expected


def test_the_command_agrees_with_the_events(pool, tmp_path, monkeypatch):
    """One summary is damaged."""
    damaged = summary_path(list_usage_files(folder(pool))[3])
    damaged.write_bytes(damaged.read_bytes().replace(b"cad", b"cae"))
    stream, paths = usage_logs.stream_response_body, []

    def record(options, url, path):
        paths.append(path)
        yield from stream(options, url, path)

    monkeypatch.setattr(usage_logs, "stream_response_body", record)
    UsageFiles(tmp_path).append(pool.lines)
    found = list_shares("--server", pool.urls["alpha"], "--token", pool.admin)
    assert found == list_shares("--dir", str(tmp_path))
    assert sum("file=" in path for path in paths) == 2


def test_a_report_preempts_the_building_of_summaries(pool, request):
    pool.stop("alpha")
    for summary in list(folder(pool).rglob("*.summary")):
        summary.unlink()
    data = folder(pool).parent
    (data / "summary-gate").touch()
    request.addfinalizer((data / "summary-gate").unlink)
    pool.start(changed="support.patches.gated_counting")
    pool.wait_ready()
    (blocked,) = wait_for(lambda: list(data.glob("counting-*")), 90, "the summary job")
    wait_for(lambda: download(pool, "/v1/usage/report").status_code == 200, 90, "the report")
    assert not Path("/proc", blocked.name.removeprefix("counting-")).exists()
    assert len(list(folder(pool).rglob("*.summary"))) == DAYS
