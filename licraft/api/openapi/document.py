"""Generates the OpenAPI 3.1 document from the route declarations and their body types.

Only the examples are written by hand.
"""

import functools
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from licraft import __version__
from licraft.api import connection_file, credentials, routes
from licraft.api.access import AccessLevel
from licraft.api.http.response import PROBLEM_TITLES
from licraft.api.openapi.schemas import (
    annotate_schemas,
    collect_field_descriptions,
    make_schema_portable,
)
from licraft.api.route_declaration import IF_MATCH, Parameter, Route
from licraft.api.routes import CLIENT_ROUTES, ROUTES
from licraft.api.routes.health import Health
from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import ClientInfo
from licraft.schema.problems import PROBLEM_TYPE, Problem
from licraft.schema.sites import SiteLimitsBody

_REF = "#/components/schemas/{name}"
_BODY_PACKAGES = ("licraft.schema", "licraft.offline", "licraft.api")

_EXAMPLE_SERVERS = {
    "version": 12,
    "list": [
        {"name": "alpha", "url": "http://127.0.0.1:7700", "role": "leader", "state": "up"},
        {"name": "beta", "url": "http://127.0.0.1:7701", "role": "follower", "state": "up"},
    ],
}
_EXAMPLE_FEATURE = {
    "feature": "cad",
    "version": "2026",
    "entitled": 100,
    "deployed": 100,
    "free": 0,
    "in_use": 27,
    "commuters": 0,
    "waiting": 0,
    "pool_waiting": 0,
    "denied": 0,
    "starts": None,
    "expires": "2027-12-31",
    "status": "valid",
    "borrowing": {
        "enabled": True,
        "pending": 1,
        "open": [
            {
                "id": "alpha:1:7",
                "server": "alpha",
                "reason": "failover",
                "want": 2,
                "need": 2,
                "source": "others",
                "asked": ["beta"],
                "got": {"leader": 1, "free": 3},
            }
        ],
        "sources": {"leader": 4, "free": 12, "down": 0, "others": 2},
    },
    "servers": {
        "alpha": {"allocated": 60, "in_use": 27, "target": None, "threshold": 0.8},
        "beta": {"allocated": 40, "in_use": 0, "target": None, "threshold": 0.8},
    },
}
_EXAMPLE_AUTHORIZATION = {
    "id": "alpha-1-42",
    "token": "TOKEN",
    "feature": "cad",
    "count": 1,
    "server": "alpha",
    "ttl": 60.0,
    "heartbeat": 20.0,
    "granted_at": "2026-11-21T12:00:00Z",
    "servers": _EXAMPLE_SERVERS,
}
_EXAMPLE_DENIAL = {
    "id": "alpha.1797854400.812",
    "time": "2026-11-21T12:00:00.125000Z",
    "kind": "denied",
    "server": "alpha",
    "text": "cad: none left, 100 of 100 seats are in use",
    "feature": "cad",
    "count": 1,
    "client": {"id": "c-17", "user": "ann", "host": "ws12", "pid": 4711, "app": "cad.exe"},
    "reason": "no_seats",
    "help": "1 more seat, or waiting for it",
}
_POLICY_TEXT = "number: 3\nrules:\n- deny: cad\n  for: host ws66\n"
_LICENSE_TEXT = "pool: acme\nsequence: 7\ncodes:\n  - code: LIC1.eyJ2ZW5kb3IiOiJ4In0.c2lnbmF0dXJl\n"

