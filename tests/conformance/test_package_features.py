"""The C++, Go, Java and Rust packages: build system integration, license options, offline seats.

The programs in probes/ run one action each and print its result.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from zipfile import ZipFile

import pytest
from support.real.activation import ActivationVendor
from support.real.processes import wait_for

from conformance.projects import (
    LANGUAGES,
    ROOT,
    Readme,
    environment,
    key_line,
    missing_tools,
    new_project,
    shell,
)
from conformance.scenarios import CODES, PATIENCE_S, key_of
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

pytest_plugins = ["support.real.pool_fixtures"]

PROBES = Path(__file__).with_name("probes")
APP_NAMES = {"cpp": "holder", "go": "holder", "java": "Main", "rust": "draw"}
"""The name of each language's program, which is its default app name."""
AVAILABLE = [name for name in APP_NAMES if not missing_tools(name)]
WALLS = ["walls", "roof", "door"]


class Packages:
    """The packages for Linux, and new projects that use them."""

    def __init__(self, directory: Path):
        self.directory, self.environ = directory, environment(directory)
        command = [sys.executable, ROOT / "packaging/languages", "--out", "packages"]
        self.build = subprocess.run(
            [*command, "--systems", "linux-x64", "--languages", *AVAILABLE],
            cwd=directory,
            env=self.environ,
            capture_output=True,
            text=True,
        )
        assert self.build.returncode == 0, self.build.stderr
        self.probe_project = cache(self._build_probe)

    def project(self, language: str, name: str, *tools: str) -> Path:
        if missing := missing_tools(language) or [t for t in tools if not shutil.which(t)]:
            pytest.skip(f"needs {missing}: .ci/install soak")
        new_project(language, self.directory / name, self.environ)
        return self.directory / name

    def _build_probe(self, language: str) -> Path:
        project, file = self.project(language, language), Readme.of(language).file
        for source in PROBES.glob(f"*{Path(file).suffix}"):
            shutil.copy(source, (project / file).parent)
        shell(LANGUAGES[language].build, project, self.environ)
        return project


@pytest.fixture(scope="module", name="packages")
def packages_fixture(tmp_path_factory):
    if not AVAILABLE:
        pytest.skip(f"needs {missing_tools('cpp')}: make conformance")
    return Packages(tmp_path_factory.mktemp("features"))


@pytest.fixture(name="pool")
def pool_fixture(make_pool):
    return start_licensed_pool(make_pool)


def client_environment(pool) -> dict[str, str]:
    return {
        "LICRAFT_SERVERS": pool.urls[pool.names[0]],
        "LICRAFT_TOKEN": pool.client,
        "LICRAFT_OFFLINE": str(pool.directory / "offline"),
    }


def start_licensed_pool(make_pool, **options):
    """One server with five basic seats and one pro seat of cad, and one seat of sim."""
    pool = make_pool(servers=1, **options)
    pool_key = json.loads(pool.licraft("license", "request", "--json").stdout)["pool_key"]
    codes = [
        make_code(
            pool.vendor, feature=feature, count=count, options={"edition": e}, pool_key=pool_key
        )
        for feature, count, e in [("cad", 5, "basic"), ("cad", 1, "pro"), ("sim", 1, "basic")]
    ]
    text = write_license_file(None, 1, [read_code(code, [pool.vendor.public]) for code in codes])
    assert pool.ask(pool.names[0], "PUT", "/v1/license", content=text.encode()).status == 200
    return pool


class Probe:
    """Runs one language's probe against a pool."""

    def __init__(self, language, packages, pool):
        self._project, self._key = packages.probe_project(language), key_of(pool.vendor)
        self._command = shlex.split(LANGUAGES[language].run)
        self._environ = packages.environ | client_environment(pool)
        self.stderr = pool.directory / "probe.err"

    @contextmanager
    def start(self, action, feature, *edition, **environ):
        """Yield a function that returns the next output line. The probe exits afterward."""
        with (
            self.stderr.open("w") as stderr,
            subprocess.Popen(
                [*self._command, action, feature, self._key, *edition],
                cwd=self._project,
                env=self._environ | environ,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                text=True,
            ) as process,
        ):
            try:
                yield lambda: self._normalize(process.stdout.readline())
                process.communicate(timeout=PATIENCE_S)
            finally:
                process.kill()

    def run(self, *arguments, **environ) -> str:
        with self.start(*arguments, **environ) as read:
            return read()

    def _normalize(self, line: str) -> str:
        assert line, self.stderr.read_text()
        word, _, code = line.strip().partition(" ")
        if word != "refused":
            return line.strip()
        return f"refused {(CODES | {'3': 'notlicensed'}).get(code, code.lower().replace('_', ''))}"


