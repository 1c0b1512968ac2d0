"""Suspension times of jobs, including jobs that have no step on this node yet.

A step created before the suspension may still arrive, even after flurmd restarts, so the times are stored in the spool.
A stale record does not suspend steps created later.
"""

import contextlib
import time
from pathlib import Path

from flurm.node import spool

_MAX_AGE_S = 3600.0
"""Longer than the lifetime of any credential."""


class SuspendedJobs:
    """The times at which jobs were suspended, stored in the spool. Not thread-safe."""

    def __init__(self, spool_dir: str) -> None:
        """Track job suspension times under `spool_dir`. Saved ones are not loaded until `recover`."""
        self._directory = Path(spool_dir) / spool.SUSPENDED_DIR
        self._since_s: dict[int, float] = {}

    def recover(self) -> None:
        """Load the suspension times that an earlier flurmd saved in the spool, deleting expired ones."""
        with contextlib.suppress(OSError):
            for job_id in [int(path.name) for path in self._directory.iterdir() if path.name.isdecimal()]:
                self._since_s[job_id] = (spool.read_record(self._directory, str(job_id)) or {}).get("since_s", 0)
                if self._since_s[job_id] < time.time() - _MAX_AGE_S:
                    self.discard(job_id)

    def suspended_at_s(self, job_id: int) -> float:
        """Return the time at which a job was suspended, or 0 if it is not suspended."""
        return self._since_s.get(job_id, 0)

    def add(self, job_id: int) -> None:
        """Record that a job is suspended as of now."""
        self._since_s[job_id] = time.time()
        with contextlib.suppress(OSError):
            self._directory.mkdir(0o700, exist_ok=True)
            spool.write_record(self._directory, str(job_id), {"since_s": self._since_s[job_id]})

    def discard(self, job_id: int) -> None:
        """Forget the suspension time of a job that has resumed or ended on this node."""
        if self._since_s.pop(job_id, None) is not None:
            with contextlib.suppress(OSError):
                (self._directory / str(job_id)).unlink()
