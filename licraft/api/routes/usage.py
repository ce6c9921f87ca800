"""Routes for the usage history, the usage log, usage reports and usage statements."""

from collections.abc import AsyncIterator, Mapping
from typing import Annotated, Any, Literal

from msgspec import Meta

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import Parameter, Route, RouteWithBody
from licraft.core.command_outcomes import DenialCode
from licraft.errors import LicenseError
from licraft.licensing.statements import read_statements
from licraft.schema.events import PoolEvent
from licraft.schema.history import History
from licraft.schema.personal_data import PersonalRecord
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteName
from licraft.schema.statement_files import StatementDigest, StatementFile
from licraft.schema.usage_report import Counting, SiteUsageLog, UsageLogFile, UseSheet
from licraft.schema.usage_statement import MONTH_PATTERN, SignedStatement
from licraft.server.license_server import LicenseServer

_Hours = Annotated[str, Meta(pattern=r"^([1-9]|1[0-9]|2[0-4])$(?!\n)")]
_Time = Annotated[str, Meta(pattern=r"^[0-9]{4}-[0-9]{2}-[0-9]{2}(T[0-9:.]{5,15}Z)?$(?!\n)")]

_Span = Literal["7d", "30d", "12m", "18m", "yesterday"]
_Breakdown = Literal["group", "project", "version"]
_Day = Annotated[str, Meta(pattern=r"^[0-9]{4}-[0-9]{2}-[0-9]{2}$(?!\n)")]
_Zone = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_+/-]{1,64}$(?!\n)")]
_File = Annotated[str, Meta(min_length=1, max_length=256)]
_Month = Annotated[str, Meta(pattern=MONTH_PATTERN)]
_Hash = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}$(?!\n)")]
_Features = Annotated[str, Meta(min_length=1, max_length=4096)]
_Vendor = Annotated[str, Meta(min_length=1, max_length=128)]
_User = Annotated[str, Meta(min_length=1, max_length=256)]
_Purpose = Annotated[str, Meta(min_length=1, max_length=300)]
_SiteOrOwn = Annotated[str, Meta(pattern=r"^(-|[A-Za-z0-9][A-Za-z0-9._-]{0,62})$(?!\n)")]

_SITE = Parameter("site", "query", SiteName, "Read this site's uploaded log instead", "lyon")


def _read_usage_log(
    server: LicenseServer, _: None, parameters: Mapping[str, str]
) -> AsyncIterator[bytes] | Problem:
    log = server.activity.usage_log
    bounds = (parameters.get("from", ""), parameters.get("to", ""))
    site = parameters.get("site", "")
    file = parameters.get("file")
    lines = log.read_file(file, *bounds, site) if file else log.read(*bounds, site)
    if isinstance(lines, Problem):
        return lines
    return server.admin.read_auditor.audit_stream(lines, parameters.get("purpose", ""))


async def _get_report(server: LicenseServer, _: None, parameters: Mapping[str, str]) -> object:
    report = await server.admin.usage_reports.get_report(parameters)
    await server.admin.read_auditor.audit_report(report)
    return report