@pytest.mark.soak
@pytest.mark.parametrize("language", APP_NAMES)
def test_a_checkout_can_require_a_license_option(language, packages, pool):
    probe = Probe(language, packages, pool)
    with probe.start("hold", "cad", "pro") as read:
        assert read() == "granted pro"
        assert probe.run("hold", "cad", "pro") == "refused noseats"
        assert probe.run("hold", "cad", "basic") == "granted basic"
    assert probe.run("hold", "cad", "gold") == "refused notlicensed"
    assert probe.run("hold", "cad", "pro\nregion=eu") == "refused invalid"


@pytest.mark.soak
@pytest.mark.parametrize("language", APP_NAMES)
def test_an_offline_seat_is_taken_used_without_a_server_and_returned(language, packages, pool):
    probe = Probe(language, packages, pool)
    assert probe.run("take", "cad", "gold") == "refused notlicensed"
    word, left_ms = probe.run("take", "cad", "pro").split()
    assert (word, round(int(left_ms) / 3_600_000)) == ("taken", 2)
    assert probe.run("hold", "cad", "pro", LICRAFT_SERVERS="") == "granted pro"
    assert probe.run("return", "cad") == "returned"
    assert probe.run("return", "cad") == "refused invalid"
    assert probe.run("hold", "cad", "pro") == "granted pro"


@pytest.mark.soak
@pytest.mark.parametrize("language", APP_NAMES)
def test_an_activation_key(language, packages, pool, tmp_path):
    vendor = ActivationVendor(tmp_path / "vendor")
    vendor.init("--feature paint --option edition=solo")
    pool.vendor = vendor.private
    probe = Probe(language, packages, pool)
    with vendor.serve():
        for pasted, said in ("typo", "refused invalid"), (vendor.sell("1"), "activated"):
            assert probe.run("activate", "paint", PASTED=pasted, SERVICE=vendor.url) == said
        assert probe.run("hold", "paint") == "granted solo"
        assert probe.run("deactivate", "paint") == "deactivated"
    assert probe.run("deactivate", "paint") == "refused invalid"


@pytest.mark.soak
@pytest.mark.parametrize("language", APP_NAMES)
def test_the_app_name_defaults_to_the_program_name(language, packages, pool):
    probe = Probe(language, packages, pool)
    for environ, app in ({}, APP_NAMES[language]), ({"LICRAFT_APP": "viewer"}, "viewer"):
        with probe.start("hold", "sim", **environ) as read:
            assert read() == "granted basic"
            assert [line["client"]["app"] for line in pool.holders(pool.names[0])] == [app]


@pytest.mark.soak
@pytest.mark.parametrize("language", ["java", "rust"])
def test_a_canceled_checkout_leaves_the_queue(language, packages, pool):
    probe = Probe(language, packages, pool)
    with probe.start("hold", "sim") as read_holder:
        assert read_holder() == "granted basic"
        with probe.start("cancel", "sim") as read:
            assert read() == "canceled"
            wait_for(
                lambda: not pool.feature(pool.names[0], "sim")["waiting"], PATIENCE_S, "empty queue"
            )


@pytest.mark.soak
def test_go_reports_why_a_seat_was_lost(packages, pool):
    with Probe("go", packages, pool).start("lose", "sim") as read:
        assert read() == "granted basic"
        (holder,) = pool.holders(pool.names[0])
        assert pool.ask(pool.names[0], "DELETE", f"/v1/authorizations/{holder['id']}").status == 204
        assert read() == "refused lost"


@pytest.mark.gate
def test_go_without_cgo_names_the_remedy(tmp_path):
    if not shutil.which("go"):
        # Go is optional on a developer's machine.
        pytest.skip("needs golang-go: .ci/install")
    with pytest.raises(AssertionError, match="licraft requires cgo: set CGO_ENABLED=1"):
        shell("CGO_ENABLED=0 go build", ROOT / "clients/go", environment(tmp_path))


@pytest.mark.soak
def test_the_go_example_checks_in_its_seat_when_it_fails(packages, make_pool):
    project, readme = packages.project("go", "failing"), Readme.of("go")
    program = readme.program.replace("err := seat.Ensure()", 'err := fmt.Errorf("failed")')
    failing = Readme(readme.install, readme.file, program, readme.run)
    pool = start_licensed_pool(make_pool, ttl_s=600.0)
    environ = packages.environ | client_environment(pool)
    with pytest.raises(AssertionError, match="no license: failed"):
        failing.run_example(
            project, environ, environ["LICRAFT_SERVERS"], key_line(key_of(pool.vendor))
        )
    assert pool.holders(pool.names[0]) == []


