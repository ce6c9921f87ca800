"""Every section of the configuration, found by walking the model, explains its mistakes."""

import copy
from itertools import pairwise
from pathlib import Path
from typing import get_args, get_origin

import pytest
import yaml

from licraft.config.loading import parse_settings
from licraft.config.settings import ConfigSection, Settings
from licraft.errors import SettingsError

VALID = {
    "pool": "acme",
    "server": "alpha",
    "data_dir": "data",
    "api": {"listen": "127.0.0.1:7700"},
    "servers": [{"name": "alpha", "api": "http://127.0.0.1:7700", "peer": "127.0.0.1:7800"}],
    "tokens": "none",
}
SECRET = "hunter2"


def sections_in(kind, path):
    """Each section within a type, with its path in the file."""
    if isinstance(kind, type) and issubclass(kind, ConfigSection):
        yield path, kind
        for key, field in fields(kind).items():
            yield from sections_in(field.annotation, (*path, key))
    for inner in get_args(kind):
        yield from sections_in(inner, (*path, 0) if get_origin(kind) is list else path)


def fields(section):
    return {field.alias or name: field for name, field in section.model_fields.items()}


def dotted(path):
    return ".".join(map(str, path))


SECTIONS = dict(sections_in(Settings, ()))
KEYS = {(*path, key): field for path, s in SECTIONS.items() for key, field in fields(s).items()}


def problems_with(path, value):
    """The problems of a valid configuration after one change; `...` removes the key."""
    place = document = copy.deepcopy(VALID)
    for key, following in pairwise(path):
        inner = place[key] if isinstance(place, list) else place.get(key)
        if not isinstance(inner, dict | list):
            inner = place[key] = [None] if following == 0 else {}
        place = inner
    if value is ...:
        place.pop(path[-1], None)
    else:
        place[path[-1]] = value
    return problems_of(yaml.safe_dump(document))


def problems_of(text):
    try:
        parse_settings(text, source="alpha.yaml", directory=Path("/etc/licraft"), environ={})
    except SettingsError as error:
        return error.problems
    return []


def problem_at(path, value):
    (problem,) = (p for p in problems_with(path, value) if p.startswith(f"{dotted(path)}: "))
    return problem


def test_the_walk_finds_optional_sections_and_those_in_lists():
    assert {(), ("api", "tls"), ("servers", 0), ("tokens",), ("notify", "mail")} <= SECTIONS.keys()


@pytest.mark.parametrize("path", SECTIONS, ids=dotted)
def test_unknown_key_error_lists_the_keys_of_its_section(path):
    known = fields(SECTIONS[path])
    problem = problem_at((*path, "zzzz"), 1)
    assert problem.endswith(f"found an unknown key; expected only {', '.join(known)}")
    first = next(iter(known))
    assert problem_at((*path, f"{first}x"), 1).endswith(f"expected `{first}`?")


@pytest.mark.parametrize("path", [p for p, f in KEYS.items() if f.is_required()], ids=dotted)
def test_missing_key_error_states_the_expected_value(path):
    found, _, expected = problem_at(path, ...).partition("; expected ")
    assert found.endswith("found nothing")
    assert expected not in ("", "a value")


@pytest.mark.gate
@pytest.mark.parametrize("path", [*KEYS, ("servers", 0)], ids=dotted)
def test_wrong_type_error_states_the_expected_value(path):
    for value in (None, True, -1.5, "-", [], {}, {"a": 1}, [[1]]):
        for problem in problems_with(path, value):
            _, _, expected = problem.partition("; expected ")
            assert expected
            assert not expected.endswith(": ")
            assert "valid" not in expected  # These would be the words of pydantic.
    assert any(problem.startswith(dotted(path)) for problem in problems_with(path, [[1]]))


@pytest.mark.gate
@pytest.mark.parametrize("path", KEYS, ids=dotted)
def test_no_secret_is_quoted_wherever_it_was_put(path):
    urls = [f"https://chat.example/hooks/{SECRET} ", f"smtp://ann:{SECRET}@mail", "1" * 40 + SECRET]
    values = [*urls, urls, [[SECRET]], {"password": SECRET}, {f"url:https://x/{SECRET}": None}]
    if path[0] in ("notify", "tokens", "pool_secret") or path[-1] == "key":
        values += [SECRET, [SECRET], f"chat.example/{SECRET}", f"$x{SECRET}"]
        assert "482913" not in "".join(problems_with(path, 482913))
    for value in values:
        quoted = [p for p in problems_with(path, value) if SECRET in p]
        assert not quoted or path[-1] in ("server", "name"), value  # A valid name is public.


@pytest.mark.parametrize(
    ("notify", "problem"),
    [
        ("", "notify: found nothing; expected keys below it: "),
        ("it@example.com", "notify: found text; expected keys below it: "),
        ("{advise: no}", "notify.advise: found an unknown key; expected `advice`?"),
        ("{webhook: https://a.example/x}", "notify.webhook: found text; expected keys below it"),
        (
            "{mail: {to: [a@b.example]}}",
            "notify.mail.from: found nothing; expected an email address",
        ),
        (
            "{mail: {to: [], from: a@b.example}}",
            "notify.mail.to: found 0 entries; expected 1 to 64",
        ),
    ],
)
def test_typical_mistakes_under_notify(notify, problem):
    (found,) = problems_of(f"{yaml.safe_dump(VALID)}notify: {notify}\n")
    assert found.startswith(problem)


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        *(("generation", bad, "a whole number from 1 to") for bad in (0, 1.5, True, "two", 1001)),
        ("witness", "sometimes", "true or false"),
        ("witness", True, "`servers` lists no other server"),
    ],
)
def test_bad_generation_or_witness_is_explained(key, value, expected):
    (problem,) = problems_with((key,), value)
    assert problem.startswith(f"{key}: found ")
    assert expected in problem
