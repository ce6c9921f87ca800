"""`make test` leaves out slow tests only far from a change, and workers share the rest."""

import subprocess
from pathlib import Path

import pytest
from support.nearby import PARTS, changed, is_far
from support.workers import units

ROOT = Path(__file__).resolve().parents[2]
PAGE = "tests/docs/test_pages.py::test_a_page_works_word_for_word[{}]"


def test_the_files_of_each_part_are_there():
    begins = {begin for files in PARTS.values() for begin in files.split()}
    assert [begin for begin in begins if not any(ROOT.glob(f"{begin}*"))] == []


@pytest.mark.parametrize(
    ("test", "file", "far"),
    [
        ("tests/page/test_page.py::test_it", "licraft/core/table.py", True),
        ("tests/page/test_page.py::test_it", "licraft/web/app.js", False),
        ("tests/page/test_page.py::test_it", "tests/page/test_page.py", False),
        ("tests/integration/test_pool_claims.py::test_it", "README.rst", False),
        (PAGE.format("seats.rst"), "docs/why.rst", True),
        (PAGE.format("seats.rst"), "docs/seats.rst", False),
        (PAGE.format("README.rst"), "docs/why.rst", False),
    ],
)
def test_a_slow_test_runs_when_its_part_changes(test, file, far):
    assert is_far(test, [file]) is far


def test_a_change_is_all_that_differs_from_main(tmp_path):
    def git(*arguments):
        who = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        subprocess.run(["git", *who, *arguments], cwd=tmp_path, check=True, capture_output=True)

    assert changed(tmp_path) is None
    git("init", "--initial-branch=main")
    for name in ("same", "edited", "committed"):
        (tmp_path / name).touch()
        git("add", name)
        if name == "committed":
            git("switch", "--create", "work")
        git("commit", "--message", name)
    (tmp_path / "edited").write_text("anew")
    (tmp_path / "new").touch()
    assert changed(tmp_path) == ["committed", "edited", "new"]


def test_a_file_in_real_time_is_one_piece_of_work_and_its_long_tests_another():
    first, second, long = (f"tests/integration/test_a.py::test_{n}" for n in range(3))
    computing = [f"tests/unit/test_b.py::test_{n}" for n in range(2)]
    found = units([first, second, *computing, long])
    assert list(found.values()) == [first, first, *computing, long]
