"""The rules by which pages are tried: what is wrong in a page, or goes wrong, is noticed."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from docs import reader as rules
from docs.page import Command, CtrlC, File, PageFault, Program, steps
from docs.reader import Reader, Untrue, fits
from docs.started import marked

pytestmark = pytest.mark.gate

CONSOLE = ".. code-block:: console\n\n"
PAGE = """\
A page
======

Make a file, in a list or not:

* Save this as ``a/one.yaml``:

  .. code-block:: yaml
     :caption: an option is no content

     key:
       - value

And add this to
``a/one.yaml``:

.. code-block:: yaml

   more: 1

.. code-block:: json

   {"only": "shown"}

.. code-block:: python

   print("by itself")

.. not run: a package index

.. code-block:: console

   $ pip install licraft

.. code-block:: console

   $ first --of \\
       two
   $ second   # exits with 3
   one

   ...

Press Ctrl-C in the terminal of
``first``. It says when to press Ctrl-C.
"""


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    for name in ("folder", "notes"):
        (tmp_path / name).mkdir()
    with Reader("web-ui.rst", tmp_path / "folder", tmp_path / "notes") as reader:
        yield reader


def follow(reader: Reader, *lines: str) -> None:
    """Try the lines of one console."""
    reader.follow(list(steps(CONSOLE + "\n".join(f"   {line}" for line in lines))))


def test_a_page_is_its_commands_files_and_programs_in_order() -> None:
    assert list(steps(PAGE)) == [
        File(11, "a/one.yaml", "key:\n  - value\n"),
        File(19, "a/one.yaml", "more: 1\n", append=True),
        Program(27, 'print("by itself")\n'),
        Command(37, "first --of \\\n    two"),
        Command(39, "second   # exits with 3", "one\n\n...", 3),
        CtrlC(45, "first"),
    ]


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("Type::\n\n    $ licraft demo\n", "line 3: a command outside"),
        (".. code-block:: sh\n\n   licraft demo\n", "line 3: a block of commands"),
        (f"{CONSOLE}   licraft demo\n", "line 3: a console begins with a command"),
        (f".. not run: no time\n\n{CONSOLE}   $ licraft demo\n", "line 5: .* can be run"),
    ],
)
def test_what_would_not_be_tried_is_a_fault(text: str, fault: str) -> None:
    with pytest.raises(PageFault, match=fault):
        list(steps(text))


@pytest.mark.parametrize(
    ("said", "came", "fit"),
    [
        ("one\ntwo", "one  \ntwo\n", True),
        ("one", "one\ntwo\n", False),
        ("one\n...", "one\n", True),
        ("one\n...\nfour", "one\ntwo\nthree\nfour\n", True),
        ("id ..., seats 1", "id 7f (cad), seats 1", True),
        ("id ..., seats 1", "id 7f,\nseats 1", False),
        ("a.c", "abc", False),
        ("...", "", True),
    ],
)
def test_three_dots_stand_for_anything_and_nothing_else_does(
    said: str, came: str, fit: bool
) -> None:
    assert fits(said, came) == fit


def test_the_shell_keeps_its_directory_and_its_exports(reader: Reader) -> None:
    follow(reader, "$ mkdir a b; cd a", "$ export WORD='x  y'", '$ echo "$WORD" > one', "$ cd ../b")
    follow(reader, '$ cat ../a/one; echo "$WORD"; pwd', "x  y", "x  y", ".../folder/b")


def test_files_are_written_where_the_reader_is(reader: Reader) -> None:
    page = "As ``a``:\n\nThis as ``a``:\n\n.. code-block:: text\n\n   1\n\nThis to ``a``:\n\n"
    page += ".. code-block:: text\n\n   2\n\n.. code-block:: python\n\n   assert open('a').read()\n"
    follow(reader, "$ mkdir new; cd new")
    reader.follow(list(steps(page)))
    follow(reader, "$ cat ../new/a", "1", "2")


def test_a_pool_of_the_page_is_on_this_machine(reader: Reader, tmp_path: Path) -> None:
    follow(reader, "$ echo http://10.0.0.11:7700 | tee url", "http://10.0.0.11:7700")
    url = (tmp_path / "folder/url").read_text()
    assert re.fullmatch(r"http://127\.\d\.\d\.1:7700\n", url)


@pytest.mark.parametrize(
    ("lines", "told"),
    [
        (
            ["$ true", "$ echo two", "one"],
            "web-ui.rst:4: echo two\n.*status 0 and\none\n.*and\ntwo",
        ),
        (["$ echo why; exit 5"], "web-ui.rst:3: .*expected status 0\n--- came status 5 and\nwhy"),
        (["$ true  # exits with 1"], "expected status 1\n--- came status 0"),
        (["$ curl http://192.0.2.1/"], "web-ui.rst:3: 192.0.2.1: hosts are"),
        (["$ licraft run --config none.yaml", "$ true"], "came status 2 and\n.*none.yaml"),
    ],
)
def test_what_is_not_as_the_page_says_is_told(reader: Reader, lines: list[str], told: str) -> None:
    with pytest.raises(Untrue) as caught:
        follow(reader, *lines)
    assert re.search(told, str(caught.value), re.DOTALL)


def test_a_command_that_does_not_end_is_told(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "PATIENCE_S", 0.5)
    with pytest.raises(Untrue, match="came no end"):
        follow(reader, "$ sleep 60")


def test_a_program_that_fails_is_told(reader: Reader) -> None:
    with pytest.raises(Untrue, match=r"web-ui.rst:3: (?s:.*)ZeroDivisionError"):
        reader.follow(list(steps(".. code-block:: python\n\n   1 / 0\n")))


def test_a_command_that_stays_is_left_running_until_ctrl_c(reader: Reader) -> None:
    demo = """
import time
try: print("Ctrl-C stops the pool"); time.sleep(600)
except KeyboardInterrupt: open("ended", "w").write("in order")
"""
    follow(reader, "$ mkdir bin; echo '#!/usr/bin/env python' > bin/licraft; chmod +x bin/licraft")
    reader.follow([File(1, "bin/licraft", demo, append=True)])
    follow(reader, "$ X=1 bin/licraft demo", "Ctrl-C stops the pool", "$ test ! -e ended")
    reader.follow(list(steps("Press Ctrl-C there.")))
    follow(reader, "$ cat ended", "in order")
    with pytest.raises(Untrue, match="nothing does not run"):
        reader.follow(list(steps("Press Ctrl-C again.")))


def test_what_looks_at_the_pool_is_asked_again(reader: Reader) -> None:
    follow(reader, "$ echo 'echo x >>asked; wc -l <asked' > licraft", "$ chmod +x licraft")
    follow(reader, "$ export PATH=$PWD:$PATH", "$ licraft status", "3", "$ wc -l <asked", "3")


def test_whatever_a_page_started_is_ended_though_it_failed(tmp_path: Path) -> None:
    reader = Reader("web-ui.rst", tmp_path, tmp_path)
    seen: list[int] = []

    def fail() -> None:
        with reader:
            follow(reader, "$ sleep 61 & setsid sleep 62 &", "$ sleep 0.2")
            seen.extend(marked(reader.mark))
            follow(reader, "$ false")

    with pytest.raises(Untrue):
        fail()
    assert len(seen) == 2
    assert list(marked(reader.mark)) == []
