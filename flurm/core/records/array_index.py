"""Index of a job array's records and task outcomes, which avoids a scan when one task changes."""

from collections.abc import Iterator, Sequence

from immutables import Map

from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.record import Record

_FAILURE_STATES = (JobState.FAILED, JobState.TIMEOUT, JobState.NODE_FAIL, JobState.OUT_OF_MEMORY)


class ArrayIndex(Record, frozen=True):
    """The records and task outcomes of one job array. Iteration yields job IDs in arbitrary order."""

    ids: Map[int, None] = Map()
    active: int = 0
    """The number of records that hold resources."""
    tasks: int = 0
    succeeded: int = 0
    failed: int = 0
    """Masks of all tasks, and of those that succeeded or failed and are no longer COMPLETING."""
    by_task: Map[int, int] = Map()
    """The job ids of the tasks that have a record of their own."""
    failures: int = 0
    """The number of tasks that count against --max-failures."""

    def __iter__(self) -> Iterator[int]:
        """Iterate over the job IDs of the array's records, in arbitrary order."""
        return iter(self.ids)

    def __len__(self) -> int:
        """Return the number of job records in the array, which may be fewer than its tasks."""
        return len(self.ids)

    @property
    def unfinished(self) -> int:
        """The mask of the tasks that are pending, running or COMPLETING."""
        return self.tasks ^ self.succeeded ^ self.failed

    def updated(self, removed: Sequence[Job], added: Sequence[Job], active_delta: int) -> ArrayIndex:
        """Return the job array's index with records removed and added.

        A changed record appears in both lists. `active_delta` is the change in the number of records that hold
        resources.
        """
        ids, old_ids, new_ids = self.ids.mutate(), {job.id for job in removed}, {job.id for job in added}
        for job_id in old_ids - new_ids:
            del ids[job_id]
        for job_id in new_ids - old_ids:
            ids[job_id] = None
        finished = [job for job in (*removed, *added) if job.state.is_finished and not job.is_completing]
        same_tasks = len(removed) == len(added) == 1 and removed[0].array is added[0].array
        return ArrayIndex(
            ids.finish(),
            self.active + active_delta,
            self.tasks if same_tasks else _toggle_tasks(self.tasks, [*removed, *added]),
            _toggle_tasks(self.succeeded, [job for job in finished if job.state is JobState.COMPLETED]),
            _toggle_tasks(self.failed, [job for job in finished if job.state is not JobState.COMPLETED]),
            self.by_task if same_tasks else _update_task_map(self.by_task, removed, added),
            self.failures + sum(map(counts_as_failure, added)) - sum(map(counts_as_failure, removed)),
        )


EMPTY_ARRAY_INDEX = ArrayIndex()


def counts_as_failure(job: Job) -> bool:
    """Return whether an array task has --max-failures and has failed for good."""
    return bool(job.spec.fault_tolerance.max_failures) and job.state in _FAILURE_STATES


def array_task_mask(job: Job) -> int:
    """Return the mask of the tasks that an array job record represents."""
    assert job.array is not None
    return job.array.waiting if job.array.task_id is None else 1 << job.array.task_id


def _update_task_map(by_task: Map[int, int], removed: Sequence[Job], added: Sequence[Job]) -> Map[int, int]:
    """Return the map from task ID to job ID with records removed and added."""
    mutation = by_task.mutate()
    for job in removed:
        if job.array is not None and job.array.task_id is not None and job.array.task_id in mutation:
            del mutation[job.array.task_id]
    for job in added:
        if job.array is not None and job.array.task_id is not None:
            mutation[job.array.task_id] = job.id
    return mutation.finish()


_WORD_BITS = 4096
"""Bits are collected in words of this size first, because each change to a mask copies all of it."""


def _toggle_tasks(mask: int, jobs: Sequence[Job]) -> int:
    """Return the mask with the bits of these jobs' array tasks flipped."""
    words: dict[int, int] = {}
    for job in jobs:
        assert job.array is not None
        if job.array.task_id is None:
            mask ^= job.array.waiting
        else:
            word, bit = divmod(job.array.task_id, _WORD_BITS)
            words[word] = words.get(word, 0) ^ 1 << bit
    for word, bits in words.items():
        mask ^= bits << word * _WORD_BITS
    return mask
