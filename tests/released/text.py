"""The manifest files: readable JSON with one item per line, so that diffs are easy to review."""

import json
from pathlib import Path
from typing import Any

MANIFEST = Path(__file__).parent / "manifest"


def dump(value: Any, levels: int = 2, indent: str = "") -> str:
    """JSON with a line for each entry: files have sections, and sections entries, by name."""
    if not levels or not value or not isinstance(value, dict):
        return json.dumps(value, ensure_ascii=False)
    inner = indent + "  "
    lines = [f"{inner}{json.dumps(k)}: {dump(value[k], levels - 1, inner)}" for k in sorted(value)]
    return "{\n" + ",\n".join(lines) + f"\n{indent}}}"


def read(kind: str) -> Any:
    """One part of the manifest."""
    return json.loads((MANIFEST / f"{kind}.json").read_text("utf-8"))


def write(kind: str, value: Any) -> None:
    """Overwrite one part of the manifest."""
    (MANIFEST / f"{kind}.json").write_text(dump(value) + "\n", "utf-8")
