"""Which jobs sacct means (sacct(1), "default time window"), as SQL."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.periods import day_of
from flurm.accounting.registry.draft import Draft, Words, words
from flurm.accounting.registry.shown import Shown
from flurm.core.records.enums import JobState
from protocol.constants import NO_VAL
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.messages import DbJobCond, SelectedStep

__all__ = ["conditions", "is_named", "numbers", "one_of", "task_named", "with_window"]

job = t.jobs.c


def numbers(given: Words) -> list[int]:
    """Those in a filter's list; anything else there matches nothing."""
    return [int(each) for each in words(given) if each.isascii() and each.isdigit() and len(each) < 19]


def one_of(column: Any, values: Iterable[int]) -> Any:
    """For any count of numbers: drivers take only so many parameters."""
    return column.in_(sa.bindparam(None, sorted(set(values)), sa.BigInteger, expanding=True, literal_execute=True))


def with_window(cond: DbJobCond, now_s: int) -> DbJobCond:
    """The filter with both ends of the time that it is about."""
    start_s, end_s = cond.usage_start, cond.usage_end
    if cond.flags & (JobCondFlag.RUNAWAY | JobCondFlag.NO_DEFAULT_USAGE):
        return replace(cond, usage_end=end_s or t.NEVER)
    if not cond.step_list:
        start_s = start_s or (now_s if cond.state_list else day_of(now_s))
    end_s = end_s or (start_s if cond.state_list and start_s else now_s)
    is_now = 0 <= now_s - end_s <= 1  # what has come in this very second belongs to it
    return replace(cond, usage_start=start_s, usage_end=end_s + (is_now or end_s == start_s))


def conditions(cond: DbJobCond, draft: Draft) -> Iterator[Any]:
    """All must hold. Nodes, and the tasks and parts of jobs that are named, are left to whoever reads the rows."""
    yield job.uid != NO_VAL
    yield from _times(cond)
    if draft.hides("jobs"):
        accounts = [each.name for each in Shown(draft.registry).coordinated(draft.user)] if draft.user else []
        yield (job.uid == draft.uid) | job.account.in_(accounts)
    if cond.step_list:
        yield sa.or_(*_named(cond.step_list))
    for column, given in (
        (job.uid, cond.userid_list), (job.gid, cond.groupid_list), (job.associd, cond.associd_list),
        (job.qosid, cond.qos_list), (job.resvid, cond.resvid_list), (job.state_reason_prev, cond.reason_list),
    ):  # fmt: skip
        if given:
            yield one_of(column, numbers(given))
    for column, given in (
        (job.cluster, cond.cluster_list), (job.account, cond.acct_list), (job.jobname, cond.jobname_list),
        (job.partition, cond.partition_list), (job.wckey, cond.wckey_list),
    ):  # fmt: skip
        if given:
            yield column.in_(given) | sa.func.lower(column).in_(words(given))
    for column, least, most in (
        (job.alloc_cpus, cond.cpus_min, cond.cpus_max), (job.alloc_nodes, cond.nodes_min, cond.nodes_max),
        (job.timelimit, cond.timelimit_min, cond.timelimit_max), (job.exitcode, cond.exitcode, 0),
    ):  # fmt: skip
        if least or most:
            yield column.between(least, most or least)
    for each in words(cond.constraint_list):
        yield job.constraints.icontains(each, autoescape=True) if each else job.constraints.is_(None)
    if cond.resv_list:
        yield job.resvid.in_(sa.select(t.reservations.c.id).where(t.reservations.c.name.in_(cond.resv_list)))
    if cond.db_flags != DbJobFlag.NOTSET:
        yield job.flags.bitwise_and(int(cond.db_flags)) != 0 if cond.db_flags else job.flags == 0


def _named(named: list[SelectedStep]) -> Iterator[Any]:
    ids = [each.step_id.job_id for each in named if each.step_id.job_id and task_named(each) == NO_VAL]
    yield from (one_of(column, ids) for column in (job.jobid, job.array_job_id, job.het_job_id))
    if tasks := {(each.step_id.job_id, task) for each in named if (task := task_named(each)) != NO_VAL}:
        arrays, numbers = zip(*tasks, strict=True)
        yield one_of(job.array_job_id, arrays) & one_of(job.array_task_id, numbers)
    if unique := [t.signed(each.step_id.sluid) for each in named if each.step_id.sluid]:
        yield from (one_of(column, unique) for column in (job.sluid, job.db_index))


def _times(cond: DbJobCond) -> Iterator[Any]:
    start_s, end_s = cond.usage_start, cond.usage_end
    if cond.flags & JobCondFlag.RUNAWAY:
        yield job.end == t.NEVER
    elif cond.step_list:
        yield (job.end + 0 >= start_s) & (job.submit < end_s)  # a sum has no index: that of the ids is the better one
    else:
        yield job.end >= start_s
        if not cond.state_list and end_s != t.NEVER:  # a time without end has those too that may not start yet
            yield job.eligible.between(1, end_s - 1)
    if cond.state_list:
        yield sa.or_(sa.false(), *(_was(state, start_s, end_s) for state in numbers(cond.state_list)))


def _was(state: int, start_s: int, end_s: int) -> Any:
    match state:
        case JobState.PENDING:
            return job.eligible.between(1, end_s - 1) & ((job.start == 0) | (job.start > start_s))
        case JobState.RUNNING:
            is_suspended = (job.state == int(JobState.SUSPENDED)) & (job.end == t.NEVER)
            return job.start.between(1, end_s - 1) & (job.end > start_s) & ~is_suspended
        case JobState.SUSPENDED:
            pause = t.suspensions.c
            its = pause.jobid == job.jobid, pause.submit == job.submit, pause.cluster == job.cluster
            return sa.exists().where(*its, pause.start <= end_s, pause.end >= start_s)
    return (job.end_state == state) & (job.end + 0 <= end_s)


def task_named(named: SelectedStep) -> int:
    """The one task of an array that is meant; NO_VAL where it is anything else."""
    return NO_VAL if named.step_id.sluid or named.array_bitmap else min(named.array_task_id, NO_VAL)


def is_named(row: dict[str, Any], named: SelectedStep, flags: int) -> bool:
    """Whether `-j 7`, `7_3`, `7+1` or a SLUID means a job."""
    number, task = named.step_id.job_id, row["array_task_id"]
    if named.step_id.sluid:
        return t.signed(named.step_id.sluid) in (row["sluid"], row["db_index"])
    if named.array_bitmap:
        return row["array_job_id"] == number and bool(named.array_bitmap.mask >> task & 1)
    if named.array_task_id < NO_VAL:
        return (row["array_job_id"], task) == (number, named.array_task_id)
    if named.het_job_offset < NO_VAL and not flags & JobCondFlag.WHOLE_HETJOB:
        return (row["het_job_id"], row["het_job_offset"]) == (number, named.het_job_offset)
    is_part = row["het_job_id"] == number and not flags & JobCondFlag.NO_WHOLE_HETJOB
    return is_part or number in (row["jobid"], row["array_job_id"])
