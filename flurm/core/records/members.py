"""The records of a job array, and how far its tasks have come: an index, so that nobody has to look at all of them
whenever one changes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from immutables import Map

from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.record import Record

__all__ = ["NO_MEMBERS", "Members", "tasks_of"]


class Members(Record, frozen=True):
    """Whoever goes through them gets their job ids, in no order."""

    ids: Map[int, None] = Map()
    active: int = 0
    """How many hold resources."""
    tasks: int = 0
    succeeded: int = 0
    failed: int = 0
    """Masks: the tasks that these records stand for, and those that have ended and are COMPLETING no more."""
    by_task: Map[int, int] = Map()
    """The job ids of the tasks that have a record of their own."""

    def __iter__(self) -> Iterator[int]:
        return iter(self.ids)

    def __len__(self) -> int:
        return len(self.ids)

    @property
    def unfinished(self) -> int:
        """The mask of the tasks that wait, run or are COMPLETING."""
        return self.tasks ^ self.succeeded ^ self.failed

    def after(self, gone: Sequence[Job], come: Sequence[Job], more_active: int) -> Members:
        """With other records; one that has changed is among both."""
        ids, was, now = self.ids.mutate(), {job.id for job in gone}, {job.id for job in come}
        for job_id in was - now:
            del ids[job_id]
        for job_id in now - was:
            ids[job_id] = None
        over = [job for job in (*gone, *come) if job.state.is_finished and not job.is_completing]
        has_its_tasks = len(gone) == len(come) == 1 and gone[0].array is come[0].array
        return Members(
            ids.finish(),
            self.active + more_active,
            self.tasks if has_its_tasks else _toggled(self.tasks, [*gone, *come]),
            _toggled(self.succeeded, [job for job in over if job.state is JobState.COMPLETED]),
            _toggled(self.failed, [job for job in over if job.state is not JobState.COMPLETED]),
            self.by_task if has_its_tasks else _by_task(self.by_task, gone, come),
        )


NO_MEMBERS = Members()


def tasks_of(job: Job) -> int:
    """The tasks that an array's record stands for."""
    assert job.array is not None
    return job.array.waiting if job.array.task_id is None else 1 << job.array.task_id


def _by_task(known: Map[int, int], gone: Sequence[Job], come: Sequence[Job]) -> Map[int, int]:
    changing = known.mutate()
    for job in gone:
        if job.array is not None and job.array.task_id is not None and job.array.task_id in changing:
            del changing[job.array.task_id]
    for job in come:
        if job.array is not None and job.array.task_id is not None:
            changing[job.array.task_id] = job.id
    return changing.finish()


_WORD = 4096
"""Tasks that are gathered before they go into a mask, each change of which copies all of it."""


def _toggled(mask: int, jobs: Sequence[Job]) -> int:
    words: dict[int, int] = {}
    for job in jobs:
        assert job.array is not None
        if job.array.task_id is None:
            mask ^= job.array.waiting
        else:
            word, bit = divmod(job.array.task_id, _WORD)
            words[word] = words.get(word, 0) ^ 1 << bit
    for word, bits in words.items():
        mask ^= bits << word * _WORD
    return mask
