"""The C# and Node.js packages fit their ecosystems: projects, event loops, workers and types."""

import json
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from zipfile import ZipFile

import pytest
from support.real.activation import ActivationVendor
from support.real.processes import SHORT_LEASE_S, wait_for

from conformance.projects import ROOT, environment, key_line, missing_tools, new_project, shell
from conformance.scenarios import PATIENCE_S, key_of
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

pytest_plugins = ["support.real.pool_fixtures"]

PROGRAMS = Path(__file__).with_name("programs")
PROJECT = """<Project Sdk="Microsoft.NET.Sdk">
  <PropertyGroup><TargetFramework>net10.0</TargetFramework>{}</PropertyGroup>
  <ItemGroup><PackageReference Include="Licraft" Version="*-*" />{}</ItemGroup>
</Project>"""
TERMS = ["pro", "notlicensed", "invalid", "notlicensed", "invalid", "48", "offline", "invalid"]


@pytest.fixture(scope="module", name="place")
def place_fixture(tmp_path_factory):
    """A directory with both packages in `packages`, and the environment for their tools."""
    if missing := f"{missing_tools('csharp')} {missing_tools('node')}".strip():
        pytest.skip(f"needs {missing}: .ci/install soak")
    place = tmp_path_factory.mktemp("languages")
    environ = environment(place)
    build = f"'{sys.executable}' '{ROOT}/packaging/languages' --out packages"
    shell(f"{build} --languages csharp node --systems linux-x64", place, environ)
    return place, environ


@pytest.fixture(scope="module", name="node")
def node_fixture(place):
    """A Node.js project with the package and the test programs."""
    folder, environ = place
    new_project("node", folder / "node", environ)
    for program in PROGRAMS.glob("*.mjs"):
        shutil.copy(program, folder / "node")
    return folder / "node"


@pytest.fixture(scope="module", name="csharp")
def csharp_fixture(place):
    """The output directory of an application and its library, which both reference the package."""
    folder, environ = place
    modern = "<Nullable>enable</Nullable><ImplicitUsings>enable</ImplicitUsings>"
    projects = {
        "Solver": PROJECT.format("<LangVersion>7.3</LangVersion>", ""),
        "App": PROJECT.format(
            f"<OutputType>Exe</OutputType>{modern}",
            '<ProjectReference Include="../Solver/Solver.csproj" />',
        ),
    }
    for name, project in projects.items():
        (folder / name).mkdir()
        (folder / name / f"{name}.csproj").write_text(project)
        shutil.copy(PROGRAMS / f"{name}.cs", folder / name)
    shell('dotnet build App -m:1 -warnaserror --source "$PWD/packages" -o built', folder, environ)
    return folder / "built"


@pytest.fixture(name="pool")
def pool_fixture(make_pool):
    """One server with three seats of cad that it can prove."""
    pool = make_pool(servers=1, lease_s=SHORT_LEASE_S)
    pool_key = json.loads(pool.licraft("license", "request", "--json").stdout)["pool_key"]
    options = {"edition": "pro", "region": "eu"}
    code = make_code(pool.vendor, feature="cad", count=3, options=options, pool_key=pool_key)
    text = write_license_file(None, 1, [read_code(code, [pool.vendor.public])])
    assert pool.ask(pool.names[0], "PUT", "/v1/license", content=text.encode()).status == 200
    pool.wait_everywhere(lambda at: pool.get(at, "/v1/license")["sequence"], 20, "licensed")
    return pool


@pytest.fixture(name="environ")
def environ_fixture(place, pool, tmp_path):
    return place[1] | {
        "KEY": key_of(pool.vendor),
        "LICRAFT_SERVERS": pool.urls[pool.names[0]],
        "LICRAFT_TOKEN": pool.client,
        "LICRAFT_OFFLINE": str(tmp_path / "offline"),
    }


@contextmanager
def running(command, at, environ):
    """Yield a function that reads the program's next line. Then close its stdin, and expect it to
    succeed.
    """
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command.split(), cwd=at, env=environ, text=True, **pipes) as process:
        try:
            yield lambda: process.stdout.readline().strip()
            process.stdin.close()
            assert process.wait(PATIENCE_S) == 0
        finally:
            process.kill()


def apps(pool):
    return [holder["client"]["app"] for holder in pool.holders(pool.names[0])]


@pytest.mark.soak
@pytest.mark.parametrize("app", ["", "chosen"])
def test_csharp_projects_share_seats_and_exceptions(csharp, pool, environ, app):
    with running("dotnet App.dll library", csharp, environ | {"LICRAFT_APP": app}) as read:
        assert read() == "caught Invalid"
        assert read() == "Nullable"
        assert apps(pool) == [app or "App"]
        assert pool.ask(pool.names[0], "DELETE", f"/v1/authorizations/{read()}").status == 204
        assert read() == "lost"


