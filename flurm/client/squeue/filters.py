"""squeue's job and step filters."""

import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import compress
from typing import Any, NamedTuple

import msgspec

from flurm.client import jobs
from flurm.client.errors import CommandError
from flurm.client.squeue.arrays import narrow_to_tasks
from flurm.client.squeue.fields import format_step_info_id
from flurm.client.users import find_uid
from flurm.core.records.name_case import ascii_lower
from flurm.slurm.state_names import JOB_STATE_NAMES, parse_job_state
from flurm.util.batches import batched, map_distinct
from flurm.util.lazy_pattern import lazy_pattern
from protocol.constants import NO_VAL, JobState, JobStateFlag
from protocol.messages.job_info import JobInfo
from protocol.messages.steps import StepInfo

_DEFAULT_STATES = {JobState.PENDING, JobState.RUNNING, JobState.SUSPENDED}
_ENDING_FLAGS = JobStateFlag.COMPLETING | JobStateFlag.STAGE_OUT
ALL_STATES = -1
_BATCH_SIZE = 200
_READS = {
    "users": "user_id", "excluded_uid": "user_id", "partitions": "partition", "names": "name", "accounts": "account",
    "qos": "qos", "reservations": "resv_name", "licenses": "licenses", "nodes": "nodes",
    "running_over_s": jobs.RUN_TIME_READS, "running_under_s": jobs.RUN_TIME_READS,
}  # fmt: skip
"""The job attributes that each criterion of a `JobFilter` reads."""


class JobSelector(NamedTuple):
    """A job ID from the command line: `17`, `17_3` (array task) or `17+1` (hetjob), with an optional step."""

    job_id: int
    task_id: int | None = None
    step: str | None = None
    offset: int | None = None


def select_jobs(records: Iterable[JobInfo], selectors: Sequence[JobSelector]) -> Iterator[JobInfo]:
    """Yield the jobs that the selectors name, narrowing pending array records to the named tasks."""
    # Index the selectors, because workflow engines pass thousands of them.
    job_ids = {selector.job_id for selector in selectors if selector.offset is None and selector.task_id is None}
    components = {(selector.job_id, selector.offset) for selector in selectors if selector.offset is not None}
    tasks: dict[int, set[int]] = {}
    for selector in selectors:
        if selector.task_id is not None:
            tasks.setdefault(selector.job_id, set()).add(selector.task_id)
    for job in records:
        ids, selected_tasks = (job.job_id, job.array_job_id, job.het_job_id), tasks.get(job.array_job_id or job.job_id)
        if not job_ids.isdisjoint(ids) or (job.het_job_id, job.het_job_offset) in components:
            yield job
        elif selected_tasks and not selected_tasks.isdisjoint(
            jobs.parse_task_ids(job.array_task_str or "") or [job.array_task_id]
        ):
            yield narrow_to_tasks(job, selected_tasks) if job.array_task_str else job


