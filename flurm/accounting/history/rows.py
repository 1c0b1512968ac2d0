"""The columns that reports of jobs and steps set. A start and an end set different ones, so either may be first."""

from __future__ import annotations

from typing import Any

import msgspec

from flurm.accounting import measured, tres
from flurm.accounting.history.schema import NEVER, signed
from flurm.core.records.enums import JobState
from flurm.core.records.registry import CPU
from protocol import messages as wire
from protocol.constants import JOB_STATE_BASE, NO_VAL, SIG_OOM, JobStateFlag
from protocol.dbd_constants import DbJobFlag

__all__ = ["job_end", "job_start", "step_end", "step_start"]

Row = dict[str, Any]
_OF_JOBS = """
    account alloc_nodes array_job_id array_max_tasks array_task_id array_task_pending array_task_str constraints
    container env_hash gid het_job_id het_job_offset licenses mcs_label partition priority qos_req req_cpus restart_cnt
    resv_req script_hash segment_size state_reason_prev std_err std_in std_out submit_line timelimit tres_alloc_str
    tres_req_str uid wckey work_dir
""".split()  # noqa: SIM905
_OF_STEPS = """
    container cwd nodes req_cpufreq_gov req_cpufreq_max req_cpufreq_min std_err std_in std_out submit_line task_dist
    tres_alloc_str
""".split()  # noqa: SIM905
_SAID_ONCE = """
    start nodes alloc_nodes alloc_cpus tres_alloc_str env_hash script_hash state_reason_prev submit_line
""".split()  # noqa: SIM905
"""A controller may leave these out when it tells of a job again, and one that has imported it may not know them."""
_EXCLUSIVE = dict(enumerate(("NO", "NODE", "USER", "MCS", "TOPO")))
_OVERSUBSCRIBE = dict(enumerate(("NO", "YES", "OK")))
_START_RECEIVED = int(DbJobFlag.START_R)
_GOES_ON_ELSEWHERE = tuple(map(int, (JobStateFlag.RESIZING, JobStateFlag.REQUEUE, JobStateFlag.REVOKED)))


def job_start(told: wire.DbdJobStart) -> Row:
    """Of a job that waits or runs."""
    state = told.job_state & JOB_STATE_BASE
    row = {name: getattr(told, name) for name in _OF_JOBS} | {
        "jobid": told.job_id,
        "submit": told.submit_time,
        "eligible": told.eligible_time if told.eligible_time < NO_VAL else 0,
        "start": told.start_time if state and told.nodes and told.start_time < NO_VAL else 0,
        "state": state,
        "associd": told.assoc_id,
        "qosid": told.qos_id,
        "resvid": told.resv_id,
        "flags": told.db_flags | _START_RECEIVED,
        "db_index": signed(told.db_index),
        "sluid": signed(told.sluid),
        "exclusive": _EXCLUSIVE.get(told.exclusive),
        "oversubscribe": _OVERSUBSCRIBE.get(told.oversubscribe),
        "jobname": told.name or "allocation",
        "nodes": told.nodes,
        "req_mem": signed(told.req_mem),
        "alloc_cpus": tres.amounts(told.tres_alloc_str).get(CPU, 0),
    }
    for name in _SAID_ONCE:
        if not row[name]:
            del row[name]
    return row


def job_end(told: wire.DbdJobComplete) -> Row:
    """Of a job that has ended, or goes on in another row. Of a run that is soon requeued, slurmctld 22.05 tells only
    here that it has begun."""
    row = {
        "jobid": told.job_id,
        "submit": told.submit_time,
        "end": told.end_time or NEVER,
        "end_state": next((f for f in _GOES_ON_ELSEWHERE if told.job_state & f), told.job_state & JOB_STATE_BASE),
        "exitcode": told.exit_code,
        "requid": told.req_uid,
        "derived_es": told.comment,
        "admin_comment": told.admin_comment,
        "system_comment": told.system_comment,
        "extra": told.extra,
        "failed_node": told.failed_node,
    }
    has_run = told.start_time < told.end_time or told.job_state & JobStateFlag.REQUEUE
    if told.nodes and told.start_time and has_run:
        row["start"] = told.start_time
    if told.tres_alloc_str:
        row["tres_alloc_str"] = told.tres_alloc_str
    return row


def _step(told: wire.DbdStepStart | wire.DbdStepComplete) -> Row:
    which = told.step_id
    return {
        "jobid": which.job_id,
        "submit": told.job_submit_time,
        "step": which.step_id,
        "component": which.step_het_comp,
    }


def step_start(told: wire.DbdStepStart) -> Row:
    """Of a step that runs."""
    return {
        **_step(told),
        **{name: getattr(told, name) for name in _OF_STEPS},
        "start": told.start_time,
        "stepname": told.name,
        "nnodes": told.node_cnt,
        "ntasks": told.total_tasks,
        "timelimit": told.time_limit,
    }


def step_end(told: wire.DbdStepComplete) -> Row:
    """Of a step that has ended."""
    used = told.jobacct
    return _step(told) | {
        "end": told.end_time,
        "state": int(_state_of(told)),
        "exitcode": told.exit_code,
        "requid": told.req_uid,
        "user_us": used.user_cpu_sec * 1_000_000 + used.user_cpu_usec,
        "system_us": used.sys_cpu_sec * 1_000_000 + used.sys_cpu_usec,
        "stats": _stats(used, told.total_tasks) if used.tres_ids else None,
    }


def _state_of(told: wire.DbdStepComplete) -> int:
    if told.state & JOB_STATE_BASE >= JobState.COMPLETED:
        return told.state & JOB_STATE_BASE
    if told.exit_code == SIG_OOM:
        return JobState.OUT_OF_MEMORY
    return JobState.CANCELLED if told.exit_code & 0x7F else JobState.FAILED if told.exit_code else JobState.COMPLETED


def _stats(used: wire.JobAccounting, tasks: int) -> str:
    stats = msgspec.structs.asdict(measured.stats_of(used, tasks))
    return msgspec.json.encode({k.removeprefix("tres_usage_"): value for k, value in stats.items() if value}).decode()
