"""Build each language's package from its directory in clients/ and the compiled C libraries."""

import hashlib
import re
import shutil
import subprocess
import tarfile
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile

from libraries import HEADER, ROOT, SYSTEMS, VERSION, Failed, run
from publisher import DESCRIBERS, Publisher

PKG_CONFIG = """libdir=${{pcfiledir}}/..
includedir=${{libdir}}/../../include

Name: licraft
Description: Client for the licraft floating-license server
Version: {version}
Cflags: -I${{includedir}}
Libs: ${{libdir}}/{libs}
"""
PART_TYPES = """<?xml version="1.0" encoding="utf-8"?>
<Types xmlns="http://schemas.openxmlformats.org/package/2006/content-types">{}</Types>
"""


@dataclass(frozen=True)
class Parts:
    """The inputs of one package. `folder` is its staging directory."""

    folder: Path
    libraries: list[Path]
    foreign_licenses: str
    jna: Path
    publisher: Publisher | None = None
    """If set, the package has the names and the form that its registry requires."""
    attachments: list[Path] = field(default_factory=list)
    """Files to publish next to the package, such as its documentation."""

    def put(self, file: Path, name: str) -> None:
        """Copy a file into the package."""
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, self.folder / name)

    def move(self, name: str, to: str) -> None:
        """Move a file into a subdirectory of the package."""
        (self.folder / to).mkdir(parents=True, exist_ok=True)
        shutil.move(self.folder / name, self.folder / to)

    def zip(self, name: str) -> Path:
        """Write the package as a zip archive and return its path."""
        with ZipFile(self.folder.with_name(name), "w", ZIP_DEFLATED) as archive:
            for file in sorted(filter(Path.is_file, self.folder.rglob("*"))):
                archive.write(file, file.relative_to(self.folder))
        return self.folder.with_name(name)

    def tar(self, top: str) -> Path:
        """Write the package as a tar archive with the top-level directory `top`. Return its
        path.
        """
        made = self.folder.with_name(f"{top}-{VERSION}.tar.gz")
        with tarfile.open(made, "w:gz") as archive:
            archive.add(self.folder, top)
        return made


def _shared(library: Path) -> Path:
    return library / SYSTEMS[library.name].shared


def _cpp(parts: Parts) -> Path:
    parts.put(HEADER, "include/licraft.h")
    parts.move("licraft.hpp", "include")
    for library in parts.libraries:
        folder = shutil.copytree(library, parts.folder / "lib" / library.name)
        libs = "licraft.lib" if library.name.startswith("win") else "liblicraft.a -pthread -ldl"
        (folder / "pkgconfig").mkdir()
        (folder / "pkgconfig/licraft.pc").write_text(PKG_CONFIG.format(version=VERSION, libs=libs))
    versioned = parts.folder / "cmake/licraft-config-version.cmake"
    versioned.write_text(versioned.read_text().replace("0.0.0", VERSION.split("-")[0], 1))
    shutil.move(parts.folder / "cmake", parts.folder / "lib/cmake/licraft")
    return parts.tar("licraft-cpp")


def _compile_csharp(folder: Path) -> None:
    """Replace the C# sources in `folder` with an assembly for .NET Standard 2.0.

    This calls the SDK's compiler directly, because `dotnet build` would download the reference
    assembly that the SDK already contains.
    """
    listed = subprocess.run(["dotnet", "--list-sdks"], capture_output=True, text=True, check=False)
    sdks = re.findall(r"(?m)^((\d+)\S+) \[(.+)\]$", listed.stdout)
    if not sdks or int(sdks[-1][1]) < 6:
        raise Failed("the package for csharp needs the .NET SDK, version 6 or newer")
    sdk = Path(sdks[-1][2], sdks[-1][0])
    (folder / "Version.cs").write_text(
        f'[assembly: System.Reflection.AssemblyVersion("{VERSION.partition("-")[0]}")]\n'
        f'[assembly: System.Reflection.AssemblyInformationalVersion("{VERSION}")]\n'
    )
    sources = sorted(folder.glob("*.cs"))
    # On Windows, Licraft.dll would be the same file as the C library, licraft.dll.
    assembly = folder / "lib/netstandard2.0/LicraftClient.dll"
    assembly.parent.mkdir(parents=True)
    csc = "dotnet", sdk / "Roslyn/bincore/csc.dll", "-noconfig", "-nostdlib", "-target:library"
    flags = "-langversion:10", "-nullable:enable", "-warnaserror", "-optimize", "-deterministic"
    outputs = f"-out:{assembly}", f"-doc:{assembly.with_suffix('.xml')}"
    run(*csc, *flags, f"-reference:{sdk}/ref/netstandard.dll", *outputs, *sources, at=folder)
    for source in sources:
        source.unlink()


def _csharp(parts: Parts) -> Path:
    _compile_csharp(parts.folder)
    for file in map(_shared, parts.libraries):
        parts.put(file, f"runtimes/{file.parent.name}/native/{file.name}")
    (targets,) = parts.folder.glob("*.targets")
    # packages.config reads only `build`. `buildTransitive` also reaches indirect dependents.
    parts.put(targets, f"buildTransitive/net461/{targets.name}")
    parts.move(targets.name, "build/net461")
    ends = sorted({file.suffix[1:] for file in parts.folder.rglob("*.*")})
    types = (f'<Default Extension="{end}" ContentType="application/octet"/>' for end in ends)
    (parts.folder / "[Content_Types].xml").write_text(PART_TYPES.format("".join(types)))
    return parts.zip(f"{targets.stem}.{VERSION}.nupkg")


