"""The actor that deletes the scripts and environments that no job uses, on every controller.

Infos: Tick.
Effects: compacts the Raft log, which has the same texts; the leader proposes an empty purge after a deletion.
"""

import structlog

from flurm.controller import messages as m
from flurm.controller.worker import Worker
from flurm.core.commands import PurgeJobs
from flurm.storage.errors import StorageError
from flurm.storage.state import referenced_blobs
from flurm.util.throttle import throttled

BLOB_GC_INTERVAL_S = 3600

log = structlog.get_logger(__name__)


class BlobCollector(Worker[m.Tick, None]):
    """Deletes the stored scripts and environments of purged jobs once an hour. They may hold secrets."""

    task = "deleting unused job scripts"
    tick_s = BLOB_GC_INTERVAL_S

    def handle(self, message: m.Tick, state: None) -> None:
        """Start a collection. It visits every job, so it runs on a background thread."""
        if not isinstance(message, m.Tick):
            m.reject_unknown(message)
        self.system.beside(self._delete_unused_blobs, "deletes unused job scripts")

    def _delete_unused_blobs(self) -> None:
        try:
            blobs = self.system.env.store.blobs
            generation = blobs.generation  # Read it before the state, which a snapshot may replace at any time.
            with throttled():
                removed = blobs.collect(referenced_blobs(self.cluster), generation)
            self.system.env.scrubber.retire_log()
            # The log goes once two snapshots follow it, and an idle cluster would never get the second.
            if removed and self.can_propose_periodic:
                self.propose(PurgeJobs(now_s=int(self.now_s()), ids=()))
        except Exception as error:
            is_bug = not isinstance(error, StorageError | OSError)
            log.error("cannot delete unused job scripts and environments", reason=str(error), exc_info=is_bug)
            self.system.env.failures.report(self.task, str(error))
        else:
            log.debug("deleted unused job scripts and environments", removed=len(removed))
