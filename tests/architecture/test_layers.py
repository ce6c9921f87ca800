"""The layers of the package: which may import which, no import cycles, and a pure core.

The checks parse the source and import nothing, so an import inside a function or behind
TYPE_CHECKING is treated like any other.
"""

import ast
import functools
import sys
from collections import Counter
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "licraft"

MAX_LINES = 1000
"""A longer file almost certainly has two subjects."""
MAX_MODULES = 40
"""The listing of a larger directory does not fit on a screen."""

_BASE = ("errors", "util")
_SERVER = (
    *(*_BASE, "alerts", "config", "core", "licensing", "offline", "policies"),
    *("provisioning", "replication", "reports", "schema", "system"),
)
MAY_IMPORT: dict[str, tuple[str, ...]] = {
    "errors": (),
    "util": ("errors",),
    "core": (),
    "system": _BASE,
    "schema": ("core.client_identity", "core.seat_counts", "util"),
    "alerts": ("schema", "util"),
    "config": _BASE,
    "provisioning": (*_BASE, "config", "offline", "system.certificate_names"),
    "licensing": (*_BASE, "core", "offline.machine_id", "schema"),
    "policies": (
        *_BASE,
        "core.licenses.license_terms",
        "core.prices",
        "core.seat_distribution",
        "core.seats.quota",
        "schema",
    ),
    "offline": (*_BASE, "schema"),
    "reports": (
        "core.licenses.license",
        "core.licenses.named_users",
        "core.product_version",
        "core.seats.pool_held_seats",
        "schema",
        "util",
    ),
    "replication": (*_BASE, "core", "schema", "system"),
    "client": (*_BASE, "core.product_version", "offline", "schema", "system.dns"),
    "server": _SERVER,
    "api": (*_SERVER, "server"),
    "daemon": (*_SERVER, "api", "client.clock", "client.network.transport", "server"),
    "activation": (
        *(*_BASE, "api.http.response", "core.licenses.license", "licensing", "offline", "schema"),
        *("server.consensus.pool_key", "server.license.terms"),
    ),
    "testing": (*_SERVER, "api", "client", "server"),
    "vendor": ("core.licenses.license", "errors", "licensing"),
    "pytest_fixtures": ("testing",),
    "wire": ("schema",),
}
"""What each package or top-level module may import from licraft. `cli` may import everything."""

SERVER_LAYERS = (
    *("config", "context", "consensus", "events", "usage"),
    *("seats", "license", "checkout", "sites", "health", "admin"),
)
"""The layers of `server/`, lowest first. Its other modules assemble them, and may import all."""

INNER_LAYERS = {
    "api": "http metrics roles access route_declaration concurrency_limit routes redaction"
    " etags endpoint credentials connection_file openapi",
    "cli.backup": "archive directory contents usage_log retention cold verification restore_state",
    "cli.common": "terminal connection parameters views",
    "client": "clock tasks typing_compat callbacks argument_validation network proofs checkouts"
    " admin local",
    "core": "state_version client_identity client_origin product_version seat_distribution"
    " command_outcomes leases prices leveling seat_counts licenses seats site_records pool log"
    " counting rules",
    "reports": "model log history analysis rendering",
    "server.admin": "views changes queue process company previews",
    "server.checkout": "model eligibility quotas modes ending acquisition",
    "server.sites": "messages operations status uplink parent",
}
"""The parts of the largest packages, lowest first. Their other modules may import all parts."""

# Nothing here reads a clock, a random source, a file or a socket.
PURE_LIBRARY = """
    __future__ abc base64 binascii bisect collections copy dataclasses datetime enum fractions
    functools hashlib heapq hmac itertools json math operator re statistics string struct types
    typing unicodedata zlib
"""

# The last two differ from process to process: replicated state must not depend on them.
IMPURE_CALLS = {"open", "print", "input", "eval", "exec", "compile", "__import__", "hash", "id"}
CLOCKS = {"now", "utcnow", "today", "fromtimestamp", "utcfromtimestamp"}


