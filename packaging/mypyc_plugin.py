"""A mypy plugin that skips the function bodies of all modules that mypyc does not compile.

mypyc needs only their signatures, but checks them all, which is half of its run time. No
configuration file can turn that off, because `preserve_asts` is not a per-module setting there.
"""

from __future__ import annotations

from mypy.options import Options
from mypy.plugin import Plugin


class SkipImportedBodies(Plugin):
    """Adjusts mypy's options before it reads the first module."""

    def __init__(self, options: Options) -> None:
        super().__init__(options)
        if not hasattr(options, "preserve_asts"):
            return  # A later mypy without this option builds the same, only more slowly.
        for module_options in options.per_module_options.values():
            if module_options.get("mypyc"):
                module_options.update(ignore_errors=False, preserve_asts=True)
        options.per_module_options["*.*"] = {"ignore_errors": True, "preserve_asts": False}


def plugin(version: str) -> type[Plugin]:
    """Return the plugin's class. This is mypy's entry point."""
    return SkipImportedBodies
