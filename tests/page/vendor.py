"""Downloads the web UI's libraries from npm. Run it with `python -m tests.page.vendor`.

To upgrade a library, change its version and integrity hash (`npm view NAME@VERSION
dist.integrity`), run this module, and update the file names in `licraft/web/library.js` and
`index.html`.

The published modules import each other by package name. Browsers resolve such names only with an
import map, which the Content Security Policy forbids, so the imports are rewritten to file names.
"""

import base64
import hashlib
import io
import re
import subprocess
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "licraft/web/vendor"
TESTS = ROOT / "tests/page/vendor"
SUMS = "SHA256SUMS"


@dataclass(frozen=True)
class Library:
    """An npm package, the files to copy from it, and their destination."""

    name: str
    version: str
    integrity: str
    files: dict[str, str]
    """Maps each vendored file name, without the version, to its path in the package."""
    directory: Path = PAGE
    export: str = ""
    """For a classic script, the global variable to export from the generated module."""


PREACT = Library(
    "preact",
    "11.3.0",
    "wVrk8JgYg6prRFvdGssPI+ZDFNKc5sAlihtovQ/9ZiLYgqctQMGCzlXuPUeYuAO7WwjTPLhvsrD+xMrHZqdKfg==",
    {"preact.js": "dist/preact.mjs", "preact-hooks.js": "hooks/dist/hooks.mjs"},
)
SIGNALS_CORE = Library(
    "@preact/signals-core",
    "1.15.0",
    "iYhZ8rLdxFjzrBhQol4fKeSgYUJzjVEqeYeIJdT6EbcFSOpbMtA6org/SdJ2mBxVqvRJVdRD67SH+kKGpNTlMg==",
    {"signals-core.js": "dist/signals-core.mjs"},
)
SIGNALS = Library(
    "@preact/signals",
    "2.12.0",
    "7WhK67IFwHdzpKZftNpzRZWMXq27+sJoP7MtlepdZAMB6UW2U2hQc7mJ5RbtbJem5zzd5EM4+MA/S7Nmu8iQig==",
    {"signals.js": "dist/signals.mjs"},
)
HTM = Library(
    "htm",
    "3.1.1",
    "983Vyg8NwUE7JkZ6NmOqpCZ+sh1bKv2iYTlUkzlWmA5JD2acKoxd4KVxbMmxX/85mtfdnDmTFoNKcg5DGAvxNQ==",
    {"htm.js": "dist/htm.mjs"},
)
UPLOT = Library(
    "uplot",
    "1.6.32",
    "KIMVnG68zvu5XXUbC4LQEPnhwOxBuLyW1AHtpm6IKTXImkbLgkMy+jabjLgSLMasNuGGzQm/ep3tOkyTxpiQIw==",
    {"uplot.js": "dist/uPlot.iife.min.js", "uplot.css": "dist/uPlot.min.css"},
    export="uPlot",
)
OAUTH = Library(
    "oauth4webapi",
    "3.8.11",
    "LN3v7x3ubNVyVRwzLPTyOlZRE8lBSt1Cc+UBd0XrXmNanbFd0RIRj2HL6um+9jKkulksczsXRIIrqw8PiDeFCQ==",
    {"oauth4webapi.js": "build/index.js"},
)
AXE = Library(
    "axe-core",
    "4.14.2",
    "POyDiMUcBlYvKLxbdT37keTrHmXPypL5mdSbI3teL1D0hVD4WyRkz/qSZ8xgS+xnHf10W2cd1Ss6VzMWX7cVWA==",
    {"axe.js": "axe.min.js"},
    directory=TESTS,
)
LIBRARIES = (PREACT, SIGNALS_CORE, SIGNALS, HTM, UPLOT, OAUTH, AXE)

IMPORTS = {
    "preact": (PREACT, "preact.js"),
    "preact/hooks": (PREACT, "preact-hooks.js"),
    "@preact/signals-core": (SIGNALS_CORE, "signals-core.js"),
}


def versioned_name(library: Library, name: str) -> str:
    """Add the version to a file name: `preact.js` becomes `preact-11.3.0.js`."""
    stem, dot, kind = name.rpartition(".")
    return f"{stem}-{library.version}{dot}{kind}"


def rewrite_for_browser(library: Library, text: str) -> str:
    """Make a file loadable by browsers: drop its source map and rewrite its imports."""
    text = re.sub(r"\n?//# sourceMappingURL=\S+\s*$", "\n", text)
    for package, (other, name) in IMPORTS.items():
        text = text.replace(f'from"{package}"', f'from"./{versioned_name(other, name)}"')
    if library.export and "var " + library.export in text:
        text += f"export default {library.export};\n"
    return text


def download_package(library: Library) -> dict[str, bytes]:
    """Download a package and return its files by path. Raise ValueError on a checksum mismatch."""
    with tempfile.TemporaryDirectory() as directory:
        pack = ["npm", "pack", "--silent", f"{library.name}@{library.version}"]
        subprocess.run(pack, cwd=directory, check=True, stdout=subprocess.DEVNULL)
        (archive,) = Path(directory).iterdir()
        data = archive.read_bytes()
    if base64.b64encode(hashlib.sha512(data).digest()).decode() != library.integrity:
        raise ValueError(f"{library.name}@{library.version} does not match its integrity hash")
    with tarfile.open(fileobj=io.BytesIO(data)) as files:
        return {
            member.name.removeprefix("package/"): part.read()
            for member in files
            if (part := files.extractfile(member)) is not None
        }


def main() -> None:
    """Regenerate the vendored files, their license texts and their checksums."""
    for directory in (PAGE, TESTS):
        directory.mkdir(exist_ok=True)
        for old in directory.iterdir():
            old.unlink()
    for library in LIBRARIES:
        package = download_package(library)
        for name, source in library.files.items():
            text = rewrite_for_browser(library, package[source].decode())
            (library.directory / versioned_name(library, name)).write_text(text)
        license = f"{library.name.rpartition('/')[2]}-{library.version}.LICENSE"
        (library.directory / license).write_bytes(package.get("LICENSE") or package["LICENSE.md"])
    for directory in (PAGE, TESTS):
        sums = [
            f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n"
            for path in sorted(directory.iterdir())
        ]
        (directory / SUMS).write_text("".join(sums))


if __name__ == "__main__":
    main()