@pytest.mark.soak
def test_java_calls_every_warning_listener(packages, pool):
    with Probe("java", packages, pool).start("hold", "sim") as read:
        assert read() == "granted basic"
        pool.kill(*pool.names)
        assert [read(), read()] == ["first listener", "second listener"]


@pytest.mark.soak
def test_java_has_sources_and_javadoc_and_does_not_copy_debians_jna(packages):
    (jar,) = packages.project("java", "jars").iterdir()
    for kind, file in ("sources", "licraft/Licraft.java"), ("javadoc", "licraft/Licraft.Seat.html"):
        with ZipFile(packages.directory / "packages" / f"{jar.stem}-{kind}.jar") as archive:
            assert file in archive.namelist()


@pytest.mark.soak
def test_a_rust_error_from_main_reads_like_a_message(packages, pool):
    probe = Probe("rust", packages, pool)
    assert probe.run("hold", "cad", "a\nb") == "refused invalid"
    assert probe.stderr.read_text().startswith("Error: a license option cannot contain")


@pytest.mark.soak
def test_the_rust_crate_offers_a_library_that_works_with_musl(packages, pool):
    """Rust's musl target is rarely installed, so this links a C program instead."""
    project = packages.project("rust", "musl", "musl-gcc")
    build = f"""rustc --edition 2021 licraft-*/build.rs -o configure && mkdir out
        CARGO_CFG_TARGET_OS=linux CARGO_CFG_TARGET_ARCH=x86_64 CARGO_CFG_TARGET_ENV=musl \\
            CARGO_MANIFEST_DIR=$(echo licraft-*/) OUT_DIR=out ./configure
        musl-gcc -static -I. '{ROOT}/clients/c/example.c' out/liblicraft.a -o example"""
    (project / "vendor_key.h").write_text(json.dumps(key_of(pool.vendor)))
    shell(build, project, packages.environ)
    assert shell("./example", project, packages.environ | client_environment(pool)).split() == WALLS


@pytest.mark.soak
@pytest.mark.parametrize("target", ["licraft::licraft", "licraft::shared", "pkg-config"])
def test_build_systems_find_the_cpp_package(target, packages, licraft_pool):
    project = packages.project("cpp", target.replace("::", "-"), "cmake", "pkg-config")
    blocks = (ROOT / "clients/cpp/README.md").read_text().split("```")[7::2]
    lists, cmake, pkg_config = (block.partition("\n")[2] for block in blocks)
    (project / "CMakeLists.txt").write_text(lists.replace("licraft::licraft", target))
    run = f"{pkg_config} ./draw" if target == "pkg-config" else f"({cmake}) >&2\nbuild/draw"
    readme = Readme.of("cpp")
    readme = Readme("", readme.file, readme.program, run)
    environ = packages.environ | {"LICRAFT_SERVERS": licraft_pool.urls[0]}
    key = key_line(Path(licraft_pool.vendor_key).read_text())
    assert readme.run_example(project, environ, "", key).split() == WALLS


@pytest.mark.soak
def test_a_plugin_does_not_export_the_static_library(packages):
    project = packages.project("cpp", "plugin")
    build = f"""c++ -shared -fPIC '{PROBES}/main.cpp' -Ilicraft-cpp/include \\
            licraft-cpp/lib/linux-x64/liblicraft.a -o plugin.so
        nm -D --demangle --format=just-symbols plugin.so"""
    symbols = shell(build, project, packages.environ).splitlines()
    assert "main" in symbols
    private = re.compile(r"licraft_\w+$|licraft::(seat::seat|seat::next|take_offline)\(")
    assert list(filter(private.match, symbols)) == []


@pytest.mark.soak
def test_the_build_reports_progress_and_reuses_compiled_objects(packages):
    assert "building the C library for linux-x64" in packages.build.stderr
    assert "building the package for cpp" in packages.build.stderr
    assert all((packages.directory / line).exists() for line in packages.build.stdout.splitlines())
    again = f"'{sys.executable}' '{ROOT}/packaging/languages' --systems linux-x64 --languages cpp"
    assert "compiling" not in shell(
        f"{again} --out again 2>&1", packages.directory, packages.environ
    )
