"""An array or a sweep as one thing: its tasks by state, and the failed ones by cause.

`flurm show`, `flurm why` and the array's web page all present an `ArraySummary`. Sets of tasks are bitmasks.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from flurm.client import jobs
from flurm.client.history.last_lines import group_by_line
from flurm.client.history.report import describe_end
from flurm.client.job_targets import array_task_ids
from flurm.core.jobs.targets import format_tasks
from flurm.core.records.enums import JobState
from flurm.core.select.free_resources import mask_of
from flurm.slurm.reason_phrases import describe_reason
from flurm.util.terminal_text import inflect
from protocol.messages import JobInfo

STATES = ("running", "pending", "suspended", "completed", "failed", "cancelled")
"""The states that are counted. "failed" covers every end that `flurm retry` repeats."""
MAX_GROUPS, MAX_RANGES = 10, 10
"""The number of causes or reasons in the text, and of task ranges for each."""


class Status(NamedTuple):
    """The fields of a job record that a summary needs."""

    state: int
    exit_status: int
    reason: str


class TaskGroup(NamedTuple):
    """The tasks in one of `STATES` that have failed or wait for the same `cause`. Other states have no cause."""

    state: str
    cause: str
    tasks: int

    @property
    def size(self) -> int:
        """The number of tasks."""
        return self.tasks.bit_count()

    @property
    def ranges(self) -> str:
        """The first task IDs, as in `1-3,7,...`."""
        ranges = format_tasks(self.tasks).split(",", MAX_RANGES)
        shown = ",".join(ranges[:MAX_RANGES])
        return f"{shown},..." if len(ranges) > MAX_RANGES else shown


class ArraySummary(NamedTuple):
    """The groups of an array's tasks, in the order of `STATES` and the largest first."""

    groups: list[TaskGroup]

    def select(self, state: str = "", cause: str = "") -> int:
        """Return the tasks with this state and cause. An empty value matches all."""
        return sum(group.tasks for group in self.groups if state in ("", group.state) and cause in ("", group.cause))

    @property
    def counts(self) -> dict[str, int]:
        """The number of tasks in each state that has any."""
        return {state: tasks.bit_count() for state in STATES if (tasks := self.select(state))}

    @property
    def unfinished(self) -> int:
        """The number of tasks that have not ended."""
        return sum(self.counts.get(state, 0) for state in ("running", "pending", "suspended"))

    def split_failures(self, last_lines: Mapping[int, str]) -> ArraySummary:
        """Return the summary with the failed tasks also grouped by their last line of output, as far as it is known."""
        groups = [group for group in self.groups if group.state != "failed"]
        for group in (group for group in self.groups if group.state == "failed"):
            by_line = group_by_line({task: line for task, line in last_lines.items() if group.tasks >> task & 1})
            parts = [TaskGroup("failed", f"{group.cause}: {line}", mask_of(ids)) for line, ids in by_line.items()]
            groups += [*parts, group._replace(tasks=group.tasks - sum(part.tasks for part in parts))]
        return _order(groups)

    def format(self, name: str) -> str:
        """Return the text for a terminal. `name` is the array's ID."""
        counts = ", ".join(f"{count:,} {state}" for state, count in self.counts.items())
        lines = [f"Array {name} has {self.select().bit_count():,} tasks: {counts}."]
        for state in ("failed", "pending"):
            groups = [group for group in self.groups if group.state == state]
            lines += (
                f"  {group.size:,} {state}: {group.cause} ({inflect('task', group.size)} {group.ranges})"
                for group in groups[:MAX_GROUPS]
            )
            if others := sum(group.size for group in groups[MAX_GROUPS:]):
                lines.append(f"  {others:,} {state} for other reasons")
        return "\n".join(lines)


def summarize(records: Iterable[tuple[Status, Iterable[int]]]) -> ArraySummary:
    """Group the task IDs of an array's records. A task that is in several records counts for the first."""
    by_status, seen = defaultdict[Status, list[int]](list), set[int]()
    for status, task_ids in records:
        new = [task for task in task_ids if task not in seen]
        seen.update(new)
        by_status[status] += new
    masks = defaultdict[tuple[str, str], int](int)
    for status, task_ids in by_status.items():
        masks[_classify(status)] |= mask_of(task_ids)
    return _order(TaskGroup(state, cause, tasks) for (state, cause), tasks in masks.items())


def _order(groups: Iterable[TaskGroup]) -> ArraySummary:
    groups = (group for group in groups if group.tasks)
    return ArraySummary(sorted(groups, key=lambda group: (STATES.index(group.state), -group.size, group.cause)))


def summarize_records(records: Sequence[JobInfo]) -> ArraySummary:
    """Summarize the records that a command has fetched."""
    return summarize(
        (Status(jobs.base_state(job), job.exit_code, jobs.format_reason(job)), array_task_ids(job)) for job in records
    )


def _classify(status: Status) -> tuple[str, str]:
    state = JobState(status.state)
    if state.is_failure:
        return "failed", describe_end(state, status.exit_status)
    return state.name.lower(), describe_reason(status.reason) if state is JobState.PENDING else ""
