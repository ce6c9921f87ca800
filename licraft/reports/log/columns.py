"""Encoding and decoding of the integer columns in a log summary."""

import zlib
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate, chain, pairwise

import numpy as np
from numpy.typing import NDArray

from licraft.reports.log.log_summary import Column, Table
from licraft.util.blake2 import blake2b

Integers = NDArray[np.int64]

_TYPES = ("<u1", "<u1", "<u2", "<u4", "<u4", "<i8", "<i8", "<i8", "<i8")
"""The smallest type that holds a number of planes."""
_MIN_SAVING = 0.2
"""A plane that compression shrinks by less than this is not worth the time to decompress it."""
_SHORT_HASH_SHIFT = 23
"""A set of IDs keeps 40 bits of each hash. A collision only makes a report read the events."""


def encode_column(values: Integers) -> Column:
    """Compress a column of integers."""
    if not len(values):
        return Column(0, 0, [])
    base = int(values.min())
    width = _count_planes(int(values.max()) - base)
    planes = []
    for plane in (values - base).astype("<i8").view(np.uint8).reshape(-1, 8).T[:width]:
        plain = plane.tobytes()
        packed = zlib.compress(plain, 1)
        planes.append(packed if len(packed) < len(plain) * (1 - _MIN_SAVING) else plain)
    return Column(len(values), base, planes)


def encode_rows(names: Sequence[str], rows: Iterable[Sequence[int]]) -> dict[str, Column]:
    """Compress rows of integers. `names` are the names of the columns."""
    columns = np.fromiter(chain.from_iterable(rows), np.int64).reshape(-1, len(names)).T
    return dict(zip(names, map(encode_column, columns), strict=True))


def encode_table(names: Sequence[str], rows: Mapping[str, Sequence[Sequence[int]]]) -> Table:
    """Compress the rows of each feature."""
    counts = {feature: len(some) for feature, some in rows.items()}
    return Table(counts, encode_rows(names, chain.from_iterable(rows.values())))


def decode_column(column: Column) -> Integers:
    """Decompress a column of integers."""
    return _decode_differences(column).astype(np.int64) + column.base


def _count_planes(highest: int) -> int:
    return -(-highest.bit_length() // 8)


def _decode_differences(column: Column, min_planes: int = 0) -> NDArray[np.integer]:
    """Return a column's differences from its base, in the smallest type that holds them."""
    values = np.zeros(column.length, _TYPES[max(len(column.planes), min_planes)])
    planes = values.view(np.uint8).reshape(-1, values.itemsize).T
    for number, plane in enumerate(column.planes):
        plain = (
            zlib.decompress(plane, bufsize=column.length) if len(plane) < column.length else plane
        )
        planes[number] = np.frombuffer(plain, np.uint8)
    return values


class TableReader:
    """Reads a table by column. A column is decompressed when it is first read."""

    def __init__(self, table: Table, numbers: Mapping[str, Integers]) -> None:
        """`numbers` translates the values of some columns, which are indexes of these arrays."""
        ends = pairwise(accumulate(table.rows_by_feature.values(), initial=0))
        self.rows = {
            feature: slice(*end) for feature, end in zip(table.rows_by_feature, ends, strict=True)
        }
        """The rows of each feature."""
        self._numbers = numbers
        self._compressed = table.columns.copy()
        self._changes: dict[str, tuple[Integers, Integers]] = {}
        self._decoded: dict[str, NDArray[np.integer]] = {}

    def fill_in(self, name: str, rows: Integers, values: Integers) -> None:
        """Replace the 0 in some rows of a column, before the column is read."""
        if len(rows):
            self._changes[name] = rows, values

    def read(self, name: str) -> NDArray[np.integer]:
        """Return a column, in a type that takes little memory."""
        if name not in self._decoded:
            self._decoded[name] = self._decode(name)
        return self._decoded[name]

    def _decode(self, name: str) -> NDArray[np.integer]:
        column = self._compressed.pop(name)
        if name in self._changes:
            rows, changed = self._changes.pop(name)
            values = _decode_differences(column, _count_planes(int(changed.max())))
            values[rows] = changed
            return values
        if name in self._numbers:
            return self._numbers[name].astype(np.uint32).take(decode_column(column))
        if not column.planes:
            return np.broadcast_to(np.int64(column.base), column.length)
        return decode_column(column) if column.base else _decode_differences(column)


def hash_id(id: str) -> int:
    """Return a 63-bit hash of a checkout ID, which is the same in every process."""
    return int.from_bytes(blake2b(id.encode(), digest_size=8).digest()) >> 1


# A checkout that stays open is looked up in every later summary.
_hash_recurring_id = lru_cache(maxsize=2**17)(hash_id)


def hash_ids(ids: Iterable[str]) -> Integers:
    """Return the hashes of the checkout IDs that a report is tracking."""
    return np.fromiter(map(_hash_recurring_id, ids), np.int64)


def encode_id_set(ids: Iterable[str]) -> Column:
    """Return a column that `may_contain_any` can search for these checkout IDs."""
    return encode_column(np.sort(np.fromiter(map(hash_id, ids), np.int64) >> _SHORT_HASH_SHIFT))


def may_contain_any(id_set: Column, hashes: Integers) -> bool:
    """Return whether a column from `encode_id_set` may contain an ID with one of `hashes`."""
    if not len(hashes) or not id_set.length:
        return False
    known = _decode_differences(id_set)
    wanted = (hashes >> _SHORT_HASH_SHIFT) - id_set.base
    return bool((known.take(np.searchsorted(known, wanted), mode="clip") == wanted).any())
