"""Clients generated from `licraft openapi` compile and hold a seat.

Each is generated with its command in `docs/sell/http-clients.rst`, and used by a program in this
directory.
"""

import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from importlib import util
from pathlib import Path

import pytest
from support.real.processes import SHORT_LEASE_S, ServerPool

pytestmark = pytest.mark.gate

pytest_plugins = ["support.real.pool_fixtures"]

HERE = Path(__file__).parent
PAGE = HERE.parents[1] / "docs/sell/http-clients.rst"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"

TOOLS = {
    "cc": "Debian's gcc",
    "curl-config": "Debian's libcurl4-openssl-dev",
    "dotnet": "the SDK of .NET 8 or newer, with ASP.NET Core",
    "go": "Debian's golang-go",
    "java": "Debian's default-jdk-headless",
    "node": "Node.js",
    "nswag": "npm install --global nswag",
    "openapi-generator-cli": "pip install openapi-generator-cli",
    "openapi-typescript": "npm install --global openapi-typescript openapi-fetch",
    "tsc": "npm install --global typescript @types/node@26",
    "uv": "pip install uv",
}
"""How to install each tool."""

TOOL_ENVIRONMENT = {
    "DOTNET_CLI_TELEMETRY_OPTOUT": "1",
    "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "true",
    "DOTNET_GENERATE_ASPNET_CERTIFICATE": "false",
    "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
}
"""Variables that keep the tools from contacting other hosts, and make them start quickly."""

INSTALL_PYTHON_GENERATOR = f"""
    uv venv --quiet --python {sys.executable} generator
    uv pip install --quiet --system-certs --python generator openapi-python-client==0.29.1
    """
"""It gets an environment of its own, because it does not accept licraft's version of httpx yet."""


@dataclass(frozen=True)
class Language:
    """What a program needs beside its generated client: tools, and commands that run it."""

    program: str
    tools: str
    run: str


LANGUAGES = {
    "C": Language(
        "seat.c",
        "openapi-generator-cli java cc curl-config",
        """
        cc -w -Werror=implicit-function-declaration -Werror=int-conversion -Ilicraft \
            seat.c licraft/src/*.c licraft/external/*.c licraft/model/*.c licraft/api/*.c \
            -lcurl -o seat
        ./seat
        """,
    ),
    "C#": Language(
        "Seat.cs",
        "nswag node dotnet",
        """
        framework=net$(dotnet --version | cut -d. -f1).0
        echo "<Project Sdk='Microsoft.NET.Sdk'><PropertyGroup><OutputType>Exe</OutputType>
            <TargetFramework>$framework</TargetFramework><NuGetAudit>false</NuGetAudit>
            <UseSharedCompilation>false</UseSharedCompilation>
            </PropertyGroup></Project>" > seat.csproj
        dotnet build --nologo --nodereuse:false --verbosity quiet --output built >&2
        dotnet built/seat.dll
        """,
    ),
    "Go": Language(
        "seat.go",
        "openapi-generator-cli java go",
        """
        go mod init seat
        go run seat.go
        """,
    ),
    # The generator's JAR contains the libraries that Maven would fetch, except for one annotation.
    "Java": Language(
        "Seat.java",
        "openapi-generator-cli java javac",
        """
        mkdir -p javax/annotation
        echo 'package javax.annotation;
            public @interface Generated { String[] value(); String date(); String comments(); }
            ' > javax/annotation/Generated.java
        javac -proc:none -cp "$JAR" -sourcepath .:licraft/src/main/java -d built Seat.java
        java -cp "$JAR:built" Seat
        """,
    ),
    "Python": Language("seat.py", "uv", "python seat.py"),
    "TypeScript": Language(
        "seat.ts",
        "openapi-typescript tsc node",
        """
        echo '{"type": "module"}' > package.json
        ln -s "$(npm root --global)" node_modules
        tsc --strict --target es2022 --module nodenext --types node --skipLibCheck seat.ts
        node seat.js
        """,
    ),
}


def generator_command(language: str) -> str:
    """Return the generator command that the docs give for a language."""
    found = re.search(rf"^{re.escape(language)}::\n\n((?: .*\n)+)", PAGE.read_text("utf-8"), re.M)
    assert found is not None
    return found[1]


def generator_jar() -> str:
    found = util.find_spec("openapi_generator_cli")
    return str(Path(found.origin).with_name("openapi-generator.jar")) if found else ""


def skip_unless_available(language: str) -> None:
    """Skip a test where a tool is missing."""
    for tool in LANGUAGES[language].tools.split():
        if shutil.which(tool, path=PATH) is None:
            pytest.skip(f"there is no {tool}: {TOOLS[tool]}")


def generate(language: str, pool: ServerPool, folder: Path) -> dict[str, str]:
    """Generate a client in a directory, and return the environment for running its programs."""
    (folder / "licraft.json").write_text(pool.licraft("openapi").stdout)
    environ = {
        **os.environ,
        **TOOL_ENVIRONMENT,
        "PATH": PATH,
        "HOME": str(folder),
        "JAR": generator_jar(),
    }
    command = generator_command(language)
    if language == "Python":
        done = run(INSTALL_PYTHON_GENERATOR, folder, {**os.environ, "PATH": PATH})
        assert done.returncode == 0, done.stderr[-3000:]
        command = f"generator/bin/{command.lstrip()}"
    done = run(command, folder, environ)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return environ | {"LICRAFT_SERVER": pool.urls["alpha"], "LICRAFT_TOKEN": pool.client}


def run(commands: str, folder: Path, environ: dict[str, str]) -> subprocess.CompletedProcess[str]:
    shell = ["sh", "-ec", commands]
    return subprocess.run(shell, cwd=folder, env=environ, capture_output=True, text=True)


@pytest.mark.sweep(1)
@pytest.mark.parametrize(
    "language",
    [
        pytest.param(name, marks=[pytest.mark.soak] if name in ("C", "C#", "Go") else [])
        for name in LANGUAGES
    ],
)
def test_a_program_holds_a_seat(make_pool, language, tmp_path):
    skip_unless_available(language)
    pool = make_pool({"cad": 1}, servers=1, lease_s=3.0, ttl_s=60.0)
    environ = generate(language, pool, tmp_path)
    shutil.copy(HERE / LANGUAGES[language].program, tmp_path)
    done = run(LANGUAGES[language].run, tmp_path, environ)
    said = done.stdout.lower().splitlines()
    assert said == ["cad 1 60", "renewed", "alpha leader 1", "1 given back"], done.stderr[-3000:]
    assert pool.feature("alpha")["in_use"] == 0


@pytest.mark.soak
def test_a_program_keeps_its_seat_when_its_server_is_killed(make_pool, tmp_path):
    skip_unless_available("Java")
    pool = make_pool({"cad": 1}, lease_s=SHORT_LEASE_S)
    environ = generate("Java", pool, tmp_path)
    shutil.copy(HERE / "Hold.java", tmp_path)
    command = LANGUAGES["Java"].run.replace("Seat", "Hold").rstrip()
    shell = ["sh", "-ec", f"{command} 9 {' '.join(pool.urls.values())}"]
    with subprocess.Popen(
        shell, cwd=tmp_path, env=environ, stdout=subprocess.PIPE, text=True
    ) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "granted by alpha\n"
        pool.kill("alpha")
        said = program.stdout.read().split("\n")
    assert {"confirm", "adopted", "given back"} <= {*said}
