"""A digest of the replicated state, with which controllers check that their replicas are equal.

The bytes of a snapshot cannot serve this purpose. They depend on the order of fields and dictionary keys, and on
whether a value is its field's default or merely equal to it. The digest therefore hashes a canonical form, which
contains only stored names and the values that differ from their defaults. A release that adds a field or a table, or
renames a class, computes the same digest as its predecessor for as long as the addition is unused.

The digest is the sum of one hash for each table row and each other stored field. After a change, only the rows that
changed are hashed again. It detects accidents and is not meant to resist a malicious controller.

Controllers of different releases compare digests, so this algorithm is a stored format. `tests/unit/upgrade` pins it.
"""

import enum
import functools
import hashlib
import operator
from collections.abc import Callable, Iterator
from itertools import compress, islice
from typing import Any

import msgspec
from immutables import Map

from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec

DIGEST_BYTES = 16
ROWS_BETWEEN_PAUSES = 20
SCANNED_ROWS_BETWEEN_PAUSES = 1000
"""Comparing a row with its previous version is much cheaper than hashing it."""

_EMPTY = Cluster()
_ALREADY_CANONICAL = frozenset({str, int, bytes, type(None)})
_MAX_MSGPACK_INT = (1 << 64) - 1
_encode = msgspec.msgpack.Encoder().encode


class Digester:
    """Hashes successive cluster states incrementally, so that controllers can compare replicas.

    It keeps the last state, and is not thread-safe.
    """

    def __init__(self, pause: Callable[[], object] = lambda: None) -> None:
        """Start from an empty cluster state.

        `pause` is called after every few hashed rows, so that the caller can let other threads run.
        """
        self._pause = pause
        self.reset()

    def reset(self) -> None:
        """Forget the last state, so that the next digest hashes every row."""
        self._cluster = _EMPTY
        self._sum = 0

    def digest(self, cluster: Cluster) -> bytes:
        """Return the digest of a state. The result does not depend on earlier calls; only the cost does."""
        total, removed = self._sum, []
        for count, (sign, row) in enumerate(_changed_rows(self._cluster, cluster, self._pause), 1):
            row_hash = hashlib.blake2b(_encode(canonical(row)), digest_size=DIGEST_BYTES)
            total += sign * int.from_bytes(row_hash.digest())
            if sign < 0:
                removed.append(row[-1])
            if count % ROWS_BETWEEN_PAUSES == 0:
                self._pause()
        self._cluster, self._sum = cluster, total % (1 << 8 * DIGEST_BYTES)
        while removed:  # Otherwise, dropping the previous state would free all of these in one long C call.
            removed.pop()
        return self._sum.to_bytes(DIGEST_BYTES)


def _changed_rows(
    before: Cluster, after: Cluster, pause: Callable[[], object]
) -> Iterator[tuple[int, tuple[object, ...]]]:
    """Yield (sign, row) for each stored table row or field that differs between two cluster states.

    The sign is -1 for a row that was removed and +1 for one that was added.
    """
    for name, stored_name in snapshot.STORED_NAMES.items():
        old, new = getattr(before, name), getattr(after, name)
        if old is new:
            continue
        if name in snapshot.TABLES:
            yield from ((sign, (stored_name, key, row)) for sign, key, row in _table_changes(old, new, pause))
        else:
            default = getattr(_EMPTY, name)
            yield from ((sign, (stored_name, value)) for sign, value in ((-1, old), (1, new)) if value != default)


def _table_changes(
    old: Map[Any, Any], new: Map[Any, Any], pause: Callable[[], object]
) -> Iterator[tuple[int, object, object]]:
    """Yield (sign, key, row) with +1 for each new row version and -1 for each replaced or removed one."""
    added, old_row_of = 0, old.get
    for key, row in _scan(new, pause):
        if (old_row := old_row_of(key, msgspec.UNSET)) is not row:
            yield 1, key, row
            if old_row is msgspec.UNSET:
                added += 1
            else:
                yield -1, key, old_row
    if len(old) + added > len(new):
        yield from ((-1, key, row) for key, row in _scan(old, pause) if key not in new)


def _scan(table: Map[Any, Any], pause: Callable[[], object]) -> Iterator[tuple[Any, Any]]:
    """Yield the keys and rows of a table, and call `pause` regularly."""
    items = iter(table.items())
    for _ in range(len(table) // SCANNED_ROWS_BETWEEN_PAUSES):
        yield from islice(items, SCANNED_ROWS_BETWEEN_PAUSES)
        pause()
    yield from items


def canonical(value: Any) -> Any:
    """Convert a stored value to built-in types, such that equal values have the same msgpack encoding."""
    kind: type = type(value)
    if kind in _ALREADY_CANONICAL and (kind is not int or value <= _MAX_MSGPACK_INT):
        return value
    return _converter(kind)(value)


@functools.cache
def _converter(kind: type) -> Callable[[Any], Any]:
    """Return the function that converts values of a type to the form that the state digest hashes."""
    if kind is JobSpec:
        return _reuse_last_result(_record_converter(kind))
    if issubclass(kind, msgspec.Struct):
        return _record_converter(kind)
    if issubclass(kind, enum.Enum):
        return operator.attrgetter("_value_")
    if issubclass(kind, int | float):
        return _canonical_number
    if issubclass(kind, tuple | list):
        return lambda items: list(map(canonical, items))
    if issubclass(kind, dict | Map):
        return lambda mapping: [(canonical(key), canonical(mapping[key])) for key in sorted(mapping)]
    raise TypeError(f"cannot compute the state digest: type {kind.__name__} has no canonical encoding")


def _reuse_last_result(convert: Callable[[Any], object]) -> Callable[[Any], object]:
    """Wrap a converter so that consecutive calls with the same object convert it only once.

    The new and old versions of a job are hashed in turn, and they usually share their request.
    """
    last: tuple[object, object] = None, None

    def convert_once(value: object) -> object:
        """Return the canonical form of `value`. Thread-safe."""
        nonlocal last
        if (entry := last)[0] is not value:
            entry = last = value, convert(value)
        return entry[1]

    return convert_once


def _canonical_number(number: float) -> object:
    """Normalize a number so that True, 1 and 1.0 encode identically.

    The leader may hold one form while a follower has decoded another from the log.
    """
    if isinstance(number, float) and not number.is_integer():
        return repr(number)
    return int(number) if abs(number) <= _MAX_MSGPACK_INT else hex(int(number))


def _record_converter(kind: type[msgspec.Struct]) -> Callable[[Any], dict[str, Any]]:
    """Build a function that converts a record to its tag and its sorted non-default fields."""
    fields = msgspec.structs.fields(kind)
    names = [field.encode_name for field in fields]
    defaults = [
        field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory() for field in fields
    ]
    tag = {} if kind.__struct_config__.tag is None else {"": kind.__struct_config__.tag}

    def convert(record: msgspec.Struct) -> dict[str, Any]:
        """Return the record's tag and non-default fields in canonical form, sorted by stored name."""
        values = msgspec.structs.astuple(record)
        non_default = compress(zip(names, values, strict=True), map(operator.ne, values, defaults))
        return tag | {name: canonical(value) for name, value in sorted(non_default)}

    return convert
