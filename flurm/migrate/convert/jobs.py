"""Conversion of slurmctld's `JobInfo`, the record behind squeue and scontrol, to a FLURM job.

The `JobSpec` can be filled in only as far as clients see the original request. Versions 22.05 to 26.05 differ only by a
few added fields, so one table serves all.
"""

import re
import shlex
from collections.abc import Callable

from flurm.bridge.jobs.fields import fields_from_info, split_fields
from flurm.core.jobs.lifecycle import HOLD_FLAGS
from flurm.core.jobs.submission import FAILURE_HOLD_SUFFIX, REQUEUED_HELD
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import NO_PAUSE, ArrayTask, Job, JobSpec, Script, SuspendState
from flurm.core.select import licenses
from flurm.migrate.convert.allocations import convert_allocation, job_node_names, parse_node_list
from protocol.constants import (
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    JobReason,
    JobStateFlag,
)
from protocol.constants import JobFlag as BitFlag
from protocol.messages import JobInfo
from protocol.versions import Version

UserNameLookup = Callable[[int], str | None]

_BASE_STATE = 0xFF
_STATUS_FLAGS = (
    BitFlag.TRES_STR_CALC | BitFlag.ACCRUE_OVER | BitFlag.WAS_RUNNING | BitFlag.DEPENDENT
    | BitFlag.PART_ASSIGNED | BitFlag.BACKFILL_SCHED | BitFlag.BACKFILL_LAST | BitFlag.BACKFILL_TEST
    | BitFlag.CRON_JOB | BitFlag.HAS_STATE_DIR | BitFlag.HET_JOB_FLAG | BitFlag.TOP_PRIO_TMP
    | BitFlag.IMPLICIT_MAX_NODES | BitFlag.MAGNETIC | BitFlag.NEED_MORE_FEATURES
)  # fmt: skip
"""Flags that describe a job's status, as opposed to its submission options."""


def job_id_of(info: JobInfo) -> int:
    """Return the job's ID, which is in `step_id` from 25.11 on."""
    return info.job_id or info.step_id.job_id


def runs_script(info: JobInfo) -> bool:
    """Return whether a job runs a batch script. In a heterogeneous job, only the leader does."""
    return bool(info.batch_flag) and info.het_job_id in (0, job_id_of(info))


def convert_request(info: JobInfo, version: int, user_name: UserNameLookup) -> tuple[JobSpec, Script]:
    """Rebuild a job's (spec, script) from its info record, without the script text and the environment."""
    state = JobState(info.job_state & _BASE_STATE)
    spec_fields, script_fields = split_fields(fields_from_info(info))
    defaulted = {name for name in ("mem_per_tres", "cpus_per_tres") if _is_per_gpu_default(getattr(info, name))}
    spec_fields = {name: value for name, value in spec_fields.items() if name not in defaulted}
    flags = BitFlag(info.bitflags)
    spec = JobSpec(
        user_id=info.user_id,
        group_id=info.group_id,
        user_name=info.user_name or user_name(info.user_id),
        partitions=tuple(part for part in (info.partition or "").split(",") if part),
        time_limit_min=_none_if_unset(info.time_limit, (NO_VAL,)),
        begin_s=_begin_s(info, state),
        mail_user=info.mail_user if info.mail_type else None,
        bit_flags=int(flags & ~_STATUS_FLAGS),
        protocol_version=info.start_protocol_ver,
        kill_invalid_dependency=_kill_invalid_dependency(flags),
        memory_is_default="mem_per_tres" in defaulted and not info.pn_min_memory and not flags & BitFlag.MEM_SET,
    )
    paths = {name: _none_if_empty(getattr(info, name)) for name in ("std_in", "std_out", "std_err")}
    script = Script(argv=_script_argv(info, version)).with_(**script_fields, **paths)
    spec = spec.with_(**spec_fields, **_size_fields(info, state))
    if "|" in (spec.licenses or "") and info.licenses_allocated and state is not JobState.PENDING:
        spec = licenses.with_choice(spec, info.licenses_allocated)
    return spec, script


