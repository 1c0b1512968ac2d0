"""Turns a state directory that cannot be read into that of a member that has lost its disk.

Such a member copies the leader's log, and votes only afterwards (`flurm.raft.joining`). The steps are ordered so that
a crash after any of them loses no file and earns no vote:

1. Preserve the log, the snapshots, the job scripts and the vote under `damaged`.
2. Write `raft/repair`. From now on, the next start repeats these steps.
3. Give up the right to vote. The term stays above 0, so the member can never help to bootstrap an empty cluster.
4. Remove the log and the snapshots, and note that in `raft/repair`, which stays until the member votes again.

If only the term and vote are damaged, only their files are replaced. If only the end of the log is, the rest is kept.
"""

import contextlib
import uuid
from pathlib import Path

import msgspec

from flurm.raft.records import Configuration, EntryKind, HardState, StorageIdentity, StorageState
from flurm.storage import damaged, hard_state, hints, read_only
from flurm.storage.damaged import Part
from flurm.storage.errors import CorruptFileError, CorruptLogError, StorageError
from flurm.storage.files import TEMP_SUFFIX, write_atomically
from flurm.storage.records import HEADER_SIZE, InvalidRecordError, decode_record
from flurm.storage.recovery import DAMAGE_ADVICE
from flurm.util.disk_sync import sync_directory

MARKER = "raft/repair"
_HARD_STATE = "raft/hard_state"


class Rejoin(msgspec.Struct, frozen=True):
    """A repair that waits for the other controllers. `archive` is relative to the state directory."""

    problem: str
    archive: str
    keeps_log: bool = False
    is_discarding: bool = False

    def describe(self, directory: Path) -> str:
        """Tell the operator what happened to the state directory `directory`, and what to do."""
        return (
            f"{self.problem}. The previous files are in {directory / self.archive}. This controller does not vote "
            "until it has caught up with a majority of healthy controllers, so list them in `controllers` and start "
            "them. If there is no such majority, `flurm storage accept-loss` continues without the lost data: see "
            "Recover from corruption in docs/administration/storage.md"
        )


def read_marker(directory: Path) -> Rejoin | None:
    """Return the repair that a state directory records, which may have just finished. Raises OSError."""
    try:
        return msgspec.json.decode((directory / MARKER).read_bytes(), type=Rejoin)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError, UnicodeDecodeError:
        # The storage identity withholds the vote, so only the explanation is lost.
        return Rejoin("the record of an unfinished repair is unreadable", damaged.DIRECTORY)


def unfinished_repair(directory: Path) -> Rejoin | None:
    """Return the recorded repair, unless the member has regained its vote since. Raises OSError."""
    repair = read_marker(directory)
    if repair is not None and not repair.is_discarding:
        with contextlib.suppress(StorageError):  # An unreadable identity proves nothing.
            identity = hard_state.read(directory / _HARD_STATE).identity
            if identity is not None and identity.state is StorageState.MEMBER:
                return None
    return repair


def check_has_log(directory: Path) -> None:
    """Raise CorruptLogError if the log of a voting member was deleted or emptied, but not its snapshots.

    The member would otherwise vote without the entries that it acknowledged after its last snapshot.
    """
    for path in read_only.segment_paths(directory):
        with path.open("rb") as file:
            if any(file.read(HEADER_SIZE)):
                return
    identity = hard_state.read(directory / _HARD_STATE).identity
    if identity is not None and identity.state is StorageState.MEMBER and read_only.snapshot_paths(directory):
        raise CorruptLogError(directory / "raft", 0, "the Raft log is missing or empty", DAMAGE_ADVICE)


def is_sole_voter(directory: Path) -> bool:
    """Return whether the last readable membership has one voter, as after a restore. No peer then has its state.

    Raises StorageError or OSError.
    """
    members = read_membership(directory)
    return members is not None and len({*members.voters, *members.outgoing}) == 1


