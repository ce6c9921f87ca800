"""HTTP clients that work with a released license server also work with the current one."""

import copy
from collections.abc import Callable
from typing import Any

import pytest

from released import calls, http_api, text
from released.formats import FORMATS

RELEASED: http_api.Manifest = text.read("http_api")
CHECKOUT = "POST /v1/authorizations"

Change = Callable[[http_api.Manifest], Any]


def test_released_endpoints_fields_and_error_codes_still_exist() -> None:
    assert http_api.broken(RELEASED, http_api.describe()) == []


@pytest.mark.parametrize("folder", FORMATS[1:], ids=lambda folder: folder.name)
def test_requests_of_released_clients_get_the_same_responses(folder) -> None:
    """Requests were recorded from the second release on."""
    assert list(calls.differences(folder)) == []


@pytest.mark.parametrize(
    "change",
    [
        lambda api: api.update({"GET /v1/seats": {"access": {"tokens": ["admin"]}}}),
        lambda api: api["CheckoutRequest"].update(note={"type": "string"}),
        lambda api: api["CheckoutRequest"]["count"].update(maximum=2_000_000),
        lambda api: api["CheckoutRequest"]["feature"].update(
            anyOf=[{"type": "integer"}, api["CheckoutRequest"]["feature"].copy()]
        ),
        lambda api: api["Authorization"].update(note={"type": "string", "required": True}),
        lambda api: api["Authorization"]["count"].update(maximum=100),
        lambda api: api[CHECKOUT]["problem 403"]["codes"].append("not_today"),
        lambda api: api["GET /v1/pool"].update({"query server": {"type": "string"}}),
    ],
)
def test_the_api_may_offer_more(change: Change) -> None:
    assert _compared(change) == []


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        (lambda api: api.pop("GET /v1/license"), "GET /v1/license: there is no such call"),
        (
            lambda api: api["AdministratorRequest"]["role"].update(pattern="^(helpdesk|reads)$"),
            "POST /v1/administrators: request.role: pattern was "
            f"{RELEASED['AdministratorRequest']['role']['pattern']} and is ^(helpdesk|reads)$",
        ),
        (
            lambda api: api["GET /v1/pool"]["access"]["tokens"].remove("client"),
            "GET /v1/pool: access: gone from tokens: client",
        ),
        (
            lambda api: api["GET /v1/pool"].pop("query index"),
            "GET /v1/pool: query index is gone",
        ),
        (
            lambda api: api["GET /v1/pool"]["query index"].update(required=True),
            "GET /v1/pool: query index must be given",
        ),
        (
            lambda api: api[CHECKOUT]["problem 409"]["codes"].remove("no_seats"),
            f"{CHECKOUT}: problem 409: gone from codes: no_seats",
        ),
        (
            lambda api: api["CheckoutRequest"].pop("wait"),
            f"{CHECKOUT}: request.wait is gone",
        ),
        (
            lambda api: api["CheckoutRequest"]["count"].update(maximum=10),
            f"{CHECKOUT}: request.count: maximum was 1000000 and is 10",
        ),
        (
            lambda api: api["CheckoutRequest"]["count"].update(default=2),
            f"{CHECKOUT}: request.count: default was 1 and is 2",
        ),
        (
            lambda api: api["CheckoutRequest"].update(note={"type": "string", "required": True}),
            f"{CHECKOUT}: request.note was not asked for before",
        ),
        (
            lambda api: api["ClientInfo"]["pid"].update(type="string"),
            f"{CHECKOUT}: request.client.pid: was integer, is string",
        ),
        (
            lambda api: api["CheckinAnswer"]["released"]["items"].update(type="integer"),
            "POST /v1/checkins: answer 200.released[]: was string, is integer",
        ),
        (
            lambda api: api["LeaderAnswer"]["term"].pop("required"),
            "POST /v1/leader: answer 200.term may be left out",
        ),
        (
            lambda api: api["LeaderAnswer"].update(
                term={"anyOf": [{"type": "integer"}, {"type": "null"}], "required": True}
            ),
            "POST /v1/leader: answer 200.term: was integer, is integer or null",
        ),
        (lambda api: api["Problem"].pop("field"), "problem.field is gone"),
    ],
)
def test_a_breaking_api_change_is_detected(change: Change, fault: str) -> None:
    assert fault in _compared(change)


def _compared(change: Change) -> list[str]:
    today = copy.deepcopy(RELEASED)
    change(today)
    return http_api.broken(RELEASED, today)
