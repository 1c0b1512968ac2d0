"""Folds alike job rows into one record with their `protocol.job_history.Totals`.

Reading a few columns of a row costs a small part of building, sending and decoding its record. Only simple rows are
folded. Those of a job that was suspended or ran more than once stay records of their own, which clients know to count.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from flurm.accounting.history import schema as t
from flurm.accounting.history.schema import NEVER
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.slurm.gpu_usage import StepUsage, measure_run
from protocol.constants import NO_VAL, JobStateFlag
from protocol.dbd_constants import JobCondFlag
from protocol.job_history import Fold, Selection, Task, Totals
from protocol.messages import DbJobCond

JobKey = tuple[int, int, str]
"""A row's job ID, submit time and cluster."""
job, step, _other = t.jobs.c, t.steps.c, t.jobs.alias("other").c


def _belongs_to_job(table: sa.Table) -> Any:
    return (table.c.jobid == job.jobid) & (table.c.submit == job.submit) & (table.c.cluster == job.cluster)


_WAS_NOT_SUSPENDED = ~sa.exists().where(_belongs_to_job(t.suspensions))
_IS_ONLY_RUN = (
    (job.end.between(1, NEVER - 1))
    & (job.end_state != int(JobStateFlag.REVOKED))
    & (job.restart_cnt == 0)
    & (sa.func.coalesce(job.array_task_str, "") == "")
    & ~sa.exists().where(_other.jobid == job.jobid, _other.submit != job.submit, _other.cluster == job.cluster)
)


_TRES = job.tres_alloc_str, job.tres_req_str
_JOB_ID, _SUBMIT, _CLUSTER, _STATE, _START, _END, _IS_SIMPLE, _FIRST_SHARED = range(8)
"""The positions in a row of `_group_rows`."""
_ID_OFFSET, _ID_FACTOR = 1 << 31, 1 << 32
_PACKED_KEY = (job.jobid - _ID_OFFSET) * sa.literal(_ID_FACTOR, sa.BigInteger) + job.submit
"""A job ID and a submit time in one signed 64-bit number."""


class Folded(NamedTuple):
    """The totals of alike rows by the key of the first, and the key and end state of each row that is not simple."""

    totals: dict[JobKey, Totals]
    others: list[tuple[int, int, str, int]]


def fold_rows(
    conditions: Sequence[Any],
    cond: DbJobCond,
    selection: Selection,
    txn: RegistryTransaction,
    connection: sa.Connection,
) -> Folded:
    """Fold the job rows that satisfy the SQL `conditions` of the filter `cond`. One statement decides about each."""
    if selection.fold is Fold.USAGE:
        return _fold_usage(conditions, _elapsed(job.start, job.end, cond, txn), connection)
    if selection.fold is Fold.DAYS:
        return _fold_days(conditions, cond, selection.day_starts_s, txn, connection)
    shared = job.array_job_id, job.exitcode, job.nodes, job.jobname, job.account, job.partition, job.timelimit, *_TRES
    is_simple = (job.array_task_id != NO_VAL) & _IS_ONLY_RUN
    groups, others = _group_rows(conditions, is_simple, shared, [job.array_task_id], (), connection)
    return Folded({rows[0][:_STATE]: Totals(len(rows), list(map(_to_task, rows))) for rows in groups}, others)


def _to_task(row: Any) -> Task:
    return Task(row[_JOB_ID], row[-1], row[_SUBMIT], row[_START], row[_END])


def _group_rows(
    conditions: Sequence[Any],
    is_simple: Any,
    shared: Sequence[Any],
    further: Sequence[Any],
    day_starts_s: Sequence[int],
    connection: sa.Connection,
) -> tuple[list[list[Any]], list[Any]]:
    """Return the simple rows in groups with the same day, state and `shared` columns, and `Folded.others`."""
    columns = job.jobid, job.submit, job.cluster, job.end_state, job.start, job.end, sa.case((is_simple, 1), else_=0)
    groups, others, alike = defaultdict(list), [], slice(_FIRST_SHARED, _FIRST_SHARED + len(shared))
    for row in sorted(map(tuple, connection.execute(sa.select(*columns, *shared, *further).where(*conditions)).all())):
        if row[_IS_SIMPLE]:
            groups[row[_CLUSTER], row[_STATE], row[alike], bisect_right(day_starts_s, row[_END])].append(row)
        else:
            others.append(row[:_START])
    return list(groups.values()), others


