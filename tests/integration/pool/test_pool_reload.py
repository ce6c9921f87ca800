"""A reload runs and reports every step, and a restart is refused if the server could not start."""

import json
import re
import signal
import socket

import pytest
from support.real.processes import wait_for

pytest_plugins = ["support.real.pool_fixtures"]

NEW = "c3" * 20
WEBHOOK = "chat.example/hooks/hunter2"


@pytest.fixture
def pool(enduring):
    """A pool whose files are put back after the test."""
    files = {path: path.read_bytes() for path in enduring.directory.iterdir() if path.is_file()}
    yield enduring
    for path, content in files.items():
        if path.suffix != ".log":
            path.write_bytes(content)
    (enduring.directory / "beta.lic").unlink(missing_ok=True)
    assert enduring.ask("alpha", "POST", "/v1/servers/beta/reload").status == 204


def append(pool, text):
    config = pool.directory / "beta.yaml"
    config.write_text(f"{config.read_text()}{text}\n")


def reload(pool):
    answer = pool.ask("alpha", "POST", "/v1/servers/beta/reload?report=true")
    assert answer.status == 200, answer.body
    return {step["name"]: step for step in answer["steps"]}


def failed(steps):
    return {name for name, step in steps.items() if step["status"] == "failed"}


def alerts(pool, code):
    return [each for each in pool.get("beta", "/v1/pool")["concerns"] if each["code"] == code]


def role_of(pool, token):
    return pool.ask("beta", "GET", "/v1/me", token=token).body.get("role")


def test_a_mistake_in_the_configuration_does_not_keep_a_replaced_token_valid(pool):
    append(pool, f"notify: {{mail: {{to: [it@example.com]}}, webhook: {{url: {WEBHOOK}}}}}")
    (pool.directory / "client.token").write_text(NEW)
    answer = pool.ask("alpha", "POST", "/v1/servers/beta/reload")
    assert (role_of(pool, pool.client), role_of(pool, NEW)) == (None, "client")
    assert answer.status == 409
    assert "tokens.client: ok" in answer["detail"]
    assert "notify.mail.from: found nothing" in answer["detail"]
    (alert,) = alerts(pool, "reload_failed")
    assert (alert["about"], alert["params"]["step"]) == ("beta", "configuration")
    told = pool.get("beta", "/v1/credentials").body
    assert "notify.mail.from" in told["faults"][0]
    log = (pool.directory / "beta.log").read_text()
    assert "reload configuration: failed" in log
    assert "hunter2" not in json.dumps([answer.body, alert, told, log])


def test_each_invalid_file_fails_its_own_step_until_it_is_fixed(pool):
    assert failed(reload(pool)) == set()
    files = {
        "tokens.admin": "admin.token",
        "peer_tls": "beta.crt",
        "vendor_keys": "vendor.pub",
        "license_file": "beta.lic",
    }
    for step, name in files.items():
        path = pool.directory / name
        before = path.read_bytes() if path.exists() else None
        path.write_text("n\u00f6: [")
        assert failed(reload(pool)) == {step}
        path.write_bytes(before) if before else path.unlink()
    assert (failed(reload(pool)), alerts(pool, "reload_failed")) == (set(), [])
    pool.grant("beta", "cad", wait=20)


def test_a_reload_reads_the_list_of_vendor_keys_and_names_what_needs_a_restart(pool):
    config = pool.directory / "beta.yaml"
    config.write_text(config.read_text().replace("[vendor.pub]", "[vendor.pub, later.pub]"))
    append(pool, "usage_keep: 30d")
    steps = reload(pool)
    assert steps["configuration"]["detail"] == "changes to usage_keep need a restart"
    assert "later.pub does not exist yet" in steps["vendor_keys"]["detail"]
    append(pool, "oh: no")
    steps = reload(pool)
    assert failed(steps) == {"configuration"}
    assert "later.pub" in steps["vendor_keys"]["detail"], "the list stays as it was"


def test_token_revoked_by_a_reload_still_gets_the_response(pool):
    path = pool.directory / "admin.token"
    path.write_text(f"Admin-Token\n{NEW}\n")
    answer = pool.ask("beta", "POST", "/v1/servers/beta/reload?report=true")
    assert (answer.status, answer["steps"][0]["status"]) == (200, "failed")
    roles = [role_of(pool, token) for token in (pool.admin, "Admin-Token", NEW)]
    assert roles == [None, None, "administers"]


def test_the_command_prints_each_step_and_fails_if_one_did(pool):
    done = pool.licraft("server", "reload", "beta")
    assert (done.returncode, done.stdout.splitlines()[0]) == (0, "tokens.admin: ok")
    (pool.directory / "vendor.pub").write_text("no key")
    done = pool.licraft("server", "reload", "beta")
    assert done.returncode == 1
    assert "vendor_keys: failed: keeping the previous vendor keys" in done.stdout


def test_deploy_reports_a_failed_step(pool):
    (pool.directory / "beta.lic").write_text("no license")
    config = pool.directory / "beta.yaml"
    lock = pool.directory / "data" / "beta" / "lock"
    lock.touch()  # Other tests have rewritten the configuration, for which deploy would restart.
    assert lock.stat().st_mtime_ns >= config.stat().st_mtime_ns
    done = pool.licraft("deploy", "beta", token="")
    assert (done.returncode, done.stdout) == (3, "beta: only partly reloaded\n")
    assert "beta: license_file: failed: " in done.stderr


def test_a_server_that_could_not_start_again_is_not_restarted(pool):
    config = pool.directory / "beta.yaml"
    text = config.read_text()
    incarnation = pool.incarnation("beta", "alpha")
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        for faulty, problem in [
            (f"{text}usage_keep: 1y\n", "usage_keep: found '1y'"),
            (text.replace("admin.token", "gone.token"), "gone.token"),
            (text.replace("beta.key", "alpha.key"), "alpha.key"),
            (text.replace("data/beta", "data/bta"), "data_dir has changed"),
            (re.sub("peer_listen: .*", f"peer_listen: {taken}", text), f"cannot listen on {taken}"),
        ]:
            config.write_text(faulty)
            answer = pool.ask("alpha", "POST", "/v1/servers/beta/restart?anyway=true")
            assert (answer.status, problem in answer["detail"]) == (409, True), answer.body
    config.write_text(f"{text}leese: 1s\n")
    pool.processes["beta"].process.send_signal(signal.SIGUSR2)
    wait_for(lambda: "leese" in str(alerts(pool, "restart_refused")), 30, "the alert")
    assert pool.incarnation("beta", "alpha") == incarnation
    config.write_text(text)
    assert pool.ask("alpha", "POST", "/v1/servers/beta/restart?anyway=true").status == 204
    wait_for(lambda: pool.incarnation("beta", "alpha") > incarnation, 60, "the restart")
    pool.wait_ready()
