"""Every file, test and code name that the documentation refers to exists."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest
from click.testing import CliRunner
from simulation.mutants.all_mutants import MUTATIONS
from simulation.scenarios import SCENARIOS
from simulation.suite import main

ROOT = Path(__file__).resolve().parents[2]
_FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef
PAGES = [
    ROOT / "CONTRIBUTING.rst",
    ROOT / "SECURITY.rst",
    *sorted((ROOT / "docs").rglob("*.rst")),
    *sorted((ROOT / "tests").rglob("*.rst")),
]
_NOT_SOURCE = {"build", "dist", "licraft.egg-info"}
_NAMED = re.compile(r"``((?:licraft|tests|benchmarks|config|docs)/[\w/.-]*)(?:::([\w.]+))?``")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_files_and_the_code_that_a_page_names_exist(page):
    missing = [
        f"{file}::{name}" if name else file
        for file, name in _NAMED.findall(page.read_text(encoding="utf-8"))
        if not (ROOT / file).exists() or (name and name not in names_in(ROOT / file))
    ]
    assert missing == []


def test_every_path_to_a_page_leads_to_that_page():
    """Messages, comments and sample files refer to pages by their path in the repository."""
    texts = {
        path: path.read_bytes()
        for entry in ROOT.iterdir()
        if entry.name not in _NOT_SOURCE and not entry.name.startswith(".")
        for path in [entry, *entry.rglob("*")]
        if path.is_file() and path.suffix != ".pyc"
    }
    named = {
        (str(path.relative_to(ROOT)), page.decode())
        for path, text in texts.items()
        if b"\0" not in text
        for page in re.findall(rb"docs/[\w/-]+\.rst", text)
    }
    assert len(named) > 50
    assert sorted((file, page) for file, page in named if not (ROOT / page).exists()) == []


@cache
def names_in(path: Path) -> frozenset[str]:
    """Return a module's function, class, constant and method (`Class.method`) names."""
    found = set()
    for node in ast.parse(path.read_text(encoding="utf-8")).body:
        match node:
            case ast.ClassDef(name=name, body=body):
                methods = (each for each in body if isinstance(each, _FUNCTION))
                found |= {name, *(f"{name}.{method.name}" for method in methods)}
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                found.add(name)
            case ast.TypeAlias(name=ast.Name(id=name)):
                found.add(name)
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                found.add(name)
    return frozenset(found)


def test_names_are_found_where_they_are():
    here = names_in(Path(__file__))
    assert {"ROOT", "names_in", "test_names_are_found_where_they_are"} <= here
    assert "found" not in here


def test_the_command_on_the_page_of_correctness_prints_every_planted_fault():
    page = (ROOT / "docs/internals/correctness.rst").read_text(encoding="utf-8")
    assert "make simulate ARGS=--planted" in page
    done = CliRunner().invoke(main, ["--planted"])
    assert done.exit_code == 0, done.output
    rows = [re.split("  +", line) for line in done.output.splitlines()[1:]]
    assert len(rows) >= 25
    for mutation, (name, noticed) in zip(MUTATIONS, rows, strict=True):
        assert name == mutation.name
        assert noticed.startswith(f"{mutation.seeds} seeds") == bool(mutation.seeds)
        assert noticed.endswith("its scenario") == bool(mutation.scenario)


def test_the_simulations_readme_names_every_scenario():
    readme = (ROOT / "tests/simulation/README.rst").read_text(encoding="utf-8")
    for scenario in SCENARIOS:
        assert f"``{scenario}``" in readme


def test_the_page_of_correctness_names_every_checker():
    page = (ROOT / "docs/internals/correctness.rst").read_text(encoding="utf-8")
    checkers = (ROOT / "tests" / "simulation" / "checkers").glob("*.py")
    for name in sorted({path.stem for path in checkers} - {"__init__", "all", "entry"}):
        assert re.search(rf"``(checkers/)?{name}``", page), name


def count_lines(pattern):
    """Count the lines of a directory or a shell pattern below `licraft/`."""
    head, names, tail = re.fullmatch(r"([^{]*)\{?([^}]*)\}?(.*)", pattern).groups()
    tail += "**/*.py" * pattern.endswith("/")
    files = [list((ROOT / "licraft").glob(head + name + tail)) for name in names.split(",")]
    assert all(files), pattern
    return sum(path.read_bytes().count(b"\n") for each in files for path in each)


def test_the_map_of_the_core_has_the_sizes_of_its_parts():
    page = (ROOT / "docs/internals/architecture.rst").read_text(encoding="utf-8")
    whole, core = re.findall(r"about ([\d,]+) (?:lines of Python|of them)", page)
    rows = re.findall(r"^\w.*?  (\d,\d00)  (``.*(?:\n +``.*)*)", page, re.MULTILINE)
    parts = [sum(map(count_lines, re.findall("``(.+?)``", paths))) for _, paths in rows]
    stated = [int(each.replace(",", "")) for each in (whole, core, *(size for size, _ in rows))]
    assert stated == pytest.approx([count_lines("./"), sum(parts), *parts], rel=0.1)
