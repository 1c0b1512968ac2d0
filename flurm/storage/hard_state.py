"""The hard state on disk: the term and the vote, in one small file that is replaced as a whole.

A msgpack array of term and vote behind its CRC-32C. A member that forgets its vote can vote twice, so a file that
cannot be read is an error, not a fresh start; only a file that was never written is.

The storage identity is in a second file beside it, which earlier releases ignore.
"""

from __future__ import annotations

from pathlib import Path

import google_crc32c
import msgpack
import msgspec

from flurm.raft.records import HardState, StorageIdentity, StorageState
from flurm.storage.errors import CorruptLog, from_os_error
from flurm.storage.files import make_directory, remove_leftovers, write_atomically

IDENTITY = "identity"
_CRC_SIZE = 4
ADVICE = (
    "This controller has lost the record of its Raft term and vote. Restore a single controller from a backup. If "
    "there are several controllers, remove this one from the cluster and add it again."
)


class HardStateFile:
    """The hard state in ``path``."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._saved_identity: StorageIdentity | None = None
        make_directory(path.parent)
        remove_leftovers(path.parent)

    def load(self) -> HardState:
        """What was saved last; the initial one where nothing ever was. Raises CorruptLog, StorageError."""
        return read(self.path)

    def save(self, state: HardState) -> None:
        """Make ``state`` durable. Raises StorageError; the former one stands then."""
        identity = state.identity
        files = [(self.path, msgpack.packb((state.term, state.voted_for)))]
        if identity is not None and identity != self._saved_identity:
            # A crash between the two writes must leave the member without a vote rather than with an unearned one.
            position = 0 if identity.state is StorageState.JOINING else 1
            files.insert(position, (self.path.with_name(IDENTITY), msgspec.msgpack.encode(identity)))
        for path, body in files:
            write_atomically(path, [google_crc32c.value(body).to_bytes(_CRC_SIZE, "little"), body])
        self._saved_identity = identity


def read(path: Path) -> HardState:
    """The hard state in ``path``; the initial one where there is no such file. Raises CorruptLog, StorageError."""
    vote, identity = _read_checked(path), _read_checked(path.with_name(IDENTITY))
    term, voted_for = msgpack.unpackb(vote) if vote else (0, None)
    return HardState(term, voted_for, msgspec.msgpack.decode(identity, type=StorageIdentity) if identity else None)


def _read_checked(path: Path) -> bytes | None:
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise from_os_error("reading", path, error) from error
    expected, found = int.from_bytes(data[:_CRC_SIZE], "little"), google_crc32c.value(data[_CRC_SIZE:])
    if len(data) <= _CRC_SIZE or expected != found:
        raise CorruptLog(path, 0, f"checksum mismatch: expected CRC-32C {expected:08x}, found {found:08x}", ADVICE)
    return data[_CRC_SIZE:]
