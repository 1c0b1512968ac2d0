"""An index that divides the job table into pages of consecutive IDs, and finds the pages of each user.

A page is replaced when one of its jobs changes, so whatever was derived from the other pages stays valid. The index is
not part of the replicated state: each request updates it to its own snapshot, which may also be an older one.

A job's *position* in a listing is its ID, except in a job array. There, each task that is split off takes the position
of the pending record, which moves to the position of the task's new ID (see `job_filter.in_listing_order`).
"""

from bisect import bisect_left
from collections import defaultdict
from itertools import chain, count
from typing import NamedTuple

from immutables import Map

from flurm.core.records.jobs import Job
from flurm.core.records.state_diff import iter_changed_jobs
from flurm.util.throttle import LargeDict, backing_off

PAGE_SIZE = 128

_serials = count()


class JobPage(NamedTuple):
    """The jobs with IDs, and the jobs with listing positions, in one range of `PAGE_SIZE` numbers."""

    number: int
    serial: int
    """Identifies this version of the page without keeping its jobs alive."""
    by_id: list[Job]
    by_position: list[Job]


class JobPages:
    """The pages of one job table. Callers serialize access; the pages themselves never change."""

    def __init__(self) -> None:
        """Start with the index of an empty job table."""
        self._table = Map[int, Job]()
        self._pages: dict[int, JobPage] = LargeDict()
        self._pages_by_user: dict[int, set[int]] = defaultdict(set)
        self._split_tasks: dict[int, list[int]] = {}
        """The sorted job IDs of the tasks that were split off, by array job ID."""
        self._id_at: dict[int, int] = {}
        self._position_of: dict[int, int] = {}
        """The mapping between positions and job IDs, where the two differ."""

    @property
    def job_count(self) -> int:
        """The number of indexed jobs."""
        return len(self._table)

    def pages(self, user_id: int | None = None) -> list[JobPage]:
        """Return all pages in order, or only those that list a job of this user."""
        numbers = self._pages if user_id is None else self._pages_by_user.get(user_id, ())
        return [self._pages[number] for number in sorted(numbers)]

    def update(self, table: Map[int, Job]) -> list[int]:
        """Switch to another job table, and return the IDs of the jobs that it no longer has."""
        outdated, removed = set[int](), list[int]()
        left: dict[int, list[int]] = defaultdict(list)
        joined: dict[int, list[int]] = defaultdict(list)
        if len(table) <= 2 * len(self._table):
            changes = iter_changed_jobs(self._table, table)
        else:  # Most jobs are new, so rebuild all pages. Of the new jobs, only array tasks need a closer look.
            outdated = {job_id // PAGE_SIZE for job_id in table}
            changes = chain(
                ((job.id, job, table.get(job.id)) for job in self._table.values()),
                ((job.id, None, job) for job in table.values() if job.array and job.id not in self._table),
            )
        for job_id, old, new in backing_off(changes):
            outdated.add(job_id // PAGE_SIZE)
            if job_id in self._position_of:
                outdated.add(self._position_of[job_id] // PAGE_SIZE)
            if new is None:
                removed.append(job_id)
            old_array = old.array.job_id if old and old.array else job_id
            new_array = new.array.job_id if new and new.array else job_id
            if old_array != new_array:
                if old_array != job_id:
                    left[old_array].append(job_id)
                if new_array != job_id:
                    joined[new_array].append(job_id)
        # In these orders, a large array's list of tasks changes at its end.
        for array_id, ids in left.items():
            outdated.update(self._toggle_task(array_id, job_id) // PAGE_SIZE for job_id in sorted(ids, reverse=True))
        for array_id, ids in joined.items():
            outdated.update(self._toggle_task(array_id, job_id) // PAGE_SIZE for job_id in sorted(ids))
        self._table = table
        for number in backing_off(outdated):
            self._rebuild_page(number)
        return removed

    def _toggle_task(self, array_id: int, job_id: int) -> int:
        """Add a task to the listing order of its array, or remove it if it is there. Return its position there."""
        tasks = self._split_tasks.setdefault(array_id, [])
        index = bisect_left(tasks, job_id)
        position = tasks[index - 1] if index else array_id
        if index == len(tasks) or tasks[index] != job_id:
            tasks.insert(index, job_id)
        elif len(tasks) > 1:
            del tasks[index]
        else:
            del self._split_tasks[array_id]
        first, second = self._id_at.get(position, position), self._id_at.get(job_id, job_id)
        self._move(first, job_id)
        self._move(second, position)
        return position

    def _move(self, job_id: int, position: int) -> None:
        """Give a job ID a listing position other than its current one."""
        if job_id == position:
            del self._id_at[position], self._position_of[job_id]
        else:
            self._id_at[position], self._position_of[job_id] = job_id, position

    def _rebuild_page(self, number: int) -> None:
        """Replace or remove a page according to the current job table, and update the index of users."""
        numbers = range(number * PAGE_SIZE, (number + 1) * PAGE_SIZE)
        by_id = by_position = list(filter(None, map(self._table.get, numbers)))
        if not self._id_at.keys().isdisjoint(numbers):
            by_position = list(filter(None, map(self._table.get, map(self._id_at.get, numbers, numbers))))
        old = self._pages.pop(number, None)
        if by_id or by_position:
            self._pages[number] = JobPage(number, next(_serials), by_id, by_position)
        users = {job.spec.user_id for job in by_position}
        for user_id in users:
            self._pages_by_user[user_id].add(number)
        for user_id in {job.spec.user_id for job in old.by_position} - users if old else ():
            self._pages_by_user[user_id].remove(number)
            if not self._pages_by_user[user_id]:
                del self._pages_by_user[user_id]
