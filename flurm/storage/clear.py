"""Clears the jobs, nodes and runtime changes in a state directory, keeping the job ID counter and accounts.

The old state moves to the `cleared` subdirectory until the next clear. The new state is a snapshot at the end of the
old log, so state versions keep increasing for anything that remembers them.
"""

import shutil
from pathlib import Path

from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.raft.records import HardState
from flurm.storage.errors import StorageError, from_os_error
from flurm.storage.files import make_directory, write_atomically
from flurm.storage.hard_state import HardStateFile
from flurm.storage.install_state import STATE_SUBDIRS
from flurm.storage.layout import RESTORE_MARKER, Store
from flurm.storage.lock import StateDirLock
from flurm.storage.snapshots import SnapshotStore
from flurm.storage.state import AppliedState, load_latest_state
from flurm.util.disk_sync import sync_directory

CLEARED = "cleared"
_STAGING = "clearing.tmp"


def clear(directory: Path) -> Path | None:
    """Clear the jobs, nodes and runtime changes in a state directory, keeping accounts and ID counters.

    Return where the old state was moved, or None if there was none. The next call completes a clear that a crash
    interrupted. Raises StateDirLockedError if a controller is running, CorruptFileError if the state and thus its job
    IDs cannot be read, or StorageError.
    """
    was_interrupted = (directory / RESTORE_MARKER).exists() and (directory / _STAGING).is_dir()
    if not was_interrupted and not (directory / "raft").is_dir():
        return None
    old = None if was_interrupted else _read_latest_state(directory)
    with StateDirLock(directory):
        try:
            if old is not None:
                _stage_cleared_state(directory, old)
            return _swap_in_staged(directory)
        except OSError as error:
            raise from_os_error("clearing the saved cluster state in", directory, error) from error


def _read_latest_state(directory: Path) -> AppliedState:
    """Lock a state directory, rebuild the cluster state from its snapshot and Raft log, and unlock it."""
    store = Store(directory)
    try:
        return load_latest_state(store)
    finally:
        store.close()


def _stage_cleared_state(directory: Path, old: AppliedState) -> None:
    """Build a cluster state with only the accounts and counters of `old` in a staging directory.

    Then write the marker file that commits to installing it in the state directory.
    """
    staging = directory / _STAGING
    shutil.rmtree(staging, ignore_errors=True)
    cluster = Cluster(
        next_job_id=old.cluster.next_job_id,
        next_reservation=old.cluster.next_reservation,
        version=old.cluster.version + 1,
        shape_version=old.cluster.shape_version + 1,
        own_registry=old.cluster.own_registry,
        machine_version=old.cluster.machine_version,
    )
    SnapshotStore(make_directory(staging) / "snapshots").write(old.index, old.term, [snapshot.dump(cluster)])
    hard_state = HardStateFile(directory / "raft" / "hard_state").load()
    HardStateFile(staging / "raft" / "hard_state").save(HardState(max(old.term, hard_state.term)))
    make_directory(staging / "blobs")
    shutil.rmtree(directory / CLEARED, ignore_errors=True)
    write_atomically(directory / RESTORE_MARKER, [])


def _swap_in_staged(directory: Path) -> Path:
    """Replace a state directory's contents with the prepared empty state; return where the old went.

    The old subdirectories move to `cleared`. Those that an interrupted attempt already moved are skipped.
    """
    staging, archive = directory / _STAGING, make_directory(directory / CLEARED)
    for name in STATE_SUBDIRS:
        if not (staging / name).exists():
            continue
        if (directory / name).exists():
            (directory / name).rename(archive / name)
            sync_directory(archive)
        (staging / name).rename(directory / name)
    sync_directory(directory)
    (directory / RESTORE_MARKER).unlink()
    sync_directory(directory)
    shutil.rmtree(staging, ignore_errors=True)
    return archive


def check_single_controller(members: int) -> None:
    """Raise StorageError if there are several controllers, because one cannot clear a replicated state."""
    if members > 1:
        raise StorageError(
            "cannot clear a state that is replicated on several controllers: stop them all, and give each an empty "
            "state directory"
        )
