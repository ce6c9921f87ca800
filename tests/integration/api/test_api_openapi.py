"""The OpenAPI document is valid and complete, and it matches the server's behavior."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
import threading
from concurrent.futures import Future
from pathlib import Path

import httpx
import msgspec
import pytest
import uvloop
from integration.helpers.api_fakes import ADMIN, TOKENS, FakeLicenseServer, serving

from licraft.api.openapi.document import EXAMPLES, build_openapi_document
from licraft.api.openapi.version_30 import to_openapi_30
from licraft.api.routes import ROUTES

pytestmark = pytest.mark.gate


def test_is_valid_openapi():
    validator = pytest.importorskip("openapi_spec_validator")
    validator.validate(build_openapi_document())
    validator.validate(to_openapi_30(build_openapi_document()))


def test_describes_every_route_with_examples():
    document = build_openapi_document()
    for call in ROUTES:
        described = document["paths"][call.path][call.method.lower()]
        assert described["operationId"] == call.name
        assert set(described["responses"]) >= {str(status) for status in call.responses}
        for status, codes in call.problems.items():
            text = described["responses"][str(status)]["description"]
            assert all(f"`{code.value}`" in text for code in codes)
        names = set(re.findall(r"{(\w+)}", call.path))
        assert names == {p.name for p in call.parameters if p.location == "path"}
        if call.request is not None:
            (content,) = described["requestBody"]["content"].values()
            assert content["example"]


def test_examples_match_their_types():
    modules = [module for name, module in sys.modules.items() if name.startswith("licraft.")]
    for name, example in EXAMPLES.items():
        kind = next(getattr(module, name) for module in modules if hasattr(module, name))
        assert msgspec.to_builtins(msgspec.convert(example, kind))


def test_document_suits_client_generators():
    document = build_openapi_document()
    schemas = document["components"]["schemas"]
    text = json.dumps(document)
    assert "(?" not in text  # Go regular expressions have no lookahead.
    assert '"format": "int64"' in json.dumps(schemas["PoolView"]["properties"]["term"])
    optional = set(schemas["FeatureView"]["properties"]) - set(schemas["FeatureView"]["required"])
    assert optional == {
        *("leveled", "products", "prices", "uncounted", "named_users", "counts"),
        *("at_sites", "in_use_at_sites", "withheld", "leasable", "obtainable"),
    }
    assert schemas["CheckoutRequest"]["properties"]["count"]["default"] == 1
    tags = {c["operationId"]: c["tags"] for p in document["paths"].values() for c in p.values()}
    assert tags["checkout"] + tags["pool"] + tags["drain_server"] == ["client", "look", "admin"]
    checkout = document["paths"]["/v1/authorizations"]["post"]
    assert "parameters" not in checkout  # It would change the signature of a generated method.
    assert "header Prefer" in checkout["description"]


def test_descriptions_do_not_mention_internal_names():
    """Every word in backticks must be a name or value that appears in the document."""
    text = json.dumps(build_openapi_document())
    named = set(re.findall(r"`([\w./]*\w)`", text))
    assert [name for name in sorted(named) if f'"{name}"' not in text] == []


def test_enums_are_open_to_values_from_later_releases():
    schemas = build_openapi_document()["components"]["schemas"]
    for kind, field in (("Problem", "code"), ("PoolEvent", "kind")):
        assert schemas[kind]["properties"][field]["type"] == "string"
        assert "enum" not in schemas[kind]["properties"][field]
    assert "no_seats" in schemas["ProblemCode"]["enum"]  # Still available as a constant.


def test_openapi_30_variant_uses_portable_types():
    """Each assertion covers a construct for which a client generator emits unusable code or
    fails.
    """
    document = to_openapi_30(build_openapi_document())
    schemas = document["components"]["schemas"]
    assert '"anyOf"' not in json.dumps(document)
    answer, request = schemas["HeartbeatResult"], schemas["HeartbeatRequest"]
    assert answer["properties"]["ttl"]["format"] == "double"
    confirmed = request["properties"]["confirm"]["additionalProperties"]
    assert answer["properties"]["down_index"]["format"] == confirmed["format"] == "int64"
    assert "lease_remaining" not in schemas["ServerView"]["required"]
    assert schemas["DistributionRequest"]["required"] == ["distribution"]
    assert list(document["components"]["securitySchemes"]) == ["token"]
    pool, usage = (document["paths"][path]["get"] for path in ("/v1/pool", "/v1/usage"))
    assert pool["parameters"][0]["schema"]["type"] == "integer"
    (lines,) = usage["responses"]["200"]["content"].values()
    assert lines["schema"] == {"type": "string"}


# A body over the byte limit may also violate a schema limit, so 413 is a valid rejection. JSON
# Schema accepts 2.0 as an integer but we do not, which affects only `positive_data_acceptance`.
# License files are validated by the license server, and the fake accepts any. A server responds
# with 503 if it does not reach the requested log index in time.
_TOOL_SETTINGS = """\
[checks]
negative_data_rejection.expected-statuses = [400, 401, 403, 404, 405, 413]
positive_data_acceptance.enabled = false
not_a_server_error.expected-statuses = ["2xx", "3xx", "4xx", 503]

