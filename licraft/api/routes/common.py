"""Parameters, error responses and helpers that several route modules share."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from inspect import isawaitable
from typing import Annotated, Any, Protocol

from msgspec import Meta

from licraft.api.roles import CURRENT_CALLER, Caller
from licraft.api.route_declaration import Parameter, RouteHandler
from licraft.core.command_outcomes import DenialCode
from licraft.schema.administrators import CLIENT, GUEST
from licraft.schema.checkouts import ClientInfo
from licraft.schema.fields import Name
from licraft.server.license_server import LicenseServer
from licraft.util.user_host_matching import matches_user_and_host

Number = Annotated[str, Meta(pattern=r"^[0-9]{1,15}$(?!\n)")]
SmallLimit = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,3}$(?!\n)")]
Limit = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,5}$(?!\n)")]
Flag = Annotated[str, Meta(pattern=r"^(true|false)$(?!\n)")]

FEATURE = Parameter("name", "path", Name, "The feature's name", "cad")
INDEX = Parameter(
    "index",
    "query",
    Number,
    "Wait until this server has applied the log up to this `index`, taken from the response to a "
    "change; 503 `no_quorum` if that takes more than five seconds",
    "812",
)
SITES = Parameter(
    "sites",
    "query",
    Flag,
    "`true` includes the pool's sites, and names those that are `unreached`",
    "true",
)

# In Java and C, one more argument would break every call of an existing operation.
USER_FILTER = Parameter("user", "query", Name, "filter by user", "ann", is_argument=False)
HOST_FILTER = Parameter("host", "query", Name, "filter by host", "ws12", is_argument=False)

UNAVAILABLE = {
    429: (DenialCode.OVERLOADED,),
    503: (DenialCode.NO_QUORUM, DenialCode.RECOVERING, DenialCode.DRAINING),
}
"""The errors of a server that cannot serve clients now; the client tries another server."""
UNAVAILABLE_OR_UNKNOWN = {**UNAVAILABLE, 503: (*UNAVAILABLE[503], DenialCode.OUTCOME_UNKNOWN)}
"""The same for a client's request that commits a lasting change."""
NOT_COMMITTED = {
    429: (DenialCode.OVERLOADED,),
    503: (DenialCode.NO_QUORUM, DenialCode.DRAINING, DenialCode.OUTCOME_UNKNOWN),
}
"""The errors of a change that has to be committed to the Raft log."""


def wrap_with_log_index_wait(
    view: Callable[[LicenseServer, Mapping[str, str]], Any],
) -> RouteHandler:
    """Wrap a read-only handler so that callers can read their own earlier writes.

    If the request has an `index` parameter, `view` is called only after this server has applied the
    Raft log up to that index.
    """

    async def wait_and_show(server: LicenseServer, parameters: Mapping[str, str]) -> Any:
        if (
            problem := await server.admin.views.wait_for_index(int(parameters["index"]))
        ) is not None:
            return problem
        found = view(server, parameters)
        return await found if isawaitable(found) else found

    def handle(
        server: LicenseServer, _: None, parameters: Mapping[str, str]
    ) -> Any | Awaitable[Any]:
        return (
            wait_and_show(server, parameters) if "index" in parameters else view(server, parameters)
        )

    return handle


def includes_sites(server: LicenseServer, parameters: Mapping[str, str]) -> bool:
    """Return whether a list should include sites, and the pool has any."""
    return parameters.get("sites") == "true" and len(server.state.sites) > 0


class _HasClient(Protocol):
    @property
    def client(self) -> ClientInfo | None: ...


def filter_by_client[RowT: _HasClient](
    rows: Iterable[RowT], parameters: Mapping[str, str]
) -> Iterator[RowT]:
    """Select the rows that match the `user` and `host` parameters, as checkouts would."""
    user = parameters.get("user", "")
    host = parameters.get("host", "")
    return (each for each in rows if matches_user_and_host(user, host, each.client or ClientInfo()))


def get_caller() -> Caller:
    """Return the caller of the current request, whose route must not be an open or cached one."""
    caller = CURRENT_CALLER.get()
    return caller if isinstance(caller, Caller) else Caller(CLIENT)


def is_guest() -> bool:
    """Return whether the current request comes from a caller without a token."""
    return get_caller().role == GUEST


def wrap_with_site_refresh(view: RouteHandler) -> RouteHandler:
    """Wrap a read-only handler so that, at a parent, it sees the sites' current use."""

    async def refresh_and_show(
        server: LicenseServer, body: Any, parameters: Mapping[str, str]
    ) -> Any:
        await server.admin.company.refresh_use()
        found = view(server, body, parameters)
        return await found if isawaitable(found) else found

    def handle(server: LicenseServer, body: Any, parameters: Mapping[str, str]) -> Any:
        if len(server.state.sites) > 0:
            return refresh_and_show(server, body, parameters)
        return view(server, body, parameters)

    return handle


async def after_catching_up(server: LicenseServer, handle: Callable[[], Any]) -> Any:
    """Run `handle` once the server has applied what the client may just have changed elsewhere."""
    await server.read_barrier.wait()
    result = handle()
    return await result if isawaitable(result) else result
