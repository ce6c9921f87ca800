"""Read the names that only the project's owner can supply, and write them into a package."""

import json
import re
import tomllib
from collections.abc import Callable
from dataclasses import dataclass, fields
from pathlib import Path
from xml.sax.saxutils import escape

from libraries import ROOT, VERSION, Failed

SETTINGS = ROOT / "packaging/publisher.toml"

_HOST_AND_PATH = r"[a-z0-9-]+(\.[a-z0-9-]+)+(/[\w~-]([\w.~-]*[\w~-])?)+"
_PYPI_NAME = r"[A-Za-z0-9]([\w.-]*[A-Za-z0-9])?", "a name of letters, digits and hyphens"
_FORMATS = {
    "repository": (f"https://{_HOST_AND_PATH}", "an address such as https://HOST/OWNER/NAME"),
    "maintainer": (r'[^\s"<>,\\][^\x00-\x1f"<>,\\]*', "a name without commas, quotes or brackets"),
    "email": (r"[\w.+-]+@[\w-]+(\.[\w-]+)+", "an email address"),
    "maven_group": (r"[a-z0-9]+(\.[\w-]+)+", "a reversed domain, with at least one dot"),
    "go_module": (_HOST_AND_PATH, "a path such as HOST/OWNER/NAME, with a dot in HOST"),
    "pypi_server": _PYPI_NAME,
    "pypi_client": _PYPI_NAME,
    "npm_package": (r"(@[a-z0-9][a-z0-9._-]*/)?[a-z0-9][a-z0-9._-]*", "a lowercase npm name"),
    "rust_crate": (r"[A-Za-z][\w-]{0,63}", "a name of letters, digits and hyphens"),
    "nuget_package": (r"\w+([.-]\w+)*", "a name of letters, digits and dots"),
}
"""The pattern of each setting, and its description for an error message."""


@dataclass(frozen=True)
class Publisher:
    """The settings in publisher.toml, which describes them."""

    repository: str
    maintainer: str
    email: str
    maven_group: str
    go_module: str
    pypi_server: str
    pypi_client: str
    npm_package: str
    rust_crate: str
    nuget_package: str

    @property
    def contact(self) -> str:
        """The maintainer's name and email address."""
        return f"{self.maintainer} <{self.email}>"

    @property
    def git_url(self) -> str:
        """The address for cloning the repository."""
        return f"{self.repository.removesuffix('.git')}.git"


def load_publisher(file: Path) -> Publisher:
    """Read the settings. Raise Failed with a list of all that are missing or invalid."""
    try:
        settings = tomllib.loads(file.read_text("utf-8-sig"))
    except (OSError, ValueError) as error:
        raise Failed(f"cannot read {file}: {error}") from None
    names = [field.name for field in fields(Publisher)]
    problems = [f"{name} is not a setting: remove it" for name in settings if name not in names]
    for name in names:
        pattern, description = _FORMATS[name]
        value = settings.get(name, "")
        if value == "":
            problems.append(f"{name} is missing: set it to {description}")
        elif not isinstance(value, str) or not re.fullmatch(pattern, value, re.ASCII):
            problems.append(f"{name} is {value!r}, but must be {description}")
    if problems:
        raise Failed("\n  ".join([f"cannot build for upload until you edit {file}:", *problems]))
    return Publisher(**settings)


def replace_text(file: Path, old: str, new: str) -> None:
    """Replace the first `old` in a file. Raise Failed if the file no longer has it."""
    text = file.read_text("utf-8")
    if old not in text:
        raise Failed(f"{file.name} does not contain {old!r}: update {__file__}")
    file.write_text(text.replace(old, new, 1), "utf-8")


def _replace_installation(folder: Path, instructions: str) -> None:
    """Make a README's quick start install from the registry instead of a local file."""
    readme = folder / "README.md"
    local = re.search(r"(?s)Put this package in.*?```sh\n.*?```", readme.read_text("utf-8"))
    replace_text(readme, local[0] if local else "Put this package in", instructions)


def _format_commands(*commands: str) -> str:
    return "\n".join(["Then run this in an empty project directory:\n\n```sh", *commands, "```"])


def _remove_paragraph(file: Path, start: str) -> None:
    found = re.search(rf"(?s){re.escape(start)}.*?\n\n", file.read_text("utf-8"))
    replace_text(file, found[0] if found else start, "")


