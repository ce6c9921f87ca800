"""Routes that show, preview and install the license file."""

from collections.abc import Awaitable, Mapping
from typing import Annotated, Any, Literal

from msgspec import Meta

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.checkouts import list_checkouts
from licraft.api.routes.common import (
    INDEX,
    NOT_COMMITTED,
    after_catching_up,
    wrap_with_log_index_wait,
    wrap_with_site_refresh,
)
from licraft.core.command_outcomes import DenialCode
from licraft.errors import LicenseError
from licraft.licensing.pasted_text import find_mailed_license
from licraft.schema.fields import Name
from licraft.schema.license_updates import AcceptRequest, LicenseUpdateList, UpdateResult
from licraft.schema.licenses import (
    CodeRequest,
    Installed,
    LicenseDocument,
    LicensePreview,
    RollbackPreview,
    RollbackRequest,
)
from licraft.schema.problems import Problem
from licraft.server.license.ending_checkouts import HolderLister
from licraft.server.license_server import LicenseServer
from licraft.util.delivered_text import unwrap_json

_ALONE_PARAMETER = Parameter(
    "alone",
    "query",
    Literal["true"],
    "Also remove the license codes of all other vendors",
    "true",
)
_FORCE_PARAMETER = Parameter(
    "force",
    "query",
    Literal["true"],
    "Install the file even if it has no usable code",
    "true",
    is_argument=False,
)
_ADD_PARAMETER = Parameter(
    "add",
    "query",
    Literal["true"],
    "The body has license codes instead of a file: add all of them, or none",
    "true",
    is_argument=False,
)
_TO_PARAMETER = Parameter(
    "to",
    "query",
    Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,15}$(?!\n)")],
    "The file's sequence number; by default, that of the previous file",
    "7",
)
_VENDOR_PARAMETER = Parameter(
    "vendor", "path", Name, "The fingerprint of the vendor's key", "91d617912ded6c03"
)
_ACCEPT_PARAMETER = Parameter(
    "accept", "query", Literal["true"], "Also install the codes that would be held", "true"
)
_INSTALL_ERRORS = {
    409: (DenialCode.STALE_SEQUENCE,),
    422: (DenialCode.INVALID_LICENSE,),
    **NOT_COMMITTED,
}


def _unwrap_license(text: str) -> str:
    """Return the license in a saved email or in `GET /v1/license`, or else the text itself."""
    try:
        return find_mailed_license(text.encode()) or unwrap_json(text)
    except LicenseError:
        return text  # The handler rejects an email with no license, or with several.


def _install(
    server: LicenseServer, text: str, parameters: Mapping[str, str]
) -> Awaitable[Installed | Problem]:
    handlers = server.admin.change_handlers
    if "add" in parameters:
        return handlers.add_license_codes(text)
    return handlers.install_license(
        _unwrap_license(text), "alone" in parameters, "force" in parameters
    )


def _make_holder_lister(server: LicenseServer) -> HolderLister:
    return lambda feature: list_checkouts(
        server, {"sites": "true"} | ({"feature": feature} if feature else {})
    )


