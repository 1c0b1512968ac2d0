"""Maps job and step events to history columns.

Start and end events set different columns, so they can be applied in either order.
"""

from typing import Any

import msgspec

from flurm.accounting.history.schema import NEVER, to_signed
from flurm.core.records.enums import JobState
from flurm.core.records.registry import CPU
from flurm.slurm import step_usage, tres
from protocol import messages as wire
from protocol.constants import JOB_STATE_BASE, NO_VAL, SIG_OOM, JobStateFlag
from protocol.dbd_constants import DbJobFlag

Row = dict[str, Any]
_JOB_FIELDS = """
    account alloc_nodes array_job_id array_max_tasks array_task_id array_task_pending array_task_str constraints
    container env_hash gid het_job_id het_job_offset licenses mcs_label partition priority qos_req req_cpus restart_cnt
    resv_req script_hash segment_size state_reason_prev std_err std_in std_out submit_line timelimit tres_alloc_str
    tres_req_str uid wckey work_dir
""".split()  # noqa: SIM905
_STEP_FIELDS = """
    container cwd nodes req_cpufreq_gov req_cpufreq_max req_cpufreq_min std_err std_in std_out submit_line task_dist
    tres_alloc_str
""".split()  # noqa: SIM905
_KEEP_IF_UNSET = """
    start nodes alloc_nodes alloc_cpus tres_alloc_str env_hash script_hash state_reason_prev submit_line
""".split()  # noqa: SIM905
"""A controller may omit these when it reports a job again, and may not know them for an imported job."""
_EXCLUSIVE = dict(enumerate(("NO", "NODE", "USER", "MCS", "TOPO")))
_OVERSUBSCRIBE = dict(enumerate(("NO", "YES", "OK")))
_START_RECEIVED = int(DbJobFlag.START_R)
_CONTINUATION_FLAGS = tuple(map(int, (JobStateFlag.RESIZING, JobStateFlag.REQUEUE, JobStateFlag.REVOKED)))


def job_start_row(record: wire.DbdJobStart) -> Row:
    """Return the accounting job table's column values for a pending or running job."""
    state = record.job_state & JOB_STATE_BASE
    row = {name: getattr(record, name) for name in _JOB_FIELDS} | {
        "jobid": record.job_id,
        "submit": record.submit_time,
        "eligible": record.eligible_time if record.eligible_time < NO_VAL else 0,
        "start": record.start_time if state and record.nodes and record.start_time < NO_VAL else 0,
        "state": state,
        "associd": record.assoc_id,
        "qosid": record.qos_id,
        "resvid": record.resv_id,
        "flags": record.db_flags | _START_RECEIVED,
        "db_index": to_signed(record.db_index),
        "sluid": to_signed(record.sluid),
        "exclusive": _EXCLUSIVE.get(record.exclusive),
        "oversubscribe": _OVERSUBSCRIBE.get(record.oversubscribe),
        "jobname": record.name or "allocation",
        "nodes": record.nodes,
        "req_mem": to_signed(record.req_mem),
        "alloc_cpus": tres.parse_amounts(record.tres_alloc_str).get(CPU, 0),
    }
    for name in _KEEP_IF_UNSET:
        if not row[name]:
            del row[name]
    return row


def job_end_row(record: wire.DbdJobComplete) -> Row:
    """Return the accounting job table's column values for a completion, requeue or resize."""
    row = {
        "jobid": record.job_id,
        "submit": record.submit_time,
        "end": record.end_time or NEVER,
        "end_state": next((f for f in _CONTINUATION_FLAGS if record.job_state & f), record.job_state & JOB_STATE_BASE),
        "exitcode": record.exit_code,
        "requid": record.req_uid,
        "derived_es": record.comment,
        "admin_comment": record.admin_comment,
        "system_comment": record.system_comment,
        "extra": record.extra,
        "failed_node": record.failed_node,
    }
    # If a run is requeued quickly, slurmctld 22.05 reports its start only in the completion.
    has_run = record.start_time < record.end_time or record.job_state & JobStateFlag.REQUEUE
    if record.nodes and record.start_time and has_run:
        row["start"] = record.start_time
    if record.tres_alloc_str:
        row["tres_alloc_str"] = record.tres_alloc_str
    return row


def _step_key_columns(record: wire.DbdStepStart | wire.DbdStepComplete) -> Row:
    """Return the columns that identify a step's accounting row: job, submit time, step and component."""
    step_id = record.step_id
    return {
        "jobid": step_id.job_id,
        "submit": record.job_submit_time,
        "step": step_id.step_id,
        "component": step_id.step_het_comp,
    }


def step_start_row(record: wire.DbdStepStart) -> Row:
    """Return the accounting step table's column values for a started step."""
    return {
        **_step_key_columns(record),
        **{name: getattr(record, name) for name in _STEP_FIELDS},
        "start": record.start_time,
        "stepname": record.name,
        "nnodes": record.node_cnt,
        "ntasks": record.total_tasks,
        "timelimit": record.time_limit,
    }


def step_end_row(record: wire.DbdStepComplete) -> Row:
    """Return the accounting step table's column values for a finished step."""
    jobacct = record.jobacct
    return _step_key_columns(record) | {
        "end": record.end_time,
        "state": int(_final_step_state(record)),
        "exitcode": record.exit_code,
        "requid": record.req_uid,
        "user_us": jobacct.user_cpu_sec * 1_000_000 + jobacct.user_cpu_usec,
        "system_us": jobacct.sys_cpu_sec * 1_000_000 + jobacct.sys_cpu_usec,
        "stats": _encode_stats(jobacct, record.total_tasks) if jobacct.tres_ids else None,
    }


def _final_step_state(record: wire.DbdStepComplete) -> int:
    """Return the step's final state, derived from its exit code if the record has none."""
    if record.state & JOB_STATE_BASE >= JobState.COMPLETED:
        return record.state & JOB_STATE_BASE
    if record.exit_code == SIG_OOM:
        return JobState.OUT_OF_MEMORY
    return (
        JobState.CANCELLED if record.exit_code & 0x7F else JobState.FAILED if record.exit_code else JobState.COMPLETED
    )


def _encode_stats(jobacct: wire.JobAccounting, tasks: int) -> str:
    """Encode a step's non-empty usage statistics as JSON for the `stats` column."""
    stats = msgspec.structs.asdict(step_usage.to_step_stats(jobacct, tasks))
    return msgspec.json.encode({k.removeprefix("tres_usage_"): value for k, value in stats.items() if value}).decode()
