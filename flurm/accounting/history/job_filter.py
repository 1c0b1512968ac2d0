"""Translates sacct's job filters into SQL conditions. See "default time window" in sacct(1)."""

from collections.abc import Iterable, Iterator
from typing import Any

import sqlalchemy as sa
from msgspec.structs import replace

from flurm.accounting.history import schema as t
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge.accounting.name_filters import NameList, lowercase_names
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.core.records.enums import JobState
from flurm.slurm.periods import day_start
from protocol.constants import NO_VAL
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.messages import DbJobCond, SelectedStep

job = t.jobs.c


def parse_numbers(values: NameList) -> list[int]:
    """Return the integers in a filter list, dropping anything else."""
    return [int(value) for value in lowercase_names(values) if value.isascii() and value.isdigit() and len(value) < 19]


def in_numbers(column: Any, values: Iterable[int]) -> Any:
    """Return an SQL `IN` condition with inlined integers, which avoids drivers' limits on parameters."""
    return column.in_(sa.bindparam(None, sorted(set(values)), sa.BigInteger, expanding=True, literal_execute=True))


def unindexed(*conditions: Any) -> Any:
    """Return an SQL condition that holds if all of these do, and for which a database considers no index."""
    return sa.case((sa.and_(*conditions), 1), else_=0) != 0


def with_default_window(cond: DbJobCond, now_s: int) -> DbJobCond:
    """Return the filter with sacct's default start and end times filled in."""
    start_s, end_s = cond.usage_start, cond.usage_end
    if cond.flags & (JobCondFlag.RUNAWAY | JobCondFlag.NO_DEFAULT_USAGE):
        return replace(cond, usage_end=end_s or t.NEVER)
    if not cond.step_list:
        start_s = start_s or (now_s if cond.state_list else day_start(now_s))
    end_s = end_s or (start_s if cond.state_list and start_s else now_s)
    is_now = 0 <= now_s - end_s <= 1  # include jobs from the current second
    return replace(cond, usage_start=start_s, usage_end=end_s + (is_now or end_s == start_s))


def job_conditions(cond: DbJobCond, txn: RegistryTransaction) -> Iterator[Any]:
    """Yield the SQL conditions that a job row must all satisfy, including PrivateData.

    The caller must still filter by node, and by exact array task or hetjob component.
    """
    yield job.uid != NO_VAL
    yield from _time_and_state_conditions(cond)
    if txn.other_users_associations and (txn.is_hidden("jobs") or txn.uid in parse_numbers(cond.userid_list)):
        # A new account's own history does not begin with the jobs of the last user who had its uid.
        yield (job.uid != txn.uid) | ~in_numbers(job.associd, txn.other_users_associations)
    if txn.is_hidden("jobs"):
        accounts = [item.name for item in RegistryView(txn.registry).coordinated_accounts(txn.user)] if txn.user else []
        yield (job.uid == txn.uid) | job.account.in_(accounts)
    if cond.step_list:
        yield sa.or_(*_job_id_conditions(cond.step_list))
    for column, values in (
        (job.uid, cond.userid_list), (job.gid, cond.groupid_list), (job.associd, cond.associd_list),
        (job.qosid, cond.qos_list), (job.resvid, cond.resvid_list), (job.state_reason_prev, cond.reason_list),
    ):  # fmt: skip
        if values:
            yield in_numbers(column, parse_numbers(values))
    for column, values in (
        (job.cluster, cond.cluster_list), (job.account, cond.acct_list), (job.jobname, cond.jobname_list),
        (job.partition, cond.partition_list), (job.wckey, cond.wckey_list),
    ):  # fmt: skip
        if values:
            yield column.in_(values) | sa.func.lower(column).in_(lowercase_names(values))
    for column, minimum, maximum in (
        (job.alloc_cpus, cond.cpus_min, cond.cpus_max), (job.alloc_nodes, cond.nodes_min, cond.nodes_max),
        (job.timelimit, cond.timelimit_min, cond.timelimit_max), (job.exitcode, cond.exitcode, 0),
    ):  # fmt: skip
        if minimum or maximum:
            yield column.between(minimum, maximum or minimum)
    for item in lowercase_names(cond.constraint_list):
        yield job.constraints.icontains(item, autoescape=True) if item else job.constraints.is_(None)
    if cond.resv_list:
        yield job.resvid.in_(sa.select(t.reservations.c.id).where(t.reservations.c.name.in_(cond.resv_list)))
    if cond.db_flags != DbJobFlag.NOTSET:
        yield job.flags.bitwise_and(int(cond.db_flags)) != 0 if cond.db_flags else job.flags == 0