def _fold_usage(conditions: Sequence[Any], elapsed: Any, connection: sa.Connection) -> Folded:
    """Let the database sum the run times. Each row that is not simple is a group of its own."""
    is_simple = _WAS_NOT_SUSPENDED & (job.end_state != int(JobStateFlag.REVOKED))
    own_key = sa.case((is_simple, sa.null()), else_=_PACKED_KEY).label("own_key")
    sums = sa.func.min(_PACKED_KEY), sa.func.min(job.end_state), sa.func.count(), sa.func.sum(elapsed)
    query = sa.select(own_key, job.cluster, *sums).where(*conditions)
    query = query.group_by(sa.column("own_key"), job.cluster, job.uid, job.associd, job.account, job.tres_alloc_str)
    folded = Folded({}, [])
    for own, cluster, first, state, count, elapsed_s in connection.execute(query).all():
        key = first // _ID_FACTOR + _ID_OFFSET, first % _ID_FACTOR, cluster
        if own is None:
            folded.totals[key] = Totals(count, elapsed_s=int(elapsed_s))
        else:
            folded.others.append((*key, state))
    return folded


def _fold_days(
    conditions: Sequence[Any],
    cond: DbJobCond,
    day_starts_s: Sequence[int],
    txn: RegistryTransaction,
    connection: sa.Connection,
) -> Folded:
    cpu = sa.select(sa.func.sum(step.user_us + step.system_us)).where(_is_step_in_window(cond)).scalar_subquery()
    further = job.eligible, _elapsed(job.start, job.end, cond, txn), cpu
    groups, others = _group_rows(
        conditions, _IS_ONLY_RUN & _WAS_NOT_SUSPENDED, _TRES, further, day_starts_s, connection
    )
    tres_ids = {name: row.id for name, row in txn.registry.tres.items()}
    gpu_steps, folded = _load_gpu_steps(conditions, cond, tres_ids, txn, connection), Folded({}, others)
    for rows in groups:
        *_, starts_s, _, _, allocations, _, eligibles_s, runs_s, cpus_us = zip(*rows, strict=True)
        totals = Totals(len(rows), elapsed_s=int(sum(runs_s)), cpu_us=int(sum(filter(None, cpus_us))))
        times_s = zip(starts_s, eligibles_s, strict=True)
        totals.waits_s = [max(0, start_s - eligible_s) for start_s, eligible_s in times_s if 0 < start_s < NO_VAL]
        for row, run_s in zip(rows, runs_s, strict=True) if gpu_steps else ():
            if (steps := gpu_steps.get(row[:_STATE])) and (
                usage := measure_run(allocations[0], run_s, steps, tres_ids)
            ):
                totals.gpu_measured_s += run_s
                totals.gpu_percent_s += run_s * usage[0]
        folded.totals[rows[0][:_STATE]] = totals
    return folded


class _StepStats(msgspec.Struct):
    in_tot: str | None = None


def _load_gpu_steps(
    conditions: Sequence[Any],
    cond: DbJobCond,
    tres_ids: dict[str, int],
    txn: RegistryTransaction,
    connection: sa.Connection,
) -> dict[JobKey, list[StepUsage]]:
    steps: dict[JobKey, list[StepUsage]] = defaultdict(list)
    if {"gres/gpu", "gres/gpuutil"} <= tres_ids.keys():
        has_gpus = job.tres_alloc_str.like(f"%{tres_ids['gres/gpu']}=%")
        elapsed = _elapsed(step.start, sa.case((step.end == NEVER, job.end), else_=step.end), cond, txn)
        query = sa.select(job.jobid, job.submit, job.cluster, step.stepname, elapsed, step.stats)
        rows = connection.execute(query.where(*conditions, has_gpus, _is_step_in_window(cond))).all()
        decode = msgspec.json.Decoder(_StepStats).decode
        for job_id, submit_s, cluster, name, elapsed_s, stats in rows:
            steps[job_id, submit_s, cluster].append((name, elapsed_s, decode(stats).in_tot if stats else None))
    return steps


def _is_step_in_window(cond: DbJobCond) -> Any:
    return _belongs_to_job(t.steps) & step.start.between(1, cond.usage_end) & (step.end + 0 >= cond.usage_start)


def _elapsed(start: Any, end: Any, cond: DbJobCond, txn: RegistryTransaction) -> Any:
    """Return the SQL expression for the `elapsed` of a record that was never suspended."""
    from_s, until_s = (0, NEVER) if cond.flags & JobCondFlag.NO_TRUNC else (cond.usage_start, cond.usage_end)
    first = sa.case((start < from_s, from_s), else_=start)
    last = sa.case((end < until_s, end), else_=txn.now_s if until_s == NEVER else until_s)
    return sa.case(((start > 0) & (first < last), last - first), else_=0)
