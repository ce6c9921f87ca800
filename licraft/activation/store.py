"""The SQLite database of sold keys and activated machines. It contains no key.

Release 1.0 reads every column of `sales`, `orders` and `activations`, and may use the database at
the same time. Release 1.1 also interprets every row of `events`. Later data is therefore in tables
of its own.
"""

import logging
import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

log = logging.getLogger(__name__)

DATABASE_NAME = "activations.db"
_BUSY_TIMEOUT_S = 10.0
_RETRY_S = 0.02
_KEPT_REFUSALS = 5
_FAILURE_MEMORY_S = 300
FACT = "fact"
"""The kind of event with which a shop states a key's terms as of some time."""
_SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
CREATE TABLE IF NOT EXISTS sales (
    id BLOB PRIMARY KEY, name TEXT, product TEXT, machines INTEGER, last_day INTEGER,
    is_canceled INTEGER, changed_s INTEGER);
CREATE TABLE IF NOT EXISTS orders (
    name TEXT PRIMARY KEY, sale BLOB, terms TEXT, last_day INTEGER);
CREATE INDEX IF NOT EXISTS orders_by_sale ON orders (sale);
CREATE TABLE IF NOT EXISTS activations (
    id TEXT PRIMARY KEY, sale BLOB, fingerprint TEXT, host TEXT, since_s INTEGER, ended_s INTEGER,
    is_move INTEGER);
