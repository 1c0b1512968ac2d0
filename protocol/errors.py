"""Exceptions of the protocol package.

DecodeError means that the peer sent invalid bytes. EncodeError means that our own code built an invalid record. Slurm's
error codes are re-exported from `protocol.errno`.
"""

from protocol.errno import Errno, errno_text

__all__ = ["DecodeError", "EncodeError", "Errno", "ProtocolError", "UnknownVersionError", "errno_text"]


class ProtocolError(Exception):
    """Base class of the expected errors of the protocol package."""


class DecodeError(ProtocolError):
    """Malformed wire data. `field` is a dotted path, and `offset` is relative to the start of the body."""

    def __init__(self, message: str, field: str = "", offset: int | None = None, reason: str = "") -> None:
        """Describe where and why decoding failed.

        `message` is the name of the Slurm message or record, `field` a dotted path within it, and `offset` a byte
        position.
        """
        self.message, self.field, self.offset, self.reason = message, field, offset, reason
        location = "" if offset is None else f" at byte {offset}"
        super().__init__(f"{message}{'.' if field else ''}{field}{location}: {reason or 'malformed'}")


class UnknownVersionError(DecodeError):
    """A frame whose protocol version has no known header layout, so that not even an error can be sent back."""

    def __init__(self, version: int, reason: str) -> None:
        """Record the frame's protocol version and the explanation."""
        super().__init__("frame", "version", 0, reason)
        self.version = version


class EncodeError(ProtocolError):
    """A record that cannot be encoded because a value is missing, out of range or of the wrong type."""

    def __init__(self, message: str, field: str = "", reason: str = "") -> None:
        """Describe why a field cannot be encoded.

        `message` is the name of the Slurm message or record, and `field` is a dotted path within it.
        """
        self.message, self.field, self.reason = message, field, reason
        super().__init__(f"{message}{'.' if field else ''}{field}: {reason or 'cannot be encoded'}")
