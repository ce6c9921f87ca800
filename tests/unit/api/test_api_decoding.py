"""Repeated names are found in every body, and no other body is refused for them."""

import contextlib
import json

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from licraft.api.http.decoding import BodyDecoder, InvalidRequestError, parse_query
from licraft.api.http.encoding import build_problem_response, build_response
from licraft.api.http.response import PROBLEM_TITLES
from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import CheckoutRequest, HeartbeatRequest
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerRequest
from licraft.util.text_input import sanitize_name

CHECKOUT = BodyDecoder(CheckoutRequest)
HEARTBEAT = BodyDecoder(HeartbeatRequest)
SERVER = BodyDecoder(ServerRequest)

# Texts that look like members of the body are the interesting ones.
_text = st.one_of(
    st.text(max_size=20), st.sampled_from(["id", '"id"', '"feature":', "a:b", "client", "\\"])
)
_client = st.fixed_dictionaries(
    {},
    optional={
        "id": _text,
        "user": _text,
        "host": _text,
        "pid": st.integers(0, 99999),
        "app": _text,
    },
)
_checkout = st.fixed_dictionaries(
    {"feature": _text.filter(bool)},
    optional={
        "count": st.integers(1, 1000),
        "wait": st.floats(0, 3600),
        "version": _text,
        "nonce": _text,
        "id": st.just("id"),
        "client": _client,
    },
)


@given(_checkout, st.booleans())
@pytest.mark.gate
def test_bodies_without_repeated_names_are_taken(body, escape):
    request = CHECKOUT.decode(json.dumps(body, ensure_ascii=escape).encode())
    assert request.feature == sanitize_name(body["feature"])


@pytest.mark.parametrize(
    ("fields", "field", "detail"),
    [
        ({"feature": ""}, "feature", "the feature must not be empty"),
        ({"feature": "x" * 200}, "feature", "the feature must have at most 128 characters"),
        ({"count": 0}, "count", "the count must be at least 1"),
        ({"count": "2"}, "count", "the count must be a whole number"),
        ({"client": {"pid": []}}, "client.pid", "the process ID must be a whole number"),
        ({"client": {"usr": ""}}, "client.usr", "the request has an unknown field, `client.usr`"),
        ({"options": ["fast"]}, "options[0]", "one of the options is not valid"),
    ],
)
def test_an_invalid_field_is_described_without_notation(fields, field, detail):
    with pytest.raises(InvalidRequestError) as raised:
        CHECKOUT.decode(json.dumps({"feature": "cad"} | fields).encode())
    assert (raised.value.field, raised.value.detail) == (field, detail)


def test_a_time_may_be_written_as_in_a_configuration():
    assert CHECKOUT.decode(b'{"feature": "cad", "wait": "1m30s"}').wait == 90.0
    assert SERVER.decode(b'{"name": "b", "api": "b:7700", "peer": "b:7800"}').api == "http://b:7700"
    for body, field in (
        (b'{"feature": "cad", "wait": "2h"}', "wait"),
        (b'{"feature": "cad", "wait": "soon"}', "wait"),
        (b'{"feature": "cad", "wait": "90s", "count": "2"}', "count"),
        (b'{"feature": "cad", "wait": "90s", "wait": 5}', "wait"),
        (b'{"name": "b", "api": "b", "peer": "b:7800"}', "api"),
    ):
        with pytest.raises(InvalidRequestError) as raised:
            (SERVER if b"api" in body else CHECKOUT).decode(body)
        assert raised.value.field == field


@given(_checkout, st.data())
@pytest.mark.gate
def test_repeated_names_are_refused(body, data):
    name = data.draw(st.sampled_from(sorted(body)))
    members = [f"{json.dumps(key)}: {json.dumps(value)}" for key, value in body.items()]
    spelled = data.draw(
        st.sampled_from([json.dumps(name), '"' + "".join(f"\\u{ord(c):04x}" for c in name) + '"'])
    )
    members.insert(data.draw(st.integers(0, len(members))), f"{spelled} : {json.dumps(body[name])}")
    with pytest.raises(InvalidRequestError) as raised:
        CHECKOUT.decode(("{" + ",".join(members) + "}").encode())
    assert raised.value.field == name


@given(st.lists(st.text(max_size=5), min_size=1, max_size=5))
@example(["", ""])
def test_repeated_names_in_maps_are_refused(names):
    members = ",".join(f"{json.dumps(name)}:1" for name in names)
    body = f'{{"tokens":["t"],"confirm":{{{members}}}}}'.encode()
    if len(set(names)) == len(names):
        assert set(HEARTBEAT.decode(body).confirm) == set(names)
    else:
        with pytest.raises(InvalidRequestError):
            HEARTBEAT.decode(body)


@given(st.binary(max_size=200))
def test_any_bytes_decode_or_raise_a_validation_error(body):
    with contextlib.suppress(InvalidRequestError):
        assert isinstance(CHECKOUT.decode(body), CheckoutRequest)


@given(st.binary(max_size=100))
def test_any_query_decodes_or_raises_a_validation_error(query):
    with contextlib.suppress(InvalidRequestError):
        assert set(parse_query(query, ("a", "b"))) <= {"a", "b"}


def test_too_many_query_parameters():
    with pytest.raises(InvalidRequestError, match="query string"):
        parse_query(b"&".join([b"a=1"] * 101), ("a",))


def test_a_problem_is_described_by_its_code():
    answer = build_problem_response(Problem(409, "no_seats", "all in use", in_use=3))
    assert json.loads(answer.body) == {
        "status": 409,
        "code": "no_seats",
        "detail": "all in use",
        "title": "No seats are available",
        "type": "urn:licraft:problem:no_seats",
        "in_use": 3,
    }
    assert answer.headers()[0] == (b"content-type", b"application/problem+json")


@pytest.mark.parametrize(
    ("retry_after", "header"), [(0.0, b"1"), (0.2, b"1"), (1.0, b"1"), (59.01, b"60")]
)
def test_retry_after(retry_after, header):
    answer = build_problem_response(Problem(503, "no_quorum", "no lease", retry_after=retry_after))
    assert dict(answer.headers())[b"retry-after"] == header


def test_every_code_has_a_title():
    assert set(PROBLEM_TITLES) == set(DenialCode)


def test_no_content_has_no_length():
    assert build_response(204, None).headers() == []