def _describe_csharp(folder: Path, publisher: Publisher) -> None:
    name = publisher.nuget_package
    nuspec = folder / "Licraft.nuspec"
    replace_text(nuspec, "<id>Licraft</id>", f"<id>{name}</id>")
    replace_text(nuspec, "The licraft maintainers", escape(publisher.maintainer))
    links = (
        f"<projectUrl>{publisher.repository}</projectUrl>\n"
        f'    <repository type="git" url="{publisher.git_url}" />\n'
    )
    replace_text(nuspec, "<readme>", f"{links}    <readme>")
    # NuGet imports only the targets file that is named after the package.
    for file in nuspec, folder / "Licraft.targets":
        file.rename(folder / f"{name}{file.suffix}")
    add = f"dotnet add package {name} --version {VERSION}"
    _replace_installation(
        folder, _format_commands("dotnet new console --name Draw --output .", add)
    )
    _remove_paragraph(folder / "README.md", "Add the directory that contains the package")


def _describe_go(folder: Path, publisher: Publisher) -> None:
    major = int(VERSION.partition(".")[0])
    module = publisher.go_module + (f"/v{major}" if major > 1 else "")
    replace_text(folder / "go.mod", "module licraft", f"module {module}")
    replace_text(folder / "README.md", '\t"licraft"', f'\t"{module}"')
    get = f"go get {module}@v{VERSION}"
    _replace_installation(folder, _format_commands("go mod init draw", get))


def _describe_java(folder: Path, publisher: Publisher) -> None:
    pom = folder / "pom.xml"
    replace_text(pom, "<groupId>licraft<", f"<groupId>{publisher.maven_group}<")
    details = f"""<url>{publisher.repository}</url>
  <scm>
    <url>{publisher.repository}</url>
    <connection>scm:git:{publisher.git_url}</connection>
    <developerConnection>scm:git:{publisher.git_url}</developerConnection>
  </scm>
  <developers>
    <developer>
      <name>{escape(publisher.maintainer)}</name>
      <email>{publisher.email}</email>
    </developer>
  </developers>
  <licenses>"""
    replace_text(pom, "<licenses>", details)
    artifact = f"{publisher.maven_group}:licraft:{VERSION}"
    copy = f"mvn dependency:copy -Dartifact={artifact} -DoutputDirectory=."
    _replace_installation(folder, _format_commands(copy))
    _remove_paragraph(folder / "README.md", "To use the JAR with Maven")


def _describe_node(folder: Path, publisher: Publisher) -> None:
    name = publisher.npm_package
    manifest = folder / "package.json"
    details = {
        "name": name,
        "author": publisher.contact,
        "homepage": publisher.repository,
        "repository": {"type": "git", "url": f"git+{publisher.git_url}"},
        "publishConfig": {"access": "public"},
    }
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | details, indent=2) + "\n")
    alias = name if name == "licraft" else f"licraft@npm:{name}"
    _replace_installation(folder, _format_commands("npm init --yes", f"npm install {alias}"))


def _describe_rust(folder: Path, publisher: Publisher) -> None:
    name = publisher.rust_crate
    manifest = folder / "Cargo.toml"
    replace_text(manifest, 'name = "licraft"', f'name = "{name}"')
    authors = f'["{publisher.contact}"]\nrepository = "{publisher.repository}"'
    replace_text(manifest, '["The licraft maintainers"]', authors)
    _replace_installation(folder, _format_commands("cargo init --name draw", f"cargo add {name}"))


def describe_python(source: Path, publisher: Publisher) -> None:
    """Write the publisher's names into a copy of the source tree, for the server and the client."""
    server = source / "setup.cfg"
    replace_text(server, "name = licraft\n", f"name = {publisher.pypi_server}\n")
    author = f"author = {publisher.maintainer}\nauthor_email = {publisher.email}"
    links = f"project_urls =\n    Source = {publisher.repository}"
    # A percent sign would start an interpolation.
    replace_text(
        server, "author = The licraft maintainers", f"{author}\n{links}".replace("%", "%%")
    )
    client = source / "clients/python/pyproject.toml"
    replace_text(client, 'name = "licraft-client"', f'name = "{publisher.pypi_client}"')
    replace_text(
        client,
        '[{ name = "The licraft maintainers" }]',
        f'[{{ name = "{publisher.maintainer}", email = "{publisher.email}" }}]\n'
        f'urls = {{ Source = "{publisher.repository}" }}',
    )
    # Advice to install an extra must not lead to someone else's package.
    names = {"licraft": publisher.pypi_server, "licraft-client": publisher.pypi_client}
    extra = re.compile(r"\blicraft(-client)?(?=\[(proof|ldap|notify)\b)")
    for file in *source.glob("licraft/**/*.py"), *source.glob("**/*.rst"):
        file.write_text(extra.sub(lambda found: names[found[0]], file.read_text("utf-8")), "utf-8")


DESCRIBERS: dict[str, Callable[[Path, Publisher], None]] = {
    "csharp": _describe_csharp,
    "go": _describe_go,
    "java": _describe_java,
    "node": _describe_node,
    "rust": _describe_rust,
}
"""The function that writes the publisher's names into a copy of each directory in clients/."""
