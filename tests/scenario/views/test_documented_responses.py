"""Every HTTP response of a real license server is documented in the API description."""

import inspect
import json
from typing import Any

import msgspec
import pytest

from licraft.api.access import AccessControl
from licraft.api.endpoint import Endpoint
from licraft.api.http.response import Response
from licraft.api.openapi.document import EXAMPLES, build_openapi_document
from licraft.api.route_declaration import Route
from licraft.api.routes import ROUTES
from licraft.testing import InProcessPool

DESCRIBED = build_openapi_document()["paths"]


def body_of(call: Route) -> bytes:
    if call.request is None:
        return b""
    return (
        b"codes: []"
        if call.request is str
        else msgspec.json.encode(EXAMPLES[call.request.__name__])
    )


async def call_route(
    pool: InProcessPool, server: str, call: Route, params: dict[str, str]
) -> Response:
    endpoint = Endpoint(call, pool.server(server), AccessControl(None))
    answer = endpoint.handle(body_of(call), params)
    return await answer if inspect.isawaitable(answer) else answer


def is_described(call: Route, reply: Response) -> bool:
    responses: dict[str, Any] = DESCRIBED[call.path][call.method.lower()]["responses"]
    described = responses.get(str(reply.status), {}).get("content", {})
    if not reply.body or reply.media != b"application/problem+json":
        return str(reply.status) in responses
    examples = described.get("application/problem+json", {}).get("examples", {})
    return json.loads(reply.body)["code"] in examples


@pytest.mark.gate
@pytest.mark.parametrize("fault", ["none", "no majority", "drained", "being removed"])
async def test_every_response_is_documented(fault):
    """Each route is called with names that exist in the pool, and with names that do not."""
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        if fault == "no majority":
            pool.log.isolate("gamma")
            await pool.advance(5.0)
        elif fault == "drained":
            await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        elif fault == "being removed":
            await pool.server("alpha").admin.change_handlers.remove_server("gamma")
        await pool.advance(1.0)
        undescribed = []
        for call in ROUTES:
            names = [parameter.name for parameter in call.parameters]
            known = {"name": "cad", "server": "beta", "feature": "cad", "id": "none"}
            for params in (known, dict.fromkeys(known, "zeta")):
                given = {name: value for name, value in params.items() if name in names}
                reply = await call_route(pool, "gamma", call, given)
                if not is_described(call, reply):
                    undescribed.append((call.name, given, reply.status, reply.body))
        assert undescribed == []
