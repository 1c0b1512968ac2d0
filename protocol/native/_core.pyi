"""What the C beside this file offers. None always means "declined": Python does that work, and raises what is due."""

from collections.abc import Callable
from typing import Any

SOURCES: str

class Program:
    """The table of a record in one version (`protocol.native_compiler`). Raises ValueError for steps that make no sense."""

    def __new__(
        cls,
        record: type,
        fields: tuple[tuple[Any, Any, bool], ...],
        steps: tuple[tuple[str, int, int, Any, tuple[int, ...]], ...],
        pause: Callable[[], None],
        /,
    ) -> Program: ...
    def unpack(self, data: bytes, offset: int, /) -> tuple[Any, int] | None:
        """The record at `offset`, and the offset behind it."""

    def pack(self, record: Any, /) -> bytes | None:
        """The record's bytes."""

def is_plain(record: object, records: type, /) -> bool:
    """Whether every text in it, its lists and its `records` is ASCII without a zero; False too where they are many."""

def k12(msg_type: int, body: bytes, /) -> bytes | None:
    """The digest of a body."""

def use_libcrypto(library: bytes, /) -> bool:
    """Take libcrypto from this library or one that it needs, unless there is one already; whether there is one now."""

def munge_open(cipher_key: bytes, mac_key: bytes, text: str | None, /) -> tuple[Any, ...] | None:
    """The fields of the `Credential`, where it is genuine."""

def munge_serial(text: str | None, /) -> str | None:
    """As `munge.serial_of`."""

def munge_seal(
    cipher_key: bytes, mac_key: bytes, payload: bytes, addr: bytes, noise: bytes | None, /, *numbers: int
) -> str | None:
    """A credential. `noise` is IV and salt, None for fresh ones; the numbers are time, ttl, uid, gid, restrictions."""
