"""Routes that show, preview and install the license file."""

from __future__ import annotations

from typing import Literal

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import Parameter, Route, RouteWithBody
from licraft.api.routes.common import (
    INDEX,
    NOT_COMMITTED,
    wrap_with_log_index_wait,
    wrap_with_site_refresh,
)
from licraft.core.command_outcomes import DenialCode
from licraft.errors import LicenseError
from licraft.licensing.pasted_text import find_mailed_license
from licraft.schema.licenses import CodeRequest, Installed, LicenseDocument, LicensePreview
from licraft.util.delivered_text import unwrap_json

_ALONE_PARAMETER = Parameter(
    "alone",
    "query",
    Literal["true"],
    "Also remove the license codes of all other vendors",
    "true",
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
        return text  # The handler rejects an email with several licenses.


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
    ),
    RouteWithBody(
        name="install_license",
        method="PUT",
        path="/v1/license",
        access=AccessLevel.ADMIN,
        summary="Install a license file with a higher sequence number",
        details="The body is the license file itself.",
        handler=lambda server, text, parameters: server.admin.change_handlers.install_license(
            _unwrap_license(text), "alone" in parameters
        ),
        request=str,
        responses={200: Installed},
        problems=_INSTALL_ERRORS,
        parameters=(_ALONE_PARAMETER,),
    ),
    RouteWithBody(
        name="preview_license",
        method="POST",
        path="/v1/license/preview",
        access=AccessLevel.ADMIN,
        summary="Preview which features would lose seats with a license file or license codes",
        handler=wrap_with_site_refresh(
            lambda server, text, parameters: server.admin.change_handlers.preview_license(
                _unwrap_license(text), "alone" in parameters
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
    ),
)
