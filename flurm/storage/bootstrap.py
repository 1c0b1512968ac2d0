"""Creates a state directory whose first snapshot is an imported cluster state."""

from collections.abc import Mapping
from pathlib import Path

from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.raft.records import Configuration, HardState
from flurm.storage.blobs import BlobStore
from flurm.storage.errors import from_os_error
from flurm.storage.files import make_directory
from flurm.storage.hard_state import HardStateFile
from flurm.storage.install_state import RESTORED_HISTORY, check_empty, staged_install
from flurm.storage.lock import StateDirLock
from flurm.storage.snapshots import SnapshotStore

_STAGING = "founding.tmp"
_INDEX = _TERM = 1
_ADVICE = "start the controller with that state, or use --force to move it aside"


def check_can_bootstrap(directory: Path, force: bool = False) -> None:
    """Raise StateDirLockedError if a controller uses the directory, or StateExistsError if it has a state.

    `force` skips the second check.
    """
    if directory.is_dir():
        with StateDirLock(directory):
            if not force:
                check_empty(directory, _ADVICE)


def bootstrap_state_dir(
    directory: Path,
    cluster: Cluster,
    blobs: Mapping[str, bytes],
    force: bool = False,
    membership: Configuration | None = None,
) -> None:
    """Initialize a state directory with `cluster` and its job scripts and environments, keyed by digest.

    As in a restore, `membership` is a single-member Raft configuration that overrides the configuration file, and
    `force` moves an existing state to `replaced-<time>`. A failure leaves no partial state. Raises StateDirLockedError,
    StateExistsError or StorageError.
    """
    try:
        directory.mkdir(parents=True, exist_ok=True)
        with StateDirLock(directory):
            if not force:
                check_empty(directory, _ADVICE)
            with staged_install(directory, _STAGING) as staging:
                store = BlobStore(staging / "blobs")
                try:
                    store.put_many(blobs.values())
                finally:
                    store.close()
                SnapshotStore(staging / "snapshots").write(_INDEX, _TERM, snapshot.dump_chunks(cluster), membership)
                if force:  # The accounting history remains and must be reconciled with this state.
                    make_directory(staging / RESTORED_HISTORY)
                HardStateFile(staging / "raft" / "hard_state").save(HardState(_TERM))
    except OSError as error:
        raise from_os_error("creating the initial cluster state in", directory, error) from error
