"""Records with whatever their fields may hold, the largest of it included: made from the fields' types alone."""

import enum
import random
import types
import typing

import msgspec
from immutables import Map

from flurm.core.records.bits import Mask

NUMBERS = (-(1 << 63), -1, 0, 1, 0xFFFFFFFF, (1 << 64) - 1)
TEXTS = ("", "a", "ünï ☃", "x" * 10_000, "\0\n'\"")
MOST_MEMBERS = 10_000
"""Of a set: nodes of a cluster, tasks of an array, cores of a node."""


def any_of(kind: typing.Any, chance: random.Random, within: tuple = ()) -> typing.Any:
    """A value that a field of this type may hold; records of a kind lie `within` each other two deep."""
    origin, parts = typing.get_origin(kind), typing.get_args(kind)
    if origin in (types.UnionType, typing.Union):
        return any_of(chance.choice(parts), chance, within)
    if origin is tuple and parts[-1] is not ...:
        return tuple(any_of(part, chance, within) for part in parts)
    if origin in (tuple, list):
        if within.count(parts[0]) > 1:
            return origin()
        return origin(any_of(parts[0], chance, within) for _ in range(chance.choice((0, 1, 3))))
    if origin in (dict, Map):
        return origin(
            {
                any_of(parts[0], chance, within): any_of(parts[1], chance, within)
                for _ in range(chance.choice((0, 1, 3)))
            }
        )
    if kind is Mask:
        return chance.choice((0, 1, 1 << 63, 1 << 64, 1 << MOST_MEMBERS, (1 << MOST_MEMBERS) - 1))
    if issubclass(kind, enum.Enum):
        return chance.choice(list(kind))
    if issubclass(kind, msgspec.Struct):
        within = *within, kind
        return kind(**{field.name: any_of(field.type, chance, within) for field in msgspec.structs.fields(kind)})
    simple = {bool: (True, False), int: NUMBERS, str: TEXTS, object: TEXTS + NUMBERS, bytes: (b"", b"\0\xff")}
    simple[float] = 0.0, 0.1, -1e300
    return None if kind is types.NoneType else chance.choice(simple[kind])
