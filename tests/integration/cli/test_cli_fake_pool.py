"""The commands that inspect a pool and hold seats, run against scripted servers."""

import json
import os
import pty
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import date
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest
from click.testing import CliRunner, Result
from integration.helpers.client_fakes import Body, FakePool, Hang, Lose, Reply
from integration.helpers.client_responses import FEATURE, HOLDER, heartbeat_reply
from support.polling import wait_for

from licraft.cli.main import cli
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import write_keys
from licraft.licensing.license_file import write_license_file
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.util.portable.processes import wait_for_signal

ROOT = Path(__file__).parents[3]
GRANT, BEAT, CHECKIN = "/v1/authorizations", "/v1/heartbeats", "/v1/checkins"

POOL: Body = {
    "pool": "acme",
    "server": "alpha",
    "state": "serving",
    "leader": "alpha",
    "term": 3,
    "applied_index": 9,
    "priority": ["beta", "alpha"],
    "servers": [
        {
            "name": name,
            "role": role,
            "state": state,
            "url": f"http://{name}:7700",
            "incarnation": 2,
            "lease_remaining": lease,
            "in_use": 4,
            "allocated": 24,
        }
        for name, role, state, lease in (
            ("alpha", "leader", "up", 2.5),
            ("beta", "follower", "down", None),
        )
    ],
    "license": {"sequence": 7, "sha256": "00"},
    "trouble": [],
    "version": "1",
    "pool_key": "a2V5",
    "clock": "2026-12-21T12:00:00Z",
    "ttl": 60.0,
    "shown_as": "",
    "advice": [],
    "contact": "",
    "contacts": {},
    "public": False,
    "public_names": False,
    "concerns": [],
    "former_ttl": 0.0,
}
LICENSE: Body = {"sequence": 7, "text": "pool: acme\n", "codes": []}
HOLDERS: Body = {"authorizations": [HOLDER], "truncated": True, "as_of": {"beta": None}}

# `exec` forks before it starts a thread, but here it shares a process with the fake servers.
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakePool]:
    pool = FakePool()
    alpha = pool.members[0]
    alpha.always["/v1/pool"] = Reply(200, POOL)
    alpha.always["/v1/features"] = Reply(200, {"features": [FEATURE]})
    alpha.always["/v1/features/cad"] = Reply(200, FEATURE)
    monkeypatch.setenv("LICRAFT_SERVERS", ",".join(pool.urls))
    monkeypatch.delenv("LICRAFT_TOKEN", raising=False)
    yield pool
    pool.close()


def licraft(*arguments: str) -> Result:
    return CliRunner().invoke(cli, list(arguments))


def start_command(*arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "licraft", *arguments],
        cwd=ROOT,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )


