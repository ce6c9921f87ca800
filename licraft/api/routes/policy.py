"""Routes that show, install and restore the access policy, and synchronize its LDAP groups."""

from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Parameter, Route, RouteWithBody
from licraft.api.routes.common import INDEX, NOT_COMMITTED, Number, wrap_with_log_index_wait
from licraft.core.command_outcomes import DenialCode
from licraft.schema.ldap_groups import LdapGroupList, LdapMemberList, LdapSyncRequest
from licraft.schema.policies import (
    PolicyDocument,
    PolicyHistory,
    PolicyInstalled,
    PolicyPreview,
    PolicyRequest,
    PolicyRollbackRequest,
)

ROUTES: tuple[Route, ...] = (
    Route(
        name="policy",
        method="GET",
        path="/v1/policy",
        access=AccessLevel.ANY,
        summary="Get the access policy, which says who may use which features",
        handler=wrap_with_log_index_wait(lambda server, _: server.admin.views.get_policy()),
        responses={200: PolicyDocument},
        problems={503: (DenialCode.NO_QUORUM,)},
        parameters=(INDEX,),
        has_etag=True,
    ),
    RouteWithBody(
        name="install_policy",
        method="PUT",
        path="/v1/policy",
        access=AccessLevel.ADMIN,
        summary="Install an access policy, which says who may use which features",
        handler=lambda server, body, _: server.admin.change_handlers.install_policy(body),
        request=PolicyRequest,
        responses={200: PolicyInstalled},
        problems={409: (DenialCode.INVALID_REQUEST,), **NOT_COMMITTED},
        parameters=(IF_MATCH,),
    ),
    RouteWithBody(
        name="preview_policy",
        method="POST",
        path="/v1/policy/preview",
        access=AccessLevel.ADMIN,
        summary="Preview which current holders a policy would deny, and its likely mistakes",
        handler=lambda server, body, _: server.admin.policy_preview.preview(body),
        request=PolicyRequest,
        responses={200: PolicyPreview},
        problems={409: (DenialCode.INVALID_REQUEST,), 503: (DenialCode.NO_QUORUM,)},
        has_etag=True,
    ),
    Route(
        name="policy_history",
        method="GET",
        path="/v1/policy/history",
        access=AccessLevel.ADMIN,
        summary="List the installed policy and the earlier ones",
        handler=lambda server, *_: server.admin.change_handlers.policy_history.list_policies(),
        responses={200: PolicyHistory},
        problems={},
        has_etag=True,
    ),
    Route(
        name="past_policy",
        method="GET",
        path="/v1/policy/history/{number}",
        access=AccessLevel.ADMIN,
        summary="Get an earlier policy",
        handler=lambda server, _, params: server.admin.change_handlers.policy_history.get_policy(
            int(params["number"])
        ),
        responses={200: PolicyDocument},
        problems={404: (DenialCode.NOT_FOUND,)},
        parameters=(Parameter("number", "path", Number, "The policy's number", "3"),),
        has_etag=True,
    ),
    RouteWithBody(
        name="roll_back_policy",
        method="POST",
        path="/v1/policy/rollback",
        access=AccessLevel.ADMIN,
        summary="Install an earlier policy again, under the next number; idempotent",
        handler=lambda server, body, _: server.admin.change_handlers.policy_history.roll_back(body),
        request=PolicyRollbackRequest,
        responses={200: PolicyInstalled},
        problems={
            404: (DenialCode.NOT_FOUND,),
            409: (DenialCode.INVALID_REQUEST,),
            **NOT_COMMITTED,
        },
        parameters=(IF_MATCH,),
    ),
    Route(
        name="ldap_groups",
        method="GET",
        path="/v1/policy/groups",
        access=AccessLevel.ANY,
        summary="List the policy's LDAP groups, with their sizes and last synchronization",
        handler=lambda server, *_: server.admin.ldap.list_groups(),
        responses={200: LdapGroupList},
        problems={},
    ),
    Route(
        name="ldap_members",
        method="GET",
        path="/v1/policy/groups/members",
        access=AccessLevel.ADMIN,
        summary="List the members of the policy's LDAP groups",
        handler=lambda server, *_: server.admin.ldap.list_members(),
        responses={200: LdapMemberList},
        problems={},
    ),
    RouteWithBody(
        name="sync_ldap_groups",
        method="POST",
        path="/v1/policy/groups/sync",
        access=AccessLevel.ADMIN,
        summary="Synchronize the policy's LDAP groups now",
        details="Returns 409 if the directory cannot be read. Synchronizing can take two minutes, "
        "and so can previewing or installing a policy that has new LDAP groups.",
        handler=lambda server, body, _: server.admin.ldap.sync_now(body),
        request=LdapSyncRequest,
        responses={200: LdapGroupList},
        problems={409: (DenialCode.INVALID_REQUEST,), **NOT_COMMITTED},
    ),
)

EXAMPLES: dict[str, Any] = {
    "LdapGroupList": {
        "groups": [
            {
                "name": "cad designers",
                "size": 212,
                "synced_at": "2026-11-21T12:00:00Z",
                "unresolved": 0,
                "pending_removals": 0,
                "problem": "",
            }
        ],
        "error": "",
    },
    "LdapMemberList": {"members": {"cad designers": ["ann", "bob"]}},
    "LdapSyncRequest": {"accept": ["cad designers"]},
    "PolicyHistory": {
        "policies": [{"number": 4, "installed_at": "2026-11-21T12:00:00Z", "installed_by": "erika"}]
    },
    "PolicyRollbackRequest": {"to": 3},
    "PolicyPreview": {
        "number": 4,
        "doubts": [],
        "missing": [],
        "rules": [{"line": 3, "rule": "deny cad for host ws66", "refused": ["ann"]}],
    },
}