ROUTES: tuple[Route, ...] = (
    Route(
        name="license",
        method="GET",
        path="/v1/license",
        access=AccessLevel.ANY,
        summary="Get the installed license file",
        handler=wrap_with_log_index_wait(lambda server, _: server.admin.views.get_license()),
        responses={200: LicenseDocument},
        problems={503: (DenialCode.NO_QUORUM,)},
        parameters=(INDEX,),
        has_etag=True,
    ),
    RouteWithBody(
        name="install_license",
        method="PUT",
        path="/v1/license",
        access=AccessLevel.ADMIN,
        summary="Install a license file with a higher sequence number",
        details=(
            "The body is the license file itself. A file whose comment says that it keeps the "
            "installed codes is added to them."
        ),
        handler=_install,
        request=str,
        responses={200: Installed},
        problems=_INSTALL_ERRORS,
        parameters=(_ALONE_PARAMETER, _FORCE_PARAMETER, _ADD_PARAMETER, IF_MATCH),
    ),
    RouteWithBody(
        name="preview_license",
        method="POST",
        path="/v1/license/preview",
        access=AccessLevel.ADMIN,
        summary="Preview which terms would get narrower with a license file or license codes",
        handler=wrap_with_site_refresh(
            lambda server, text, parameters: server.admin.change_handlers.preview_license(
                _unwrap_license(text), "alone" in parameters, _make_holder_lister(server)
            )
        ),
        request=str,
        responses={200: LicensePreview},
        problems={
            409: (DenialCode.STALE_SEQUENCE,),
            422: (DenialCode.INVALID_LICENSE,),
            503: (DenialCode.NO_QUORUM,),
        },
        parameters=(_ALONE_PARAMETER,),
        has_etag=True,
    ),
    Route(
        name="preview_license_rollback",
        method="GET",
        path="/v1/license/rollback",
        access=AccessLevel.ADMIN,
        summary="Preview a return to an earlier license file",
        handler=wrap_with_site_refresh(
            lambda server, _, parameters: after_catching_up(
                server,
                lambda: server.admin.change_handlers.preview_license_rollback(
                    int(parameters.get("to", 0)), _make_holder_lister(server)
                ),
            )
        ),
        responses={200: RollbackPreview},
        problems={
            409: (DenialCode.STALE_SEQUENCE,),
            422: (DenialCode.INVALID_LICENSE,),
            503: (DenialCode.NO_QUORUM,),
        },
        parameters=(_TO_PARAMETER,),
        has_etag=True,
    ),
    RouteWithBody(
        name="roll_back_license",
        method="POST",
        path="/v1/license/rollback",
        access=AccessLevel.ADMIN,
        summary="Install the codes of an earlier license file again; idempotent",
        handler=lambda server, body, _: server.admin.change_handlers.roll_back_license(body),
        request=RollbackRequest,
        responses={200: Installed},
        problems=_INSTALL_ERRORS,
        parameters=(IF_MATCH,),
    ),
    Route(
        name="license_updates",
        method="GET",
        path="/v1/license/updates",
        access=AccessLevel.ADMIN,
        summary="List the vendors' addresses for license updates, and the latest checks",
        handler=lambda server, *_: server.admin.license_updates.list_vendors(),
        responses={200: LicenseUpdateList},
        problems={},
        has_etag=True,
    ),
    RouteWithBody(
        name="apply_license_update",
        method="POST",
        path="/v1/license/updates/{vendor}",
        access=AccessLevel.ADMIN,
        summary="Install the codes in a file that a vendor has published; idempotent",
        details="The body is the file at the vendor's `url`.",
        handler=lambda server, text, parameters: server.admin.license_updates.apply_file(
            parameters["vendor"], text, "accept" in parameters
        ),
        request=str,
        responses={200: UpdateResult},
        problems=_INSTALL_ERRORS,
        parameters=(_VENDOR_PARAMETER, _ACCEPT_PARAMETER, IF_MATCH),
    ),
    Route(
        name="refresh_license_update",
        method="POST",
        path="/v1/license/updates/{vendor}/refresh",
        access=AccessLevel.ADMIN,
        summary="Have this server fetch and install a vendor's published codes now; idempotent",
        details="The download can take a minute.",
        handler=lambda server, _, parameters: server.admin.license_updates.refresh(
            parameters["vendor"]
        ),
        responses={200: UpdateResult},
        problems=_INSTALL_ERRORS,
        parameters=(_VENDOR_PARAMETER,),
    ),
    RouteWithBody(
        name="preview_license_update",
        method="POST",
        path="/v1/license/updates/{vendor}/preview",
        access=AccessLevel.ADMIN,
        summary="Preview the installation of the vendor's codes that this server holds",
        handler=wrap_with_site_refresh(
            lambda server, body, parameters: server.admin.license_updates.preview(
                parameters["vendor"], body, _make_holder_lister(server)
            )
        ),
        request=AcceptRequest,
        responses={200: LicensePreview},
        problems={422: (DenialCode.INVALID_LICENSE,), 503: (DenialCode.NO_QUORUM,)},
        parameters=(_VENDOR_PARAMETER,),
        has_etag=True,
    ),
    RouteWithBody(
        name="accept_license_update",
        method="POST",
        path="/v1/license/updates/{vendor}/accept",
        access=AccessLevel.ADMIN,
        summary="Install the vendor's codes that this server holds; idempotent",
        handler=lambda server, body, parameters: server.admin.license_updates.accept(
            parameters["vendor"], body
        ),
        request=AcceptRequest,
        responses={200: UpdateResult},
        problems=_INSTALL_ERRORS,
        parameters=(_VENDOR_PARAMETER, IF_MATCH),
    ),
    RouteWithBody(
        name="add_code",
        method="POST",
        path="/v1/license/codes",
        access=AccessLevel.ADMIN,
        summary="Add a license code to the license file; idempotent",
        handler=lambda server, body, _: server.admin.change_handlers.add_license_code(body),
        request=CodeRequest,
        responses={200: Installed},
        problems=_INSTALL_ERRORS,
        parameters=(IF_MATCH,),
    ),
)

EXAMPLES: dict[str, Any] = {
    "LicenseUpdateList": {
        "automatic": True,
        "vendors": [
            {
                "vendor": "91d617912ded6c03",
                "url": f"https://vendor.example/updates/{'4f0c' * 8}.update",
                "checked_at": "2026-11-21T12:00:00Z",
            }
        ],
    },
    "AcceptRequest": {"codes": ["4711:2027"]},
    "UpdateResult": {"added": ["4711:2027"], "held": [], "note": "", "sequence": 8, "index": 1207},
}
