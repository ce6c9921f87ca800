"""The pool's replicated objects on PySyncObj: the allocation table and the license file.

Every server holds a replica of both objects, as parts of one `core.pool.state.PoolState`:

* The **allocation table** (`PoolState.table`) records which server may grant which seats, the free
  pool and the borrowing thresholds. Commands such as `Borrow`, `Release` and `SetDistribution`
  change it.
* The **sequence-numbered license file** (`PoolState.license`) is replaced by the `InstallLicense`
  command. The file with the higher sequence number wins.

One replicated method, `ReplicatedStateMachine.execute`, serves both objects and the rest of the
state. PySyncObj identifies a replicated method in the log by its position in the sorted list of
method names, so adding a second method could renumber the first and change the meaning of existing
logs (S12 in `docs/internals/engine.rst`). Instead, each command names its own type in its encoded
bytes (`core.codec`), and `core.apply` dispatches on that type. `core.log.commands` lists the
operations.
"""

from pysyncobj import SyncObjConsumer, replicated

from licraft.errors import InvariantBroken
from licraft.replication.engine import StateMachine


class ReplicatedStateMachine(SyncObjConsumer):  # type: ignore[misc]  # PySyncObj has no types
    """The PySyncObj consumer that applies committed commands to the pool's state machine.

    It must have exactly one `@replicated` method: a second one could change the method IDs and thus
    the meaning of existing logs. Neither the log nor a snapshot stores this class's name or module.
    """

    def __init__(self, state_machine: StateMachine) -> None:
        self._state_machine = state_machine
        super().__init__()

    @replicated  # type: ignore[untyped-decorator]  # PySyncObj has no types
    def execute(self, command: bytes) -> object:
        """Apply a committed command at the next log index, and return its result.

        PySyncObj applies entries in log order, and advances `raftLastApplied` after each one. If
        this raises, the index stays and the state may be partly changed, so the engine halts.
        """
        index: int = self._syncObj.raftLastApplied + 1
        return self._state_machine.apply(index, command)

    def _serialize(self) -> bytes:
        """Return the state after the last applied index, for a snapshot.

        PySyncObj takes the last applied entry in the same step. `replication.snapshot` stores both
        in one file, and pairs that entry's index with these bytes for `_deserialize`.
        """
        return self._state_machine.snapshot()

    def _deserialize(self, data: tuple[int, bytes]) -> None:
        """Restore the state from a snapshot. `data` is (last log index, encoded state)."""
        index, state = data
        if not isinstance(state, bytes):
            raise InvariantBroken(f"snapshot at index {index} holds no bytes")
        self._state_machine.restore(index, state)
