"""The file `raft/hints`: how far the log was synced, and what the Raft member knew to be committed.

The file is overwritten after the events that it describes and is not synced, so no reply waits for it. After a power
failure it may be out of date or unreadable. That only weakens the detection of lost data, because every value is a
lower bound. It holds a CRC-32C, the length of the body, and the body in MessagePack. Earlier releases ignore it.
"""

import contextlib
import os
import struct
from pathlib import Path

import google_crc32c
import msgspec

from flurm.raft.records import Hints
from flurm.storage.errors import from_os_error

PATH = "raft/hints"
_HEADER = struct.Struct("<II")


class _Content(msgspec.Struct, frozen=True):
    synced_index: int = 0
    hints: Hints = Hints()


class HintFile:
    """The hints of one state directory. Only one thread may use it at a time."""

    def __init__(self, directory: Path) -> None:
        """Read the hints of the state directory `directory`. A missing or unreadable file has none."""
        self._path = directory / PATH
        self._fd = -1
        self._content = _Content()
        with contextlib.suppress(OSError, struct.error, msgspec.DecodeError):
            data = self._path.read_bytes()
            checksum, length = _HEADER.unpack_from(data)
            body = data[_HEADER.size : _HEADER.size + length]
            if google_crc32c.value(body) == checksum:
                self._content = msgspec.msgpack.decode(body, type=_Content)

    @property
    def synced_index(self) -> int:
        """An index up to which the Raft log was durable. A shorter log has lost data."""
        return self._content.synced_index

    @property
    def hints(self) -> Hints:
        """The hints that the Raft member stored."""
        return self._content.hints

    def update(self, synced_index: int, hints: Hints | None) -> None:
        """Record the log's durable end and, if given, the member's `hints`, without waiting for the disk."""
        content = _Content(synced_index, hints or self.hints)
        if content != self._content:
            with contextlib.suppress(OSError):  # The previous values are still true, and the next update tries again.
                self._write(content)

    def lower(self, index: int) -> None:
        """Durably record that the entries after `index` are about to be removed on purpose. Raises StorageError."""
        if index < self.synced_index:
            try:
                self._write(_Content(index, self.hints))
                os.fsync(self._fd)
            except OSError as error:
                raise from_os_error("writing", self._path, error) from error

    def close(self) -> None:
        """Close the file."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _write(self, content: _Content) -> None:
        if self._fd < 0:
            self._fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        body = msgspec.msgpack.encode(content)
        os.pwrite(self._fd, _HEADER.pack(google_crc32c.value(body), len(body)) + body, 0)
        self._content = content
