"""Checkpoints: automatic periodic backups of the cluster state.

`checkpoint_dir` holds one ordinary backup file (flurm.storage.backup) per controller, which each new checkpoint
replaces atomically. The state manager periodically checks whether one is due, and a background thread writes it. A
failure does not affect the controller. It is logged once and retried when the next checkpoint is due.
"""

import shutil
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import structlog

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.messages import SnapshotStats
from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.storage import backup
from flurm.storage.errors import StorageError, StorageFullError
from flurm.storage.files import TEMP_SUFFIX, make_directory
from flurm.storage.state import AppliedState
from flurm.util.os_errors import describe_error
from flurm.util.throttle import PauseTimer, throttled

COOLDOWN_FACTOR = 100
"""Checkpoints are spaced by at least this multiple of the time that the last one took, without throttling pauses."""
MAX_COOLDOWN_S = 900.0
"""A checkpoint that took an hour was waiting for its disk, which is no reason to write none for days."""
POLL_INTERVAL_S = 5.0
"""A change of the checkpoint interval takes effect within this time."""
RESERVED_DISK_BYTES = 64 * 1024 * 1024
"""Space left free for the Raft log and snapshots, which may be on the same disk."""
VOLATILE_FIELDS = {"version", "replies", "reply_order", "reply_count"}
"""Fields that every node heartbeat changes. Changes to only these do not warrant a checkpoint."""

log = structlog.get_logger(__name__)


class BackgroundRunner(Protocol):
    """A callable that runs a function on a new thread, named after its purpose."""

    def __call__(self, function: Callable[[], object], purpose: str) -> None:
        """Start `function` on a new thread whose name describes `purpose`, without waiting for it."""
        ...


class CheckpointSchedule:
    """The timing of automatic state backups: at most one per interval, and about 1% of the time.

    All times are seconds on the same clock.
    """

    def __init__(self, now_s: float) -> None:
        """Start the schedule at `now_s`, so that the first checkpoint is due one interval later."""
        self._started_s = now_s
        self._spacing_s = 0.0

    def is_due(self, now_s: float, interval_s: float) -> bool:
        """Return whether the next checkpoint may start now."""
        return now_s - self._started_s >= max(interval_s, self._spacing_s)

    def record_attempt(self, started_s: float, now_s: float, paused_s: float = 0.0) -> None:
        """Record the start time and duration of a finished checkpoint, successful or not, and how long it slept."""
        self._started_s, duration_s = started_s, now_s - started_s
        self._spacing_s = min((duration_s - paused_s) * COOLDOWN_FACTOR, duration_s + MAX_COOLDOWN_S)


class CheckpointedState:
    """A lightweight record of the last checkpointed state, used to detect changes.

    Tables are immutable, so they are compared by identity. Weak references avoid keeping them alive.
    """

    def __init__(self, cluster: Cluster) -> None:
        """Remember `cluster` for later comparison, holding only weak references to its tables."""
        self._tables = {name: weakref.ref(getattr(cluster, name)) for name in snapshot.TABLES.keys() - VOLATILE_FIELDS}
        self._fields = _non_table_fields(cluster)

    def matches(self, cluster: Cluster) -> bool:
        """Return whether `cluster` equals the checkpointed state, ignoring fields that heartbeats change."""
        same_tables = all(table() is getattr(cluster, name) for name, table in self._tables.items())
        return same_tables and self._fields == _non_table_fields(cluster)


def _non_table_fields(cluster: Cluster) -> dict[str, object]:
    """Return the cluster state's persisted fields by name, except tables and what heartbeats change."""
    return {
        name: getattr(cluster, name)
        for name in snapshot.STORED_FIELDS.keys() - snapshot.TABLES.keys() - VOLATILE_FIELDS
    }