def _job_id_conditions(selected: list[SelectedStep]) -> Iterator[Any]:
    """Yield alternative SQL conditions that together cover the job ids given with `-j`."""
    ids = [
        selector.step_id.job_id
        for selector in selected
        if selector.step_id.job_id and selected_array_task(selector) == NO_VAL
    ]
    yield from (in_numbers(column, ids) for column in (job.jobid, job.array_job_id, job.het_job_id))
    if tasks := {
        (selector.step_id.job_id, task) for selector in selected if (task := selected_array_task(selector)) != NO_VAL
    }:
        arrays, task_ids = zip(*tasks, strict=True)
        yield in_numbers(job.array_job_id, arrays) & in_numbers(job.array_task_id, task_ids)
    if sluids := [t.to_signed(selector.step_id.sluid) for selector in selected if selector.step_id.sluid]:
        yield from (in_numbers(column, sluids) for column in (job.sluid, job.db_index))


def _time_and_state_conditions(cond: DbJobCond) -> Iterator[Any]:
    """Yield the SQL conditions for sacct's time window and --state, or for a runaway job search."""
    start_s, end_s = cond.usage_start, cond.usage_end
    if cond.flags & JobCondFlag.RUNAWAY:
        yield job.end == t.NEVER
    elif cond.step_list:
        yield (job.end + 0 >= start_s) & (job.submit < end_s)  # `+ 0` makes the planner use the job id index
    else:
        yield job.end >= start_s
        if not cond.state_list and end_s != t.NEVER:  # an open-ended window includes ineligible jobs
            yield job.eligible.between(1, end_s - 1)
    if cond.state_list:
        yield sa.or_(sa.false(), *(_state_condition(state, start_s, end_s) for state in parse_numbers(cond.state_list)))


def _state_condition(state: int, start_s: int, end_s: int) -> Any:
    """Return an SQL condition for jobs that were in `state` during the time window."""
    match state:
        case JobState.PENDING:
            return job.eligible.between(1, end_s - 1) & ((job.start == 0) | (job.start > start_s))
        case JobState.RUNNING:
            is_suspended = (job.state == int(JobState.SUSPENDED)) & (job.end == t.NEVER)
            return job.start.between(1, end_s - 1) & (job.end > start_s) & ~is_suspended
        case JobState.SUSPENDED:
            suspension = t.suspensions.c
            same_job = suspension.jobid == job.jobid, suspension.submit == job.submit, suspension.cluster == job.cluster
            return sa.exists().where(*same_job, suspension.start <= end_s, suspension.end >= start_s)
    return (job.end_state == state) & (job.end + 0 <= end_s)


def selected_array_task(selected: SelectedStep) -> int:
    """Return the single array task id that a `sacct -j` item selects, or NO_VAL."""
    return NO_VAL if selected.step_id.sluid or selected.array_bitmap else min(selected.array_task_id, NO_VAL)


def is_job_selected(row: dict[str, Any], selected: SelectedStep, flags: int) -> bool:
    """Return whether a job row matches a `sacct -j` item such as `7`, `7_3`, `7+1` or a SLUID."""
    job_id, task = selected.step_id.job_id, row["array_task_id"]
    if selected.step_id.sluid:
        return t.to_signed(selected.step_id.sluid) in (row["sluid"], row["db_index"])
    if selected.array_bitmap:
        return row["array_job_id"] == job_id and bool(selected.array_bitmap.mask >> task & 1)
    if selected.array_task_id < NO_VAL:
        return (row["array_job_id"], task) == (job_id, selected.array_task_id)
    if selected.het_job_offset < NO_VAL and not flags & JobCondFlag.WHOLE_HETJOB:
        return (row["het_job_id"], row["het_job_offset"]) == (job_id, selected.het_job_offset)
    is_component = row["het_job_id"] == job_id and not flags & JobCondFlag.NO_WHOLE_HETJOB
    return is_component or job_id in (row["jobid"], row["array_job_id"])