def _is_per_gpu_default(value: str | None) -> bool:
    """Return whether a per-GPU value comes from DefMemPerGPU or DefCpuPerGPU instead of the user.

    slurmctld reports these defaults for every job that it has tried to schedule. A user's value begins with `gres`.
    """
    return (value or "").startswith("gpu:")


def _none_if_empty(value: str | None) -> str | None:
    """Return the string, or None if it is empty or Slurm's `(null)`."""
    return None if value in (None, "", "(null)") else value


def _none_if_unset(value: int, unset: tuple[int, ...]) -> int | None:
    """Return `value`, or None if it is one of the `unset` markers."""
    return None if value in unset else value


def _size_fields(info: JobInfo, state: JobState) -> dict[str, object]:
    """Return the spec fields for the requested CPUs, nodes, tasks and memory.

    For a started job the plain fields describe the allocation, so the request is read from its TRES string.
    """
    min_nodes = _tres_count(info.tres_req_str, "node") or max(info.num_nodes, 1)
    min_cpus = _tres_count(info.tres_req_str, "cpu") or max(info.num_cpus, 1)
    cpus_per_task = _cpus_per_task(info)
    is_pending = state is JobState.PENDING
    tasks = _requested_tasks(info, min_nodes)
    implied_cpus = max((cpus_per_task or 1) * (info.ntasks_per_node or 1), 1)
    per_cpu = bool(info.pn_min_memory & MEM_PER_CPU)
    is_per_gpu = info.mem_per_tres and not _is_per_gpu_default(info.mem_per_tres)
    memory_mib = None if is_per_gpu else info.pn_min_memory & ~MEM_PER_CPU
    return {
        "min_nodes": min_nodes,
        "max_nodes": _max_nodes(info, min_nodes),
        "node_counts": tuple(bit_indexes(info.job_size_str.mask)) if is_pending and info.job_size_str else (),
        "min_cpus": min_cpus,
        "overcommit": (tasks or 0) > max(min_cpus, info.num_cpus),
        "num_tasks": tasks,
        "cpus_per_task": cpus_per_task,
        "min_cpus_per_node": info.pn_min_cpus if implied_cpus < info.pn_min_cpus < NO_VAL16 else None,
        "memory_per_cpu_mib": memory_mib if per_cpu else None,
        "memory_per_node_mib": None if per_cpu else memory_mib,
    }


def _cpus_per_task(info: JobInfo) -> int | None:
    """Return the CPUs per task if set by -c or raised by MaxMemPerCPU, a plugin or an update, else None.

    A value that was only derived from GPUs is ignored.
    """
    is_raised = info.cpus_per_task > 1 and not (info.cpus_per_tres and info.tres_per_task)
    return _none_if_unset(info.cpus_per_task, (NO_VAL16,)) if is_raised or info.bitflags & BitFlag.CPUS_SET else None


def _requested_tasks(info: JobInfo, min_nodes: int) -> int | None:
    """Return the requested task count, or None if slurmctld only reports its default of one per node."""
    reported = _none_if_unset(info.num_tasks, (NO_VAL,))
    if info.bitflags & BitFlag.NTASKS_SET or 0 < info.ntasks_per_tres < NO_VAL16:
        return reported
    if 0 < info.ntasks_per_node < NO_VAL16:
        return info.ntasks_per_node * min_nodes
    return (
        reported if (reported or 0) > max(min_nodes, info.num_nodes, _tres_count(info.tres_alloc_str, "node")) else None
    )


def _max_nodes(info: JobInfo, min_nodes: int) -> int | None:
    """Return the requested maximum node count, or None if there is none or it is unknown."""
    # A job gets as many nodes as it allows, so ignore the bound that slurmctld derives from its tasks.
    if info.bitflags & BitFlag.IMPLICIT_MAX_NODES:
        return None
    if info.job_state & _BASE_STATE == JobState.PENDING and not info.job_state & JobFlag.COMPLETING:
        return _none_if_unset(info.max_nodes, (0, NO_VAL))
    # A started job reports no maximum. If it got exactly its minimum, assume that this is the maximum too.
    return min_nodes if _tres_count(info.tres_alloc_str, "node") == min_nodes else None


