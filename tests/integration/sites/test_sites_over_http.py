"""A parent and its sites talk over real HTTP, HTTPS and a proxy, and bad messages are refused."""

import json
import shutil

import pytest
from support.external.tinyproxy import run_tinyproxy
from support.network.relays import Network
from support.real.processes import READY_S, wait_for
from support.real.site_processes import add_site, join, leased, relay_to, wait_until_usable

pytest_plugins = ["support.real.pool_fixtures"]

LEASE, WATCH = "/v1/site/lease", "/v1/site/watch"
LONE = {"servers": 1, "lease_s": 3.0, "ttl_s": 120.0}
"""The tests send no heartbeats, so their seats must outlast them."""


@pytest.mark.gate
def test_a_site_leases_over_https_through_a_proxy(make_pool, tmp_path):
    if not shutil.which("tinyproxy"):
        pytest.skip("needs tinyproxy")  # The gate installs it, and treats a skip as a failure.
    parent, site = make_pool({"cad": 10}, **LONE, https=True), make_pool(**LONE, https=True)
    file = add_site(parent, "lyon")
    with run_tinyproxy(tmp_path) as proxy:
        untrusting = file | {"proxy": proxy.url, "ca": (site.directory / "ca.crt").read_text()}
        assert site.ask("alpha", "PUT", "/v1/parent", untrusting).status == 200
        log = site.directory / "alpha.log"
        wait_for(lambda: "--parent-ca" in log.read_text().partition("no contact")[2], READY_S, "CA")

        join(site, file, proxy=proxy.url, ca=(parent.directory / "ca.crt").read_text())
        site.grant("alpha", count=4, wait=30)
        assert f"CONNECT 127.0.0.1:{parent.planned['alpha'].api_port}" in proxy.log.read_text()
        # The long poll crosses the proxy too, so the parent can ask for the spare seats.
        parent.grant("alpha", count=6, wait=30)
        assert leased(parent) == 4
    assert "se%2Dcr.et" not in log.read_text()


def recorded_messages(network, path):
    """Return the bodies of the requests for `path` that the site has sent."""
    requests = b"".join(network.recording("site", "parent")).split(b"POST ")
    return [r.partition(b"\r\n\r\n")[2] for r in requests if r.startswith(path.encode())]


def test_bad_messages_are_refused_and_cost_no_site_anything(make_pool):
    parent = make_pool({"cad": 10}, **LONE)
    lyon, pune = make_pool(**LONE), make_pool(**LONE)
    with Network("site", "parent") as network:
        file = add_site(parent, "lyon", floor=2)
        join(lyon, file, urls=relay_to(network, parent))
        join(pune, add_site(parent, "pune"))
        wait_until_usable(lyon, 2)
        sent = recorded_messages(network, LEASE)[-1]
        message = json.loads(sent)

        def post(path, content):
            return parent.ask("alpha", "POST", path, content=content, token="")

        def changed(**fields):
            return json.dumps(message | fields).encode()

        cases = {
            "replayed": (sent, 409),
            "altered": (changed(body=message["body"].replace('"serial":', '"serial":9')), 403),
            "under another site's name": (changed(site="pune"), 403),
            "truncated": (sent[:-9], 400),
            "empty": (b"", 400),
            "not UTF-8": (sent.replace(b"serial", b"\xff\xfe"), 400),
            "deeply nested": (b'{"body":' + b"[" * 20_000, 400),
            "too large": (changed(body=" " * 2**21), 413),
        }
        for _ in range(10):  # More messages than a site may send in a burst.
            found = {name: post(LEASE, content).status for name, (content, _) in cases.items()}
            assert found == {name: status for name, (_, status) in cases.items()}
        assert post(WATCH, sent).status == 403

        for token in (file["credential"], message["certificate"]):
            assert parent.ask("alpha", "GET", "/v1/features", token=token).status == 401
            assert parent.ask("alpha", "POST", "/v1/sites/rome", {}, token=token).status == 401
            asked = {"feature": "cad"}
            assert (
                parent.ask("alpha", "POST", "/v1/authorizations", asked, token=token).status == 401
            )

        assert leased(parent) == 2
        pune.grant("alpha", count=6, wait=30)
        lyon.grant("alpha", count=4, wait=30)
        assert parent.checkout("alpha").status == 409
    for pool in (parent, lyon, pune):
        assert "Traceback" not in pool.logs()


@pytest.mark.gate
def test_the_parents_commands_cover_a_site_with_the_callers_role(make_pool):
    parent, lyon = make_pool({"cad": 2}, **LONE), make_pool(**LONE)
    join(lyon, add_site(parent, "lyon", floor=2))
    wait_until_usable(lyon, 2)
    lyon.grant("alpha", count=2, wait=30, client={"user": "ann"})
    path = "/v1/authorizations?sites=true"
    (row,) = wait_for(lambda: parent.get("alpha", path)["authorizations"], READY_S, "the holder")
    assert parent.get("alpha", "/v1/authorizations")["authorizations"] == []
    wait_for(lambda: parent.feature("alpha")["in_use_at_sites"] == 2, READY_S, "the site's use")

    assert parent.ask("alpha", "GET", path, token="").status == 401
    assert parent.ask("alpha", "PUT", "/v1/pool", {"public": True}).status == 200
    anonymous = parent.ask("alpha", "GET", path, token="").body
    assert [each["count"] for each in anonymous["authorizations"]] == [2]
    assert not any(name in json.dumps(anonymous) for name in ("ann", "lyon"))
    assert parent.ask("alpha", "DELETE", f"/v1/authorizations/{row['id']}", token="").status == 401

    why = parent.licraft("why", "cad").stdout
    assert (row["id"] in why, "unused seats" in why) == (True, False)
    assert "asked ann at the site lyon" in parent.licraft("ask", "cad").stdout
    refused = parent.licraft("site", "revoke", "lyon")
    assert (refused.returncode, "1 checkout would end" in refused.stderr) == (1, True)
    revoked = parent.licraft("revoke", "--user", "ann", "--yes")
    assert revoked.stdout == "Revoked 2 seats of cad from ann at lyon.\n"
    assert lyon.feature("alpha")["in_use"] == 0
    lyon.kill("alpha")
    assert "cannot reach the site lyon" in parent.licraft("holders").stderr
    assert parent.licraft("revoke", row["id"]).returncode == 3
    assert parent.licraft("revoke", "--user", "ann", "--yes").returncode == 3
