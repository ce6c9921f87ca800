"""The route that verifies a saved usage statement, so that the next can be chained to it."""

from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import Route, RouteWithBody
from licraft.core.command_outcomes import DenialCode
from licraft.errors import LicenseError
from licraft.licensing.statements import read_statements
from licraft.schema.problems import Problem
from licraft.schema.statement_files import StatementDigest, StatementFile


def _verify_statement(text: str, pool_key: str) -> StatementDigest | Problem:
    try:
        found = max(read_statements(text), key=lambda each: each.statement.month)
    except LicenseError as error:
        return Problem(409, DenialCode.INVALID_REQUEST, str(error))
    if found.statement.pool_key != pool_key:
        detail = "the statement is from a pool with another key: choose one of this pool"
        return Problem(409, DenialCode.INVALID_REQUEST, detail)
    return StatementDigest(found.statement.month, found.hash, found.statement.is_provisional)


ROUTES: tuple[Route, ...] = (
    RouteWithBody(
        name="verify_statement",
        method="POST",
        path="/v1/usage/statement/verify",
        access=AccessLevel.ADMIN,
        summary="Verify a usage statement file of this pool, and get its hash",
        details="Returns 409 if this pool did not sign the statement.",
        handler=lambda server, body, _: _verify_statement(body.text, server.state.pool_key),
        request=StatementFile,
        responses={200: StatementDigest},
        problems={409: (DenialCode.INVALID_REQUEST,)},
    ),
)

EXAMPLES: dict[str, Any] = {
    "StatementFile": {"text": '{"statement": {...}, "signature": "..."}'},
    "StatementDigest": {"month": "2026-10", "hash": "5f" * 32, "is_provisional": False},
}
