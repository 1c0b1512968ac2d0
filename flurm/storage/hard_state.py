"""The Raft hard state on disk: the term and vote, in one small file that is replaced atomically.

The file holds a CRC-32C followed by a msgpack array. A member that forgets its vote could vote twice, so an unreadable
file is an error. Only a missing file means a fresh start.

The storage identity is in a second file in the same directory, which earlier releases ignore.
"""

from pathlib import Path

import google_crc32c
import msgpack
import msgspec

from flurm.raft.records import HardState, StorageIdentity, StorageState
from flurm.storage.errors import CorruptLogError, NewerFormatError, from_os_error
from flurm.storage.files import make_directory, remove_leftovers, write_atomically

IDENTITY = "identity"
_CRC_SIZE = 4
ADVICE = (
    "This controller has lost the record of its Raft term and vote. Restore a single controller from a backup. One of "
    "several controllers repairs this by itself when it starts, if `controllers` lists the others."
)


class HardStateFile:
    """The file that stores a member's Raft term and vote."""

    def __init__(self, path: Path) -> None:
        """Use `path` for the Raft term and vote, creating its directory and removing temporary files there."""
        self.path = path
        self._saved_identity: StorageIdentity | None = None
        self.stored: HardState | None = None
        """The expected content of the files, or None before they are loaded and after a failed write."""
        make_directory(path.parent)
        remove_leftovers(path.parent)

    def load(self) -> HardState:
        """Return the last saved Raft term, vote and storage identity, or their initial values.

        Raises CorruptLogError or StorageError.
        """
        self.stored = read(self.path)
        return self.stored

    def find_damage(self) -> CorruptLogError | None:
        """Return an error if the files differ from what was last loaded or saved. Raises StorageError."""
        try:
            if self.stored is None or read(self.path) == self.stored:
                return None
        except CorruptLogError as error:
            return error
        return CorruptLogError(self.path, 0, "this file or the storage identity was removed or replaced", ADVICE)

    def rewrite(self) -> None:
        """Write both files again with what was last loaded or saved. Raises StorageError."""
        if (state := self.stored) is not None:
            self._saved_identity = None
            try:
                self.save(state)
            finally:
                self.stored = state

    def save(self, state: HardState) -> None:
        """Make the Raft term, vote and storage identity durable.

        The identity has its own file. Raises StorageError, in which case each file is either unchanged or fully
        replaced.
        """
        identity, self.stored = state.identity, None
        files = [(self.path, msgpack.packb((state.term, state.voted_for)))]
        if identity is not None and identity != self._saved_identity:
            # A crash between the two writes must leave the member without a vote rather than with an unearned one.
            position = 0 if identity.state is StorageState.JOINING else 1
            files.insert(position, (self.path.with_name(IDENTITY), msgspec.msgpack.encode(identity)))
        for path, body in files:
            write_atomically(path, [google_crc32c.value(body).to_bytes(_CRC_SIZE, "little"), body])
        self._saved_identity, self.stored = identity, state


def read(path: Path) -> HardState:
    """Read the Raft term and vote from `path` and the storage identity from the file beside it.

    A missing file gives the initial values. Raises CorruptLogError or StorageError.
    """
    vote, identity = _read_checked(path), _read_checked(path.with_name(IDENTITY))
    try:
        term, voted_for = msgspec.msgpack.decode(vote, type=tuple[int, str | None]) if vote else (0, None)
        return HardState(term, voted_for, msgspec.msgpack.decode(identity, type=StorageIdentity) if identity else None)
    except msgspec.DecodeError as error:
        raise NewerFormatError(path, str(error)) from error


def _read_checked(path: Path) -> bytes | None:
    """Return a file's content after verifying its CRC, or None if the file does not exist."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise from_os_error("reading", path, error) from error
    expected, actual = int.from_bytes(data[:_CRC_SIZE], "little"), google_crc32c.value(data[_CRC_SIZE:])
    if len(data) <= _CRC_SIZE or expected != actual:
        raise CorruptLogError(
            path, 0, f"checksum mismatch: expected CRC-32C {expected:08x}, found {actual:08x}", ADVICE
        )
    return data[_CRC_SIZE:]