def wait_for_exit(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    output, errors = process.communicate(timeout=30)
    return process.returncode, output, errors


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def problem(status: int, code: str) -> Reply:
    return Reply(status, {"status": status, "code": code, "detail": f"says {code}"})


LOST = Reply(
    200,
    lambda body: {
        "results": [
            {"id": token.split("|")[0], "status": "lost", "code": "no_seats"}
            for token in body["tokens"]
        ]
    },
)

# Observing


def test_status_shows_the_pool_and_its_alerts(pool):
    result = licraft("status")
    assert result.exit_code == 0
    assert "pool acme   leader alpha   license 7   seen by alpha (serving)" in result.stdout
    assert "! server beta is down" in result.stdout
    assert "cad           4          30          6        0  2027-12-31  valid" in result.stdout


def test_status_as_json_has_the_pool_s_fields_and_the_features(pool):
    shown = json.loads(licraft("status", "--json").stdout)
    assert [found["code"] for found in shown["concerns"]] == ["server_down", "two_servers"]
    added = {"features": [FEATURE], "trouble": ["server beta is down"], "concerns": ANY}
    added["health"] = {"severity": "critical", "summary": "beta is down", "code": "server_down"}
    assert shown == POOL | added | {"instances": [], "public_url": "", "removed": {}}


def test_status_uses_the_first_server_that_responds(pool):
    alpha, beta = pool.members[:2]
    beta.always.update(alpha.always)
    alpha.stop()
    assert licraft("status").exit_code == 0
    assert [path for path, _ in beta.requests] == ["/v1/pool", "/v1/features", "/v1/failovers"]


def test_no_server_is_exit_status_3_and_says_what_to_do(pool):
    for server in pool.members:
        server.stop()
    result = licraft("status")
    assert result.exit_code == 3
    assert result.stderr.count("\n") == 1
    assert "check that the servers are running" in result.stderr


def test_features_and_one_feature(pool):
    assert "cad" in licraft("features").stdout
    one = licraft("features", "cad").stdout
    assert "4 in use, 30 in service, 30 licensed; 6 in the free pool" in one
    assert "alpha        4         24  -       yes            0.8  -      -" in one
    assert json.loads(licraft("features", "--json").stdout) == {"features": [FEATURE]}
    assert json.loads(licraft("features", "cad", "--json").stdout) == FEATURE


def test_pool_held_seats_get_a_column_if_there_are_any(pool):
    assert "KEPT" not in licraft("features").stdout + licraft("status").stdout
    kept = FEATURE | {"commuters": 5, "booked": 3, "reserved": 7}
    pool.members[0].always["/v1/features"] = Reply(200, {"features": [kept]})
    pool.members[0].always["/v1/features/cad"] = Reply(200, kept)
    for command in ("features", "status"):
        head, line = licraft(command).stdout.splitlines()[-2:]
        table = dict(zip(re.split("  +", head), line.split(), strict=False))
        assert (table["IN USE"], table["KEPT"]) == ("6", "10")
    one = licraft("features", "cad").stdout
    assert "6 in use, 30 in service, 30 licensed, 7 reserved, 3 booked, 2 offline; 6 in" in one


def test_an_unknown_feature_is_exit_status_1(pool):
    pool.members[0].always["/v1/features/cam"] = problem(404, "unknown_feature")
    result = licraft("features", "cam")
    assert result.exit_code == 1
    assert "`licraft features` lists" in result.stderr


def test_servers_in_the_order_of_the_priority_list(pool):
    lines = licraft("server", "list").stdout.splitlines()
    assert [row.split()[0] for row in lines] == ["SERVER", "beta", "alpha"]
    assert "2.5 s" in lines[2]
    assert json.loads(licraft("server", "list", "--json").stdout)["priority"] == ["beta", "alpha"]


def test_holders_are_filtered_and_an_incomplete_list_is_flagged(pool):
    alpha = pool.members[0]
    alpha.always[GRANT] = Reply(200, HOLDERS)
    result = licraft("holders", "--feature", "cad", "--user", "ann", "--at", "alpha")
    assert result.exit_code == 0
    assert "ws12  4711  cad.exe" in result.stdout
    assert "beta" in result.stderr
    assert "was truncated" in result.stderr
    assert (
        alpha.calls(GRANT)[0]["_target"] == f"{GRANT}?feature=cad&user=ann&server=alpha&sites=true"
    )
    assert json.loads(licraft("holders", "--json").stdout) == HOLDERS


def test_names_that_the_terminal_cannot_encode(pool, monkeypatch):
    """Such characters appear as `?` on a terminal, and are escaped without loss in a file."""
    holder = {**HOLDER, "client": {**HOLDER["client"], "user": "\u5f20 wei"}}
    listed = {**HOLDERS, "authorizations": [holder]}
    pool.members[0].always[GRANT] = Reply(200, listed)
    monkeypatch.setenv("PYTHONIOENCODING", "latin-1")
    assert "\\u5f20 wei" in wait_for_exit(start_command("holders"))[1]
    assert json.loads(wait_for_exit(start_command("holders", "--json"))[1]) == listed
    person, terminal = pty.openpty()
    with os.fdopen(person, "rb", 0) as screen, os.fdopen(terminal, "wb", 0) as output:
        command = [sys.executable, "-m", "licraft", "holders"]
        subprocess.run(command, cwd=ROOT, stdout=output, stderr=subprocess.DEVNULL, check=True)
        assert b"? wei" in screen.read(10_000)


def test_tokens_are_sent_and_a_wrong_one_is_exit_status_5(pool):
    pool.members[0].always["/v1/pool"] = problem(401, "not_authorized")
    result = licraft("status", "--token", "secret")
    assert result.exit_code == 5
    assert "LICRAFT_TOKEN" in result.stderr
    assert "secret" not in result.output
    assert "bearer secret" in pool.members[0].requests[0][1]["_head"].lower()


# Changing


def test_revoke_removes_a_checkout(pool):
    path = "/v1/authorizations/id-1"
    pool.members[0].plan(path, Reply(204), problem(404, "not_found"))
    assert licraft("revoke", "id-1").exit_code == 0
    assert pool.members[0].calls(path)[0]["_method"] == "DELETE"
    assert licraft("revoke", "id-1").exit_code == 1


def test_revoke_by_host(pool):
    alpha = pool.members[0]
    other = {**HOLDER["client"], "host": "ws13"}
    mine = {**HOLDER["client"], "host": "WS12.acme.com"}
    holders = [
        {**HOLDER, "id": "id-2", "client": mine},
        {**HOLDER, "id": "id-3", "client": other},
        HOLDER,
    ]
    alpha.always[GRANT] = Reply(200, {**HOLDERS, "authorizations": holders})
    alpha.always[f"{GRANT}/id-2"] = Reply(204)
    alpha.always[f"{GRANT}/id-1"] = problem(404, "not_found")  # Checked in a moment ago.
    result = licraft("revoke", "--host", "ws12", "--json", "--yes")
    assert (result.exit_code, json.loads(result.stdout)) == (0, {"removed": ["id-2", "id-1"]})
    assert "no checkout data was received from beta" in result.stderr
    assert "id-3" not in "".join(path for path, _ in alpha.requests)
    assert licraft("revoke", "--host", "ws14").exit_code == 1


@pytest.mark.parametrize(
    ("command", "risk"),
    [
        ("revoke --user ann --user bob", "may exit without saving"),
        ("offline write-off k3m97qpx", "usage could exceed the license"),
    ],
)
def test_the_risk_is_named_if_the_server_is_too_old_for_a_preview(pool, command, risk):
    result = licraft(*command.split())
    assert (result.exit_code, result.stderr.count(risk)) == (1, 1)
    assert {body["_method"] for _, body in pool.members[0].requests} == {"GET"}


def test_revoke_by_user(pool):
    alpha = pool.members[0]
    clients = {"id-1": ("ACME\\ann", "ws1"), "id-2": ("bob", "ws1"), "id-3": ("Ann", "ws2")}
    holders = [
        {**HOLDER, "id": id, "client": {**HOLDER["client"], "user": user, "host": host}}
        for id, (user, host) in clients.items()
    ]
    alpha.always[GRANT] = Reply(200, {**HOLDERS, "authorizations": holders})
    alpha.always |= {f"{GRANT}/{id}": Reply(204) for id in clients}
    removed = json.loads(licraft("revoke", "--user", "ann", "--json", "--yes").stdout)["removed"]
    assert removed == ["id-1", "id-3"]
    both = licraft("revoke", "--user", "ann", "--host", "ws2", "--yes")
    assert both.stdout == "The server accepted the change to id-3.\n"
    alpha.always["/v1/changes/revoke"] = Reply(200, {"message": "Revoked it."})
    assert licraft("revoke", "--user", "ann", "--yes").stdout == "Revoked it.\n" * 2


def test_a_change_that_reaches_an_older_server_after_its_preview_is_still_made(pool):
    alpha = pool.members[0]
    alpha.plan("/v1/changes/revoke", Reply(200, {"title": "?", "etag": '"1"'}))
    alpha.always[f"{GRANT}/id-1"] = Reply(204)
    assert licraft("revoke", "id-1").exit_code == 0
    assert [each["_method"] for each in alpha.calls(f"{GRANT}/id-1")] == ["DELETE"]


@pytest.mark.parametrize(
    ("command", "path", "detail"),
    [
        ("pool set --desktops seats", "/v1/pool", "Object contains unknown field `client_names`"),
        (
            "admin add hank --role helpdesk",
            "/v1/administrators",
            "Expected `str` matching regex '^(reads|administers)$(?!\\n)'",
        ),
    ],
)
def test_a_setting_that_an_older_server_rejects_asks_for_its_upgrade(pool, command, path, detail):
    rejection = {"status": 400, "code": "invalid_request", "detail": detail}
    pool.members[0].always[path] = Reply(400, rejection)
    assert "the server runs an older release" in licraft(*command.split()).stderr


def test_the_license_is_shown(pool):
    pool.members[0].always["/v1/license"] = Reply(200, LICENSE)
    assert "license file number 7" in licraft("license", "show").stdout
    assert licraft("license", "show", "--text").stdout == "pool: acme\n"
    assert json.loads(licraft("license", "show", "--json").stdout) == LICENSE


@pytest.mark.parametrize(
    ("answer", "status", "said"),
    [
        (Reply(200, {"sequence": 8, "index": 3}), 0, "number 8 is installed"),
        (problem(409, "stale_sequence"), 4, "says stale_sequence"),
        (problem(422, "invalid_license"), 4, "says invalid_license"),
        (problem(403, "not_authorized"), 5, "says not_authorized"),
        (Lose(), 3, "may or may not"),
    ],
)
def test_a_license_is_installed(pool, tmp_path, answer, status, said):
    (tmp_path / "acme.lic").write_text("sequence: 8\n")
    pool.members[0].plan("/v1/license/preview", Reply(200, {"lines": [], "fewer": False}))
    pool.members[0].plan("/v1/license", answer)
    result = licraft("license", "install", str(tmp_path / "acme.lic"))
    assert result.exit_code == status
    assert said in result.output
    sent = pool.members[0].calls("/v1/license")[0]
    assert (sent["_method"], sent["text"]) == ("PUT", "sequence: 8\n")


def signed_file(folder: Path, **changes: Any) -> str:
    key = write_keys(folder)
    codes = [
        make_code(key, feature="cad", count=5, **changes),
        make_code(key, feature="cam", count=5, expires=date(2020, 1, 1)),
    ]
    read = [read_code(code, [key.public]) for code in codes]
    path = folder / "acme.lic"
    path.write_text(write_license_file("acme", 7, read))
    return str(path)


def test_a_license_file_is_verified_without_a_server(tmp_path):
    file, key = signed_file(tmp_path, version="2026"), str(tmp_path / "vendor.pub")
    result = licraft("license", "verify", file, "--pub", key, "--pool", "acme")
    assert result.exit_code == 0, result.output
    assert "good, number 7, for pool acme" in result.stdout
    shown = json.loads(licraft("license", "verify", file, "--pub", key, "--json").stdout)
    assert shown["sequence"] == 7
    found = [(code["feature"], code["version"], code["status"]) for code in shown["codes"]]
    assert found == [("cad", "2026", "valid"), ("cam", None, "expired")]


def test_verify_flags_codes_bound_to_another_pool_key(tmp_path):
    ours, theirs = 43 * "A", 43 * "B"
    file, key = signed_file(tmp_path, pool_key=ours), str(tmp_path / "vendor.pub")
    for given, status in ((ours, "valid"), (theirs, "other_pool")):
        arguments = ("--pub", key, "--pool-key", given, "--json")
        shown = json.loads(licraft("license", "verify", file, *arguments).stdout)
        assert shown["codes"][0]["status"] == status


def test_a_license_file_that_a_pool_would_refuse_is_exit_status_4(tmp_path):
    file, key = signed_file(tmp_path), str(tmp_path / "vendor.pub")
    write_keys(tmp_path / "other")
    other = str(tmp_path / "other" / "vendor.pub")
    for arguments in (["--pub", key, "--pool", "globex"], ["--pub", other]):
        result = licraft("license", "verify", file, *arguments)
        assert result.exit_code == 4, result.output
        assert result.stderr.startswith(f"licraft: {file}: line ")
        assert result.stdout == ""


@pytest.mark.parametrize("key", ["nowhere.pub", "acme.lic", "vendor.key"])
def test_invalid_public_key_file_is_a_usage_error(tmp_path, key):
    file = signed_file(tmp_path)
    result = licraft("license", "verify", file, "--pub", str(tmp_path / key))
    assert result.exit_code == 2
    assert key in result.stderr


NOT_LICENSES = [
    (b"pool: acme\nsequence: 8\ncodes: \xe4\n", "line 3: not UTF-8 text"),
    ("sequence: 8\n".encode("utf-16")[:-1], "truncated UTF-16"),
    (b"#" * (MAX_LICENSE_BYTES + 1), "larger than"),
    (b"", "is empty"),
]


@pytest.mark.parametrize(("content", "said"), NOT_LICENSES)
@pytest.mark.parametrize("command", ["install", "verify", "diff", "inspect"])
def test_malformed_license_file_is_exit_status_4(pool, tmp_path, command, content, said):
    write_keys(tmp_path)
    refused = Reply(422, {"status": 422, "code": "invalid_license", "detail": said})
    (tmp_path / "bad.lic").write_bytes(content)
    pool.members[0].always["/v1/license/preview"] = refused
    arguments = {
        "install": ["license", "install"],
        "verify": ["license", "verify", "--pub", str(tmp_path / "vendor.pub")],
        "diff": ["license", "diff"],
        "inspect": ["vendor", "inspect"],
    }[command]
    result = licraft(*arguments, str(tmp_path / "bad.lic"))
    assert result.exit_code == 4, result.output
    assert f"{tmp_path / 'bad.lic'}: " in result.stderr
    assert said in result.stderr
    assert len(result.stderr.splitlines()) == 1
    previews = pool.members[0].calls("/v1/license/preview")
    assert len(previews) == (command == "install" and not content)
    assert pool.members[0].calls("/v1/license") == []


# Holding


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_checkout_holds_the_seat_until_it_gets_a_signal(pool, number):
    process = start_command("checkout", "cad", "-n", "2", "--json")
    held = json.loads(line(process))
    assert (held["feature"], held["count"], held["server"]) == ("cad", 2, "alpha")
    process.send_signal(number)
    status, _, errors = wait_for_exit(process)
    assert (status, errors) == (0, "")
    assert len(pool.members[0].calls(CHECKIN)) == 1


def test_checkout_that_is_denied(pool):
    pool.members[0].plan(GRANT, problem(409, "no_seats"))
    result = licraft("checkout", "cad")
    assert result.exit_code == 1
    assert "--wait TIME waits" in result.stderr


def test_checkout_interrupted_while_it_waits(pool):
    pool.members[0].plan(GRANT, Hang())
    process = start_command("checkout", "cad", "--wait", "60")
    wait_for(lambda: pool.members[0].calls(GRANT), 20)
    process.send_signal(signal.SIGINT)
    status, _, errors = wait_for_exit(process)
    assert (status, errors.strip()) == (130, "licraft: interrupted")


def test_checkout_exits_when_the_seat_is_lost(pool):
    pool.ttl = 2.0
    process = start_command("checkout", "cad")
    assert line(process).startswith("holding 1 seat of cad at alpha, id ")
    for server in pool.members:
        server.stop()
    status, _, errors = wait_for_exit(process)
    assert status == 1
    assert "lost 1 seat of cad: no license server answered for " in errors


def test_exec_does_not_run_the_command_without_a_seat(pool):
    pool.members[0].plan(GRANT, problem(409, "no_seats"))
    status, output, errors = wait_for_exit(start_command("exec", "cad", "--", "echo", "ran"))
    assert (status, output) == (1, "")
    assert "says no_seats" in errors


@pytest.mark.parametrize(
    ("days", "when"), [(0, "today"), (1, "tomorrow"), (14, "in 14 days"), (15, None), (None, None)]
)
def test_exec_warns_when_the_license_expires_soon(pool, days, when):
    alpha = pool.members[0]
    ends = {} if days is None else {"expires": "2026-12-31", "expires_in_days": days}
    alpha.plan(GRANT, Reply(201, lambda body: {**alpha.authorization(body), **ends}))
    said = licraft("exec", "cad", "--", "true").stderr
    expected = f"licraft: cad expires on 2026-12-31, {when}, at the end of the day (UTC)\n"
    assert said == (expected if when else "")


@pytest.mark.parametrize("command", [["checkout", "cad"], ["exec", "cad", "true"]])
@pytest.mark.parametrize(
    ("count", "advice"),
    [
        (31, "cad: 31 requested, but the pool has only 30 in total: request fewer seats"),
        (30, "--wait TIME waits for seats"),
    ],
)
def test_waiting_is_not_suggested_for_more_seats_than_the_pool_has(pool, command, count, advice):
    pool.members[0].plan(GRANT, problem(409, "no_seats"))
    result = licraft(*command[:2], "-n", str(count), *command[2:])
    assert result.exit_code == 1
    assert result.stderr.endswith(f"{advice}\n")


def test_exec_reports_its_seats_as_json(pool):
    result = licraft("exec", "cad", "-n", "2", "--json", "--", "true")
    said = json.loads(result.stderr)
    assert (said["feature"], said["count"], said["server"]) == ("cad", 2, "alpha")


ENDLESS = "trap 'exit 0' TERM; while :; do sleep 0.05; done"
PASSED = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2]


