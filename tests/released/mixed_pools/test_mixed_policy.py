"""Rules for addresses, projects and reserved versions, while a pool with held seats is upgraded."""

import pytest
from support.real.processes import wait_for

from released.upgrade_fixtures import PATIENCE_S, pool, python, run, start_with_one_released

__all__ = ["pool", "python"]

POLICY = """\
number: 1
rules:
- {idle: cad, for: everyone, except: address 127.0.0.0/8, time: 1h}  # The clients use loopback.
- {deny: cad, for: without project}
- {reserve: mill, for: bob, seats: 1, version: 2}
"""
ANN = {"user": "ann", "host": "ws1", "project": "dam"}


@pytest.mark.gate
@pytest.mark.parametrize("python", ["5a956fb1"], indirect=True)
def test_seats_under_these_rules_survive_the_upgrade(python, pool, tmp_path):
    licraft, key = [*python, "-m", "licraft"], tmp_path / "vendor/vendor.key"
    start_with_one_released(pool, python, "alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")

    def post(server, path, **body):
        def send():
            response = pool.ask(server, "POST", path, body)
            return response.status != 503 and [response]

        return wait_for(send, PATIENCE_S, f"{server} handles {path}")[0]

    for version in (1, 3):
        terms = "--feature=mill", "--count=2", f"--version={version}"
        code = run(licraft, "vendor", "code", "--key", key, *terms)
        assert post("beta", "/v1/license/codes", code=code.strip()).status == 200
    assert pool.ask("beta", "PUT", "/v1/policy", {"text": POLICY, "anyway": True}).status == 200
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/policy")["number"] == 1, 20, "policy")

    def check_out(feature, **more):
        return post("beta", "/v1/authorizations", feature=feature, client=ANN, **more)

    tokens = [check_out("cad")["token"], check_out("mill", version="3")["token"]]
    assert post("gamma", "/v1/bookings", id="job", features={"cad": 1}, client=ANN).status == 201

    def check_rules():
        for server in ("alpha", "gamma"):  # Both forward the heartbeats to beta.
            results = post(server, "/v1/heartbeats", tokens=tokens, idle=[7200, 0])["results"]
            assert "lost" not in [each["status"] for each in results]
        assert check_out("mill", version="3")["code"] == "limit_reached"

    check_rules()
    pool.stop("alpha")
    pool.start("alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    check_rules()
    assert check_out("cad", booking="job").status == 201
