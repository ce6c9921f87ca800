"""Costly tests that can show something new only after certain files have changed.

`make test-tools` runs them all, and notes a digest of their files in `tests/passed.json`. While the
files have that digest, the tests count as long ones.
"""

import hashlib
import json
import re
from dataclasses import dataclass
from pathlib import Path

import pytest

_MADE = re.compile(r"(^|/)(__pycache__|build|[^/]*\.egg-info)/|\.so$")
_ALL_DEPEND_ON = "setup.cfg tests/conftest.py tests/support"


@dataclass(frozen=True)
class Group:
    """Tests, by the beginning of their names below `tests/`, and the patterns of their files."""

    tests: str
    files: str

    def digest(self, root: Path) -> str:
        """Of the names and the contents of its files."""
        found = set()
        for pattern in f"{self.files} {_ALL_DEPEND_ON}".split():
            for path in root.glob(pattern):
                found |= set(path.rglob("*")) if path.is_dir() else {path}
        digest = hashlib.sha256()
        for path in sorted(found):
            name = path.relative_to(root).as_posix()
            if path.is_file() and not _MADE.search(name):
                digest.update(f"{name}\0".encode() + hashlib.sha256(path.read_bytes()).digest())
        return digest.hexdigest()[:16]


GROUPS = {
    "the model": Group("model/", "tests/model"),
    "faults planted in the rules": Group(
        r"property/.*(planted_fault|trusts_the_log)",
        "tests/property licraft/core licraft/server/seats",
    ),
    "faults planted in the client": Group(
        "unit/client/test_planted_client_faults", "tests/unit/client licraft/client"
    ),
    "faults planted in servers, and the simulation's checkers": Group(
        r"simulation/test_(planted_faults|check|tool)|scenario/.*planted_fault",
        "tests/simulation tests/scenario licraft/core licraft/server licraft/client",
    ),
    "faults planted in the engine": Group(
        r"simulation/engine/.*::test_(without_a_|the_command_line)",
        "tests/simulation/engine licraft/replication",
    ),
    "the judge of chaos": Group(r"chaos/test_(account|nemesis|page|verdict)", "tests/chaos"),
    "the reader of pages": Group("docs/test_reader", "tests/docs"),
    "benchmarks": Group(
        "unit/benchmarks/", "tests/unit/benchmarks benchmarks licraft/core licraft/replication"
    ),
    "generated clients": Group(
        "generated/",
        "tests/generated docs/other-languages.rst licraft/api licraft/monitoring licraft/*.py",
    ),
    "the client's own package": Group(
        r"integration/test_(light_client|client_types)",
        "tests/integration/test_light_client.py tests/integration/test_client_types.py"
        " clients/python packaging licraft/client licraft/offline licraft/testing licraft/*.py",
    ),
}


def group_of(test: str) -> str:
    """The name of a test's group; nothing if it has none."""
    return next((name for name, of in GROUPS.items() if re.match(f"tests/({of.tests})", test)), "")


def unchanged(root: Path) -> set[str]:
    """The groups that have passed with the files that they have now."""
    file = root / "tests/passed.json"
    noted = json.loads(file.read_text("utf-8")) if file.exists() else {}
    return {name for name, group in GROUPS.items() if noted.get(name) == group.digest(root)}


class Noting:
    """A plugin that notes the groups of which each test has passed: none failed or was skipped."""

    def __init__(self, root: Path) -> None:
        self._root, self._passed = root, {}
        self._digests = {name: group.digest(root) for name, group in GROUPS.items()}

    def pytest_runtest_logreport(self, report):
        name = group_of(report.nodeid)
        self._passed[name] = self._passed.get(name, True) and report.passed

    def pytest_sessionfinish(self, exitstatus):
        if exitstatus == pytest.ExitCode.OK:
            noted = {name: of for name, of in self._digests.items() if self._passed.get(name)}
            (self._root / "tests/passed.json").write_text(json.dumps(noted, indent=2) + "\n")


if __name__ == "__main__":
    print(*sorted(unchanged(Path.cwd())), sep="\n")