def test_exec_preserves_the_signal_mask_and_ignored_signals(pool):
    text = "grep -E 'Sig(Blk|Ign)' /proc/self/status"
    alone = subprocess.run(["sh", "-c", text], capture_output=True, text=True, check=True)
    process = start_command("exec", "cad", "--", "sh", "-c", text)

    def masks(printed: str) -> list[int]:
        ordinary = (1 << 31) - 1  # 32 and 33 are the C library's own
        return [int(word, 16) & ordinary for word in printed.split()[1::2]]

    assert masks(wait_for_exit(process)[1]) == masks(alone.stdout)


def test_exec_names_a_site_excess_as_the_cause_of_a_loss(pool):
    pool.ttl = 2.0
    process = start_command("exec", "cad", "--", "sh", "-c", "echo ready; exec sleep 30")
    assert line(process) == "ready"
    pool.members[0].always[BEAT] = heartbeat_reply("lost", code="no_seats", cause="site_excess")
    assert "lost 1 seat of cad: the site uses more seats" in wait_for_exit(process)[2]


def test_exec_terminates_the_command_when_the_seat_is_lost(pool):
    pool.ttl = 2.0
    process = start_command("exec", "cad", "--", "sh", "-c", "echo ready; exec sleep 30")
    assert line(process) == "ready"
    pool.members[0].always[BEAT] = LOST
    status, _, errors = wait_for_exit(process)
    assert status == 1
    assert (
        "lost 1 seat of cad: the server failed, and the others have no seats left; term" in errors
    )


