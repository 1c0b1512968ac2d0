"""Caches of encoded field values, used by the generated `pack` functions.

Records repeat many values, such as the partition, the working directory and especially unset options. The generated
code therefore looks up the encoding of a string, or of a whole run of adjacent strings, bitmaps and a few scalars. A
cache encodes on a miss and is cleared when full, so unique values cost a little time but not much memory. Fields in
`UNCACHED_FIELDS` bypass the caches, and those in `PER_USER_FIELDS` are never part of a run.

Threads share the caches without a lock: each access is one dict operation, and concurrent misses produce the same
bytes.

Keys are compared by equality, so a number of the wrong type is accepted if an equal one is cached (2.0 and 2). Floats
are never cached, because -0.0 and 0.0 have different encodings.

The string cache holds at most 4096 encodings of 256 bytes, and each run's cache 512 encodings of 512 bytes. An entry
takes 0.3 to 1 KiB with its key, so a run whose values never repeat costs at most 0.5 MiB. A job record has about 20
runs per release.
"""

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any

from protocol.schema import Scalar, WireType, bits
from protocol.wire import encode_bits

UNCACHED_FIELDS = frozenset(
    {
        *("argv", "batch_host", "name", "node_addr", "node_hostname", "node_inx", "nodes", "script"),
        *("alloc_sid", "array_job_id", "array_task_id", "job_id", "priority", "sluid"),
        *("accrue_time", "eligible_time", "end_time", "last_sched_eval", "start_time", "submit_time"),
        *("boot_time", "cpu_load", "free_mem", "last_busy", "slurmd_start_time"),
        *("assoc_id", "bitflags", "group_id", "user_id"),
    }
)
"""Fields that differ between records, so a cache lookup would always miss."""

PER_USER_FIELDS = frozenset(
    {"account", "command", "mail_user", "std_err", "std_in", "std_out", "submit_line", "user_name", "work_dir"}
)
"""Strings that repeat across a user's jobs while adjacent fields vary. They are cached individually."""

_U32 = Struct(">I")
_MAX_CACHED_STRINGS = 4096
_MAX_CACHED_RUNS = 512
_MAX_ENTRY_BYTES = 256
"""Longer encodings are not cached."""


def encode_string(text: str | None) -> bytes:
    """Encode a string as its length (including the NUL), its bytes and a NUL. None has length 0.

    Raises AttributeError if the value is not a string.
    """
    if text is None:
        return b"\0\0\0\0"
    raw = text.encode("utf-8", "surrogateescape")
    return b"%b%b\0" % (_U32.pack(len(raw) + 1), raw)


class _EncodeCache(dict[Any, bytes]):
    """Bounded cache from values to their wire encodings, which encodes on a miss."""

    max_entries = _MAX_CACHED_RUNS
    max_entry_bytes = _MAX_ENTRY_BYTES

    def __init__(self) -> None:
        """Create an empty cache of wire encodings and register it for `clear_encode_caches`."""
        _CACHES.append(self)

    def __missing__(self, key: Any) -> bytes:
        """Encode `key` and cache the result if it is short enough.

        Encoding errors propagate. Looking up an unhashable key raises TypeError.
        """
        encoded = self.encode(key)
        if len(encoded) <= self.max_entry_bytes:
            if len(self) >= self.max_entries:
                self.clear()
            self[key] = encoded
        return encoded

    def encode(self, key: Any) -> bytes:
        """Return the wire encoding of `key`, bypassing the cache."""
        raise NotImplementedError


_CACHES: list[_EncodeCache] = []


def clear_encode_caches() -> None:
    """Clear all encode caches, so that benchmarks can measure a cold start."""
    for cache in _CACHES:
        cache.clear()


class _StringCache(_EncodeCache):
    """Cache of the encodings of individual strings."""

    max_entries = _MAX_CACHED_STRINGS

    def encode(self, key: str | None) -> bytes:
        """Return a string's length-prefixed, NUL-terminated wire bytes, bypassing the cache."""
        return encode_string(key)


STRING_CACHE = _StringCache()


class FieldRunCache(_EncodeCache):
    """Cache of the combined encoding of a run of adjacent fields, keyed by the tuple of their values."""

    max_entry_bytes = 2 * _MAX_ENTRY_BYTES

    def __init__(self, types: Iterable[WireType]) -> None:
        """Create an empty cache for the wire bytes of adjacent record fields that have these `types`."""
        super().__init__()
        self._encoders = [_get_encoder(wire_type) for wire_type in types]

    def encode(self, key: tuple[Any, ...]) -> bytes:
        """Return the concatenated wire bytes of the field values in `key`, without storing them."""
        return b"".join([encoder(value) for encoder, value in zip(self._encoders, key, strict=True)])


class NestedRecordCache(_EncodeCache):
    """Cache of the encodings of a small nested record, keyed by the tuple of its field values."""

    def __init__(self, record: Callable[..., Any], pack: Callable[[Any, bytearray], None]) -> None:
        """Create an empty cache for the wire bytes of the class `record`, whose encoder is `pack`."""
        super().__init__()
        self._record, self._pack = record, pack

    def encode(self, key: tuple[Any, ...]) -> bytes:
        """Build the record from the field values in `key` and return its wire bytes, without storing them."""
        out = bytearray()
        self._pack(self._record(*key), out)
        return bytes(out)


def _get_encoder(wire_type: WireType) -> Callable[[Any], bytes]:
    """Return the function that encodes one scalar, bitmap or string of the given wire type."""
    if isinstance(wire_type, Scalar):
        return Struct(">" + wire_type.code).pack
    return encode_bits if wire_type is bits else STRING_CACHE.__getitem__