[[operations]]
include-path-regex = "^/v1/license(/preview|/updates/.*)?$"
checks.negative_data_rejection.enabled = false
"""


@pytest.fixture
def port():
    """The port of a server that runs in its own thread, so that external tools can reach it."""
    started = Future()

    async def serve():
        done = asyncio.Event()
        loop = asyncio.get_running_loop()
        async with serving(FakeLicenseServer(), tokens=TOKENS) as server:
            started.set_result((server.port, lambda: loop.call_soon_threadsafe(done.set)))
            await done.wait()

    thread = threading.Thread(target=lambda: uvloop.run(serve()))
    thread.start()
    port, stop = started.result(timeout=20)
    yield port
    stop()
    thread.join(timeout=20)


def test_the_fake_server_serves_the_example_of_every_route(port):
    """Otherwise only the soak would show that a new route is missing in the fake."""
    paths = build_openapi_document()["paths"]
    statuses = {}
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=30) as client:
        for route in ROUTES:
            path = route.path.format(**{p.name: p.example for p in route.parameters})
            query = {p.name: p.example for p in route.parameters if p.location == "query"}
            query.pop("index", None)  # The fake never reaches it.
            headers = {"Authorization": f"Bearer {ADMIN}"}
            body = None
            if described := paths[route.path][route.method.lower()].get("requestBody"):
                ((headers["Content-Type"], content),) = described["content"].items()
                example = content["example"]
                body = example if isinstance(example, str) else json.dumps(example)
            statuses[route.name] = client.request(
                route.method, path, params=query, headers=headers, content=body
            ).status_code
    assert [name for name, status in statuses.items() if status == 500] == []


@pytest.mark.soak
def test_schemathesis_finds_no_contract_violation(port, tmp_path):
    tool = shutil.which("schemathesis", path=str(Path(sys.executable).parent))
    if tool is None:
        pytest.skip("schemathesis is not installed")
    (tmp_path / "schemathesis.toml").write_text(_TOOL_SETTINGS)
    command = [tool, "--config-file", str(tmp_path / "schemathesis.toml"), "run"]
    command += [f"http://127.0.0.1:{port}/v1/openapi.json", "--seed", "1"]
    command += ["--header", f"Authorization: Bearer {ADMIN}"]
    command += ["--phases", "examples,coverage,fuzzing", "--max-examples", "15"]
    # No time budget: with one, the requests would depend on the speed of the machine.
    command += ["--generation-database", "none", "--request-timeout", "30"]
    finished = subprocess.run(
        command, capture_output=True, text=True, timeout=840, check=False, cwd=tmp_path
    )
    assert finished.returncode == 0, finished.stdout[-6000:] + finished.stderr[-2000:]