def test_exec_reacts_to_a_lost_seat_without_polling(pool, monkeypatch):
    """A lost seat wakes `licraft exec` immediately, not when the seat would have expired."""
    monkeypatch.setattr("licraft.cli.exec.runner.SEAT_POLL_INTERVAL_S", 60.0)
    timed_out = []

    def recording_wait(signals, timeout_s):
        info = wait_for_signal(signals, timeout_s)
        if info is None:
            timed_out.append(timeout_s)
        return info

    monkeypatch.setattr("licraft.cli.exec.runner.wait_for_signal", recording_wait)
    alpha = pool.members[0]
    pool.ttl = 20.0
    alpha.plan(GRANT, Reply(201, lambda body: {**alpha.authorization(body), "heartbeat": 1.0}))
    alpha.plan(BEAT, LOST)
    assert licraft("exec", "cad", "--", "sh", "-c", ENDLESS).exit_code == 1
    assert [timeout_s for timeout_s in timed_out if timeout_s > pool.ttl / 2] == []


def test_only_the_main_thread_receives_signals(pool):
    process = start_command("exec", "cad", "--", "sh", "-c", "echo ready; exec sleep 30")
    assert line(process) == "ready"
    threads = Path(f"/proc/{process.pid}/task")
    wait_for(lambda: len(list(threads.iterdir())) > 1)  # The client's thread has started.
    others = [
        path.read_text()
        for path in threads.glob("*/status")
        if path.parent.name != str(process.pid)
    ]
    masks = [int(status.partition("SigBlk:")[2].split()[0], 16) for status in others]
    assert masks
    assert all(mask & 1 << signal.SIGTERM - 1 for mask in masks)
    process.send_signal(signal.SIGTERM)
    assert wait_for_exit(process)[0] == 143
