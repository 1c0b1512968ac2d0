"""Records and commands as bytes, on disk and between controllers: msgpack, in which a `Mask` is bytes, lowest first,
and a `Map` its pairs in the order of their keys, so that equal values have equal bytes.

The first release wrote masks as numbers, which ends at 64 nodes, cores or tasks; they are read as well.
"""

from typing import Any, TypeVar, get_args, get_origin

import msgspec
from immutables import Map

from flurm.core.records.bits import Mask, as_mask

T = TypeVar("T")


def encoder() -> msgspec.msgpack.Encoder:
    """Writes anything that is made of records."""
    return msgspec.msgpack.Encoder(enc_hook=_written)


def decoder(kind: type[T] | Any) -> "msgspec.msgpack.Decoder[T]":
    """Reads what `encoder` has written of this kind."""
    return msgspec.msgpack.Decoder(kind, dec_hook=_read)


def plain(value: object) -> Any:
    """Records as dictionaries, lists, texts and numbers, for people; masks are numbers of any size."""
    return msgspec.to_builtins(value, str_keys=True, enc_hook=_number)


def _written(value: Any) -> object:
    if isinstance(value, Mask):
        return value.to_bytes((value.bit_length() + 7) // 8, "little")
    if isinstance(value, Map):
        return sorted(value.items())
    raise NotImplementedError(f"cannot serialize a value of type {type(value).__name__}")


def _read(kind: type, value: Any) -> Any:
    if get_origin(kind) is Map:
        return Map(msgspec.convert(value, list[tuple[get_args(kind)]], dec_hook=_read))  # type: ignore[misc]
    if kind is not Mask:
        return value  # a field for any value
    if isinstance(value, bytes):
        return as_mask(int.from_bytes(value, "little"))
    if isinstance(value, int) and value >= 0:
        return as_mask(value)
    raise ValueError(f"expected a set encoded as a bitmask, found {value!r:.40}")


def _number(value: Any) -> object:
    if isinstance(value, Mask):
        return int(value)
    if isinstance(value, Map):
        return dict(value)
    raise NotImplementedError(f"cannot convert a value of type {type(value).__name__} to built-in types")
