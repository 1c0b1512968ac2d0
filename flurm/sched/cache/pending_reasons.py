"""The pending reason of each queued job, and the updates that write these reasons to the job records."""

from collections.abc import Iterable, Iterator, Mapping

from flurm.core.commands import PendingUpdate
from flurm.core.jobs.unknown_times import START_TOLERANCE_S
from flurm.sched.cache.queue_entries import RANK, QueueEntry
from flurm.sched.cache.queue_index import QueueIndex
from flurm.sched.results import PendingReason


class PendingReasons(Mapping[int, PendingReason]):
    """A view of the queue's current pending reasons, by job ID in queue order.

    Other threads may read it while the scheduler runs. A job can then disappear between iteration and lookup.
    """

    def __init__(self, index: QueueIndex) -> None:
        """View the reasons in `index` without copying them."""
        self._index = index

    def __getitem__(self, job_id: int) -> PendingReason:
        """Return a job's pending reason. Raises KeyError if it is not queued, is starting or was not evaluated."""
        if (reason := self._reason_of(self._index.entries[job_id])) is None:
            raise KeyError(job_id)
        return reason

    def __iter__(self) -> Iterator[int]:
        """Iterate over the IDs of the jobs that have a reason, in queue order."""
        entries = sorted([*self._index.entries.values()], key=RANK)
        return (entry.job.id for entry in entries if self._reason_of(entry))

    def __len__(self) -> int:
        """Return the number of jobs that have a reason."""
        return sum(1 for entry in [*self._index.entries.values()] if self._reason_of(entry))

    def __repr__(self) -> str:
        return repr(dict(self))

    def _reason_of(self, first: QueueEntry) -> PendingReason | None:
        """Return the most informative reason among all entries of a job, given its best entry."""
        best = None
        for entry in (first, *self._index.further_entries.get(first.job.id, ())):
            if entry.is_starting:
                return entry.reason
            group = self._index.groups.get(entry.group_key)
            reason = entry.reason or (group.reason if group else None)
            if reason is not None and (best is None or reason.is_more_informative(best)):
                best = reason
        return best

    def updates_for(self, ids: Iterable[int]) -> dict[int, PendingUpdate]:
        """Return, by job ID, an update for each of these jobs whose record differs from its pending reason."""
        groups, further_entries, updates = self._index.groups, self._index.further_entries, {}
        for entry in filter(None, map(self._index.entries.get, ids)):
            job = entry.job
            if entry.is_starting or job.id in further_entries:
                pending = self._reason_of(entry)
            else:
                pending = entry.reason or groups[entry.group_key].reason
            if pending is not None and (
                job.reason is not pending.reason
                or job.reason_text != pending.text
                or job.planned_nodes != pending.nodes
                or job.awaits_preemption is not bool(pending.victim_ids)
                or abs(job.start_s - pending.start_s) > START_TOLERANCE_S
            ):
                updates[job.id] = PendingUpdate(
                    job.id, pending.reason, pending.text, pending.start_s, pending.nodes, pending.victim_ids != ()
                )
        return updates