class JobFilter(msgspec.Struct):
    """The criteria by which squeue selects jobs and steps.

    None means no restriction, except that without `states` only pending, running, suspended, completing and staging-out
    jobs match. Names, accounts and QOS are lowercase.
    """

    selectors: list[JobSelector] | None = None
    states: list[int] | None = None
    users: set[int] | None = None
    excluded_uid: int | None = None
    partitions: set[str] | None = None
    names: set[str] | None = None
    accounts: set[str] | None = None
    qos: set[str] | None = None
    reservations: set[str] | None = None
    licenses: set[str] | None = None
    nodes: set[str] | None = None
    running_over_s: int | None = None
    running_under_s: int | None = None

    def select(self, records: Iterable[JobInfo]) -> list[JobInfo]:
        """Return the matching jobs, narrowing pending array records to the named tasks."""
        return list(self.iter_matching(records))

    def iter_matching(self, records: Iterable[JobInfo]) -> Iterator[JobInfo]:
        """Yield the jobs that `select` returns, reading only a few records ahead."""
        reads = self.job_reads()
        for batch in batched(records if self.selectors is None else select_jobs(records, self.selectors), _BATCH_SIZE):
            yield from compress(batch, map_distinct(self._matches_job, batch, reads))

    def job_reads(self) -> list[str]:
        """Return the job attributes that the criteria read, apart from the IDs."""
        used = (names for criterion, names in _READS.items() if getattr(self, criterion) is not None)
        return " ".join(("job_state", *used)).split()

    def _matches_job(self, job: JobInfo) -> bool:
        """Return whether a job passes every squeue filter except the list of job IDs."""
        return (
            self._matches_state(job.job_state)
            and (self.users is None or job.user_id in self.users)
            and (self.excluded_uid is None or job.user_id != self.excluded_uid)
            and (self.partitions is None or not self.partitions.isdisjoint((job.partition or "").split(",")))
            and (self.names is None or _lower_or_none(job.name) in self.names)
            and (self.accounts is None or _lower_or_none(job.account) in self.accounts)
            and (self.qos is None or _lower_or_none(job.qos) in self.qos)
            and (self.reservations is None or job.resv_name in self.reservations)
            and (self.licenses is None or not self.licenses.isdisjoint(_license_names(job.licenses)))
            and (self.nodes is None or jobs.includes_any_node(job.nodes, self.nodes))
            and self._matches_run_time(job)
        )

    def matches_step(self, step: StepInfo) -> bool:
        """Return whether the step passes the filter."""
        return (
            (self.selectors is None or any(_selects_step(selector, step) for selector in self.selectors))
            and self._matches_user(step.user_id)
            and _is_allowed(self.partitions, step.partition)
            and (self.nodes is None or jobs.includes_any_node(step.nodes, self.nodes))
            and self._is_run_time_in_range(step.run_time)
        )

    def _matches_user(self, user_id: int) -> bool:
        """Return whether a user is among those requested, if any, and is not excluded by --notme."""
        return _is_allowed(self.users, user_id) and user_id != self.excluded_uid

    def _matches_run_time(self, job: JobInfo) -> bool:
        """Return whether a job passes --running-over and --running-under. A pending job fails either."""
        if self.running_over_s is None and self.running_under_s is None:
            return True
        return not jobs.is_pending(job) and self._is_run_time_in_range(jobs.seconds_used(job, time.time()))

    def _is_run_time_in_range(self, used_s: int) -> bool:
        """Return whether `used_s` is strictly within the --running-over and --running-under bounds."""
        over_s, under_s = self.running_over_s, self.running_under_s
        return (over_s is None or used_s > over_s) and (under_s is None or used_s < under_s)

    def _matches_state(self, state: int) -> bool:
        """Return whether a job state passes the filter.

        A requested base state matches only without flags, so a REQUEUE_HOLD job does not match PENDING.
        """
        if self.states is None:
            return state & 0xFF in _DEFAULT_STATES or bool(state & _ENDING_FLAGS)
        if ALL_STATES in self.states:
            return True
        return any(
            state & requested if requested > 0xFF else state & ~JobStateFlag.UPDATE_DB == requested
            for requested in self.states
        )


def _is_allowed(allowed: Collection[Any] | None, value: object) -> bool:
    """Return whether `value` is in `allowed`, where None allows everything."""
    return allowed is None or value in allowed


def _lower_or_none(name: str | None) -> str | None:
    return name and ascii_lower(name)


def _license_names(text: str | None) -> list[str]:
    """Return the names in a license request such as `a:2,b` or `a|b`, without their counts."""
    return [item.partition(":")[0] for item in (text or "").replace("|", ",").split(",") if item]


def _selects_step(selector: JobSelector, step: StepInfo) -> bool:
    """Return whether a job or step ID from the command line matches the step.

    An ID without a step matches all steps of its job.
    """
    if selector.task_id is None:
        job_matches = selector.job_id in (step.step_id.job_id, step.array_job_id)
    else:
        job_matches = (selector.job_id, selector.task_id) == (step.array_job_id, step.array_task_id)
    return job_matches and selector.step in (None, format_step_info_id(step).rpartition(".")[2].partition("+")[0])


_JOB = lazy_pattern(r"\+?(\d+)(?:_(\d+)|\+(\d+))?(?:\.(\w+))?", re.ASCII)


def parse_job_selectors(text: str) -> list[JobSelector]:
    """Parse a list such as `17,18_3,19.0`. Raises ValueError with the invalid item."""
    selectors = []
    for token in filter(None, text.split(",")):
        match = _JOB.fullmatch(token.strip())
        if not match or not 0 < int(match[1]) < NO_VAL:
            raise ValueError(token)
        task, offset = (int(digits) if digits else None for digits in match.group(2, 3))
        selectors.append(JobSelector(int(match[1]), task, match[4], offset))
    return selectors


def parse_states(text: str, program: str) -> list[int]:
    """Parse job state names into numbers, or `all` into `[ALL_STATES]`. Raises CommandError."""
    if text.lower() == "all":
        return [ALL_STATES]
    states = []
    for token in filter(None, text.split(",")):
        state = parse_job_state(token.strip())
        if state is None:
            raise CommandError(
                f"{program}: error: Invalid job state specified: {token}\n"
                f"{program}: error: Valid job states include: {JOB_STATE_NAMES}\n"
            )
        states.append(state)
    return states


def parse_users(text: str, on_unknown: Callable[[str], None]) -> set[int]:
    """Parse user names and uids. Unknown users are passed to `on_unknown` and match nothing."""
    uids = {NO_VAL}
    for token in filter(None, text.split(",")):
        if (uid := find_uid(token)) is None:
            on_unknown(token)
        else:
            uids.add(uid)
    return uids
