"""How the client converts HTTP responses and problem documents to results and exceptions."""

import json
import pickle

import pytest

from licraft.client.network.answers import (
    MAX_RETRY_AFTER_S,
    RetryableFailure,
    build_unavailable_error,
    classify_response,
)
from licraft.client.network.transport import NoResponse, ReceivedResponse
from licraft.core.command_outcomes import DenialCode
from licraft.errors import (
    ClientError,
    Denied,
    LicenseError,
    LicraftError,
    NoSeatsAvailable,
    PoolUnavailable,
)
from licraft.schema.licenses import Installed

URL = "http://alpha:7700"


def answer(status: int, **problem: object) -> ReceivedResponse:
    return ReceivedResponse(URL, 0.0, status, json.dumps({"status": status, **problem}).encode())


def test_successful_response_returns_its_body():
    found = classify_response(
        ReceivedResponse(URL, 0.0, 200, b'{"sequence": 8, "index": 3}'), Installed
    )
    assert found == Installed(8, 3)


def test_no_content_response_returns_none():
    assert classify_response(ReceivedResponse(URL, 0.0, 204, b""), type(None)) is None


def test_no_response_means_try_the_next_server():
    silent = NoResponse(URL, 0.0, "no answer in time", may_have_arrived=True)
    failure = classify_response(silent, Installed)
    assert isinstance(failure, RetryableFailure)
    assert (failure.url, failure.detail) == (URL, "no answer in time")
    assert not failure.was_not_executed


def test_a_superseded_request_is_not_a_denial():
    found = classify_response(answer(409, code="superseded", detail="words"), Installed)
    assert isinstance(found, RetryableFailure)
    assert found.code == DenialCode.SUPERSEDED


@pytest.mark.parametrize("code", [code.value for code in DenialCode if code != "superseded"])
def test_every_code_of_the_contract_has_a_meaning(code):
    found = classify_response(answer(409, code=code, detail="words"), Installed)
    assert isinstance(found, LicraftError)
    assert "words" in str(found)
    assert isinstance(found, ClientError | LicenseError)
    assert found.code == code


@pytest.mark.parametrize("status", [400, 401, 403, 404, 409, 503])
def test_error_code_of_another_product_means_try_the_next_server(status):
    found = classify_response(
        answer(status, code="forbidden", detail="the wiki says no"), Installed
    )
    assert isinstance(found, RetryableFailure)
    assert "the wiki says no" in found.detail
    assert not found.was_not_executed


def test_a_code_of_a_later_release_is_a_denial():
    later = answer(409, code="asleep", detail="x", type="urn:licraft:problem:asleep")
    found = classify_response(later, Installed)
    assert isinstance(found, Denied)
    assert found.code == "asleep"


@pytest.mark.parametrize("status", [200, 404])
@pytest.mark.parametrize("part", [b"[", b'{"servers":'])
def test_too_deeply_nested_response_is_unexpected(status, part):
    assert isinstance(
        classify_response(ReceivedResponse(URL, 0.0, status, part * 100_000), Installed),
        RetryableFailure,
    )


def test_denial_carries_the_numbers_of_its_response():
    numbers = {"in_use": 7, "deployed": 10, "waiting": 2}
    found = classify_response(answer(409, code="no_seats", detail="x", **numbers), Installed)
    found = pickle.loads(pickle.dumps(found))
    assert isinstance(found, NoSeatsAvailable)
    assert {name: getattr(found, name) for name in numbers} == numbers
    assert (str(found), found.code, found.server) == ("x", "no_seats", URL)


def test_retry_after_is_bounded():
    found = classify_response(answer(503, code="no_quorum", detail="x", retry_after=1e9), Installed)
    assert isinstance(found, RetryableFailure)
    assert found.retry_after_s == MAX_RETRY_AFTER_S


def test_unknown_outcome_is_not_retried_on_another_server():
    found = classify_response(answer(503, code="outcome_unknown", detail="x"), Installed)
    assert isinstance(found, PoolUnavailable)


@pytest.mark.parametrize("status", [400, 409])
def test_the_field_is_an_attribute_and_not_part_of_the_message(status):
    detail = "the count is too big"
    found = classify_response(
        answer(status, code="invalid_request", detail=detail, field="count"), Installed
    )
    assert (str(found), found.field) == (detail, "count")


def test_a_lost_quorum_is_the_cause_whichever_server_reports_it():
    def refusal(code, **more):
        return classify_response(answer(503, code=code, detail="any wording", **more), Installed)

    slow = refusal("no_quorum", cause="slow_disk")
    assert build_unavailable_error([slow]).cause == "slow_disk"
    assert (
        build_unavailable_error([refusal("draining"), slow, refusal("no_quorum")]).cause
        == "no_quorum"
    )


def test_server_error_text_becomes_one_printable_line():
    found = classify_response(
        answer(409, code="no_seats", detail="a\x1b[2J\nb" + "c" * 1000), Installed
    )
    assert isinstance(found, NoSeatsAvailable)
    assert str(found).isprintable()
    assert len(str(found)) <= 500


def test_unavailable_names_every_server():
    error = build_unavailable_error(
        [RetryableFailure(URL, "cannot connect"), RetryableFailure("http://b", "x", "draining")]
    )
    assert "http://alpha:7700: cannot connect; http://b: x" in str(error)
    assert error.code == "draining"