def _node(parts: Parts) -> Path:
    for file in map(_shared, parts.libraries):
        parts.put(file, f"lib/{file.parent.name}/{file.name}")
    run("npm", "pack", "--offline", at=parts.folder)
    return next(parts.folder.glob("*.tgz"))


def _java(parts: Parts) -> Path:
    """Build the jar, and attach the jars of sources and Javadoc that IDEs look for."""
    source = "licraft/Licraft.java"
    sources, docs = (replace(parts, folder=parts.folder.with_name(n)) for n in ("sources", "docs"))
    inputs = "--release", "8", "-cp", parts.jna, source
    run("javac", *inputs, at=parts.folder)
    run("javadoc", "-Xdoclint:all,-missing", "-d", docs.folder, *inputs, at=parts.folder)
    sources.put(parts.folder / source, source)
    (parts.folder / source).unlink()
    parts.attachments.append(sources.zip(f"licraft-{VERSION}-sources.jar"))
    parts.attachments.append(docs.zip(f"licraft-{VERSION}-javadoc.jar"))
    group = parts.publisher.maven_group if parts.publisher else "licraft"
    pom = shutil.copy(parts.folder / "pom.xml", parts.folder.with_name(f"licraft-{VERSION}.pom"))
    for text in [file.name for file in parts.folder.iterdir() if file.is_file()]:
        parts.move(text, f"META-INF/maven/{group}/licraft" if text == "pom.xml" else "META-INF")
    (parts.folder / "META-INF/MANIFEST.MF").write_text(
        "Manifest-Version: 1.0\nAutomatic-Module-Name: licraft\n"
    )
    for file in map(_shared, parts.libraries):
        parts.put(file, f"{SYSTEMS[file.parent.name].jna}/{file.name}")
    jar = parts.zip(f"licraft-{VERSION}.jar")
    if not parts.publisher:
        return jar
    repository = parts.folder.with_name("maven")
    directory = repository.joinpath(*group.split("."), "licraft", VERSION)
    _write_maven_files(directory, [jar, Path(pom), *parts.attachments])
    parts.attachments.clear()
    return repository


def _write_maven_files(directory: Path, files: list[Path]) -> None:
    """Copy files into a Maven repository, with the checksums that Maven Central requires."""
    directory.mkdir(parents=True)
    for file in files:
        shutil.copy(file, directory)
        for algorithm in "md5", "sha1":
            digest = hashlib.new(algorithm, file.read_bytes(), usedforsecurity=False)
            (directory / f"{file.name}.{algorithm}").write_text(digest.hexdigest())


def _go(parts: Parts) -> Path:
    """Build the Go module as one flat directory: `go mod vendor` skips directories without Go
    files. It can therefore hold only one licraft.dll.
    """
    parts.put(HEADER, "licraft.h")
    for library in parts.libraries:
        if library.name == "win-x64":
            parts.put(_shared(library), "licraft.dll")
        elif not library.name.startswith("win"):
            parts.put(library / "liblicraft.a", f"{library.name}.a")
    return parts.folder if parts.publisher else parts.tar("licraft-go")


def _rust(parts: Parts) -> Path:
    for library in parts.libraries:
        unused = shutil.ignore_patterns("*.so", "*.dylib")
        shutil.copytree(library, parts.folder / "lib" / library.name, ignore=unused)
    run("cargo", "package", "--offline", "--no-verify", "--target-dir=../target", at=parts.folder)
    # `cargo publish` takes a directory, and packs it itself.
    crate = parts.folder.parent / f"target/package/licraft-{VERSION}.crate"
    return parts.folder if parts.publisher else crate


PACKAGES: dict[str, tuple[Callable[[Parts], Path], str]] = {
    "cpp": (_cpp, ""),
    "csharp": (_csharp, "dotnet"),
    "go": (_go, ""),
    "java": (_java, "javac"),
    "node": (_node, "npm"),
    "rust": (_rust, "cargo"),
}
"""The build function and required tool for each language, keyed by its directory in clients/."""


def lacking(language: str, jna: Path) -> str:
    """Return the missing tool or file that a language's package needs, or an empty string."""
    _, tool = PACKAGES[language]
    if tool and not shutil.which(tool):
        return tool
    return f"{jna} (--jna)" if language == "java" and not jna.exists() else ""


def build(language: str, parts: Parts) -> list[Path]:
    """Build one language's package. Return its file or directory, and its attachments."""
    shutil.copytree(ROOT / "clients" / language, parts.folder)
    for name in ("Licraft.nuspec", "package.json", "pom.xml", "Cargo.toml"):
        if (described := parts.folder / name).exists():
            described.write_text(described.read_text().replace("0.0.0", VERSION, 1))
    parts.put(ROOT / "LICENSE", "LICENSE.txt")
    (parts.folder / "LICENSE-others.txt").write_text(parts.foreign_licenses, "utf-8")
    if parts.publisher and language in DESCRIBERS:
        DESCRIBERS[language](parts.folder, parts.publisher)
    make, _ = PACKAGES[language]
    return [make(parts), *parts.attachments]
