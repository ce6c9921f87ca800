"""Make a short command start quickly: it imports only what it runs, and postpones collections."""

import atexit
import gc
import sys

_EAGER_COMMANDS = (
    *("run", "demo", "kubernetes", "slurm", "top", "checkout", "exec"),
    *("setup", "deploy", "connect", "renew"),
)
"""These keep running, or install files and switch users. A missing module must stop them at their
start, and a later import could stall them, or find another release in place of theirs."""
_EAGER_ARGUMENTS = ("serve", "--watch")
"""With one of these, any command may keep running."""
_EAGER_IMPORTERS = ("licraft.core.rules", "licraft.client.network")
"""Rules register themselves when they are imported. No import may use up a request's timeout."""


def speed_up_start(args: list[str]) -> None:
    """Configure the interpreter for the command line `args`, before the command is imported."""
    if not args:  # Tab completion, whose timeout leaves no time for imports
        return
    words = {word.partition("=")[0] for word in args}
    is_short = args[0] not in _EAGER_COMMANDS and words.isdisjoint(_EAGER_ARGUMENTS)
    # A holder keeps its memory for as long as its job runs, and a machine may have many.
    _postpone_garbage_collection(50_000 if args[0] in ("exec", "checkout") else 500_000)
    if is_short and sys.version_info >= (3, 15):
        sys.set_lazy_imports_filter(_may_import_lazily)
        sys.set_lazy_imports("all")


def _may_import_lazily(importer: str | None, _module: str, _names: object) -> bool:
    """Leave other projects' libraries alone, since they may rely on the side effects of imports.

    The standard library must be included: a filter also overrides its own `lazy` statements.
    """
    if importer is None or importer.startswith(_EAGER_IMPORTERS):
        return False
    package = importer.partition(".")[0]
    return package == "licraft" or package in sys.stdlib_module_names


def _postpone_garbage_collection(objects: int) -> None:
    """Skip the collections for the first `objects` and at exit, which find almost no garbage.

    A command that keeps running collects as usual after its first collection. Exit handlers still
    run, but objects in reference cycles are not finalized at exit.
    """
    usual = gc.get_threshold()
    gc.set_threshold(objects)
    gc.callbacks.append(lambda *_: gc.set_threshold(*usual))
    atexit.register(gc.freeze)