EXAMPLES: dict[str, Any] = {
    "AuditView": {
        "count": 41,
        "sha256": "9f2c" * 16,
        "records": [
            {
                "number": 41,
                "index": 1207,
                "time": "2026-11-21T12:00:00Z",
                "who": "admin 3f2a91bc (ann@ws12)",
                "where": "10.0.0.7",
                "what": "drain server=gamma on=True",
                "before": "state up, drained False",
                "after": "state draining, drained True",
                "outcome": "done",
                "previous": "51d0" * 16,
                "sha256": "9f2c" * 16,
            }
        ],
    },
    "CheckoutRequest": {
        "feature": "cad",
        "count": 1,
        "wait": 0,
        "client": {"id": "c-17", "user": "ann", "host": "ws12", "pid": 4711, "app": "cad.exe"},
    },
    "CheckoutsRequest": {
        "features": {"cad": 1, "sim": 2},
        "wait": 0,
        "client": {"id": "c-17", "user": "ann", "host": "ws12", "pid": 4711, "app": "cad.exe"},
    },
    "HeartbeatRequest": {"tokens": ["TOKEN"], "client": "c-17", "servers_version": 12},
    "CheckinRequest": {"tokens": ["TOKEN"]},
    "DistributionRequest": {"distribution": "alpha:10^beta:20"},
    "AllocationsRequest": {"count": 5, "to": "beta"},
    "BorrowingRequest": {"threshold": 0.7, "server": "beta", "floor": 10, "cap": None},
    "Authorization": _EXAMPLE_AUTHORIZATION,
    "CheckoutsAnswer": {"authorizations": [_EXAMPLE_AUTHORIZATION]},
    "HeartbeatAnswer": {"results": [{"id": "alpha-1-42", "status": "renewed", "ttl": 60.0}]},
    "CheckinAnswer": {"released": ["alpha-1-42"], "unknown": []},
    "AuthorizationList": {
        "authorizations": [
            {
                "id": "alpha-1-42",
                "feature": "cad",
                "count": 1,
                "client": {"id": "c-17", "user": "ann", "host": "ws12", "pid": 4711, "app": "cad"},
                "server": "alpha",
                "granted_at": "2026-11-21T12:00:00Z",
                "last_heartbeat": "2026-11-21T12:00:20Z",
            }
        ],
        "truncated": False,
        "as_of": {"alpha": "2026-11-21T12:00:21Z", "beta": None},
    },
    "PoolEvent": _EXAMPLE_DENIAL,
    "History": {
        "end": "2026-11-21T12:00:00Z",
        "step_s": 60,
        "features": {
            "cad": {"in_use": [26, 27], "in_service": [100, 100], "waiting": [0, 0], "denied": [1]}
        },
    },
    "Check": {
        "feature": "cad",
        "count": 1,
        "granted": False,
        "unused": 0,
        "waiting": 2,
        "reason": "no_seats",
        "detail": "cad: none left, 100 of 100 seats are in use",
        "help": "1 more seat, or waiting for it",
        "holders": [],
    },
    "EventList": {"events": [_EXAMPLE_DENIAL]},
    "QueueList": {
        "waiting": [
            {
                "place": 1,
                "id": "c-17",
                "feature": "cad",
                "count": 1,
                "client": {"id": "c-17", "user": "ann", "host": "ws12", "pid": 4711, "app": "cad"},
                "server": "alpha",
                "since": "2026-11-21T12:00:00Z",
                "reason": "seats",
                "ahead": 0,
            }
        ],
        "total": 1,
        "usual": {"cad": 340.5},
        "silent": [],
    },
    "PoolView": {
        "pool": "acme",
        "server": "alpha",
        "state": "serving",
        "leader": "alpha",
        "term": 3,
        "applied_index": 812,
        "priority": ["alpha", "beta"],
        "servers": [
            {
                "name": "alpha",
                "role": "leader",
                "state": "up",
                "url": "http://127.0.0.1:7700",
                "incarnation": 1,
                "lease_remaining": 2.4,
                "in_use": 27,
                "allocated": 60,
            }
        ],
        "license": {"sequence": 7, "sha256": "9f86d081884c7d659a2feaa0c55ad015"},
        "trouble": [],
        "version": __version__,
        "pool_key": "mC5uDc1yQyW4m0Ds8w9m0CzH3q6M8Yb1xk7s8V3nP2E",
    },
    "FeatureView": _EXAMPLE_FEATURE,
    "FeatureList": {"features": [_EXAMPLE_FEATURE]},
    "RuleList": {
        "number": 3,
        "rules": [
            {"line": 16, "text": "reserve cad for ann: 2", "people": "ann", "held": 1, "idle": 1}
        ],
        "total": 1,
    },
    "PolicyDocument": {"number": 3, "text": _POLICY_TEXT},
    "PolicyRequest": {"text": _POLICY_TEXT},
    "PolicyInstalled": {"number": 3, "index": 812},
    "LicenseDocument": {"sequence": 7, "text": _LICENSE_TEXT, "codes": []},
    "Installed": {"sequence": 7, "index": 812},
    "LicensePreview": {"lines": ["cad: 170 seats now, 20 with this file"], "fewer": True},
    "RollbackPreview": {"to": 6, "available": [6, 5], "changes": {"lines": [], "fewer": False}},
    "RollbackRequest": {"to": 6},
    "CodeRequest": {"code": "LIC1.eyJjb3VudCI6MTB9.c2lnbmF0dXJl", "distribution": "alpha:10"},
    "ClockAnswer": {"clock": "2026-11-21T12:00:00Z", "index": 812},
    "LeaderRequest": {"server": "beta"},
    "LeaderAnswer": {"leader": "beta", "term": 4, "index": 813},
    "ServerRequest": {"name": "delta", "api": "http://delta:7700", "peer": "delta:7800"},
    "ServerAnswer": {"name": "delta", "state": "joining", "index": 814},
    "Health": {"alive": True},
    **routes.EXAMPLES,
    **credentials.EXAMPLES,
    **connection_file.EXAMPLES,
    "Readiness": {"ready": True, "state": "serving", "detail": ""},
}