def _list_personal_data(
    server: LicenseServer, _: None, parameters: Mapping[str, str]
) -> AsyncIterator[bytes] | Problem:
    if not (user := parameters.get("user", "").strip()):
        return Problem(400, DenialCode.INVALID_REQUEST, "give a user name", field="user")
    records = server.admin.personal_data.list_records(user)
    return server.admin.read_auditor.audit_stream(records, f"everything about {user}")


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
    Route(
        name="history",
        method="GET",
        path="/v1/history",
        access=AccessLevel.ANY,
        summary="Get each feature's usage over the last hours",
        handler=lambda server, _, parameters: server.admin.history.recent_history(
            float(parameters.get("hours", "24"))
        ),
        responses={200: History},
        problems={},
        parameters=(Parameter("hours", "query", _Hours, "The number of hours, at most 24", "8"),),
    ),
    Route(
        name="usage",
        method="GET",
        path="/v1/usage",
        access=AccessLevel.ADMIN,
        summary="Download the whole pool's usage log, one `PoolEvent` per line",
        handler=_read_usage_log,
        responses={200: PoolEvent},
        problems={},
        parameters=(
            Parameter("from", "query", _Time, "Events from this time on", "2026-11-01"),
            Parameter("to", "query", _Time, "Events before this time", "2026-12-01"),
            Parameter(
                "file",
                "query",
                _File,
                "Only the events in this file, as named by `/v1/usage/summaries`",
                "alpha/usage-000012-2026-11-21",
            ),
            _SITE,
            Parameter(
                "purpose",
                "query",
                _Purpose,
                "What to record in the audit log",
                "the checkouts of ann",
            ),
        ),
        media_type="application/x-ndjson",
    ),
    Route(
        name="personal_data",
        method="GET",
        path="/v1/usage/personal-data",
        access=AccessLevel.ADMIN,
        summary="List what this server stores about a user, one `PersonalRecord` per line",
        details="Ask every server, because each may have records that the others do not.",
        handler=_list_personal_data,
        responses={200: PersonalRecord},
        problems={},
        parameters=(Parameter("user", "query", _User, "The user's name (required)", "ann"),),
        media_type="application/x-ndjson",
    ),
    Route(
        name="usage_summaries",
        method="GET",
        path="/v1/usage/summaries",
        access=AccessLevel.ADMIN,
        summary="Download the summaries of the usage log, one `UsageLogFile` per line",
        handler=lambda server, _, parameters: server.admin.read_auditor.audit_stream(
            server.activity.usage_log.read_summaries(
                parameters.get("from", ""), parameters.get("site", "")
            )
        ),
        responses={200: UsageLogFile},
        problems={},
        parameters=(
            Parameter("from", "query", _Time, "Events from this time on", "2026-11-01"),
            _SITE,
        ),
        media_type="application/x-ndjson",
    ),
    Route(
        name="usage_sites",
        method="GET",
        path="/v1/usage/sites",
        access=AccessLevel.ADMIN,
        summary="List the usage logs that sites have uploaded, one `SiteUsageLog` per line",
        handler=lambda server, _, __: server.admin.read_auditor.audit_stream(
            server.admin.usage_reports.list_site_logs()
        ),
        responses={200: SiteUsageLog},
        problems={},
        media_type="application/x-ndjson",
    ),
    Route(
        name="usage_report",
        method="GET",
        path="/v1/usage/report",
        access=AccessLevel.ADMIN,
        summary="Compare licensed seats with demand; 202 while the report is being computed",
        details="`span` is `7d`, `30d`, `12m`, `18m` or `yesterday`. At a parent, the figures "
        "include all sites. A report for one site has no `licensed`, `buy` or `idle`. The "
        "`reason` for a denial at a product's cap is cap_reached.",
        handler=_get_report,
        responses={200: UseSheet, 202: Counting},
        problems={
            404: (DenialCode.NOT_FOUND,),
            429: (DenialCode.OVERLOADED,),
            503: (DenialCode.DRAINING,),
        },
        parameters=(
            Parameter(
                "span",
                "query",
                _Span,
                "The report period; 30 days if neither a span nor a date is given",
                "12m",
            ),
            Parameter("from", "query", _Day, "The first day, instead of a span", "2026-10-01"),
            Parameter("to", "query", _Day, "The last day; today by default", "2026-10-31"),
            Parameter("zone", "query", _Zone, "The time zone of the days", "Europe/Berlin"),
            Parameter("site", "query", _SiteOrOwn, "Only this site; `-` for the parent", "lyon"),
            Parameter("by", "query", _Breakdown, "Add this breakdown instead of `sites`", "group"),
        ),
    ),
    Route(
        name="usage_statement",
        method="GET",
        path="/v1/usage/statement",
        access=AccessLevel.ADMIN,
        summary="Get a month's signed usage statement; 202 while it is being computed",
        details="A site responds with 409. Features of several vendors in one statement are a 400.",
        handler=lambda server, _, parameters: server.admin.usage_reports.get_statement(parameters),
        responses={200: SignedStatement, 202: Counting},
        problems={
            409: (DenialCode.INVALID_REQUEST,),
            429: (DenialCode.OVERLOADED,),
            503: (DenialCode.DRAINING, DenialCode.NO_QUORUM),
        },
        parameters=(
            Parameter("month", "query", _Month, "The UTC month; last month by default", "2026-10"),
            Parameter("previous", "query", _Hash, "The previous statement's hash", "5f" * 32),
            Parameter("vendor", "query", _Vendor, "Only this key's or name's features", "Acme"),
            Parameter("features", "query", _Features, "Only these features, one per line", "cad"),
        ),
    ),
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
    "UsageLogFile": {"file": "alpha/usage-000012-2026-11-21", "summary": ""},
    "SiteUsageLog": {
        "site": "lyon",
        "begin": "2026-10-05T08:12:40.125000Z",
        "until": "2026-11-21T11:58:20Z",
        "is_pruned": False,
        "is_removed": False,
        "is_late": False,
        "leased": {"cad": 12},
        "checkouts": "",
    },
    "PersonalRecord": {
        "store": "LDAP groups",
        "id": "design",
        "text": "member of design",
        "time": "",
        "data": {},
    },
    "Counting": {"done": 0.4, "behind": 0},
    "SignedStatement": {
        "statement": {
            "version": 1,
            "pool": "acme",
            "pool_key": "Zt0kqVt3oCzVvJ8uG0m1Yb7nH2eXw5sLr9dPaQ4fTiE",
            "instance": "3f9c2a71be04",
            "month": "2026-10",
            "created": "2026-11-01T06:00:00Z",
            "previous": "",
            "features": [
                {
                    "feature": "cad",
                    "licensed": [
                        {"since": "2026-10-01T00:00:00Z", "seats": 10, "uncounted": False}
                    ],
                    "peak": 12,
                    "seat_hours": 1480.5,
                    "peak_above": 2,
                    "seat_hours_above": 6.25,
                    "products": [],
                }
            ],
            "gaps": [],
        },
        "signature": "bW9udGhseQ...",
    },
    "UseSheet": {
        "server": "alpha",
        "time": "2026-11-21T12:00:00Z",
        "zone": "Europe/Berlin",
        "first": "2026-11-20",
        "last": "2026-11-20",
        "notes": [],
        "steps": ["2026-11-20"],
        "features": [
            {
                "feature": "cad",
                "licensed": 100,
                "peak": 90,
                "wanted": 90,
                "enough": 88,
                "requests": 412,
                "denied": 0,
                "buy": None,
                "idle": None,
                "advice": "88 seats would have served 99 % of the requests at once.",
                "licensed_steps": [100],
                "wanted_steps": [90],
                "enough_steps": [],
            }
        ],
        "csv": "feature,seats,peak,...",
        "denials": {
            "first": "2026-11-20",
            "last": "2026-11-20",
            "total": 0,
            "askers": [],
            "csv": "feature,user,host,...",
        },
    },
    "StatementFile": {"text": '{"statement": {...}, "signature": "..."}'},
    "StatementDigest": {"month": "2026-10", "hash": "5f" * 32, "is_provisional": False},
}
