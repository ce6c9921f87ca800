"""The private names, hooks and options of PySyncObj 0.3.17 that the engine depends on.

An upgrade that changes any of them fails here first. The other files in this directory test the
library's known faults and the guard for each.
"""

import ast
import inspect
import re
import subprocess
import sys
from pathlib import Path

import pysyncobj.syncobj
import pytest
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.journal import Journal
from pysyncobj.serializer import Serializer
from pysyncobj.version import VERSION
from stock_bench import GUARDED, StockBench
from sync_bench import Bench

from licraft.errors import InvariantBroken
from licraft.replication import pysyncobj_adapter
from licraft.replication.journal import DurableJournal
from licraft.replication.peer_messages import NO_OP, REGULAR
from licraft.replication.pysyncobj_adapter import ATTRIBUTES, METHODS, check_pysyncobj_version
from licraft.replication.pysyncobj_engine import EngineConfig
from licraft.replication.pysyncobj_guards import GuardedSyncObj
from licraft.replication.snapshot import SnapshotStore

PACKAGE_DIR = Path(pysyncobj_adapter.__file__).parent
PRIVATE = re.compile(r"\b_SyncObj__\w+")
OURS = GuardedSyncObj.__mro__[: GuardedSyncObj.__mro__.index(SyncObj)]
"""The licraft classes that extend SyncObj."""


# Names.


def test_version_and_private_names(monkeypatch):
    assert VERSION == pysyncobj_adapter.PINNED_VERSION
    check_pysyncobj_version()
    monkeypatch.delattr(SyncObj, "_SyncObj__sendNextNodeIdx")
    with pytest.raises(InvariantBroken, match="_SyncObj__sendNextNodeIdx"):
        check_pysyncobj_version()


def test_another_version_is_refused(monkeypatch):
    monkeypatch.setattr(pysyncobj_adapter, "VERSION", "0.3.18")
    with pytest.raises(InvariantBroken, match=r"pip install pysyncobj==0\.3\.17"):
        check_pysyncobj_version()


def test_every_private_name_of_the_sources_is_checked_at_start():
    sources = [path for path in PACKAGE_DIR.glob("*.py") if path.name != "pysyncobj_adapter.py"]
    used = {name for path in sources for name in PRIVATE.findall(path.read_text("utf-8"))}
    checked = {name for name in METHODS + ATTRIBUTES if PRIVATE.fullmatch(name)}
    assert used
    assert used - checked == set()


def test_every_override_is_checked_at_start():
    """An override of a method that no longer exists would never be called."""
    defined = {name for kind in OURS for name in vars(kind) if not name.startswith("__")}
    overridden = {name for name in defined if hasattr(SyncObj, name)}
    assert "_onTick" in overridden
    assert overridden <= set(METHODS)
    assert {name for name in defined if PRIVATE.fullmatch(name)} <= overridden


def test_our_attributes_do_not_collide_with_pysyncobj(tmp_path):
    theirs = set(vars(StockBench(tmp_path).node)) | set(dir(SyncObj))
    ours = {
        node.attr
        for kind in OURS
        for node in ast.walk(ast.parse(Path(inspect.getfile(kind)).read_text("utf-8")))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and ast.unparse(node.value) == "self"
    }
    assert "_rank" in ours
    assert ours & theirs <= set(ATTRIBUTES)


@pytest.mark.parametrize("missing", ["_SyncObj__raftNextIndex", "_SyncObj__noopIDx"])
def test_an_attribute_that_is_missing_is_named(tmp_path, missing):
    node = StockBench(tmp_path).node
    pysyncobj_adapter.check_syncobj_attributes(node)
    delattr(node, missing)
    with pytest.raises(InvariantBroken, match=missing):
        pysyncobj_adapter.check_syncobj_attributes(node)


# Seams.


def test_journal_factory_is_a_replaceable_module_attribute(tmp_path):
    bench = Bench(tmp_path)
    assert bench.node._SyncObj__raftLog is bench.journal
    assert pysyncobj.syncobj.createJournal.__module__ == "pysyncobj.journal"


def test_journal_and_serializer_have_the_methods_that_ours_have():
    wanted = {name for name in vars(Journal) if not name.startswith("__")}
    assert wanted <= set(vars(DurableJournal))
    wanted = {name for name in vars(Serializer) if not name.startswith("_")}
    assert wanted <= set(vars(SnapshotStore))


def test_type_bytes_and_reasons():
    kinds = pysyncobj.syncobj._COMMAND_TYPE
    assert (kinds.REGULAR, kinds.NO_OP) == (REGULAR, NO_OP)
    states = pysyncobj.syncobj._RAFT_STATE
    assert (states.FOLLOWER, states.CANDIDATE, states.LEADER) == (0, 1, 2)


def test_clock_is_a_replaceable_module_attribute(tmp_path):
    bench = Bench(tmp_path)
    assert 0.5 < bench.node._SyncObj__raftElectionDeadline - bench.now < 1.0


# Options.


def test_every_option_is_set_and_none_is_misspelled(tmp_path, monkeypatch):
    given = {}
    monkeypatch.setattr(pysyncobj_adapter, "SyncObjConf", given.update)
    Bench.configure(tmp_path)
    assert set(given) == set(vars(SyncObjConf()))


def test_misspelled_option_is_ignored_by_pysyncobj_but_rejected_by_licraft(tmp_path):
    misspelt = {"leaderFallbackTimeuot": 1.0}
    assert SyncObjConf(**misspelt).leaderFallbackTimeout == 30.0
    misspelt = {"leader_fallback_seconds": 1.0}
    with pytest.raises(TypeError, match="leader_fallback_seconds"):
        pysyncobj_adapter.build_syncobj_conf(tmp_path, **misspelt)
    with pytest.raises(TypeError, match="leader_fallback_seconds"):
        EngineConfig("pool", "alpha", {}, tmp_path, **misspelt)


_STOCK = """
from pysyncobj import SyncObjConf
SyncObjConf(raftMinTimeout=5.0, raftMaxTimeout=1.0).validate()
"""

_OURS = """
import asyncio, sys
from pathlib import Path
from licraft.errors import LicraftError
from licraft.replication.pysyncobj_engine import EngineConfig, start_engine

class Machine:
    def apply(self, index, command): ...
    def snapshot(self): return b""
    def restore(self, index, snapshot): ...

async def start():
    members = {"alpha": "127.0.0.1:0"}
    config = EngineConfig(
        "pool", "alpha", members, Path(sys.argv[1]), election_timeout_s=(5.0, 1.0)
    )
    engine = await start_engine(config, Machine(), None, lambda: None)
    await engine.close()

try:
    asyncio.run(start())
except (LicraftError, ValueError):
    sys.exit(3)
"""


def status_of(code: str, directory: Path, *, optimized: bool) -> int:
    run = [sys.executable, *(["-O"] if optimized else []), "-c", code, str(directory)]
    return subprocess.run(run, capture_output=True, timeout=60, check=False).returncode


@GUARDED
def test_options_that_contradict_each_other_are_refused(tmp_path, guarded):
    """PySyncObj checks them by assertions, which `python -O` leaves out."""
    code = _OURS if guarded else _STOCK
    assert status_of(code, tmp_path / "checked", optimized=False) == (3 if guarded else 1)
    assert status_of(code, tmp_path / "optimized", optimized=True) == (3 if guarded else 0)
