"""Today's code keeps a release's limits on tokens and names, and opens its shortened logs."""

import json

import httpx
import pytest

from licraft.client import Client
from released import data, exports, formats, privacy


@pytest.fixture(scope="module", params=formats.FORMATS[8:], ids=lambda folder: folder.name)
def folder(request):
    return request.param / "privacy"


@pytest.fixture
def recorded(folder):
    return json.loads((folder / "recorded.json").read_bytes())


@pytest.mark.gate
def test_a_server_keeps_its_tokens_revisions_and_logs(folder, recorded):
    tokens = recorded["tokens"]
    with data.served(folder / "data") as (url, _):

        def send(role, path, method="GET", headers=(), **more):
            headers = {"authorization": f"Bearer {tokens[role]}", **dict(headers)}
            return httpx.request(method, url + path, headers=headers, trust_env=False, **more)

        answers = privacy.describe(url, tokens["admin"], recorded["first_day"])
        assert list(data.lost(recorded["answers"], answers)) == []

        assert '"ann"' in send("helpdesk", "/v1/authorizations").text
        assert '"ann"' not in send("client", "/v1/authorizations").text
        assert send("helpdesk", "/v1/audit").status_code == 403
        assert send("expired", "/v1/features").status_code == 401

        logged = privacy.read_usage_files(folder / "data/alpha").splitlines()
        events = send("admin", f"/v1/usage?from={recorded['first_day']}").text.splitlines()
        assert [*map(json.loads, events[: len(logged)])] == [*map(json.loads, logged)]

        policy = {"text": privacy.POLICY.format(9)}
        outdated = send("admin", "/v1/policy", "PUT", {"if-match": recorded["etag"]}, json=policy)
        assert (outdated.status_code, "bob@ws2" in outdated.text) == (412, True)


def test_an_audit_log_without_its_start_is_verified(folder):
    log = folder / "data/alpha/audit.log"
    assert data.json_lines(log)[0]["number"] > 1
    data.output_of("audit", "verify", log)


@pytest.mark.gate
def test_a_restored_pool_hides_names_and_has_its_past_policies(folder):
    with exports.empty_server(folder) as (url, directory), Client([url]) as client:
        data.output_of(
            "pool", "restore", exports.write_archive(folder, directory), "--now", url=url
        )
        assert httpx.get(f"{url}/v1/pool", trust_env=False).json()["client_names"] is False
        assert client.past_policy(3).text == privacy.POLICY.format(3)


def test_the_saved_keys_of_a_provider_verify_its_tokens(folder):
    token = (folder / "sign-in/id-token.txt").read_bytes()
    caller = privacy.open_provider(folder / "sign-in").verify_token(token)
    assert (caller.name, caller.subject) == ("erika", "u-17")
