"""Interface of the C extension.

A result of None means that the extension did not handle the input. The caller then falls back to the Python
implementation, which raises the appropriate exception if the input is invalid.
"""

from collections.abc import Callable
from typing import Any

SOURCES: str

class Program:
    """The compiled codec of one record type in one protocol version. Raises ValueError if the steps are invalid."""

    def __new__(
        cls,
        record: type,
        fields: tuple[tuple[Any, Any, bool], ...],
        steps: tuple[tuple[str, int, int, Any, tuple[int, ...]], ...],
        pause: Callable[[], None],
        /,
    ) -> Program: ...
    def unpack(self, data: bytes, offset: int, /) -> tuple[Any, int] | None:
        """Decode the record at `offset`, and return it with the offset of the next byte."""

    def pack(self, record: Any, /) -> bytes | None:
        """Encode a record."""

def is_plain(record: object, records: type, /) -> bool:
    """Return whether all strings in a record are ASCII without NUL bytes.

    Descends into lists and instances of `records`. Also returns False if the record is too large or deep to check.
    """

def k12(msg_type: int, body: bytes | tuple[tuple[bytes, ...], ...], /) -> bytes | None:
    """Return the KangarooTwelve digest of a message body, which may be given as `ChunkedBody.chunks`."""

def use_libcrypto(library: bytes, /) -> bool:
    """Load libcrypto from `library` or its dependencies, unless already loaded. Return whether it is available."""

def munge_open(cipher_key: bytes, mac_key: bytes, text: str | None, /) -> tuple[Any, ...] | None:
    """Decrypt and authenticate a MUNGE credential, and return its fields."""

def munge_serial(text: str | None, /) -> str | None:
    """Return a credential's identifier (the first 16 bytes of its MAC, in base64) without authenticating it."""

def munge_seal(
    cipher_key: bytes, mac_key: bytes, payload: bytes, addr: bytes, iv_and_salt: bytes | None, /, *numbers: int
) -> str | None:
    """Create a MUNGE credential.

    If `iv_and_salt` is None, both are random. `numbers` are the time, TTL, UID, GID and the two restrictions.
    """
