"""MessagePack encoding of records and commands, for storage and for traffic between controllers.

A `Mask` is encoded as little-endian bytes. A `Map` is encoded as pairs sorted by key, so that equal values produce
equal bytes.
"""

from typing import Any, get_args, get_origin

import msgspec
from immutables import Map

from flurm.core.records.bits import Mask, as_mask


def make_encoder() -> msgspec.msgpack.Encoder:
    """Create a MessagePack encoder for records and containers of records."""
    return msgspec.msgpack.Encoder(enc_hook=_encode_hook)


def make_decoder[T](kind: type[T] | Any) -> msgspec.msgpack.Decoder[T]:
    """Create a MessagePack decoder for values of type `kind`."""
    return msgspec.msgpack.Decoder(kind, dec_hook=_decode_hook)


def to_builtins(value: object) -> Any:
    """Convert records to dicts, lists, strings and numbers for display. Masks become integers."""
    return msgspec.to_builtins(value, str_keys=True, enc_hook=_builtins_hook)


def _encode_hook(value: Any) -> object:
    """Convert a `Mask` to bytes or a `Map` to sorted pairs for msgspec."""
    if isinstance(value, Mask):
        return value.to_bytes((value.bit_length() + 7) // 8, "little")
    if isinstance(value, Map):
        return sorted(value.items())
    raise NotImplementedError(f"cannot serialize a value of type {type(value).__name__}")


def _decode_hook(kind: type, value: Any) -> Any:
    """Restore a `Map` or `Mask` from its encoded form for msgspec."""
    if get_origin(kind) is Map:
        return Map(msgspec.convert(value, list[tuple[get_args(kind)]], dec_hook=_decode_hook))  # type: ignore[misc]
    if kind is not Mask:
        return value  # The field accepts any value.
    if isinstance(value, bytes):
        return as_mask(int.from_bytes(value, "little"))
    # The first release stored masks as integers, which limited them to 64 bits.
    if isinstance(value, int) and value >= 0:
        return as_mask(value)
    raise ValueError(f"expected a set encoded as a bitmask, found {value!r:.40}")


def _builtins_hook(value: Any) -> object:
    """Convert a `Mask` to an int or a `Map` to a dict for msgspec."""
    if isinstance(value, Mask):
        return int(value)
    if isinstance(value, Map):
        return dict(value)
    raise NotImplementedError(f"cannot convert a value of type {type(value).__name__} to built-in types")