@pytest.mark.soak
def test_csharp_assembly_does_not_overwrite_the_windows_library(place):
    with ZipFile(next(place[0].glob("packages/*.nupkg"))) as package:
        code = [name for name in package.namelist() if name.endswith((".dll", ".cs"))]
    assert code == ["lib/netstandard2.0/LicraftClient.dll"]


@pytest.mark.soak
def test_csharp_waits_cancels_and_disposes_asynchronously(csharp, pool, environ):
    output = shell("dotnet App.dll async", csharp, environ)
    assert output.split() == ["NoSeats", "Canceled", "False", "True", "Invalid"]
    assert apps(pool) == []


@pytest.mark.soak
@pytest.mark.parametrize(
    ("language", "command"), [("csharp", "dotnet App.dll terms"), ("node", "node terms.mjs")]
)
def test_options_and_offline_seats(language, command, request, pool, environ):
    output = shell(command, request.getfixturevalue(language), environ)
    assert output.lower().replace("_", "").split() == TERMS
    assert pool.feature(pool.names[0])["commuters"] == 0


@pytest.mark.soak
@pytest.mark.parametrize(
    ("language", "command"),
    [("csharp", "dotnet App.dll activation"), ("node", "node activation.mjs")],
)
def test_an_activation_key(language, command, request, place, tmp_path):
    vendor = ActivationVendor(tmp_path)
    vendor.init()
    environ = place[1] | {"KEY": vendor.public, "PASTED": vendor.sell("1"), "SERVICE": vendor.url}
    environ["LICRAFT_OFFLINE"] = str(tmp_path / "offline")
    with vendor.serve():
        output = shell(command, request.getfixturevalue(language), environ)
    assert output.lower().split() == ["invalid", "offline", "invalid"]


@pytest.mark.soak
def test_node_event_loop_runs_while_a_seat_is_reacquired(node, pool, environ):
    with running("node outage.mjs", node, environ | {"LICRAFT_APP": "chosen"}) as read:
        assert read() == "granted"
        assert apps(pool) == ["chosen"]
        pool.pause(pool.names[0])
        assert read() == "waiting AbortError"
        pool.resume(pool.names[0])
        assert read() == "valid true"
        assert read() == "invalid"


@pytest.mark.soak
def test_node_terminated_worker_releases_only_its_own_seat(node, pool, environ):
    with running("node workers.mjs", node, environ) as read:
        assert read() == "terminated"
        wait_for(lambda: apps(pool) == ["workers.mjs"], PATIENCE_S, "only one seat is held")


@pytest.mark.soak
def test_node_loads_its_library_from_electrons_unpacked_directory(node, environ, tmp_path):
    """A directory stands in for the archive, because Electron presents archives as directories."""
    archive, library = tmp_path / "app.asar", "node_modules/licraft/lib"
    shutil.copytree(node, archive)
    script = """node -e "require('licraft').checkout('cad', process.env.KEY)" """
    with pytest.raises(AssertionError, match=f"add {library} to asarUnpack"):
        shell(script, archive, environ)
    shutil.move(archive / library, tmp_path / "app.asar.unpacked" / library)
    shell(script, archive, environ)


@pytest.mark.soak
def test_node_readme_prints_a_refusal_as_one_line(place, pool):
    folder, environ = place
    readme = new_project("node", folder / "refused", environ)
    where = folder / "refused", environ, pool.urls[pool.names[0]]
    with pytest.raises(AssertionError, match=r"main.mjs\n\nno license: [^\n]*token[^\n]*$"):
        readme.run_example(*where, key_line(key_of(pool.vendor)))


@pytest.mark.gate
def test_node_types_cover_the_api(tmp_path):
    if not shutil.which("tsc"):
        pytest.skip("needs TypeScript: .ci/install")
    environ = environment(tmp_path)
    shutil.copytree(ROOT / "clients/node", tmp_path / "node_modules/licraft")
    shutil.copy(PROGRAMS / "types.mts", tmp_path)
    tsc = "tsc --noEmit --strict --module nodenext --target es2022 --lib es2022"
    types = '--typeRoots "$(npm root --global)/@types" --types node'
    shell(f"{tsc} {types} types.mts", tmp_path, environ)
    # Projects without Node's own types must compile too.
    (tmp_path / "bare.mts").write_text(
        "import { checkout } from 'licraft';\n"
        "(await checkout('cad', 'key')).on('warning', (left) => left.toFixed());\n"
    )
    shell(f"{tsc},dom --skipDefaultLibCheck bare.mts", tmp_path, environ)
