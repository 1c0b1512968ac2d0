"""Which jobs and steps squeue shows."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from flurm.bridge.states import JOB_STATE_WORDS, job_state_named
from flurm.bridge.users import entry_of
from flurm.client import jobs
from flurm.client.errors import CommandError
from flurm.client.squeue.arrays import narrowed
from flurm.client.squeue.fields import step_id_text
from flurm.core.records.case import lowered
from protocol.constants import NO_VAL, JobState, JobStateFlag
from protocol.messages import JobInfo, StepInfo

__all__ = ["ALL_STATES", "Filter", "JobSelector", "named", "parse_job_selectors", "parse_states", "parse_users"]

_SHOWN_UNLESS_ASKED = {JobState.PENDING, JobState.RUNNING, JobState.SUSPENDED}
_ENDING = JobStateFlag.COMPLETING | JobStateFlag.STAGE_OUT
ALL_STATES = -1


class JobSelector(NamedTuple):
    """A job as named on a command line: `17`, `17_3` for a task of an array, `17+1` for a part of a group; a step has
    its text."""

    job_id: int
    task_id: int | None = None
    step: str | None = None
    offset: int | None = None


def named(found: Iterable[JobInfo], selectors: Sequence[JobSelector]) -> Iterator[JobInfo]:
    """The jobs that are meant; of an array's waiting tasks those that are. Workflow engines name thousands."""
    whole = {each.job_id for each in selectors if each.offset is None and each.task_id is None}
    parts = {(each.job_id, each.offset) for each in selectors if each.offset is not None}
    tasks: dict[int, set[int]] = {}
    for each in selectors:
        if each.task_id is not None:
            tasks.setdefault(each.job_id, set()).add(each.task_id)
    for job in found:
        ids, wanted = (job.job_id, job.array_job_id, job.het_job_id), tasks.get(job.array_job_id or job.job_id)
        if not whole.isdisjoint(ids) or (job.het_job_id, job.het_job_offset) in parts:
            yield job
        elif wanted and not wanted.isdisjoint(jobs.task_ids(job.array_task_str or "") or [job.array_task_id]):
            yield narrowed(job, wanted) if job.array_task_str else job


class Filter(msgspec.Struct):
    """What must hold for a job to be shown; None where everything will do. Names are in lower case."""

    selectors: list[JobSelector] | None = None
    states: list[int] | None = None
    users: set[int] | None = None
    not_of_user: int | None = None
    partitions: set[str] | None = None
    names: set[str] | None = None
    accounts: set[str] | None = None
    qos: set[str] | None = None
    reservations: set[str] | None = None
    licenses: set[str] | None = None
    nodes: set[str] | None = None
    running_over_s: int | None = None
    running_under_s: int | None = None

    def chosen(self, found: Iterable[JobInfo]) -> list[JobInfo]:
        """The jobs that are shown; of an array's waiting tasks those that are named."""
        return list(filter(self._admits, found if self.selectors is None else named(found, self.selectors)))

    def _admits(self, job: JobInfo) -> bool:
        return (
            self._state_fits(job.job_state)
            and self._user_fits(job.user_id)
            and (self.partitions is None or not self.partitions.isdisjoint((job.partition or "").split(",")))
            and _has(self.names, _lowered(job.name))
            and _has(self.accounts, _lowered(job.account))
            and _has(self.qos, _lowered(job.qos))
            and _has(self.reservations, job.resv_name)
            and (self.licenses is None or not self.licenses.isdisjoint(_license_names(job.licenses)))
            and (self.nodes is None or jobs.on_node(job.nodes, self.nodes))
            and self._time_fits(job)
        )

    def admits_step(self, step: StepInfo) -> bool:
        """Whether the step is shown."""
        return (
            (self.selectors is None or any(_picks_step(each, step) for each in self.selectors))
            and self._user_fits(step.user_id)
            and _has(self.partitions, step.partition)
            and (self.nodes is None or jobs.on_node(step.nodes, self.nodes))
            and self._is_between(step.run_time)
        )

    def _user_fits(self, user_id: int) -> bool:
        return _has(self.users, user_id) and user_id != self.not_of_user

    def _time_fits(self, job: JobInfo) -> bool:
        if self.running_over_s is None and self.running_under_s is None:
            return True
        return not jobs.is_pending(job) and self._is_between(jobs.seconds_used(job, time.time()))

    def _is_between(self, used_s: int) -> bool:
        over_s, under_s = self.running_over_s, self.running_under_s
        return (over_s is None or used_s > over_s) and (under_s is None or used_s < under_s)

    def _state_fits(self, state: int) -> bool:
        """A state that is asked for stands alone: who waits and is held for good is not PENDING but REQUEUE_HOLD."""
        if self.states is None:
            return state & 0xFF in _SHOWN_UNLESS_ASKED or bool(state & _ENDING)
        if ALL_STATES in self.states:
            return True
        return any(state & each if each > 0xFF else state & ~JobStateFlag.UPDATE_DB == each for each in self.states)


def _has(wanted: Collection[Any] | None, value: object) -> bool:
    return wanted is None or value in wanted


def _lowered(name: str | None) -> str | None:
    return name and lowered(name)


def _license_names(text: str | None) -> list[str]:
    return [each.partition(":")[0] for each in (text or "").replace("|", ",").split(",") if each]


def _picks_step(selector: JobSelector, step: StepInfo) -> bool:
    if selector.task_id is None:
        job_fits = selector.job_id in (step.step_id.job_id, step.array_job_id)
    else:
        job_fits = (selector.job_id, selector.task_id) == (step.array_job_id, step.array_task_id)
    return job_fits and selector.step in (None, step_id_text(step).rpartition(".")[2].partition("+")[0])


_JOB = re.compile(r"\+?(\d+)(?:_(\d+)|\+(\d+))?(?:\.(\w+))?", re.ASCII)


def parse_job_selectors(text: str) -> list[JobSelector]:
    """`17,18_3,19.0` as selectors. Raises ValueError naming the word that is none."""
    found = []
    for word in filter(None, text.split(",")):
        match = _JOB.fullmatch(word.strip())
        if not match or not 0 < int(match[1]) < NO_VAL:
            raise ValueError(word)
        task, offset = (int(each) if each else None for each in match.group(2, 3))
        found.append(JobSelector(int(match[1]), task, match[4], offset))
    return found


def parse_states(text: str, program: str) -> list[int]:
    """State words as numbers; `all` alone stands for every state. Raises CommandError as squeue words it."""
    if text.lower() == "all":
        return [ALL_STATES]
    found = []
    for word in filter(None, text.split(",")):
        state = job_state_named(word.strip())
        if state is None:
            raise CommandError(
                f"{program}: error: Invalid job state specified: {word}\n"
                f"{program}: error: Valid job states include: {JOB_STATE_WORDS}\n"
            )
        found.append(state)
    return found


def parse_users(text: str, complain: Callable[[str], None]) -> set[int]:
    """User names and numbers as numbers; those that do not exist are complained about and match nothing."""
    found = {NO_VAL}
    for word in filter(None, text.split(",")):
        try:
            found.add(entry_of(word).pw_uid)
        except KeyError:
            complain(word)
    return found