@functools.cache
def modules() -> dict[str, Path]:
    """The file of each module of licraft, by its full name."""
    return {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for path in sorted(PACKAGE.rglob("*.py"))
    }


def parse(module: str) -> ast.Module:
    """Return a module's syntax tree. Caching all trees would slow the garbage collector down."""
    return ast.parse(modules()[module].read_text(encoding="utf-8"), module)


@functools.cache
def import_graph() -> dict[str, set[str]]:
    return {name: set(imports(parse(name))) - {name} for name in modules()}


def imports(tree: ast.AST) -> Iterator[str]:
    """Yield the full name of each imported module."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert not node.level, "licraft uses absolute imports"
            for alias in node.names:
                submodule = f"{node.module}.{alias.name}"
                yield submodule if submodule in modules() else str(node.module)


def is_within(module: str, package: str) -> bool:
    return f"{module}.".startswith(f"{package}.")


def inner_layer(module: str, package: str) -> int:
    layers = INNER_LAYERS[package].split()
    part = module.removeprefix(f"licraft.{package}.").partition(".")[0]
    return layers.index(part) if part in layers else len(layers)


def may_import(importer: str, imported: str) -> bool:
    for package in INNER_LAYERS:
        if all(name.startswith(f"licraft.{package}.") for name in (importer, imported)):
            return inner_layer(imported, package) <= inner_layer(importer, package)
    if not imported.startswith("licraft.") or importer == "licraft":
        return True
    package, *inner = importer.split(".")[1:]
    if package in ("cli", "__main__"):
        return True
    allowed = [package, *MAY_IMPORT[package]]
    if package == "server" and inner and inner[0] in SERVER_LAYERS:
        lower = SERVER_LAYERS[: SERVER_LAYERS.index(inner[0]) + 1]
        if inner[0] == "context":  # It bundles the parts of `consensus`, whose other parts use it.
            lower += ("consensus",)
        allowed[:1] = [f"server.{layer}" for layer in lower]
    return any(is_within(imported, f"licraft.{name}") for name in allowed)


def impurities(tree: ast.AST) -> Iterator[str]:
    """Yield each thing in a module that the core must not do."""
    for name in imports(tree):
        top = name.partition(".")[0]
        if top not in ("licraft", *PURE_LIBRARY.split()):
            kind = "impure" if top in sys.stdlib_module_names else "third-party"
            yield f"imports {name} ({kind})"
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            if node.func.id in IMPURE_CALLS:
                yield f"line {node.lineno}: calls {node.func.id}()"
        elif isinstance(node, ast.Attribute) and node.attr in CLOCKS:
            yield f"line {node.lineno}: reads a clock with .{node.attr}"


def test_each_module_imports_only_from_lower_layers():
    forbidden = [
        f"{importer} imports {imported}"
        for importer, names in import_graph().items()
        for imported in sorted(names)
        if not may_import(importer, imported)
    ]
    assert forbidden == []


def shadowed_annotations(tree: ast.Module) -> Iterator[str]:
    """Yield the fields whose type has the name of an attribute of their class, as `date: date`."""
    if "__future__" in imports(ast.Module(tree.body[:2], [])):
        return
    for kind in (node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)):
        fields = [node for node in kind.body if isinstance(node, ast.AnnAssign)]
        own = {ast.unparse(field.target) for field in fields}
        own |= {node.name for node in kind.body if isinstance(node, ast.FunctionDef)}
        for field in fields:
            if own & {node.id for node in ast.walk(field.annotation) if isinstance(node, ast.Name)}:
                yield f"{kind.name}.{ast.unparse(field.target)}"


def test_no_attribute_hides_the_type_of_a_field():
    """Annotations are evaluated in the class, so msgspec would take the attribute for the type."""
    assert list(shadowed_annotations(ast.parse("class A:\n  date: date | None"))) == ["A.date"]
    assert [field for name in modules() for field in shadowed_annotations(parse(name))] == []


def test_each_package_of_the_server_is_a_layer():
    packages = {path.parent.name for path in (PACKAGE / "server").glob("*/__init__.py")}
    assert packages <= set(SERVER_LAYERS)


@pytest.mark.parametrize("package", INNER_LAYERS)
def test_each_directory_of_a_layered_package_is_a_layer(package):
    found = PACKAGE.joinpath(*package.split(".")).glob("*/__init__.py")
    assert {path.parent.name for path in found} <= set(INNER_LAYERS[package].split())


def test_there_is_no_import_cycle():
    TopologicalSorter(import_graph()).prepare()  # Raises CycleError, which lists the cycle.


def test_the_core_is_pure():
    found = [
        f"{name}: {impurity}"
        for name in modules()
        if is_within(name, "licraft.core")
        for impurity in impurities(parse(name))
    ]
    assert found == []


def test_only_the_replication_package_imports_pysyncobj():
    importers = {
        importer.split(".")[1]
        for importer, names in import_graph().items()
        if any(is_within(name, "pysyncobj") for name in names)
    }
    assert importers == {"replication"}


def test_backups_know_only_where_setup_keeps_its_files():
    """Setup builds on the backup package, which `licraft pool` must be able to use without it."""
    for importer, names in import_graph().items():
        if is_within(importer, "licraft.cli.backup"):
            used = {name for name in names if is_within(name, "licraft.cli.setup")}
            assert used <= {"licraft.cli.setup.layout"}, importer


@pytest.mark.parametrize("directory", ["licraft", "tests", "benchmarks"])
def test_no_file_is_too_long(directory):
    paths = (ROOT / directory).rglob("*.py")
    assert [path for path in paths if path.read_bytes().count(b"\n") > MAX_LINES] == []


def test_no_directory_is_too_large():
    tops = ("licraft", "tests", "benchmarks")
    sizes = Counter(path.parent for top in tops for path in (ROOT / top).rglob("*.py"))
    assert [directory for directory, size in sizes.items() if size > MAX_MODULES] == []


def test_each_module_has_a_docstring():
    assert [name for name in modules() if not ast.get_docstring(parse(name))] == []


@pytest.mark.parametrize(
    ("source", "impurity"),
    [
        ("import time", "imports time (impure)"),
        ("def f():\n  from os import path", "imports os (impure)"),
        ("import msgspec", "imports msgspec (third-party)"),
        ("from datetime import datetime\nx = datetime.now()", "line 2: reads a clock with .now"),
        ("x = open('f')", "line 1: calls open()"),
        ("x = hash('a')", "line 1: calls hash()"),
    ],
)
def test_the_purity_check_detects_each_kind_of_impurity(source, impurity):
    assert list(impurities(ast.parse(source))) == [impurity]


@pytest.mark.parametrize(
    ("importer", "source", "allowed"),
    [
        ("core.apply", "from licraft.core.pool.state import x", True),
        ("core.seats.quota", "from licraft.core.pool.state import x", False),
        ("core.seats.quota", "from licraft.core.codec import x", False),
        ("core.apply", "from licraft import schema", False),
        ("core.apply", "from licraft.errors import x", False),
        ("client.checkouts.seats", "import licraft.core.product_version", True),
        ("client.checkouts.seats", "from licraft.core.pool import state", False),
        ("client.checkouts.seats", "def f():\n  import licraft.replication.engine", False),
        ("server.leader", "from licraft.api import app", False),
        ("api.app", "from licraft import __version__", True),
        ("api.app", "from licraft.cli.main import main", False),
        ("api.app", "from licraft.wire import Problem", False),
        ("server.consensus.proposer", "from licraft.server.config import x", True),
        ("server.consensus.proposer", "from licraft.server.license.proof_signer import x", False),
        (
            "server.checkout.acquisition.admission",
            "from licraft.server.seats.grants import x",
            True,
        ),
        ("server.seats.grants", "if TYPE_CHECKING:\n  from licraft.server.leader import x", False),
    ],
)
def test_the_layer_check_accepts_and_rejects_imports(importer, source, allowed):
    (imported,) = imports(ast.parse(source))
    assert may_import(f"licraft.{importer}", imported) == allowed
