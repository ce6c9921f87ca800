"""Each language's package installs, its README works, and all clients behave the same."""

import re
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest
from support.real.processes import SHORT_LEASE_S, untrusted_vendor_key

from conformance import local_scenarios, scenarios
from conformance.projects import (
    HOLDERS,
    LANGUAGES,
    PYTHON,
    ROOT,
    Readme,
    build_holder,
    environment,
    key_line,
    missing_tools,
    new_project,
    shell,
)

pytest_plugins = ["support.real.pool_fixtures"]

AVAILABLE_LANGUAGES = [name for name in LANGUAGES if not missing_tools(name)]
PACKAGES = sorted({language.folder for language in LANGUAGES.values()})
QUICK = scenarios.proved, scenarios.refused_queued_and_revoked, scenarios.priced_with_an_alternative
LOCAL = local_scenarios.node_locked, local_scenarios.trial
SLOW = scenarios.asleep, scenarios.granting_server_killed


def skip_unless_available(name):
    if missing_tools(name):
        pytest.skip(f"{name} is not tried without {missing_tools(name)}: .ci/install soak")


def run_scenarios(make_pool, programs, environ, *plays):
    with closing(
        scenarios.ScenarioPool(make_pool(lease_s=SHORT_LEASE_S), programs, environ)
    ) as stage:
        for scenario in (*plays, scenarios.all_servers_killed):
            scenario(stage)
            print(f"\n{scenario.__name__}: {', '.join(programs)}", end="")


@pytest.mark.gate
def test_cpp_from_source_and_python_hold_seats_alike(make_pool, tmp_path):
    if not all(map(shutil.which, ("c++", "curl-config"))):
        pytest.skip("needs g++, libcurl4-openssl-dev and libssl-dev")
    environ, clients = environment(tmp_path), ROOT / "clients"
    build = f"""cc -c -DLICRAFT_OPENSSL '{clients}/c/licraft.c'
        c++ -std=c++11 -I'{clients}/c' -I'{clients}/cpp' '{HOLDERS}/main.cpp' licraft.o \
            -lcurl -lcrypto -pthread -o holder"""
    shell(build, tmp_path, environ)
    programs = {"python": (PYTHON, tmp_path), "cpp": ("./holder", tmp_path)}
    run_scenarios(make_pool, programs, environ, *QUICK, *LOCAL)
    scenarios.ca_expires_soon(programs, environ, tmp_path / "https")


@pytest.mark.parametrize("folder", PACKAGES)
def test_docs_snippet_matches_the_readme(folder):
    """The README is executed, so this also covers the snippet in the docs."""
    page = (ROOT / "docs/sell/languages.rst").read_text("utf-8")
    shown = re.findall(rf"(?s)``clients/{folder}``.*?code-block:: \w+\n\n(.*?)\n\n", page)[0]
    program = [line.strip() for line in Readme.of(folder).program.splitlines()]
    assert [line for line in shown.splitlines() if line.strip() not in program] == []


@pytest.fixture(scope="module", name="place")
def place_fixture(tmp_path_factory):
    """A directory with `packages` for the available languages, and the environment for their
    tools.
    """
    place = tmp_path_factory.mktemp("languages")
    environ = environment(place)
    windows = any(name.endswith("windows") for name in AVAILABLE_LANGUAGES)
    if AVAILABLE_LANGUAGES:
        folders = " ".join({LANGUAGES[name].folder for name in AVAILABLE_LANGUAGES})
        build = f"'{sys.executable}' '{ROOT}/packaging/languages' --out packages"
        build += f" --languages {folders} --systems linux-x64 {'win-x64' * windows}"
        shell(build, place, environ)
    if windows:
        # Without the overrides Wine would offer to fetch its own .NET and browser.
        begin = "mkdir wine; wineserver -p30; WINEDLLOVERRIDES=mscoree,mshtml= wineboot --init"
        shell(f"({begin}; winecfg -v win10) >wine.log 2>&1", place, environ)
    yield place, environ
    if windows:
        shell("wineserver --kill || true", place, environ)
        shutil.rmtree(place / "wine", ignore_errors=True)


@pytest.mark.soak
@pytest.mark.timeout(1800)  # The first test compiles the libraries for all platforms.
@pytest.mark.parametrize("name", PACKAGES)
def test_a_readme_leads_from_the_package_to_a_proved_seat(name, place, licraft_pool):
    skip_unless_available(name)
    folder, environ = place
    readme = new_project(name, folder / f"first-{name}", environ)
    where = folder / f"first-{name}", environ, licraft_pool.urls[0]
    key = key_line(Path(licraft_pool.vendor_key).read_text())
    assert readme.run_example(*where, key).split() == ["walls", "roof", "door"]
    with pytest.raises(AssertionError, match="no server proved that it is licensed"):
        readme.run_example(*where, key_line(scenarios.key_of(untrusted_vendor_key())))


@pytest.mark.soak
def test_libraries_need_only_glibc_2_17_and_export_only_licraft_symbols(place):
    skip_unless_available("cpp")
    folder, environ = place
    shell("tar xzf packages/licraft-cpp-*", folder, environ)
    assert "ISC License" in (folder / "licraft-cpp/LICENSE-others.txt").read_text()
    libraries = folder / "licraft-cpp/lib"
    minors = re.findall(rb"GLIBC_2\.(\d+)", (libraries / "linux-x64/liblicraft.so").read_bytes())
    assert max(map(int, minors)) <= 17
    header = (ROOT / "clients/c/licraft.h").read_text()
    declared = set(re.findall(r"(?m)^LICRAFT_API .*?(licraft_\w+)\(", header))
    names = "nm --defined-only --format=just-symbols"
    assert set(shell(f"{names} -D linux-x64/*.so", libraries, environ).split()) == declared
    linked = shell(f"{names} -g linux-x64/*.a", libraries, environ).split()
    assert declared <= set(linked)
    assert [name for name in linked if not name.startswith("licraft_")] == []


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_all_languages_hold_seats_alike(place, make_pool):
    folder, environ = place
    programs = {"python": (PYTHON, folder)}
    for name in AVAILABLE_LANGUAGES:
        build_holder(name, folder / name, environ)
        programs[name] = LANGUAGES[name].run, folder / name
    run_scenarios(make_pool, programs, environ, *QUICK, *LOCAL, *SLOW)
    scenarios.ca_expires_soon(programs, environ, folder / "https")
    scenarios.with_a_connection_file(programs, environ, folder / "connection")
    scenarios.through_a_proxy(programs, environ, folder / "proxy")
    if untried := [
        f"{name} ({missing_tools(name)})" for name in LANGUAGES if name not in AVAILABLE_LANGUAGES
    ]:
        pytest.skip(f"{', '.join(programs)} passed; .ci/install soak for {', '.join(untried)}")
