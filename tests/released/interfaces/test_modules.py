"""The released Python modules are still compatible with the applications that import them."""

import copy

import pytest

from released import modules, reachable, text

RELEASED: modules.Manifest = text.read("modules")


def test_the_released_python_api_is_unchanged() -> None:
    assert modules.broken(RELEASED, modules.describe()) == []


def test_everything_that_the_docs_import_is_public():
    """If this fails, add the module to `modules.PUBLIC` or import the name from a public module."""
    documents = "\n".join(path.read_text("utf-8") for path in reachable.DOCUMENTS)
    assert "from licraft.offline.by_hand import" in documents
    assert reachable.unlisted_imports(documents, modules.describe()) == []


def test_an_internal_import_in_the_docs_is_found():
    document = """
        import licraft.server
        from licraft.client import Client, Internal as Other
        from licraft.core.pool.state import (
            PoolState,
        )
    """
    assert reachable.unlisted_imports(document, RELEASED) == [
        "licraft.client.Internal",
        "licraft.core.pool.state.PoolState",
        "licraft.server",
    ]


BEFORE = "(feature, count=1, *, wait=0.0)"


@pytest.mark.parametrize(
    "now",
    [
        BEFORE,
        "(feature, count=1, user=None, *, wait=0.0)",
        "(feature, count=1, *, host=None, wait=0.0)",
        "(feature=None, count=1, wait=0.0)",
        "(feature, count=1, *more, wait=0.0, **others)",
    ],
)
def test_a_function_may_accept_more_arguments(now: str) -> None:
    assert _compared(_function(BEFORE), _function(now)) == []


@pytest.mark.parametrize(
    ("now", "fault"),
    [
        ("(feature, *, wait=0.0)", "argument 2 was `count`"),
        ("(name, count=1, *, wait=0.0)", "argument 1 was `feature`"),
        ("(feature, user=None, count=1, *, wait=0.0)", "argument 2 was `count`"),
        ("(feature, count=2, *, wait=0.0)", "`count` was 1 where it was left out"),
        ("(feature, count, *, wait=0.0)", "`count` was 1 where it was left out"),
        ("(feature, /, count=1, *, wait=0.0)", "`feature` can not be given as before"),
        ("(feature, count=1, *, wait_s=0.0)", "`wait` is gone"),
        ("(feature, count=1, *, user, wait=0.0)", "`user` was not asked for before"),
    ],
)
def test_a_function_that_rejects_a_released_call_is_detected(now: str, fault: str) -> None:
    assert fault in " ".join(_compared(_function(BEFORE), _function(now)))


@pytest.mark.parametrize(
    ("before", "now"),
    [
        ({"is": "attribute"}, {"is": "function", "arguments": "()"}),
        ({"is": "function", "arguments": "()"}, {"is": "async function", "arguments": "()"}),
        ({"value": "'held'"}, {"value": "'kept'"}),
        ({"value": "('a', 'b')"}, {"value": "('a', 'c')"}),
        (
            {"is": "class", "except": ["Denied", "Exception"]},
            {"is": "class", "except": ["Exception"]},
        ),
    ],
)
def test_a_changed_kind_value_or_base_class_is_detected(
    before: modules.Entry, now: modules.Entry
) -> None:
    assert len(_compared(before, now)) == 1


def test_a_removed_module_or_name_is_detected() -> None:
    today = copy.deepcopy(RELEASED)
    del today["licraft.vendor"], today["licraft.client"]["Seat.valid"]
    assert modules.broken(RELEASED, today) == [
        "licraft.client.Seat.valid is gone",
        "licraft.vendor: there is no such module",
    ]


def _function(arguments: str) -> modules.Entry:
    return {"is": "function", "arguments": arguments}


def _compared(before: modules.Entry, now: modules.Entry) -> list[str]:
    return modules.broken({"licraft": {"x": before}}, {"licraft": {"x": now}})
