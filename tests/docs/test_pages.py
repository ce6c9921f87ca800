"""Each page of documentation works word for word, from its first command to its last."""

import re
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from support.runner.dates import wait_if_near_midnight

from docs.page import steps
from docs.reader import Reader, Untrue
from docs.started import end_marked, mark_of

ROOT = Path(__file__).resolve().parents[2]
README = ROOT / "README.rst"
NEEDS_A_CLUSTER = ROOT / "docs/operate/kubernetes.rst"
"""tests/kubernetes/test_cluster.py follows this page."""
NEEDS_SYSTEMD = ROOT / "docs/start/one-server.rst"
"""test_one_server.py follows this page."""
MANUAL = {page for page in (ROOT / "docs").rglob("*.rst") if page.name != "index.rst"}
PAGES = [README, *sorted(MANUAL - {NEEDS_A_CLUSTER, NEEDS_SYSTEMD})]

AT_ONCE = 3
SECRET = (".key", ".token", ".tgz", ".site")

# What a clone does not have: made by `make`, Python and the tests.
MADE = shutil.ignore_patterns(
    *(".git", ".venv", "build", "dist", "*.egg-info", "__pycache__", ".*_cache", ".hypothesis")
)
OFFLINE = re.compile(r"NewConnectionError|ConnectTimeoutError|ProxyError|name resolution")
"""What pip says where it reaches no package index."""


def name_of(page: Path) -> str:
    """Return a page's test ID, such as `operate/backup.rst`."""
    return page.relative_to(ROOT).as_posix().removeprefix("docs/")


@pytest.fixture(scope="session")
def tried(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, forking: Path
) -> Iterator[dict[Path, Future[None]]]:
    """All pages that were asked for, some at a time since they mostly wait, the longest first."""
    asked = {item.name for item in request.session.items}
    pages = [page for page in PAGES if f"{PAGE_TEST.__name__}[{name_of(page)}]" in asked]
    pages.sort(key=lambda page: page.read_text("utf-8").count("   $ "), reverse=True)
    with ThreadPoolExecutor(AT_ONCE) as at_once:
        places = {page: tmp_path_factory.mktemp(page.stem) for page in pages}
        yield {page: at_once.submit(follow, page, its, forking) for page, its in places.items()}
        at_once.shutdown(wait=False, cancel_futures=True)
        for place in places.values():
            end_marked(mark_of(place))


def follow(page: Path, place: Path, forking: Path | None = None, *, installed: bool = True) -> None:
    """Do what a page says; raises Untrue, or pytest's own exception to skip it.

    The README's reader has a clone, in which licraft is `installed` already or not. A page's
    files are kept only where it fails.
    """
    wait_if_near_midnight()  # Pages run in threads, and start at any time.
    folder = place / "reader"
    if page == README:
        shutil.copytree(ROOT, folder, ignore=MADE)
        if installed:
            (folder / ".venv").mkdir()
            (folder / ".venv/bin").symlink_to(Path(sys.executable).parent)
            (folder / ".venv/run.stamp").touch()  # Newer than setup.cfg: make has nothing to do.
    else:
        folder.mkdir()
    forking = None if page == README else forking
    with Reader(str(page.relative_to(ROOT)), folder, place, forking) as reader:
        try:
            reader.follow(list(steps(page.read_text(encoding="utf-8"))))
        except Untrue as fault:
            if "make demo" in str(fault) and OFFLINE.search(str(fault)):
                pytest.skip("`make demo` installs licraft, and no package index can be reached")
            raise
    assert open_to_all(folder) == [], "a step makes a secret file readable by everybody"
    shutil.rmtree(place)


def open_to_all(folder: Path) -> list[str]:
    """The keys, access tokens and archives of them that every user of the machine may read."""
    secrets = [path for end in SECRET for path in folder.rglob(f"*{end}") if path.is_file()]
    # The README's reader has a clone, with the throwaway keys of recorded releases.
    secrets = [path for path in secrets if not path.is_relative_to(folder / "tests/released")]
    return [path.name for path in secrets if path.stat().st_mode & stat.S_IROTH]


# The gate follows the README only once, in a clean clone.
@pytest.mark.parametrize(
    "page",
    [pytest.param(p, marks=pytest.mark.soak if p == README else pytest.mark.gate) for p in PAGES],
    ids=name_of,
)
def test_a_page_works_word_for_word(page: Path, tried: dict[Path, Future[None]]) -> None:
    tried[page].result()


PAGE_TEST = test_a_page_works_word_for_word


@pytest.mark.gate
def test_the_readme_works_in_a_clean_clone(tmp_path: Path) -> None:
    """Its commands install licraft and all that it needs."""
    follow(README, tmp_path, installed=False)


def test_no_page_signs_a_license_with_a_fixed_expiry_date() -> None:
    """Such a page would stop working on that day."""
    fixed = re.compile(r'expires(?: |=|": ")\d{4}-')
    assert [
        f"{name_of(page)}:{step.line}"
        for page in PAGES
        for step in steps(page.read_text(encoding="utf-8"))
        if fixed.search(getattr(step, "text", ""))
    ] == []


def test_the_readme_needs_no_sphinx() -> None:
    """A package index shows it, and knows the directives of docutils alone."""
    docutils = [sys.executable, "-m", "docutils", "--writer=html5", "--halt=2", "--no-raw"]
    done = subprocess.run([*docutils, ROOT / "README.rst"], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    links = re.findall(r'href="docs/([^"]+)\.rst"', done.stdout)
    assert len(links) > 10
    assert [link for link in links if not (ROOT / f"docs/{link}.rst").exists()] == []