def _tres_count(tres: str | None, name: str) -> int:
    """Return the count of `name` in a TRES string, or 0 if it is absent."""
    match = re.search(rf"(?:^|,){name}=([0-9]+)(?:,|$)", tres or "")
    return int(match[1]) if match else 0


def _script_argv(info: JobInfo, version: int) -> tuple[str, ...]:
    """Return the script's path and arguments.

    Up to 22.05, `command` holds both. In later versions the arguments must be taken from the submit line.
    """
    if not info.command:
        return ()
    if version <= Version.V22_05:
        return tuple(info.command.split(" "))
    try:
        args = shlex.split(info.submit_line or "")
    except ValueError:
        args = []
    base = info.command.rpartition("/")[2]
    position = next((i for i, arg in enumerate(args) if i and arg.rpartition("/")[2] == base), len(args))
    return (info.command, *args[position + 1 :])


def _begin_s(info: JobInfo, state: JobState) -> int:
    """Infer a pending job's --begin time from a deferred eligible time, which has no other cause, or 0."""
    if state is not JobState.PENDING or info.state_reason in _ELIGIBLE_REASONS:
        return 0
    return info.eligible_time if info.eligible_time > info.submit_time and info.eligible_time == info.start_time else 0


_ELIGIBLE_REASONS = (JobReason.PRIORITY, JobReason.RESOURCES, JobReason.ARRAY_TASK_LIMIT)
"""The pending reasons of jobs that are already eligible."""


def _kill_invalid_dependency(flags: BitFlag) -> bool | None:
    """Return the value of --kill-on-invalid-dep, or None if it was not given."""
    if flags & BitFlag.KILL_INV_DEP:
        return True
    return False if flags & BitFlag.NO_KILL_INV_DEP else None


def convert_job(
    info: JobInfo, spec: JobSpec, script: Script, cluster: Cluster, array: ArrayTask | None, fetched_s: int
) -> Job:
    """Build a FLURM job in the state that slurmctld reported at `fetched_s`.

    A running job is treated as already launched. Raises LookupError if the job holds an allocation but none of its
    nodes is in the cluster.
    """
    state = JobState(info.job_state & _BASE_STATE)
    completing = bool(info.job_state & JobFlag.COMPLETING)
    is_allocated = state in (JobState.RUNNING, JobState.SUSPENDED) or completing
    allocation = convert_allocation(info, cluster) if info.nodes and (is_allocated or state.is_finished) else None
    if allocation is None and is_allocated:
        raise LookupError(f"job {job_id_of(info)} runs on {info.nodes}")
    is_pending, is_suspended = state is JobState.PENDING, state is JobState.SUSPENDED
    allocation = allocation and allocation.with_(is_idle=is_suspended)
    is_preempted = state is JobState.RUNNING and info.preempt_time >= info.start_time > 0
    is_held = not info.priority and (is_pending or info.state_reason in (JobReason.HELD, JobReason.HELD_USER))
    mask = allocation.node_mask if allocation is not None and completing else 0
    return Job(
        id=job_id_of(info),
        spec=spec,
        script=script,
        state=state,
        flags=JobFlag(info.job_state & _IMPORTED_FLAGS),
        reason=_convert_reason(info.state_reason),
        reason_text=info.state_desc,
        priority=info.priority or int(is_suspended and not is_held),
        suspension=_suspension_state(info, is_suspended=is_suspended) if is_allocated else NO_PAUSE,
        hold=_hold_type(info) if is_held else None,
        array=array,
        partition=spec.partitions[0] if spec.partitions else "",
        time_limit_min=None if is_pending else info.time_limit,
        submit_s=info.submit_time,
        queued_s=0 if is_pending else info.resize_time,
        eligible_s=info.eligible_time,
        accrue_s=info.accrue_time or fetched_s if is_pending else 0,
        start_s=info.start_time,
        end_s=0 if is_pending else info.end_time,
        preempted_s=info.preempt_time if is_preempted else 0,
        warned_s=info.end_time if is_preempted else 0,
        last_evaluated_s=info.last_sched_eval,
        scheduled_by=_scheduled_by(info),
        planned_nodes=cluster.mask_of([name for name in parse_node_list(info.sched_nodes) if name in cluster.nodes]),
        allocation=allocation,
        node_names=job_node_names(info, allocation, cluster),
        launch=_launch_state(info, state),
        completing=mask,
        exit_status=info.exit_code,
        derived_exit_status=info.derived_ec,
        restarts=info.restart_cnt,
        requeue_held=is_pending and _was_held_when_requeued(info),
        is_magnetic=bool(info.bitflags & BitFlag.MAGNETIC and spec.reservation) and not is_pending,
        het_components=het_component_ids(info),
    )