def build_openapi_document() -> dict[str, Any]:
    """Return the OpenAPI 3.1 document for the whole API."""
    kinds = [Problem, Health]
    in_use = credentials.CredentialsInUse()
    connection_route = connection_file.build_connection_route(in_use)
    all_routes = (*ROUTES, in_use.build_route(), connection_route, OPENAPI_ROUTE)
    for route in all_routes:
        kinds += [
            kind for kind in (route.request, *route.responses.values()) if _is_msgspec_struct(kind)
        ]
    unique = list(dict.fromkeys(kinds))
    _, components = msgspec.json.schema_components(unique, ref_template=_REF)
    request_types = [*(call.request for call in all_routes), ClientInfo, SiteLimitsBody]
    response_fields = {
        kind.__name__: _required_response_fields(kind)
        for kind in _iter_body_types()
        if kind not in request_types
    }
    response_fields["Problem"] |= {"title", "type"}  # added by `build_problem_response`
    paths: dict[str, dict[str, Any]] = {}
    for route in all_routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _describe_operation(route)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "licraft",
            "version": __version__,
            "summary": "A floating-license server pool",
            "description": (
                "Errors are problem documents (RFC 9457) with a stable `code`; their `type` is "
                f"`{PROBLEM_TYPE}` followed by the code. Durations are in seconds. Requests with "
                "unknown fields, or with unknown or duplicate parameters, are rejected."
            ),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "paths": paths,
        "components": {
            "schemas": {
                **annotate_schemas(components, collect_field_descriptions(unique), response_fields),
                "ProblemCode": _error_code_schema(),
            },
            "securitySchemes": {
                "client": {"type": "http", "scheme": "bearer", "description": "Client token"},
                "admin": {"type": "http", "scheme": "bearer", "description": "Admin token"},
            },
        },
    }


@functools.lru_cache(maxsize=1)
def _openapi_document_json(path_prefix: str) -> bytes:
    return msgspec.json.encode(
        build_openapi_document() | {"servers": [{"url": path_prefix or "/"}]}
    )


