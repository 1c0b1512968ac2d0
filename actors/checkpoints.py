"""Checkpoints: the newest state of the cluster as a backup that nobody had to ask for.

`checkpoint_dir` holds one file of this controller, an ordinary backup (flurm.storage.backup). The next one takes its
place once it is whole. The state manager looks now and then whether one is due; it is written beside all processes, and
where that fails the rest goes on: it is told once, and tried again when the next one would be due.
"""

from __future__ import annotations

import shutil
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import structlog

from actors.messages import Snapshots
from actors.surroundings import Surroundings
from flurm.core import snapshot
from flurm.core.records.cluster import Cluster
from flurm.os_errors import in_words
from flurm.storage import backup
from flurm.storage.errors import StorageError, StorageFull
from flurm.storage.files import TEMPORARY, make_directory
from flurm.storage.state import State

__all__ = ["Checkpoints", "Contents", "Pace"]

REST = 100
"""After one that took a second there is none for so many."""
MOST_REST_S = 900.0
"""One that took an hour has waited for its disk, which is no reason to write none for days."""
LOOK_S = 5.0
"""A changed interval counts after this time at the latest."""
LEFT_FREE = 64 * 1024 * 1024
"""The log and its snapshots may need the same disk, and must not miss what a checkpoint takes."""
PASSING = {"version", "answers", "answered", "answers_given"}
"""What each heartbeat of a node changes; alone it is not worth a checkpoint."""

log = structlog.get_logger(__name__)


class Beside(Protocol):
    """Runs something in a thread of its own, named for its purpose."""

    def __call__(self, function: Callable[[], object], purpose: str) -> None: ...


class Pace:
    """When the next one may begin: the interval has passed since the last one did, and all of them together take no
    more than about a hundredth of the time. Times are seconds of one clock."""

    def __init__(self, now_s: float) -> None:
        self._begun_s = now_s
        self._took_s = 0.0

    def is_due(self, now_s: float, interval_s: float) -> bool:
        """Whether one may begin now."""
        return now_s - self._begun_s >= max(interval_s, min(self._took_s * REST, self._took_s + MOST_REST_S))

    def ended(self, begun_s: float, now_s: float) -> None:
        """One that was begun then has ended, well or not."""
        self._begun_s, self._took_s = begun_s, now_s - begun_s


class Contents:
    """What a checkpoint holds, to tell whether there is something new. Tables never change, another state has others;
    they are not kept alive for this."""

    def __init__(self, cluster: Cluster) -> None:
        self._tables = {name: weakref.ref(getattr(cluster, name)) for name in snapshot.TABLES.keys() - PASSING}
        self._others = _others(cluster)

    def are_of(self, cluster: Cluster) -> bool:
        """Whether a checkpoint of this cluster would say the same."""
        same = all(table() is getattr(cluster, name) for name, table in self._tables.items())
        return same and self._others == _others(cluster)


def _others(cluster: Cluster) -> dict[str, object]:
    return {name: getattr(cluster, name) for name in snapshot.WRITTEN.keys() - snapshot.TABLES.keys() - PASSING}


class Checkpoints:
    """Keeps the one of this controller. It outlives the state manager, so that two are never written at a time."""

    def __init__(self, env: Surroundings) -> None:
        self._env = env
        self._pace = Pace(env.clock.monotonic())
        self._kept = Contents(Cluster())
        self._is_busy = False

    @property
    def file(self) -> Path:
        """Where it is; controllers that share a directory have one each."""
        config = self._env.config
        return Path(config.checkpoint_dir) / f"{config.controller_name}.tar.gz"

    def look(self, beside: Beside) -> float:
        """Begin one where it is due; returns the seconds after which to look again."""
        interval_s = self._env.config.checkpoint_interval / 1000
        cluster, is_due = self._env.published.cluster, self._pace.is_due(self._env.clock.monotonic(), interval_s)
        if is_due and not self._is_busy and not self._kept.are_of(cluster):
            self._is_busy = True
            beside(self._take, "writes a checkpoint")
        return min(interval_s, LOOK_S)

    def _take(self) -> None:
        failure, begun_s = None, self._env.clock.monotonic()
        try:
            with self._env.failures.watching("checkpoints", str(self.file.parent)):
                self._write(self.file)
        except (StorageError, OSError) as problem:
            failure = str(problem)
        except Exception as problem:
            log.exception("unexpected error while writing a checkpoint (automatic backup)")
            failure = in_words(problem)
        now_s = self._env.clock.monotonic()
        self._pace.ended(begun_s, now_s)
        self._tell(failure, now_s - begun_s)
        self._is_busy = False

    def _write(self, file: Path) -> None:
        """Put a checkpoint in the place of the one before. Raises StorageError, OSError."""
        make_directory(file.parent)
        for left in file.parent.glob(f"{file.name}.*{TEMPORARY}"):
            left.unlink(missing_ok=True)  # by a controller that ended meanwhile
        before = file.stat().st_size if file.exists() else 0
        if shutil.disk_usage(file.parent).free < 2 * before + LEFT_FREE:
            raise StorageFull(
                f"writing {file}: not enough free disk space; the checkpoint was skipped to avoid filling the disk"
            )
        states: list[State] = []

        def newest() -> State:
            states.append(self._env.published.state)
            return states[-1]

        self._put_aside_later(file)
        backup.create(self._env.store, file, self._env.config.cluster_name, newest)
        self._kept = Contents(states[-1].cluster)

    def _put_aside_later(self, file: Path) -> None:
        """Give a checkpoint of a later state than there is another name: who lost a state may want that one back."""
        try:
            index = backup.index_of(file) if file.exists() else 0
        except StorageError:
            return  # damaged, so no loss
        if index > self._env.published.cluster_index:
            kept = file.with_name(f"{self._env.config.controller_name}-{index}.tar.gz")
            file.replace(kept)
            log.warning(
                "existing checkpoint is newer than the current state; keeping it under another name", file=str(kept)
            )

    def _tell(self, failure: str | None, took_s: float) -> None:
        before = self._env.published.checkpoints
        if failure is None:
            told = Snapshots(before.taken + 1, took_s, before.failed)
            if before.failure is not None:
                log.info("checkpoint writes are succeeding again", file=str(self.file))
        else:
            told = Snapshots(before.taken, before.took_s, before.failed + 1, failure)
            if failure != before.failure:
                log.warning(
                    "checkpoint failed; this automatic backup of the cluster state was not written", reason=failure
                )
        self._env.published.checkpoints = told