class CheckpointWriter:
    """The writer of this controller's checkpoint, a periodic automatic backup of the cluster state.

    It outlives the state manager, so that two checkpoints are never written at once.
    """

    def __init__(self, env: BaseEnvironment) -> None:
        """Set up periodic backups of the cluster state in `env`. Nothing is written until `start_if_due`."""
        self._env = env
        self._schedule = CheckpointSchedule(env.clock.monotonic())
        self._last_written = CheckpointedState(Cluster())
        self._is_busy = False

    @property
    def file(self) -> Path:
        """The checkpoint's path. Controllers that share a directory each have their own file."""
        config = self._env.config
        return Path(config.checkpoint_dir) / f"{config.controller_name}.tar.gz"

    def start_if_due(self, run_in_background: BackgroundRunner) -> float:
        """Start a checkpoint if one is due and the state has changed. Return the seconds to the next check."""
        interval_s = self._env.config.checkpoint_interval / 1000
        cluster, is_due = self._env.published.cluster, self._schedule.is_due(self._env.clock.monotonic(), interval_s)
        if is_due and not self._is_busy and not self._last_written.matches(cluster):
            self._is_busy = True
            run_in_background(self._take_checkpoint, "writes a checkpoint")
        return min(interval_s, POLL_INTERVAL_S)

    def _take_checkpoint(self) -> None:
        """Write a checkpoint and record the outcome. Runs on a background thread."""
        failure, started_s = None, self._env.clock.monotonic()
        failures, pauses = self._env.failures, PauseTimer(self._env.clock.monotonic)
        try:
            with (
                failures.watch_for_stall("checkpoints", str(self.file.parent)),
                throttled(lambda: failures.record_progress("checkpoints"), pauses),
            ):
                self._write(self.file)
        except (StorageError, OSError) as error:
            failure = str(error)
        except Exception as error:
            log.exception("unexpected error while writing a checkpoint (automatic backup)")
            failure = describe_error(error)
        now_s = self._env.clock.monotonic()
        self._schedule.record_attempt(started_s, now_s, pauses.total_s)
        self._publish_outcome(failure, now_s - started_s)
        self._is_busy = False

    def _write(self, file: Path) -> None:
        """Replace the checkpoint file with the current state. Raises StorageError or OSError."""
        make_directory(file.parent)
        for temp_file in file.parent.glob(f"{file.name}.*{TEMP_SUFFIX}"):
            temp_file.unlink(missing_ok=True)  # Left by a controller that exited during a write.
        previous_size = file.stat().st_size if file.exists() else 0
        if shutil.disk_usage(file.parent).free < 2 * previous_size + RESERVED_DISK_BYTES:
            raise StorageFullError(
                f"writing {file}: not enough free disk space; the checkpoint was skipped to avoid filling the disk"
            )
        states: list[AppliedState] = []

        def capture_state() -> AppliedState:
            """Return the current state, and record it as the one being written."""
            states.append(self._env.published.state)
            return states[-1]

        self._preserve_newer_checkpoint(file)
        backup.create(self._env.store, file, self._env.config.cluster_name, capture_state)
        self._last_written = CheckpointedState(states[-1].cluster)

    def _preserve_newer_checkpoint(self, file: Path) -> None:
        """Rename a checkpoint that is newer than the current state, so that lost state can be restored."""
        try:
            index = backup.read_log_index(file) if file.exists() else 0
        except StorageError:
            return  # The file is damaged, so overwriting it loses nothing.
        if index > self._env.published.cluster_index:
            new_path = file.with_name(f"{self._env.config.controller_name}-{index}.tar.gz")
            file.replace(new_path)
            log.warning(
                "existing checkpoint is newer than the current state; keeping it under another name", file=str(new_path)
            )

    def _publish_outcome(self, failure: str | None, duration_s: float) -> None:
        """Update the published checkpoint statistics, and log a new failure or a recovery."""
        previous = self._env.published.checkpoints
        if failure is None:
            stats = SnapshotStats(previous.taken + 1, duration_s, previous.failed)
            if previous.failure is not None:
                log.info("checkpoint writes are succeeding again", file=str(self.file))
        else:
            stats = SnapshotStats(previous.taken, previous.took_s, previous.failed + 1, failure)
            if failure != previous.failure:
                log.warning(
                    "checkpoint failed; this automatic backup of the cluster state was not written", reason=failure
                )
        self._env.published.checkpoints = stats
