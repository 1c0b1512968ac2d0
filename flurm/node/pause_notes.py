"""Since when jobs are suspended, also those that have nothing here: a step that was granted before may be on its way.

The spool has a note for each, as that step may come to a later daemon. One that is left over stops no later step.
"""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

from flurm.node import spool

__all__ = ["PauseNotes"]

_KEPT_S = 3600.0
"""No credential holds so long."""


class PauseNotes:
    """Those of one spool, for one thread."""

    def __init__(self, spool_dir: str) -> None:
        self._folder = Path(spool_dir) / spool.PAUSES
        self._since_s: dict[int, float] = {}

    def recover(self) -> None:
        """Takes up what earlier daemons have noted."""
        with contextlib.suppress(OSError):
            for job_id in [int(each.name) for each in self._folder.iterdir() if each.name.isdecimal()]:
                self._since_s[job_id] = (spool.read_record(self._folder, str(job_id)) or {}).get("since_s", 0)
                if self._since_s[job_id] < time.time() - _KEPT_S:
                    self.forget(job_id)

    def since_s(self, job_id: int) -> float:
        """0 for a job that is not suspended."""
        return self._since_s.get(job_id, 0)

    def note(self, job_id: int) -> None:
        """A job is suspended now."""
        self._since_s[job_id] = time.time()
        with contextlib.suppress(OSError):
            self._folder.mkdir(0o700, exist_ok=True)
            spool.write_record(self._folder, str(job_id), {"since_s": self._since_s[job_id]})

    def forget(self, job_id: int) -> None:
        """It goes on, or is over here."""
        if self._since_s.pop(job_id, None) is not None:
            with contextlib.suppress(OSError):
                (self._folder / str(job_id)).unlink()
