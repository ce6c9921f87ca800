"""The SQLite database of sold keys and activated machines. It contains no key."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import astuple, dataclass
from pathlib import Path

DATABASE_NAME = "activations.db"
_BUSY_TIMEOUT_S = 10.0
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
CREATE INDEX IF NOT EXISTS activations_by_sale ON activations (sale);
"""


@dataclass(slots=True)
class Sale:
    """What one activation key allows."""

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


_TABLES = {Sale: "sales", Order: "orders", Activation: "activations"}


class Store:
    """A connection to the database. Other processes may use it at the same time."""

    def __init__(self, directory: Path) -> None:
        self._db = _connect(directory / DATABASE_NAME)
        self._db.executescript(_SCHEMA)

    def close(self) -> None:
        """Close the connection."""
        self._db.close()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Keep other writers out. The changes are on disk when the block ends, unless it raises."""
        self._db.execute("BEGIN IMMEDIATE")
        with self._db:
            yield

    def save(self, row: Sale | Order | Activation) -> None:
        """Insert or replace a row."""
        values = astuple(row)
        places = ", ".join("?" * len(values))
        self._db.execute(f"INSERT OR REPLACE INTO {_TABLES[type(row)]} VALUES ({places})", values)

    def find_sale(self, id: bytes) -> Sale | None:
        """Return the sale with this ID, if there is one."""
        row = self._db.execute("SELECT * FROM sales WHERE id = ?", (id,)).fetchone()
        return Sale(*row) if row else None

    def find_order(self, name: str) -> Order | None:
        """Return the order with this name, if there is one."""
        row = self._db.execute("SELECT * FROM orders WHERE name = ?", (name,)).fetchone()
        return Order(*row) if row else None

    def list_sales(self) -> list[Sale]:
        """Return all sales, by name."""
        return [Sale(*row) for row in self._db.execute("SELECT * FROM sales ORDER BY name")]

    def find_ordered_last_day(self, sale: bytes) -> int:
        """Return the last day that the newest order of a sale has set."""
        query = "SELECT last_day FROM orders WHERE sale = ? ORDER BY rowid DESC"
        return int(self._db.execute(query, (sale,)).fetchone()[0])

    def list_activations(self, sale: bytes) -> list[Activation]:
        """Return a sale's current and ended activations, oldest first."""
        query = "SELECT * FROM activations WHERE sale = ? ORDER BY since_s, rowid"
        return [Activation(*row) for row in self._db.execute(query, (sale,))]

    def copy_to(self, directory: Path) -> None:
        """Write a consistent copy of the database to another directory."""
        with closing(_connect(directory / DATABASE_NAME)) as copy:
            self._db.backup(copy)


def _connect(path: Path) -> sqlite3.Connection:
    if not path.exists():  # Closing another descriptor would drop SQLite's locks.
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600))
    return sqlite3.connect(path, timeout=_BUSY_TIMEOUT_S, isolation_level=None)
