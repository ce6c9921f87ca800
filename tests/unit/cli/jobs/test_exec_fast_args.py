"""The fast argument parser of `licraft exec` either agrees with the full parser or declines."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from licraft.cli.exec import command as command_line
from licraft.cli.exec.fast_args import parse_exec_args

WORDS = ["-n", "--count", "--wait", "--grace", "--", "cad", "true", "-c", "--json", "0", "1", "07"]
WORDS += ["sim=2", "--or", "lite"]
UNSET = {"wait": 0.0, "grace": None, "alternatives": ()}


def usual_parts(job):
    return {**UNSET, **job}


@pytest.fixture(name="seen", scope="module")
def seen_fixture():
    """The jobs that the command line runs."""
    seen = []

    def run(
        pool, requested_seats, command, wait, version, grace, kill_after, leave_daemons, *terms
    ):
        required, alternatives = terms
        assert not required
        assert (version, kill_after, leave_daemons, pool.as_json) == (None, None, False, False)
        options = {"wait": wait, "grace": grace, "alternatives": alternatives}
        seen.append({"requested_seats": requested_seats, "command": command, **options})

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(command_line, "run_with_seats", run)
        yield seen


@given(st.lists(st.sampled_from(WORDS), max_size=9))
@example(["-n", "2", "cad", "--wait", "60", "--", "--", "true"])
@example(["cad", "--", "-n", "2"])
@example(["cad", "--wait"])
@example(["--or", "lite", "cad", "-n", "2", "--or", "1", "--", "true"])
def test_fast_parser_agrees_with_the_full_parser(seen, words):
    job = parse_exec_args(words)
    if job is not None:
        command_line.exec.main(words, standalone_mode=False)
        assert usual_parts(job) == seen.pop()


@pytest.mark.parametrize(
    "words",
    [
        ["cad", "true"],
        ["cad", "--or", "lite", "true"],
        ["cad", "-n", "2", "--", "sh", "-c", "exit 3"],
    ],
)
def test_fast_parser_accepts_common_arguments(words):
    assert list(parse_exec_args(words)["requested_seats"]) == ["cad"]


@pytest.mark.parametrize(
    "words",
    [
        [],
        ["cad"],
        ["cad", "--"],
        ["--help"],
        ["cad", "--json", "--", "true"],
        ["cad", "-n", "0", "x"],
    ],
)
def test_other_arguments_fall_back_to_the_full_parser(words):
    assert parse_exec_args(words) is None
