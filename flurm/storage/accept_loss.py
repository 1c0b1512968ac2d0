"""Continues a cluster from what is still readable in one state directory, when no peer can supply the rest.

The readable state is restored like a backup, so the controller becomes the only member and the previous files are kept.
The lost entries may have issued job IDs that users know, and nothing says how many, so a large range is skipped.
"""

import contextlib
import shutil
import tempfile
from pathlib import Path

import msgspec

from flurm.core.records.cluster import Cluster
from flurm.raft.records import Configuration, StorageState
from flurm.storage import backup, hard_state, rejoin
from flurm.storage.damaged import Part
from flurm.storage.errors import LostEntriesError, StorageError, from_os_error
from flurm.storage.files import TEMP_SUFFIX
from flurm.storage.install_state import find_old_state_dir
from flurm.storage.layout import Store, check_holds_state
from flurm.storage.lock import StateDirLock

SKIPPED_JOB_IDS = 1_000_000


class AcceptedLoss(msgspec.Struct, frozen=True):
    """The last Raft entry that was kept, the number of jobs, the next job ID, and where the previous files are."""

    index: int
    jobs: int
    next_job_id: int
    archive: Path


def accept_loss(directory: Path, cluster_name: str, membership: Configuration | None) -> AcceptedLoss:
    """Replace a stopped controller's state with its readable part, under the single-member `membership`.

    Raises StateDirLockedError if the controller is running, or StorageError.
    """
    check_holds_state(directory)
    try:
        with tempfile.TemporaryDirectory(TEMP_SUFFIX, "accepting-", directory) as name:
            file = Path(name, "state.tar.gz")
            with StateDirLock(directory):
                cluster = _back_up_readable_state(directory, Path(name), file, cluster_name)
            manifest = backup.restore(file, directory, force=True, membership=membership, next_id=cluster.next_job_id)
    except OSError as error:
        raise from_os_error("rebuilding the cluster state in", directory, error) from error
    return AcceptedLoss(manifest.index, manifest.jobs, cluster.next_job_id, max(directory.glob("replaced-*")))


def open_after_power_failure(directory: Path, cluster_name: str, rejoin_as: str | None) -> Store:
    """Open a state directory like `Store`, but accept a loss that a power failure explains and no peer can repair.

    Some disks confirm a sync before the data is safe, and a single controller on such a disk must still start.
    """
    try:
        return Store(directory, rejoin_as=rejoin_as)
    except LostEntriesError as error:
        if not (error.looks_unwritten and _is_only_member(directory)):
            raise
        problem = error.summary
    loss = accept_loss(directory, cluster_name, rejoin.read_membership(directory))
    store = Store(directory, rejoin_as=rejoin_as)
    store.repairs.report(Part.LOG, problem)
    store.repairs.finish(
        Part.LOG,
        "discarded an incomplete write at the end of the Raft log that the disk had reported as synced, so the "
        f"changes after entry {loss.index} are lost; job IDs continue at {loss.next_job_id}, and the previous files "
        f"are in {loss.archive}",
    )
    return store


def _is_only_member(directory: Path) -> bool:
    """Return whether the stored state shows that no other controller can have the lost entries."""
    if (membership := rejoin.read_membership(directory)) is not None:
        return len(membership.members) == 1
    identity = hard_state.read(directory / "raft" / "hard_state").identity
    return identity is not None and identity.state is StorageState.BOOTSTRAP


def _back_up_readable_state(directory: Path, scratch: Path, file: Path, cluster_name: str) -> Cluster:
    """Write the readable state of `directory` to the backup `file`, and return it with job IDs skipped."""
    blobs = find_old_state_dir(directory, "blobs") / "blobs"
    if blobs.is_dir():
        shutil.copytree(blobs, scratch / "blobs", symlinks=True)
    with contextlib.closing(Store(scratch)) as store:
        state = backup.read_readable_state(directory, store.blobs.stage)
        if state is None:
            raise StorageError(
                f"{directory} has no readable cluster state: use another controller, or `flurm backup restore --force`"
            )
        backup.create(store, file, cluster_name, lambda: state)
    first, last = state.cluster.settings.first_job_id, state.cluster.settings.max_job_id
    count = last - first + 1
    # IDs wrap around at MaxJobId. Skipping more than half of a small range would come close to recent IDs again.
    skipped = min(SKIPPED_JOB_IDS, count // 2)
    return state.cluster.with_(next_job_id=first + (state.cluster.next_job_id - first + skipped) % count)