CREATE INDEX IF NOT EXISTS activations_by_state ON activations (sale, is_move, ended_s);
DROP INDEX IF EXISTS activations_by_sale;
CREATE TABLE IF NOT EXISTS machines (
    id TEXT PRIMARY KEY, machine_id TEXT, renewed_s INTEGER, is_undoable INTEGER) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS events (
    sale BLOB, kind TEXT, name TEXT, time_ms INTEGER, is_timed INTEGER, day INTEGER, product TEXT,
    machines INTEGER, expires TEXT, is_shop INTEGER, is_refunded INTEGER,
    PRIMARY KEY (sale, kind, name, time_ms)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS facts (
    sale BLOB, name TEXT, time_ms INTEGER, product TEXT, machines INTEGER, expires TEXT,
    PRIMARY KEY (sale, name, time_ms, product, machines, expires)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS refund_times (name TEXT PRIMARY KEY, time_ms INTEGER) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS replacements (
    old BLOB PRIMARY KEY, new BLOB UNIQUE, name TEXT) WITHOUT ROWID;
-- Releases 1.0 and 1.1 know nothing of replacements, but run this trigger too.
CREATE TRIGGER IF NOT EXISTS keep_replaced_keys_ended BEFORE INSERT ON sales
    WHEN NOT NEW.is_canceled AND NEW.id IN (SELECT old FROM replacements)
    BEGIN SELECT RAISE(ABORT, 'this key was replaced: use licraft 1.2 or later'); END;
CREATE TABLE IF NOT EXISTS refusals (
    sale BLOB, number INTEGER, time_s INTEGER, host TEXT, reason TEXT,
    PRIMARY KEY (sale, number)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS settings (name TEXT PRIMARY KEY, value TEXT);
"""
_SELECT_ACTIVATIONS = """
SELECT activations.*, IFNULL(machine_id, ''), IFNULL(renewed_s, 0), IFNULL(is_undoable, 0)
FROM activations LEFT JOIN machines USING (id) WHERE {} ORDER BY since_s, activations.rowid
"""


@dataclass(slots=True)
class Sale:
    """What one activation key allows. `history.compute_terms` decides that."""

    id: bytes
    """A hash of the key."""
    name: str
    """The first order, or "" if the sale was recovered from a ticket after a restore."""
    product: str
    machines: int
    last_day: int
    """A date's ordinal, or 0 if the key never expires."""
    is_canceled: bool
    changed_s: int


@dataclass(slots=True)
class Order:
    """A sale or a renewal, with the terms as they were given, so that a repeat is recognized."""

    name: str
    sale: bytes
    terms: str
    last_day: int


@dataclass(slots=True)
class Activation:
    """A machine that uses a key, or has used it if `ended_s` is set."""

    id: str
    sale: bytes
    fingerprint: str
    host: str
    since_s: int
    ended_s: int = 0
    is_move: bool = False
    """Whether the customer has released it."""
    machine_id: str = ""
    renewed_s: int = 0
    is_undoable: bool = False
    """For a move: no machine has been activated since. Otherwise: its key has lost places."""


@dataclass(slots=True)
class Event:
    """An entry in a key's history. Terms that are empty stay as they were."""

    sale: bytes
    kind: str
    name: str
    """The order that it is, or that it names."""
    time_ms: int
    is_timed: bool = False
    """Whether the shop gave the time. Otherwise, it is the time of arrival."""
    day: int = 0
    """The day after which a length begins, unless the key is still valid then."""
    product: str = ""
    machines: int = 0
    expires: str = ""
    """A date, a length, or `never`. In a fact, `history.PAST_DUE` may follow."""
    is_shop: bool = False
    is_refunded: bool = False


@dataclass(slots=True)
class RefusedRequest:
    """An activation or a renewal that was refused. `number` counts all those of its key."""

    sale: bytes
    number: int
    time_s: int
    host: str
    reason: str


@dataclass(slots=True)
class Replacement:
    """A sale's move from the ID of one key to that of the next."""

    old: bytes
    new: bytes
    name: str | None
    """The shop's name for it, "" if the vendor made it, or None if it was recovered."""


_TABLES = {
    Sale: "sales",
    Order: "orders",
    Activation: "activations",
    Event: "events",
    Replacement: "replacements",
}


class Store:
    """A connection to the database. Other processes may use it at the same time."""

    def __init__(self, directory: Path, busy_timeout_s: float = _BUSY_TIMEOUT_S) -> None:
        self.path = directory / DATABASE_NAME
        self._busy_timeout_s = busy_timeout_s
        self._failing_until_s = 0.0
        self._db = _connect(self.path, busy_timeout_s)
        deadline_s = time.monotonic() + _BUSY_TIMEOUT_S
        while True:  # SQLite does not wait for a lock when it switches to WAL.
            try:
                self._db.executescript(_SCHEMA)
                return
            except sqlite3.Error as error:
                if not _is_busy(error) or time.monotonic() > deadline_s:
                    self._db.close()
                    raise
                time.sleep(_RETRY_S)  # SQLite does not wait for this lock itself.

    def close(self) -> None:
        """Close the connection."""
        self._db.close()

    @contextmanager
    def transaction(self, *, is_optional: bool = False) -> Iterator[None]:
        """Keep other writers out. The changes are on disk when the block ends, unless it raises."""
        try:
            self._db.execute("BEGIN IMMEDIATE")
            with self._db:
                yield
        except sqlite3.Error as error:
            if is_optional and _is_busy(error):
                raise
            if is_optional and not self._failing_until_s:
                log.error("renewals and refusals cannot be recorded: %s", error)
            self._failing_until_s = time.monotonic() + _FAILURE_MEMORY_S
            raise
        self._failing_until_s = 0.0

    def _try_to_write(self, *statements: tuple[str, tuple[object, ...]]) -> None:
        """Write what only support needs: without waiting for a lock or the disk, or failing."""
        self._db.executescript("PRAGMA busy_timeout = 0; PRAGMA synchronous = NORMAL")
        with suppress(sqlite3.Error), self.transaction(is_optional=True):
            for statement in statements:
                self._db.execute(*statement)
        timeout_ms = int(self._busy_timeout_s * 1000)
        self._db.executescript(f"PRAGMA busy_timeout = {timeout_ms}; PRAGMA synchronous = FULL")

    def is_healthy(self) -> bool:
        """Return whether the database can be read, and no write has just failed."""
        with suppress(sqlite3.Error):
            for table in _TABLES.values():
                self._db.execute(f"SELECT * FROM {table} LIMIT 1").fetchall()
            return self.path.exists() and time.monotonic() >= self._failing_until_s
        return False

    def save(self, row: Sale | Order | Activation | Event | Replacement) -> None:
        """Insert or replace a row."""
        if isinstance(row, Event) and row.kind == FACT:
            terms = [row.product, row.machines, row.expires]
            self._insert("facts", [row.sale, row.name, row.time_ms, *terms])
            return
        values = [getattr(row, name) for name in row.__slots__]
        if isinstance(row, Activation):
            self._insert("machines", [row.id, *values[-3:]])
            del values[-3:]
        self._insert(_TABLES[type(row)], values)

    def _insert(self, table: str, values: list[object]) -> None:
        places = ", ".join("?" * len(values))
        self._db.execute(f"INSERT OR REPLACE INTO {table} VALUES ({places})", values)

    def move_sale(self, replacement: Replacement, now_s: int) -> None:
        """Give a sale's orders and history to its new key, and end the old key's activations."""
        self.save(replacement)
        for table in ("orders", "events", "facts"):
            query = f"UPDATE OR REPLACE {table} SET sale = ? WHERE sale = ?"
            self._db.execute(query, (replacement.new, replacement.old))
        query = "UPDATE activations SET ended_s = ? WHERE sale = ? AND ended_s = 0"
        self._db.execute(query, (now_s, replacement.old))

    def find_replacement(self, old: bytes) -> Replacement | None:
        """Return the replacement that has ended the key with this sale ID, if there is one."""
        row = self._db.execute("SELECT * FROM replacements WHERE old = ?", (old,)).fetchone()
        return Replacement(*row) if row else None

    def list_replacements(self, sale: bytes) -> list[Replacement]:
        """Return the replacements that have led to the key with this sale ID, oldest first."""
        found: list[Replacement] = []
        query = "SELECT * FROM replacements WHERE new = ?"
        while row := self._db.execute(query, (found[-1].old if found else sale,)).fetchone():
            found.append(Replacement(*row))
        return found[::-1]

    def read_refund_time_ms(self, order: str) -> int:
        """Return the time of an order's latest refund or reversal, or -1 if none is known."""
        query = "SELECT time_ms FROM refund_times WHERE name = ?"
        row = self._db.execute(query, (order,)).fetchone()
        return int(row[0]) if row else -1

    def save_refund_time(self, order: str, time_ms: int) -> None:
        """Record the time of an order's latest refund or reversal."""
        self._insert("refund_times", [order, time_ms])

    def record_renewal(self, row: Activation) -> None:
        """Save a machine's name, ID and time of renewal, if that is possible at once."""
        upsert = (
            "INSERT INTO machines VALUES (?, ?, ?, 0) ON CONFLICT (id) DO UPDATE "
            "SET machine_id = excluded.machine_id, renewed_s = excluded.renewed_s"
        )
        self._try_to_write(
            (upsert, (row.id, row.machine_id, row.renewed_s)),
            ("UPDATE activations SET host = ? WHERE id = ?", (row.host, row.id)),
        )

    def record_refusal(self, sale: bytes, time_s: int, host: str, reason: str) -> None:
        """Count a refusal and keep the last few, if that is possible at once."""
        number = max((each.number for each in self.list_refusals(sale)), default=0) + 1
        self._try_to_write(
            ("INSERT INTO refusals VALUES (?, ?, ?, ?, ?)", (sale, number, time_s, host, reason)),
            (
                "DELETE FROM refusals WHERE sale = ? AND number <= ?",
                (sale, number - _KEPT_REFUSALS),
            ),
        )

    def list_refusals(self, sale: bytes) -> list[RefusedRequest]:
        """Return a sale's last refusals, oldest first."""
        query = "SELECT * FROM refusals WHERE sale = ? ORDER BY number"
        return [RefusedRequest(*row) for row in self._db.execute(query, (sale,))]

    def read_setting(self, name: str) -> str:
        """Return a setting, or "" if there is none."""
        row = self._db.execute("SELECT value FROM settings WHERE name = ?", (name,)).fetchone()
        return row[0] if row else ""

    def save_setting(self, name: str, value: str) -> None:
        """Change a setting. An unchanged one needs no write, so a full disk does not matter."""
        if value != self.read_setting(name):
            self._insert("settings", [name, value])

    def find_sale(self, id: bytes) -> Sale | None:
        """Return the sale with this ID, if there is one."""
        row = self._db.execute("SELECT * FROM sales WHERE id = ?", (id,)).fetchone()
        return Sale(*row) if row else None

    def find_current_sale(self, id: bytes) -> Sale | None:
        """Return the sale that has or once had this ID, if there is one."""
        while replacement := self.find_replacement(id):
            id = replacement.new
        return self.find_sale(id)

    def find_order(self, name: str) -> Order | None:
        """Return the order with this name, if there is one."""
        row = self._db.execute("SELECT * FROM orders WHERE name = ?", (name,)).fetchone()
        return Order(*row) if row else None

    def list_sales(self) -> list[Sale]:
        """Return all sales, by name, without the rows of replaced keys."""
        query = "SELECT * FROM sales WHERE id NOT IN (SELECT old FROM replacements) ORDER BY name"
        return [Sale(*row) for row in self._db.execute(query)]

    def sample_sales(self) -> list[Sale]:
        """Return the first and last changed of the sales whose name gives their key."""
        query = (
            "SELECT * FROM sales WHERE name != '' AND id NOT IN (SELECT new FROM replacements) "
            "ORDER BY rowid {} LIMIT 1"
        )
        return [
            Sale(*row) for end in ("ASC", "DESC") for row in self._db.execute(query.format(end))
        ]

    def is_sold(self, product: str) -> bool:
        """Return whether any key is for this product."""
        query = "SELECT 1 FROM sales WHERE product = ? AND id NOT IN (SELECT old FROM replacements)"
        return bool(self._db.execute(query, (product,)).fetchone())

    def has_activations(self) -> bool:
        """Return whether any machine was ever activated."""
        return bool(self._db.execute("SELECT 1 FROM activations LIMIT 1").fetchone())

    def list_orders(self, sale: bytes) -> list[Order]:
        """Return a sale's orders, as they arrived."""
        query = "SELECT * FROM orders WHERE sale = ? ORDER BY rowid"
        return [Order(*row) for row in self._db.execute(query, (sale,))]

    def list_events(self, sale: bytes) -> list[Event]:
        """Return a sale's history, without what release 1.0 has done to it."""
        query = "SELECT * FROM events WHERE sale = ?"
        events = [Event(*row) for row in self._db.execute(query, (sale,))]
        query = "SELECT name, time_ms, product, machines, expires FROM facts WHERE sale = ?"
        return events + [
            Event(sale, FACT, name, time_ms, True, 1, product, machines, expires, is_shop=True)
            for name, time_ms, product, machines, expires in self._db.execute(query, (sale,))
        ]

    def find_activation(self, id: str) -> Activation | None:
        """Return the current or ended activation with this ID, if there is one."""
        return next(iter(self._select_activations("id = ?", id)), None)

    def list_machines(self, sale: bytes) -> list[Activation]:
        """Return a sale's current activations, oldest first."""
        return self._select_activations("sale = ? AND is_move = 0 AND ended_s = 0", sale)

    def list_undoable_moves(self, sale: bytes, since_s: int) -> list[Activation]:
        """Return the machines that have left a sale since its last new machine, and `since_s`."""
        condition = "sale = ? AND is_move = 1 AND ended_s > ? AND is_undoable"
        return self._select_activations(condition, sale, since_s)

    def confirm_moves(self, moves: list[Activation]) -> None:
        """Record that these moves can no longer be undone."""
        query = "UPDATE machines SET is_undoable = 0 WHERE id = ?"
        self._db.executemany(query, ((each.id,) for each in moves))

    def count_moves(self, sale: bytes, since_s: int) -> int:
        """Return how many machines the customer has released after this time."""
        query = "SELECT COUNT(*) FROM activations WHERE sale = ? AND is_move = 1 AND ended_s > ?"
        return int(self._db.execute(query, (sale, since_s)).fetchone()[0])

    def _select_activations(self, condition: str, *values: object) -> list[Activation]:
        rows = self._db.execute(_SELECT_ACTIVATIONS.format(condition), values)
        return [Activation(*row) for row in rows]

    def copy_to(self, directory: Path) -> None:
        """Write a consistent copy of the database to another directory."""
        with closing(_connect(directory / DATABASE_NAME, _BUSY_TIMEOUT_S)) as copy:
            self._db.backup(copy)


def _is_busy(error: sqlite3.Error) -> bool:
    return getattr(error, "sqlite_errorname", "").startswith("SQLITE_BUSY")


def _connect(path: Path, timeout_s: float) -> sqlite3.Connection:
    if not path.exists():  # Closing another descriptor would drop SQLite's locks.
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600))
    return sqlite3.connect(path, timeout=timeout_s, isolation_level=None)
