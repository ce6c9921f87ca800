"""A pool refuses a policy with LDAP groups while one of its servers runs an earlier release."""

import pytest

from released.upgrade_fixtures import PATIENCE_S, pool, python, start_with_one_released

__all__ = ["pool", "python"]

POLICY = "number: 1\ngroups:\n  design: {ldap: Design}\nrules:\n- {deny: cad, for: group design}\n"


@pytest.mark.gate
@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_old_and_new_servers_refuse_ldap_groups(python, pool):
    start_with_one_released(pool, python, "alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    token = pool.grant("alpha", wait=30)["token"]
    (pool.directory / "policy.yaml").write_text(POLICY)
    for name, advice in (("alpha", "upgrade all servers"), ("beta", "upgrade and start alpha")):
        done = pool.licraft("policy", "install", "policy.yaml", "--anyway", at=name)
        assert (done.returncode, advice in done.stderr) == (2, True), done
    assert pool.ask("beta", "PUT", "/v1/policy", {"text": POLICY, "anyway": True}).status == 409
    plain = {"text": "number: 1\nrules:\n- {limit: cad, for: everyone, together: 1}\n"}
    assert pool.ask("beta", "PUT", "/v1/policy", plain).status == 200
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/policy")["number"] == 1, 20, "the policy")
    assert pool.checkout("gamma", wait=2).status != 201
    assert pool.heartbeat("alpha", token)["results"][0]["status"] == "renewed"
