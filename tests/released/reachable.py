"""Find the imports in the docs."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCUMENTS = [ROOT / "README.rst", ROOT / "clients/python/README.rst", *ROOT.glob("docs/**/*.rst")]

_FROM_IMPORT = re.compile(r"\bfrom (licraft[\w.]*) import (\([^)]*\)|[\w, ]+)")
_IMPORT = re.compile(r"^\s*(?:>>> )?import (licraft[\w.]*)(?: as \w+)?$", re.MULTILINE)


def unlisted_imports(document, manifest):
    """Return the modules and names that a document imports and the manifest does not list."""
    missing = {module for module in _IMPORT.findall(document) if module not in manifest}
    for module, names in _FROM_IMPORT.findall(document):
        for name in re.findall(r"(\w+)(?: as \w+)?", names):
            if name not in manifest.get(module, ()) and f"{module}.{name}" not in manifest:
                missing.add(f"{module}.{name}")
    return sorted(missing)