def build_openapi_route(path_prefix: Callable[[], str]) -> Route:
    """Return the route of the document. `path_prefix` returns the path of the public URL."""
    return Route(
        name="openapi",
        method="GET",
        path="/v1/openapi.json",
        access=AccessLevel.OPEN,
        summary="Get this OpenAPI document",
        handler=lambda *_: msgspec.Raw(_openapi_document_json(path_prefix())),
        responses={200: dict},
        problems={},
    )


OPENAPI_ROUTE = build_openapi_route(str)


def _describe_operation(route: Route) -> dict[str, Any]:
    described: dict[str, Any] = {
        "operationId": route.name,
        "summary": route.summary,
        "tags": [_operation_tag(route)],
        "security": _security_requirements(route.access),
        "responses": {
            str(status): _describe_response(status, kind, route.media_type)
            for status, kind in route.responses.items()
        },
    }
    for status, codes in _error_codes_by_status(route).items():
        if str(status) not in described["responses"]:
            described["responses"][str(status)] = _describe_error_response(status, codes)
        else:
            # `GET /readyz` has its own 503, in addition to that of an overloaded server.
            content = described["responses"][str(status)]["content"]
            content |= _describe_error_response(status, codes)["content"]
    if arguments := [p for p in route.parameters if p.is_argument]:
        described["parameters"] = [_describe_parameter(p) for p in arguments]
    others = (p for p in route.parameters if not p.is_argument)
    notes = [route.details, *(f"Optional {p.location} {p.name}: {p.description}." for p in others)]
    if route.has_etag:
        notes.append("The response has an ETag.")
    if description := " ".join(notes).strip():
        described["description"] = description
    if route.request is not None:
        described["requestBody"] = _describe_request_body(route)
    return described


def _iter_body_types(kind: type[msgspec.Struct] = msgspec.Struct) -> Iterator[type[msgspec.Struct]]:
    """Yield every msgspec Struct type in the packages that define HTTP bodies."""
    for each in kind.__subclasses__():
        if each.__module__.startswith(_BODY_PACKAGES):
            yield each
            yield from _iter_body_types(each)


def _required_response_fields(kind: type[msgspec.Struct]) -> set[str]:
    """Return the names of the fields that a response of this type always includes."""
    fields = msgspec.structs.fields(kind)
    if kind.__struct_config__.omit_defaults:
        return {field.encode_name for field in fields if field.required}
    return {field.encode_name for field in fields if field.default is not msgspec.UNSET}


def _operation_tag(route: Route) -> str:
    """Return the OpenAPI tag under which a route is listed.

    The tag is "client" for client routes, "admin" for administrative routes, and "look" otherwise.
    """
    if route in CLIENT_ROUTES:
        return "client"
    return "admin" if route.access is AccessLevel.ADMIN else "look"


def _security_requirements(access: AccessLevel) -> list[dict[str, list[str]]]:
    if access is AccessLevel.OPEN:
        return []
    return [{"client": []}, {"admin": []}] if access is AccessLevel.ANY else [{"admin": []}]


def _error_codes_by_status(route: Route) -> dict[int, tuple[DenialCode, ...]]:
    """Return the error codes that a route can respond with, grouped by HTTP status.

    The result includes the generic errors that the route does not declare itself.
    """
    common: dict[int, tuple[DenialCode, ...]] = {
        400: (DenialCode.INVALID_REQUEST,),
        500: (DenialCode.INTERNAL,),
        503: (DenialCode.OVERLOADED,),
    }
    if route.access is not AccessLevel.OPEN:
        common[401] = (DenialCode.NOT_AUTHORIZED,)
    if route.access is AccessLevel.ADMIN:
        common[403] = (DenialCode.NOT_AUTHORIZED,)
    if IF_MATCH in route.parameters:
        common[412] = (DenialCode.PRECONDITION_FAILED,)
    if route.request is not None:
        common[413] = (DenialCode.TOO_LARGE,)
        common[431] = (DenialCode.TOO_LARGE,)
    merged = {
        status: tuple(dict.fromkeys((*route.problems.get(status, ()), *common.get(status, ()))))
        for status in {*common, *route.problems}
    }
    return dict(sorted(merged.items()))


