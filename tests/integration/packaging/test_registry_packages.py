"""Local packages keep their names, and packages for upload meet their registries' rules.

Small files stand in for the compiled libraries, which tests/conformance builds and runs.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from dataclasses import asdict
from email import message_from_bytes
from importlib import import_module
from pathlib import Path
from xml.etree import ElementTree
from zipfile import ZipFile

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[3]
BUILDER = ROOT / "packaging/languages"
JNA = Path("/usr/share/java/jna.jar")
UV = Path(sys.executable).with_name("uv")
SETTINGS = {
    "repository": "https://git.example.org/acme/licraft",
    "maintainer": "Zoë & Sons",
    "email": "packages@example.org",
    "maven_group": "org.example.acme",
    "go_module": "git.example.org/acme/licraft-go",
    "pypi_server": "acme-licraft",
    "pypi_client": "acme-licraft-client",
    "npm_package": "@acme/licraft",
    "rust_crate": "acme-licraft",
    "nuget_package": "Acme.Licraft",
}

needs_uv = pytest.mark.skipif(not UV.exists(), reason="needs uv: make .venv/bin/uv")


class Builder:
    """Builds packages in a directory, around stand-in libraries."""

    def __init__(self, work: Path):
        self.work = work
        self.packages = import_module("packages")
        self.publisher = import_module("publisher").Publisher(**SETTINGS)
        self.version = self.packages.VERSION
        for name, system in self.packages.SYSTEMS.items():
            (work / "lib" / name).mkdir(parents=True)
            for file in system.shared, "licraft.lib" if "win" in name else "liblicraft.a":
                (work / "lib" / name / file).write_text(name)

    def build(self, language: str, *, for_upload: bool) -> Path:
        if missing := self.packages.lacking(language, JNA):
            pytest.skip(f"needs {missing}: .ci/install soak")
        folder = self.work / ("upload" if for_upload else "local") / language
        libraries = sorted((self.work / "lib").iterdir())
        publisher = self.publisher if for_upload else None
        parts = self.packages.Parts(folder, libraries, "other licenses", JNA, publisher)
        return self.packages.build(language, parts)[0]


@pytest.fixture(name="builder")
def builder_fixture(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(BUILDER)
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/opt/dotnet/lib/dotnet")
    monkeypatch.setenv("DOTNET_CLI_TELEMETRY_OPTOUT", "1")
    return Builder(tmp_path)


def write_settings(file: Path, settings: dict) -> Path:
    file.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
    return file


def build_for_upload(settings: Path, out: Path, *arguments: str) -> subprocess.CompletedProcess:
    command = [sys.executable, BUILDER, "--for-upload", settings, "--out", out, *arguments]
    environ = os.environ | {"LICRAFT_COMPILE": "0"}
    return subprocess.run(command, env=environ, capture_output=True, text=True)


def test_a_build_for_upload_lists_every_missing_or_invalid_setting(tmp_path):
    mistakes = {"email": "", "go_module": "licraft", "maven_group": "licraft", "maven": "x"}
    settings = write_settings(tmp_path / "publisher.toml", SETTINGS | mistakes)
    done = build_for_upload(settings, tmp_path / "out")
    assert done.returncode == 1
    first, *problems = done.stderr.splitlines()
    assert str(settings) in first
    assert {problem.split()[0] for problem in problems} == set(mistakes)
    assert not (tmp_path / "out").exists()


def test_a_build_for_upload_does_not_mix_with_an_earlier_one(tmp_path):
    done = build_for_upload(write_settings(tmp_path / "publisher.toml", SETTINGS), tmp_path)
    assert (done.returncode, "is not empty" in done.stderr) == (1, True)


def test_the_settings_file_has_every_setting(builder):
    settings = tomllib.loads((ROOT / "packaging/publisher.toml").read_text("utf-8"))
    assert list(settings) == list(asdict(builder.publisher))


@pytest.mark.parametrize("language", ["csharp", "go", "java", "node", "rust"])
def test_a_published_readme_installs_from_the_registry(builder, tmp_path, language):
    folder = shutil.copytree(ROOT / "clients" / language, tmp_path / language)
    builder.packages.DESCRIBERS[language](folder, builder.publisher)
    readme = (folder / "README.md").read_text("utf-8")
    assert "../packages" not in readme
    assert "acme" in readme.split("```")[1].lower()


def test_the_go_module_keeps_its_path_until_it_is_published(builder):
    with tarfile.open(builder.build("go", for_upload=False)) as local:
        assert local.extractfile("licraft-go/go.mod").readline() == b"module licraft\n"
        assert local.extractfile("licraft-go/licraft.dll").read() == b"win-x64"
    module = builder.build("go", for_upload=True)
    path = f"{SETTINGS['go_module']}/v2"  # From version 2 on, Go requires the major version.
    assert (module / "go.mod").read_text().startswith(f"module {path}\n")
    linked = re.findall(r"\$\{SRCDIR\}/(\S+)", (module / "licraft.go").read_text())
    assert {*linked} == {file.name for file in module.iterdir() if file.suffix in (".a", ".dll")}


@pytest.mark.parametrize(
    ("system", "machine", "has_wheel"),
    [
        ("darwin", "x86_64", False),
        ("win32", "x86", False),
        ("darwin", "arm64", True),
        ("win32", "AMD64", True),
        ("linux", "x86_64", True),
    ],
)
def test_the_client_accepts_cryptography_49_only_where_it_has_a_wheel(system, machine, has_wheel):
    project = tomllib.loads((ROOT / "clients/python/pyproject.toml").read_text())["project"]
    environment = {"sys_platform": system, "platform_machine": machine}
    accepted = [
        "49.0.0" in requirement.specifier
        for requirement in map(Requirement, project["optional-dependencies"]["proof"])
        if not requirement.marker or requirement.marker.evaluate(environment)
    ]
    assert all(accepted) == has_wheel


@pytest.mark.gate
def test_the_nuget_package_gives_framework_projects_every_windows_library(builder, tmp_path):
    with ZipFile(builder.build("csharp", for_upload=True)) as package:
        package.extractall(tmp_path / "package")
    nuspec = ElementTree.parse(tmp_path / "package/Acme.Licraft.nuspec")
    assert nuspec.findtext(".//{*}id") == "Acme.Licraft"
    assert nuspec.findtext(".//{*}authors") == SETTINGS["maintainer"]
    expression = nuspec.findtext(".//{*}license").replace(" ", "%20")
    assert nuspec.findtext(".//{*}licenseUrl") == f"https://licenses.nuget.org/{expression}"
    assert (tmp_path / "package/buildTransitive/net461/Acme.Licraft.targets").exists()

    # This is the import that NuGet adds to a project with packages.config.
    (tmp_path / "plugin.proj").write_text(
        r'<Project><Import Project="package\build\net461\Acme.Licraft.targets" /></Project>'
    )
    command = ["dotnet", "msbuild", "plugin.proj", "-getItem:Content"]
    items = json.loads(subprocess.check_output(command, cwd=tmp_path))["Items"]["Content"]
    copied = {item["Link"].replace("\\", "/"): Path(item["FullPath"]).read_text() for item in items}
    windows = [name for name in builder.packages.SYSTEMS if name.startswith("win")]
    assert copied == {f"runtimes/{name}/native/licraft.dll": name for name in windows}


@pytest.mark.soak
def test_windres_reads_the_version_resource(builder, tmp_path):
    if not (windres := shutil.which("x86_64-w64-mingw32-windres")):
        pytest.skip("needs MinGW: .ci/install soak")
    resource = import_module("version_resource").encode_version_resource("1.20.3-dev0")
    (tmp_path / "licraft.res").write_bytes(resource)
    script = subprocess.check_output([windres, tmp_path / "licraft.res"], text=True)
    assert "FILEVERSION 1, 20, 3, 0" in script
    assert 'VALUE "ProductVersion", "1.20.3-dev0"' in script


@pytest.mark.gate
@needs_uv
def test_the_clients_source_distribution_builds_the_same_wheel_as_the_source_tree(tmp_path):
    contents = []
    for name, options in ("from-sdist", []), ("from-tree", ["--wheel"]):
        command = [UV, "build", "-q", "--python", sys.executable, "-o", tmp_path / name, *options]
        subprocess.run([*command, ROOT / "clients/python"], check=True)
        with ZipFile(next(tmp_path.glob(f"{name}/*.whl"))) as wheel:
            contents.append({entry.filename: entry.CRC for entry in wheel.infolist()})
    assert "licraft_client/licraft/client/__init__.py" in contents[0]
    assert contents[0] == contents[1]


@pytest.mark.soak
@needs_uv
def test_a_compiled_wheel_gets_a_tag_that_pypi_accepts(builder, tmp_path):
    (tmp_path / "hot.c").write_text('int puts(const char *); int f(void) { return puts(""); }')
    (tmp_path / "setup.py").write_text(
        "from setuptools import *; setup(name='hot', ext_modules=[Extension('hot', ['hot.c'])])"
    )
    subprocess.run([UV, "build", "-q", "--wheel", "--python", sys.executable, tmp_path], check=True)
    import_module("pypi").tag_manylinux(next(tmp_path.glob("dist/*-linux_*.whl")), tmp_path / "out")
    (wheel,) = (tmp_path / "out").iterdir()
    assert all(tag.startswith("manylinux") for tag in wheel.stem.split("-")[-1].split("."))


@pytest.mark.soak
@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a clone")
@needs_uv
def test_the_source_distributions_build_wheels_for_pypi(tmp_path):
    settings = write_settings(tmp_path / "publisher.toml", SETTINGS)
    done = build_for_upload(settings, tmp_path / "out", "--languages", "python")
    assert done.returncode == 0, done.stderr
    files = sorted(re.sub(r"-\d[^-]*\d", "", file.name) for file in tmp_path.glob("out/pypi/*"))
    projects = "acme_licraft", "acme_licraft_client"
    assert files == [name + end for name in projects for end in ("-py3-none-any.whl", ".tar.gz")]
    for file in tmp_path.glob("out/pypi/*.whl"):
        with ZipFile(file) as wheel:
            (name,) = (name for name in wheel.namelist() if name.endswith("/METADATA"))
            metadata = message_from_bytes(wheel.read(name))
            (proof,) = (name for name in wheel.namelist() if name.endswith("proofs/proof.py"))
            assert b"'acme-licraft-client[proof]'" in wheel.read(proof)
        assert metadata["Project-URL"] == f"Source, {SETTINGS['repository']}"
        assert SETTINGS["email"] in str(metadata["Author-email"])


@pytest.mark.soak
def test_the_maven_bundle_has_what_central_requires(builder):
    with ZipFile(builder.build("java", for_upload=False)) as local:
        assert b"<groupId>licraft<" in local.read("META-INF/maven/licraft/licraft/pom.xml")
    repository = builder.build("java", for_upload=True)
    stem = f"{repository}/org/example/acme/licraft/{builder.version}/licraft-{builder.version}"
    for end in ".pom", ".jar", "-sources.jar", "-javadoc.jar":
        for algorithm in "md5", "sha1":
            digest = hashlib.new(algorithm, Path(stem + end).read_bytes()).hexdigest()
            assert Path(f"{stem}{end}.{algorithm}").read_text() == digest
    pom = ElementTree.parse(f"{stem}.pom")
    assert pom.findtext("{*}groupId") == SETTINGS["maven_group"]
    required = "name description url licenses/license/url scm/url scm/connection"
    for path in *required.split(), "scm/developerConnection", "developers/developer/email":
        assert pom.findtext("/".join(f"{{*}}{tag}" for tag in path.split("/"))), path


@pytest.mark.soak
def test_npm_and_cargo_pack_the_published_names(builder):
    with tarfile.open(builder.build("node", for_upload=True)) as package:
        manifest = json.load(package.extractfile("package/package.json"))
    assert (manifest["name"], manifest["version"]) == ("@acme/licraft", builder.version)
    crate = tomllib.loads((builder.build("rust", for_upload=True) / "Cargo.toml").read_text())
    assert (crate["package"]["name"], crate["lib"]["name"]) == ("acme-licraft", "licraft")
    assert crate["package"]["repository"] == SETTINGS["repository"]