def read_membership(directory: Path) -> Configuration | None:
    """Return the last readable membership, or None if none is stored. Raises StorageError or OSError."""
    newest = read_only.newest_snapshot(directory)
    index, members = (newest.index, newest.configuration) if newest else (0, None)
    for path in read_only.segment_paths(directory):
        data, offset = path.read_bytes(), HEADER_SIZE
        with contextlib.suppress(InvalidRecordError):
            while offset < len(data):
                entry, _, offset = decode_record(data, offset)
                if entry.kind is EntryKind.CONFIGURATION and entry.index > index:
                    members = Configuration.decode(entry.payload)
    return members


def discard_state(directory: Path, member: str, problem: str) -> None:
    """Set the log, snapshots and vote of `member` aside. Raises StorageError or OSError.

    The job scripts also stay in place, where they are verified whenever they are read.
    """
    files = (path for name in ("raft", "snapshots", "blobs") for path in (directory / name).rglob("*"))
    archive = damaged.preserve(
        directory, Part.STATE, (path for path in files if path != directory / MARKER and path.suffix != TEMP_SUFFIX)
    )
    repair = unfinished_repair(directory)
    if repair is None or repair.keeps_log:  # Otherwise the earlier attempt has preserved the more complete state.
        repair = Rejoin(problem, str(archive.relative_to(directory)))
    _write_marker(directory, msgspec.structs.replace(repair, is_discarding=True))
    _give_up_vote(directory, member, 0)
    (directory / hints.PATH).unlink(missing_ok=True)
    for path in (*reversed(read_only.segment_paths(directory)), *read_only.snapshot_paths(directory)):
        path.unlink()
        sync_directory(path.parent)
    _write_marker(directory, msgspec.structs.replace(repair, is_discarding=False))
    damaged.prune(directory, Part.STATE, keep=directory / repair.archive)


def discard_vote(directory: Path, member: str, problem: str, log_term: int) -> None:
    """Replace the term and vote of `member`, whose intact log ends in `log_term`. Raises StorageError or OSError."""
    path = directory / _HARD_STATE
    archive = damaged.preserve(directory, Part.VOTE, [path, path.with_name(hard_state.IDENTITY)])
    if unfinished_repair(directory) is None:
        _write_marker(directory, Rejoin(problem, str(archive.relative_to(directory)), keeps_log=True))
    _give_up_vote(directory, member, log_term)
    damaged.prune(directory, Part.VOTE)


def discard_tail(directory: Path, member: str, problem: str, lost_index: int | None) -> None:
    """Give up the vote of `member`, whose log has lost its end, and keep a copy of the last segment.

    `lost_index` is the index of the lost entry if there is exactly one. Raises StorageError or OSError.
    """
    archive = damaged.preserve(directory, Part.LOG, read_only.segment_paths(directory)[-1:])
    if segments := read_only.segment_paths(directory):
        # The preserved file is a hard link, so the log must continue in a copy.
        write_atomically(segments[-1], [segments[-1].read_bytes()])
    if unfinished_repair(directory) is None:
        _write_marker(directory, Rejoin(problem, str(archive.relative_to(directory)), keeps_log=True))
    _give_up_vote(directory, member, 0, lost_index)
    damaged.prune(directory, Part.LOG)


def _give_up_vote(directory: Path, member: str, log_term: int, lost_index: int | None = None) -> None:
    """Store the identity of new storage, with as much of the term and vote as is known."""
    file, old = hard_state.HardStateFile(directory / _HARD_STATE), HardState()
    with contextlib.suppress(CorruptFileError):
        old = file.load()
    file.save(without_vote(old, member, uuid.uuid4().hex, log_term, lost_index))


def without_vote(old: HardState, member: str, storage_id: str, log_term: int, lost_index: int | None) -> HardState:
    """Return the hard state with which `member`, whose log ends in `log_term`, continues after it has lost data.

    With `lost_index`, it has lost only that entry, unless it had already lost something else.
    """
    term = max(old.term, log_term, 1)
    is_own = old.identity is None or old.identity.member == member
    was_intact = old.term and is_own and old.storage_state is not StorageState.JOINING
    lost_entry = (term, lost_index) if lost_index is not None and was_intact else None
    identity = StorageIdentity(storage_id, member, StorageState.JOINING, lost_entry)
    return HardState(term, old.voted_for if term == old.term else None, identity)


def _write_marker(directory: Path, repair: Rejoin) -> None:
    write_atomically(directory / MARKER, [msgspec.json.encode(repair)])
