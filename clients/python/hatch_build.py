"""Adds licraft's client modules to a wheel or a source distribution."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class ClientModulesHook(BuildHookInterface):
    """Includes the files that pyproject.toml lists."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Take the files from the source tree, or from an unpacked source distribution."""
        # A source distribution already has them where the wheel does.
        is_sdist = Path(self.root, "PKG-INFO").exists()
        for source, target in self.config["files"].items():
            build_data["force_include"][target if is_sdist else source] = target
