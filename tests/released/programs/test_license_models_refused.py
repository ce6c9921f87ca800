"""No released server or client ignores the restrictions of a license model."""

import pytest

from licraft.licensing.keys import generate, public_text
from licraft.offline.machine_id import format_machine_id
from licraft.vendor import load_private_key, make_code
from released.upgrade_fixtures import PATIENCE_S, pool, python, run, start_with_one_released  # noqa: F401  # Fixtures.

pytestmark = pytest.mark.gate

FIRST, SECOND = (pytest.param(commit, marks=pytest.mark.soak) for commit in ("8784bca", "1d774c8"))
MACHINE, POOL_KEY = format_machine_id([("system", b"a"), ("disk", b"a")]), "A" * 43
LOCAL = [{"machine": MACHINE}, {"trial_days": 14, "count": 1}]
POOLED = [{"uncounted": True}, {"named_users": 2, "count": 1}]

CHECK_PROOFS = """
import sys
from datetime import date
from licraft.client.proof import Verifier, _Fault

vendor_key, pool_key, *codes = sys.argv[1:]
for code in codes:
    try:
        Verifier(vendor_key)._licensed(code, "cad", pool_key, date.today())
        print("accepted")
    except _Fault:
        print("refused")
"""


@pytest.mark.parametrize("python", [FIRST, SECOND, "94bd2dce"], indirect=True)
def test_no_server_of_a_mixed_pool_installs_a_new_model(python, pool, tmp_path):  # noqa: F811
    start_with_one_released(pool, python, "alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    key = load_private_key(tmp_path / "vendor/vendor.key")
    for terms in (*LOCAL, *POOLED):
        code = make_code(key, feature="sim", **terms)
        for at, reason in (
            ("alpha", "payload is wrong"),
            ("beta", "first upgrade and start alpha"),
        ):
            answer = pool.ask(at, "POST", "/v1/license/codes", {"code": code})
            reason = "a pool cannot use" if at == "beta" and terms in LOCAL else reason
            assert (answer.status >= 400, reason in answer["detail"]) == (True, True), answer.body
    for terms, reason in ((LOCAL[0], "a pool cannot use"), (POOLED[0], "too old for uncounted")):
        done = pool.licraft("license", "add-code", make_code(key, feature="x", **terms), at="alpha")
        assert (done.returncode, reason in done.stderr) == (4, True), done.stderr


# The first release has no proofs.
@pytest.mark.parametrize("python", [SECOND, "94bd2dce"], indirect=True)
def test_a_released_client_accepts_no_local_code_as_a_proof(python):  # noqa: F811
    key = generate()
    bound = [{**terms, "pool_key": POOL_KEY} for terms in POOLED]
    codes = [make_code(key, feature="cad", **terms) for terms in (*LOCAL, *bound)]
    said = run(python, "-c", CHECK_PROOFS, public_text(key.public), POOL_KEY, *codes)
    assert said.split() == ["refused", "refused", "accepted", "accepted"]
