"""Who may use which route. A new route fails here until its access is decided."""

import pytest
from support.virtual.api_administrator import Administrator

from licraft.api.connection_file import build_connection_route
from licraft.api.credentials import CredentialsInUse
from licraft.api.endpoint import Endpoint
from licraft.api.http.response import Response
from licraft.api.openapi.document import build_openapi_route
from licraft.api.roles import Caller
from licraft.api.router import Router
from licraft.api.routes import ROUTES
from licraft.api.web_ui import WebUi
from licraft.testing import InProcessPool

ADMINS = {"admin token", "administers", "signed-in administers"}
READERS = {"reads", "signed-in reads"} | ADMINS
HELPDESK = {"helpdesk", "signed-in helpdesk"}
APPLICATIONS = {"client", "client without names"} | ADMINS
WITH_NAMES = {"client"} | HELPDESK | READERS
WITH_TOKEN = {"client without names"} | WITH_NAMES
GUESTS = {"guest with names", "guest with seats"}
EVERYONE = {"guest"} | GUESTS | WITH_TOKEN

ACCESS = [
    (EVERYONE, "healthz readyz me openapi site_lease site_watch site_result site_usage"),
    (
        GUESTS | WITH_TOKEN,
        """pool features feature feature_changes history transfers failovers check
        list_authorizations queue denials events""",
    ),
    ({"guest with names"} | WITH_NAMES, "rules reservations offline bookings asks ask named_users"),
    (WITH_TOKEN, "license metrics"),
    (WITH_NAMES, "policy ldap_groups sites site parent own_seats preview_release"),
    (
        APPLICATIONS,
        """checkout checkout_all heartbeat checkin take_offline renew_offline return_offline
        book change_booking end_own_booking""",
    ),
    ({"client"} | ADMINS, "release make_release"),
    (
        HELPDESK | ADMINS,
        """remove_authorization serve_first preview_change make_change add_named_user
        remove_named_user parse_user_list""",
    ),
    (
        READERS,
        """audit usage usage_summaries usage_sites usage_report usage_statement verify_statement
        personal_data
        preview_license preview_license_rollback license_updates preview_policy policy_history
        past_policy ldap_members notices administrators credentials""",
    ),
    ({"signed-in helpdesk", "signed-in reads"} | ADMINS, "add_administrator"),
    (
        ADMINS,
        """write_off end_booking distribute add_allocations bound_borrowing install_license
        roll_back_license apply_license_update refresh_license_update preview_license_update
        accept_license_update add_code install_policy roll_back_policy sync_ldap_groups set_pool
        set_clock lead add_server remove_server set_leader_priority drain_server undrain_server
        server_log reload_server restart_server stop_server add_site set_site_limits revoke_site
        write_off_site remove_site join_parent leave_parent saved record_backup restore
        preview_settings import_settings restore_usage test_notices remove_administrator
        connection_file""",
    ),
]
ROLES = "helpdesk", "reads", "administers"


def list_routes():
    credentials = CredentialsInUse()
    own = credentials.build_route(), build_connection_route(credentials), build_openapi_route(str)
    return *ROUTES, *own


def format_call(route):
    path = {each.name: each.example for each in route.parameters if each.location == "path"}
    return f"{route.method} {route.path.format(**path)}"


async def prepare(pool):
    """Return an administrator of a server with all routes, and the personal token of each role."""
    admin = Administrator(pool, "alpha", "ann")
    endpoints = [Endpoint(route, pool.server("alpha"), admin.access) for route in list_routes()]
    admin.router = Router(endpoints, WebUi())
    tokens = {}
    for role in ROLES:
        request = {"name": role, "role": role, "expires_in": 600}
        tokens[role] = (await admin.send("POST /v1/administrators", request)).body["token"]
    end_s = pool.server("alpha").clock.wall() + 600
    people = {f"id-{role}".encode(): Caller(role, "erika", "42", end_s) for role in ROLES}
    admin.access.set_verifier(people.get)
    return admin, tokens | {f"signed-in {role}": f"id-{role}" for role in ROLES}


def find_allowed(person):
    routed = {route.name: person.route(format_call(route)) for route in list_routes()}
    refused = {name: each.status for name, each in routed.items() if isinstance(each, Response)}
    assert set(refused.values()) <= {401, 403}
    return routed.keys() - refused.keys()


async def test_every_route_admits_exactly_the_callers_in_the_table():
    found = {route.name: set() for route in list_routes()}
    async with InProcessPool(1) as pool:
        admin, tokens = await prepare(pool)
        for settings, callers in (
            ({}, {"guest": "", "client": "client", "admin token": "admin", **tokens}),
            ({"public": True}, {"guest with seats": ""}),
            ({"public_names": True}, {"guest with names": ""}),
            ({"client_names": False}, {"client without names": "client"}),
        ):
            assert (await admin.send("PUT /v1/pool", settings)).status == 200
            for caller, token in callers.items():
                for name in find_allowed(admin.using(token)):
                    found[name].add(caller)
        # Dropping the client token reveals no more than using it.
        assert find_allowed(admin.using("")) == {
            name for name, callers in found.items() if "guest with seats" in callers
        }
    assert found == {name: callers for callers, names in ACCESS for name in names.split()}


async def test_an_expired_credential_is_refused_on_every_route():
    is_open = set(ACCESS[0][1].split()) - {"me"}  # These ignore the header.
    async with InProcessPool(1) as pool:
        admin, tokens = await prepare(pool)
        await pool.advance(601)
        for token in tokens.values():
            assert find_allowed(admin.using(token)) == is_open
            refused = await admin.using(token).send("GET /v1/me")
            assert (refused.status, refused.body["cause"]) == (401, "token_expired")


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_the_helpdesk_may_make_only_its_own_changes(method):
    actions = "revoke end-booking write-off move-to-front remove-user drain undrain restart stop"
    async with InProcessPool(1) as pool:
        admin, tokens = await prepare(pool)
        helpdesk = admin.using(tokens["helpdesk"])
        allowed = [
            action
            for action in actions.split()
            if (await helpdesk.send(f"{method} /v1/changes/{action}?id=alpha")).status != 403
        ]
    assert allowed == ["revoke", "move-to-front", "remove-user"]
