"""Slow tests of one part of licraft: `make test` runs them only while you change that part.

CI and `make test-all` run them always.
"""

import re
import subprocess
from pathlib import Path

PARTS = {
    "page/": "licraft/web/ licraft/api/page",
    "integration/test_c_|conformance/": "clients/ packaging/",
    "integration/test_engine_|simulation/engine/test_engine_seeds": "licraft/replication/",
    "integration/test_processes": "licraft/cli/processes licraft/cli/run",
    "integration/test_pool_cli|unit/cli/test_cli_demo": "licraft/cli/demo",
    "integration/test_folder_commands|docs/test_next_steps": "licraft/cli/ licraft/configuration/",
    "integration/test_completion": "licraft/cli/main licraft/cli/common/",
    "integration/test_(pool_)?slurm": "licraft/cli/slurm config/slurm/",
    "integration/test_api_description": "licraft/api/ licraft/wire",
    "unit/client/test_(client_crowds|interrupt)|docs/test_embedding": "licraft/client/ docs/embed",
    "integration/test_client_exec": "licraft/cli/exec licraft/cli/common/ licraft/client/",
    "integration/test_pool_bad_input": "licraft/cli/run licraft/configuration/ licraft/machine/",
    "integration/test_pool_offline": "licraft/offline/ licraft/cli/offline licraft/client/offline",
    "unit/licensing/test_bad_licenses": "licraft/licensing/ licraft/texts licraft/yaml_text",
    "unit/policies/test_imports": "licraft/policies/",
    "scenario/test_(doubted|wall)_clocks": "licraft/core/rules/pool_clock licraft/server/log/",
}
"""The beginnings of tests' names below `tests/`, and those of the files of their part."""

_PAGE = re.compile(r"tests/docs/test_pages\.py::.*\[(?!README)(.+)\]")
"""The test of a page of the docs: its part is that page."""


def changed(root: Path) -> list[str] | None:
    """The files that differ from the upstream branch, or else from main; None without git."""

    def git(*arguments: str) -> list[str]:
        return subprocess.check_output(
            ["git", *arguments], cwd=root, text=True, stderr=subprocess.DEVNULL
        ).splitlines()

    for base in ("@{upstream}", "main"):
        try:
            differ = git("diff", "--name-only", "--merge-base", base)
            return differ + git("ls-files", "--others", "--exclude-standard")
        except (OSError, subprocess.CalledProcessError):
            continue
    return None


def is_far(test: str, files: list[str]) -> bool:
    """Whether a test is a slow one, and neither its part nor its own file is among `files`."""
    if page := _PAGE.match(test):
        part = f"docs/{page[1]} tests/docs/"
    else:
        part = next((of for tests, of in PARTS.items() if re.match(f"tests/({tests})", test)), "")
    near = (*part.split(), test.split("::")[0])
    return bool(part) and not any(file.startswith(near) for file in files)
