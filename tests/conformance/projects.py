"""Creates a new project in each language by following the package's README, and builds its
holder.
"""

import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HOLDERS = Path(__file__).with_name("holders")
WINDOWS = "/opt/windows"
"""Where `install` puts .NET and Node.js for Windows."""


@dataclass(frozen=True)
class Language:
    """A directory in clients/, the tools that it needs, and the commands to build and run its
    holder.
    """

    folder: str
    needs: str
    build: str
    run: str


_DOTNET = (
    "dotnet build -p:LangVersion=7.3 -p:Nullable=disable -p:ImplicitUsings=disable -warnaserror"
)
_WINE = "wine wineserver x86_64-w64-mingw32-g++-posix"

LANGUAGES = {
    "cpp": Language(
        "cpp",
        "c++",
        "c++ -std=c++11 -Wall -Wextra -Wconversion -Werror main.cpp -Ilicraft-cpp/include"
        " licraft-cpp/lib/linux-x64/liblicraft.a -pthread -ldl -o holder",
        "./holder",
    ),
    "csharp": Language("csharp", "dotnet", f"{_DOTNET} -o built", "dotnet built/Draw.dll"),
    "go": Language("go", "go cc", "go vet . licraft && go build -o holder", "./holder"),
    "java": Language(
        "java",
        "javac java /usr/share/java/jna.jar",
        "javac -cp '*:/usr/share/java/jna.jar' Main.java",
        "java -cp '.:*:/usr/share/java/jna.jar' Main",
    ),
    "node": Language("node", "node npm", "", "node main.mjs"),
    "rust": Language("rust", "cargo cc", "cargo build", "target/debug/draw"),
    "cpp-windows": Language(
        "cpp",
        f"c++ {_WINE}",
        "x86_64-w64-mingw32-g++-posix -static main.cpp -Ilicraft-cpp/include"
        " licraft-cpp/lib/win-x64/licraft.lib -o holder.exe && cp licraft-cpp/lib/win-x64/*.dll .",
        "wine holder.exe",
    ),
    "csharp-windows": Language(
        "csharp",
        f"dotnet {_WINE} {WINDOWS}/dotnet/dotnet.exe",
        # Without this file, the package must find its DLL itself, as in .NET Framework or a plugin.
        f"{_DOTNET} -o built && rm built/Draw.deps.json",
        f"wine {WINDOWS}/dotnet/dotnet.exe built/Draw.dll",
    ),
    "go-windows": Language(
        "go",
        f"go cc {_WINE}",
        "GOOS=windows CGO_ENABLED=1 CC=x86_64-w64-mingw32-gcc-posix go build -o holder.exe"
        " && cp licraft-go/licraft.dll .",
        "wine holder.exe",
    ),
    "node-windows": Language(
        "node",
        f"node npm {_WINE} {WINDOWS}/node.exe",
        "npm install --os=win32 --ignore-scripts",
        f"wine {WINDOWS}/node.exe main.mjs",
    ),
}
PYTHON = f"{sys.executable} {HOLDERS / 'holder.py'}"


def environment(place: Path) -> dict[str, str]:
    """Return an environment in which tools contact only npm's registry, and keep their files in
    `place`.
    """
    (place / "nuget.config").write_text(
        "<configuration><packageSources><clear/></packageSources></configuration>"
    )
    return {key: value for key, value in os.environ.items() if not key.startswith("LICRAFT_")} | {
        "PATH": _path(),
        "LC_ALL": "C.UTF-8",
        "CARGO_NET_OFFLINE": "true",
        "DOTNET_CLI_TELEMETRY_OPTOUT": "1",
        "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "true",
        "DOTNET_GENERATE_ASPNET_CERTIFICATE": "false",
        "DOTNET_NOLOGO": "1",
        "GOPROXY": "off",
        "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
        "MSBUILDDISABLENODEREUSE": "1",
        "NUGET_PACKAGES": str(place / "nuget"),
        "UseSharedCompilation": "false",
        "WINEDEBUG": "-all",
        "WINEPREFIX": str(place / "wine"),
        "npm_config_audit": "false",
        "npm_config_update_notifier": "false",
    }


def _path() -> str:
    return f"{os.environ['PATH']}:/opt/dotnet/lib/dotnet"


def missing_tools(name: str) -> str:
    """Return the tools for a language that are missing on this machine."""
    needs = LANGUAGES[name].needs.split()
    lacks = [n for n in needs if not shutil.which(n, path=_path()) and not Path("/", n).exists()]
    lacks += [] if find_spec("ziglang") else ["ziglang"]
    lacks += [] if os.uname()[::4] == ("Linux", "x86_64") else ["Linux on x86-64"]
    return " ".join(lacks)


def shell(commands: str, at: Path, environ: dict[str, str]) -> str:
    """Run commands, which have to succeed; returns their output."""
    done = subprocess.run(
        ["bash", "-ec", commands], cwd=at, env=environ, capture_output=True, text=True
    )
    assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
    return done.stdout


def key_line(text: str) -> str:
    """The line between the dashed lines of a vendor.pub."""
    return text.split("-----")[2].strip()


@dataclass(frozen=True)
class Readme:
    """The parts of a client's README: install commands, file name, example program and run
    command.
    """

    install: str
    file: str
    program: str
    run: str

    @classmethod
    def of(cls, folder: str) -> Readme:
        text = (ROOT / "clients" / folder / "README.md").read_text("utf-8")
        install, program, run, *_ = re.findall(r"(?s)```\w+\n(.*?)```", text)
        return cls(install, re.findall(r"Save this as `(.*?)`", text)[0], program, run)

    def run_example(self, project: Path, environ: dict[str, str], url: str, key: str) -> str:
        """Save the example program with `key` filled in, and run it against the server at `url`."""
        (project / self.file).write_text(self.program.replace("YOUR KEY", key))
        return shell(self.run.replace("http://127.0.0.1:7700", url), project, environ)


def new_project(name: str, project: Path, environ: dict[str, str]) -> Readme:
    """Install a language's package from `../packages` into a new directory."""
    readme = Readme.of(LANGUAGES[name].folder)
    project.mkdir()
    shell(readme.install, project, environ)
    return readme


def build_holder(name: str, project: Path, environ: dict[str, str]) -> None:
    """Make a new project whose program is the holder."""
    file = new_project(name, project, environ).file
    shutil.copy(HOLDERS / Path(file).name, project / file)
    shell(LANGUAGES[name].build, project, environ)
