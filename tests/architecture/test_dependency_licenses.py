"""The manual lists every dependency with the license that the installed package declares."""

import configparser
import re
import tomllib
from importlib.metadata import PackageNotFoundError, metadata, requires
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/sell/dependencies.rst").read_text("utf-8")
FAMILIES = "Apache", "BSD", "GPL", "ISC", "MIT", "MPL", "PSF"
OLDEST_PYTHON = {"python_version": "3.11", "python_full_version": "3.11.0"}


def read_table(column: str) -> dict[str, str]:
    """Return the license of each package in a column of the manual's table."""
    table = PAGE.split("\n\nThe table")[0]
    header, *rows = (re.split(r"\n     - ?", row) for row in table.split("   * - ")[1:])
    index = [title.strip() for title in header].index(column)
    return {name: row[0] for row in rows for name in re.findall(r"``(.+?)``", row[index])}


def list_server_requirements() -> list[str]:
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg")
    extras = setup["options.extras_require"]
    lines = "\n".join([setup["options"]["install_requires"], extras["ldap"], extras["notify"]])
    return list(filter(None, lines.splitlines()))


def list_client_requirements() -> list[str]:
    project = tomllib.loads((ROOT / "clients/python/pyproject.toml").read_text())["project"]
    return [*project["dependencies"], *project["optional-dependencies"]["proof"]]


def find_dependencies(requirements: list[str], environment: dict[str, str]) -> set[str]:
    """Return the names of the required packages, and of all that those require."""
    found = set()
    for requirement in map(Requirement, requirements):
        if requirement.marker and not requirement.marker.evaluate({"extra": "", **environment}):
            continue
        found.add(canonicalize_name(requirement.name))
        try:
            found |= find_dependencies(requires(requirement.name) or [], environment)
        except PackageNotFoundError:
            assert requirement.marker, f"{requirement.name} is not installed"
    return found


def test_the_manual_lists_exactly_the_dependencies():
    assert set(read_table("Server")) == find_dependencies(list_server_requirements(), {})
    client = find_dependencies(list_client_requirements(), OLDEST_PYTHON)
    assert set(read_table("Python client")) == client


@pytest.mark.parametrize("column", ["Server", "Python client"])
def test_the_manual_names_the_declared_licenses(column):
    for name, listed in read_table(column).items():
        declared = metadata(name)
        if expression := declared.get("License-Expression"):
            remark = f"``{name}`` declares {expression}."
            assert listed == expression or remark in " ".join(PAGE.split()), name
            continue
        # Older metadata has free text, which only shows the family of the license.
        classifiers = [each for each in declared.get_all("Classifier", []) if "License" in each]
        text = " ".join([declared.get("License", "").partition("\n")[0], *classifiers])
        families = {family for family in FAMILIES if family in listed}
        assert families, name
        assert all(family in text for family in families), (name, text)
        assert all(family in listed for family in ("GPL", "MPL") if family in text), (name, text)


def test_the_client_needs_no_copyleft_package():
    assert not re.search("GPL|MPL", " ".join(read_table("Python client").values()))