def _describe_response(status: int, kind: Any, media: str) -> dict[str, Any]:
    if kind is None:
        return {"description": "Done"}
    if kind is dict:
        return {
            "description": "The OpenAPI document",
            "content": {"application/json": {"schema": {"type": "object"}}},
        }
    if kind is str:
        return {"description": "Done", "content": {media: {"schema": {"type": "string"}}}}
    name = kind.__name__
    if media == "text/event-stream":
        data = {
            "contentMediaType": "application/json",
            "contentSchema": {"$ref": _REF.format(name=name)},
        }
        fields = {"id": {"type": "string"}, "data": {"type": "string", **data}}
        schema = {"title": "EventMessage", "type": "object", "properties": fields}
        return {
            "description": "A stream of server-sent events",
            "content": {media: {"schema": schema}},
        }
    description = {201: "Granted", 503: "Not ready"}.get(status, "Done")
    example = EXAMPLES[name]
    if status == 503:
        example = {"ready": False, "state": "no_quorum", "detail": "the lease has expired"}
    schema = {"$ref": _REF.format(name=name)}
    return {
        "description": description,
        "content": {media: {"schema": schema, "example": example}},
    }


def _describe_error_response(status: int, codes: tuple[DenialCode, ...]) -> dict[str, Any]:
    described: dict[str, Any] = {
        "description": "; ".join(f"`{code.value}`: {PROBLEM_TITLES[code]}" for code in codes),
        "content": {
            "application/problem+json": {
                "schema": {"$ref": _REF.format(name="Problem")},
                "examples": {
                    code.value: {"value": _problem_example(status, code)} for code in codes
                },
            }
        },
    }
    if status == 503:
        described["headers"] = {
            "Retry-After": {
                "description": "Seconds to wait before retrying, if known",
                "schema": {"type": "integer", "minimum": 1},
            }
        }
    if status == 401:
        described["headers"] = {
            "WWW-Authenticate": {"description": "RFC 6750", "schema": {"type": "string"}}
        }
    return described


def _problem_example(status: int, code: DenialCode) -> dict[str, Any]:
    return {
        "status": status,
        "code": code.value,
        "detail": PROBLEM_TITLES[code],
        "title": PROBLEM_TITLES[code],
        "type": PROBLEM_TYPE + code.value,
    }


def _describe_parameter(parameter: Parameter) -> dict[str, Any]:
    return {
        "name": parameter.name,
        "in": parameter.location,
        "required": parameter.location == "path",
        "description": parameter.description,
        "schema": make_schema_portable(msgspec.json.schema(parameter.kind)),
        "example": parameter.example,
    }


def _describe_request_body(route: Route) -> dict[str, Any]:
    described: dict[str, Any]
    if route.request is str:
        described = {"text/yaml": {"schema": {"type": "string"}, "example": _LICENSE_TEXT}}
    else:
        name = route.request.__name__
        described = {
            "application/json": {
                "schema": {"$ref": _REF.format(name=name)},
                "example": EXAMPLES[name],
            }
        }
    size = route.max_body_bytes // 1024
    return {"required": True, "description": f"At most {size} KiB", "content": described}


def _error_code_schema() -> dict[str, Any]:
    """Return the schema of an enum that lists all error codes.

    No field uses this enum as its type, so generated clients still accept codes that are added
    later.
    """
    return {
        "type": "string",
        "description": "Stable error codes; new codes may be added, but none are renamed",
        "enum": [code.value for code in DenialCode],
    }


def _is_msgspec_struct(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)
