"""Reconstructs the runs of jobs from their accounting records."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import pairwise

from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.gres import MILLIGPU, MILLIGPUS_PER_GPU, round_gpus
from flurm.core.records.registry import MEMORY
from flurm.slurm.gpu_usage import measure_run
from flurm.slurm.run_records import CAUSE_BY_STATE, JobRuns, decode_comment
from flurm.slurm.sanitize import restore_record
from flurm.slurm.tres import parse_amounts
from protocol.constants import JOB_STATE_BASE, NO_VAL, JobState, JobStateFlag
from protocol.dbd_constants import JobCondFlag
from protocol.hostlist import expand
from protocol.messages import DbJob, SelectedStep, StepId

MAX_SELECTED_JOBS = 1000
MAX_REQUEUE_GAP_S = 600
"""slurmctld starts the next record of a job only after its nodes have been cleaned up."""
_CONTINUED_STATES = (JobStateFlag.REQUEUE, JobStateFlag.RESIZING, JobState.NODE_FAIL, JobState.PREEMPTED)


def runs_by_job(records: list[DbJob], tres_ids: dict[str, int]) -> dict[int, JobRuns]:
    """Return the runs of each job that has any, by job ID."""
    by_id: dict[int, list[DbJob]] = defaultdict(list)
    for record in sorted(records, key=lambda record: record.submit):
        restore_record(record)
        earlier = by_id[record.jobid]
        if earlier and not _is_same_job(earlier[-1], record):
            earlier.clear()
        earlier.append(record)
    return {job_id: _to_job_runs(rows, tres_ids) for job_id, rows in by_id.items() if any(map(_is_ended_run, rows))}


def find_first_submissions(latest: Iterable[DbJob], fetch: Callable[..., list[DbJob]]) -> dict[tuple[int, int], int]:
    """Return when restarted jobs were submitted, by the job ID and submit time of their latest record.

    That time is when the latest run was queued. `fetch` takes the `flags` and `step_list` of a query.
    """
    ids, first_s = sorted({record.jobid for record in latest if record.restart_cnt}), dict[tuple[int, int], int]()
    for batch in (ids[start : start + MAX_SELECTED_JOBS] for start in range(0, len(ids), MAX_SELECTED_JOBS)):
        selectors = [SelectedStep(StepId(0, job_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL) for job_id in batch]
        records = fetch(flags=JobCondFlag.DUP | JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC, step_list=selectors)
        records.sort(key=lambda record: (record.jobid, record.submit))
        for earlier, later in pairwise(records):
            if earlier.jobid == later.jobid and _is_same_job(earlier, later):
                first_s[later.jobid, later.submit] = first_s.get((earlier.jobid, earlier.submit), earlier.submit)
    return first_s


def _is_same_job(earlier: DbJob, later: DbJob) -> bool:
    """Tell a job's next record from a new job that reuses the ID. Old slurmdbd releases store no restart count."""
    was_continued = earlier.state in _CONTINUED_STATES or decode_comment(earlier.system_comment) is not None
    follows = was_continued and later.submit <= earlier.end + MAX_REQUEUE_GAP_S
    return earlier.uid == later.uid and (later.restart_cnt > earlier.restart_cnt or follows)


def _nodes(record: DbJob) -> tuple[str, ...]:
    return tuple(expand(record.nodes)) if record.nodes and record.nodes != "None assigned" else ()


def _is_ended_run(record: DbJob) -> bool:
    return bool(record.end and record.state != JobStateFlag.RESIZING and _nodes(record))


def _to_job_runs(records: list[DbJob], tres_ids: dict[str, int]) -> JobRuns:
    runs: list[JobRun] = []
    start_s, gpu_usage = 0, {}
    for record in records:
        start_s = start_s or record.start
        if _is_ended_run(record):
            runs.append(_to_run(record, max(record.restart_cnt, runs[-1].number + 1 if runs else 0), start_s))
            if usage := measure_gpu_usage(record, tres_ids):
                gpu_usage[runs[-1].number] = usage
        if record.state != JobStateFlag.RESIZING:
            start_s = 0
    comments = [comment for record in records if (comment := decode_comment(record.system_comment))]
    ends = {number: pair for comment in comments for number, pair in comment.output_ends.items()}
    last = next(filter(_is_ended_run, reversed(records)))
    return JobRuns(
        job_id=last.jobid,
        array_job_id=last.array_job_id,
        task_id=None if last.array_task_id == NO_VAL else last.array_task_id,
        user_id=last.uid,
        group_id=last.gid,
        name=last.jobname or "",
        runs=tuple(
            run.with_(stdout_end=pair[0], stderr_end=pair[1]) if (pair := ends.get(run.number)) else run for run in runs
        ),
        running_on=None if records[-1].end else next(iter(_nodes(records[-1])), None),
        is_batch=bool(last.std_out) or any(step.stepname == "batch" for step in last.steps),
        work_dir=last.work_dir,
        std_out=last.std_out or None,
        std_err=last.std_err or None,
        output_start=comments[-1].output_start if comments else None,
        memory_per_node_mib=parse_amounts(last.tres_alloc_str).get(MEMORY, 0) // len(runs[-1].nodes),
        time_limit_min=last.timelimit if last.timelimit < NO_VAL else 0,
        retries=comments[-1].retries if comments else 0,
        stall_timeout_s=comments[-1].stall_timeout_s if comments else 0,
        gpu_usage=gpu_usage,
    )


def count_recorded_gpus(tres: str | None, tres_ids: dict[str, int]) -> float:
    """Return the GPUs in a record's TRES string, including a part of one."""
    amounts = parse_amounts(tres)
    whole, parts = (max(0, amounts.get(tres_ids.get(f"gres/{name}", 0), 0)) for name in ("gpu", MILLIGPU))
    return round_gpus(whole + parts / MILLIGPUS_PER_GPU)


def measure_gpu_usage(record: DbJob, tres_ids: dict[str, int]) -> tuple[int, int] | None:
    """Return a run's mean utilization per GPU and its peak GPU memory in MiB, or None if they are incomplete."""
    steps = ((step.stepname, step.elapsed, step.stats.tres_usage_in_tot) for step in record.steps)
    return measure_run(record.tres_alloc_str, record.elapsed, steps, tres_ids)


def _to_run(record: DbJob, number: int, start_s: int) -> JobRun:
    comment = decode_comment(record.system_comment)
    peaks = [parse_amounts(step.stats.tres_usage_in_max).get(MEMORY, 0) for step in record.steps]
    return JobRun(
        number,
        comment.cause if comment else CAUSE_BY_STATE.get(record.state & JOB_STATE_BASE, RunCause.REQUEUED),
        min(start_s, record.end),
        record.end,
        _nodes(record),
        record.exitcode,
        failed_nodes=(record.failed_node,) if record.failed_node else (),
        idle_gpus=comment.idle_gpus if comment else None,
        full_disk=comment.full_disk if comment else None,
        overdrawn_by=comment.overdrawn_by if comment else 0,
        peak_memory_bytes=max([0, *peaks]),
    )