def _suspension_state(info: JobInfo, *, is_suspended: bool) -> SuspendState:
    """Return an imported job's suspension times and cause. Priority 0 marks a manual suspension."""
    is_stopped = bool(info.job_state & JobStateFlag.STOPPED)
    return SuspendState(
        info.suspend_time, info.pre_sus_time, is_manual=is_suspended and not info.priority, by_signal=is_stopped
    )


def het_component_ids(info: JobInfo) -> tuple[int, ...]:
    """Return the job IDs of all components of a heterogeneous job, leader first; empty for other jobs."""
    if not info.het_job_id:
        return ()
    ranges = re.findall(r"([0-9]+)(?:-([0-9]+))?", info.het_job_id_set or "")
    ids = (job_id for first, last in ranges for job_id in range(int(first), int(last or first) + 1))
    return info.het_job_id, *(job_id for job_id in ids if job_id != info.het_job_id)


_IMPORTED_FLAGS = int(JobFlag.COMPLETING | JobFlag.LAUNCH_FAILED | HOLD_FLAGS)


def _was_held_when_requeued(info: JobInfo) -> bool:
    """Return whether slurmctld held a job on requeueing it, judging by its flags or reason text."""
    return bool(info.job_state & JobFlag.REQUEUE_HOLD) or (info.state_desc or "").endswith(
        (REQUEUED_HELD, FAILURE_HOLD_SUFFIX)
    )


def _convert_reason(number: int) -> Reason:
    """Convert slurmctld's job reason code to FLURM's `Reason`, or NONE if it has no equivalent."""
    try:
        return Reason(JobReason(number).text)
    except ValueError:
        return Reason.NONE


def _hold_type(info: JobInfo) -> str:
    """Return "admin" if a held job's reason is JobHeldAdmin, otherwise "user"."""
    return "admin" if info.state_reason == JobReason.HELD else "user"


def _scheduled_by(info: JobInfo) -> str | None:
    """Return the scheduler that started the job ("Backfill" or "Main"), or None."""
    if info.bitflags & BitFlag.BACKFILL_SCHED:
        return "Backfill"
    return "Main" if info.start_time and info.job_state & _BASE_STATE else None


def _launch_state(info: JobInfo, state: JobState) -> str | None:
    """Return whether an imported job's batch script is still to be sent ("wanted") or is "sent".

    It is "wanted" while the job is CONFIGURING, and None if the job is not running a script. Sending the script again
    is safe: a node that already has it reports that.
    """
    has_started = state in (JobState.RUNNING, JobState.SUSPENDED)
    if not has_started or info.job_state & JobFlag.COMPLETING or not runs_script(info):
        return None
    return "wanted" if info.job_state & JobFlag.CONFIGURING else "sent"


_OPEN_MODE = re.compile(rb"^#SBATCH\b.*--open-mode[= ](?:(a)|t)", re.M)


def parse_open_mode(script: bytes) -> int:
    """Return the script's `#SBATCH --open-mode`: 1 for append, 2 for truncate, 0 if it has none."""
    match = _OPEN_MODE.search(script)
    return 0 if match is None else 1 if match[1] else 2
