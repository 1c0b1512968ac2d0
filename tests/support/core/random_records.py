"""Generate random records, including extreme values, from the types of their fields."""

import enum
import random
import types
import typing

import msgspec
from immutables import Map

from flurm.core.records.bits import Mask

NUMBERS = (-(1 << 63), -1, 0, 1, 0xFFFFFFFF, (1 << 64) - 1)
STRINGS = ("", "a", "ünï ☃", "x" * 10_000, "\0\n'\"")
MAX_MASK_BITS = 10_000
"""The size of the largest bitmask: nodes in a cluster, tasks in an array or cores in a node."""


def random_value(kind: typing.Any, rng: random.Random, enclosing_types: tuple = ()) -> typing.Any:
    """Return a random value of type `kind`. Recursive records nest at most two levels deep."""
    origin, type_args = typing.get_origin(kind), typing.get_args(kind)
    if origin in (types.UnionType, typing.Union):
        return random_value(rng.choice(type_args), rng, enclosing_types)
    if origin is tuple and type_args[-1] is not ...:
        return tuple(random_value(type_arg, rng, enclosing_types) for type_arg in type_args)
    if origin in (tuple, list):
        if enclosing_types.count(type_args[0]) > 1:
            return origin()
        return origin(random_value(type_args[0], rng, enclosing_types) for _ in range(rng.choice((0, 1, 3))))
    if origin in (dict, Map):
        return origin(
            {
                random_value(type_args[0], rng, enclosing_types): random_value(type_args[1], rng, enclosing_types)
                for _ in range(rng.choice((0, 1, 3)))
            }
        )
    if kind is Mask:
        return rng.choice((0, 1, 1 << 63, 1 << 64, 1 << MAX_MASK_BITS, (1 << MAX_MASK_BITS) - 1))
    if issubclass(kind, enum.Enum):
        return rng.choice(list(kind))
    if issubclass(kind, msgspec.Struct):
        enclosing_types = *enclosing_types, kind
        return kind(
            **{field.name: random_value(field.type, rng, enclosing_types) for field in msgspec.structs.fields(kind)}
        )
    samples_by_type = {
        bool: (True, False),
        int: NUMBERS,
        str: STRINGS,
        object: STRINGS + NUMBERS,
        bytes: (b"", b"\0\xff"),
    }
    samples_by_type[float] = 0.0, 0.1, -1e300
    return None if kind is types.NoneType else rng.choice(samples_by_type[kind])
