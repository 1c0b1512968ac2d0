"""One job of a slurmctld, as squeue and scontrol are told of it, as a job of FLURM's.

What a user asked for is told only as far as clients show it: that is what a `JobSpec` can be filled with. From 22.05 to
26.05 the fields are the same but for a few that were added, so one table does for all.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable

from flurm.bridge.importing.holdings import allocation_of, names_of, node_names
from flurm.bridge.jobs.fields import split, told
from flurm.core.jobs.lifecycle import HOLD_FLAGS
from flurm.core.jobs.submission import AFTER_A_FAILURE, REQUEUED_HELD
from flurm.core.places import licenses
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import NO_PAUSE, ArrayTask, Job, JobSpec, Pause, Script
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

__all__ = ["UserName", "job_id_of", "job_of", "open_mode_of", "parts_of", "request_of", "runs_script"]

UserName = Callable[[int], str | None]

_BASE_STATE = 0xFF
_WORKED_OUT = (
    BitFlag.TRES_STR_CALC | BitFlag.ACCRUE_OVER | BitFlag.WAS_RUNNING | BitFlag.DEPENDENT
    | BitFlag.PART_ASSIGNED | BitFlag.BACKFILL_SCHED | BitFlag.BACKFILL_LAST | BitFlag.BACKFILL_TEST
    | BitFlag.CRON_JOB | BitFlag.HAS_STATE_DIR | BitFlag.HET_JOB_FLAG | BitFlag.TOP_PRIO_TMP
    | BitFlag.IMPLICIT_MAX_NODES | BitFlag.MAGNETIC | BitFlag.NEED_MORE_FEATURES
)  # fmt: skip
"""Flags that tell how a job stands, not how it was submitted."""


def job_id_of(info: JobInfo) -> int:
    """The job's id, which from 25.11 on is told elsewhere."""
    return info.job_id or info.step_id.job_id


def runs_script(info: JobInfo) -> bool:
    """Whether it is a batch job, and no further part of a heterogeneous one."""
    return bool(info.batch_flag) and info.het_job_id in (0, job_id_of(info))


def request_of(info: JobInfo, version: int, user_name: UserName) -> tuple[JobSpec, Script]:
    """What the job asks for, as far as clients are told; without its texts of script and environment."""
    state = JobState(info.job_state & _BASE_STATE)
    asked_for, own = split(told(info))
    by_default = {name for name in ("mem_per_tres", "cpus_per_tres") if _is_default(getattr(info, name))}
    asked_for = {name: value for name, value in asked_for.items() if name not in by_default}
    flags = BitFlag(info.bitflags)
    spec = JobSpec(
        user_id=info.user_id,
        group_id=info.group_id,
        user_name=info.user_name or user_name(info.user_id),
        partitions=tuple(part for part in (info.partition or "").split(",") if part),
        time_limit_min=_given(info.time_limit, (NO_VAL,)),
        begin_s=_begin_s(info, state),
        mail_user=info.mail_user if info.mail_type else None,
        bit_flags=int(flags & ~_WORKED_OUT),
        protocol_version=info.start_protocol_ver,
        kill_invalid_dependency=_kill_invalid_dependency(flags),
        memory_is_default="mem_per_tres" in by_default and not info.pn_min_memory and not flags & BitFlag.MEM_SET,
    )
    paths = {name: _text(getattr(info, name)) for name in ("std_in", "std_out", "std_err")}
    script = Script(argv=_arguments(info, version)).with_(**own, **paths)
    spec = spec.with_(**asked_for, **_size(info, state))
    if "|" in (spec.licenses or "") and info.licenses_allocated and state is not JobState.PENDING:
        spec = licenses.chosen(spec, info.licenses_allocated)
    return spec, script


def _is_default(for_each_gpu: str | None) -> bool:
    """DefMemPerGPU and DefCpuPerGPU are told of each job that the scheduler has tried, whatever else it asks for. What
    a user says of that kind begins with `gres`."""
    return (for_each_gpu or "").startswith("gpu:")


def _text(value: str | None) -> str | None:
    return None if value in (None, "", "(null)") else value


def _given(value: int, unset: tuple[int, ...]) -> int | None:
    return None if value in unset else value


def _size(info: JobInfo, state: JobState) -> dict[str, object]:
    """CPUs, nodes, tasks and memory: of a job that has started, what it holds is told, and what it asked for stands
    in its TRES."""
    min_nodes = _count(info.tres_req_str, "node") or max(info.num_nodes, 1)
    min_cpus = _count(info.tres_req_str, "cpu") or max(info.num_cpus, 1)
    cpus_per_task = _cpus_per_task(info)
    waits = state is JobState.PENDING
    tasks = _tasks(info, min_nodes)
    least_cpus = max((cpus_per_task or 1) * (info.ntasks_per_node or 1), 1)
    per_cpu = bool(info.pn_min_memory & MEM_PER_CPU)
    is_by_gpu = info.mem_per_tres and not _is_default(info.mem_per_tres)
    memory_mib = None if is_by_gpu else info.pn_min_memory & ~MEM_PER_CPU
    return {
        "min_nodes": min_nodes,
        "max_nodes": _max_nodes(info, min_nodes),
        "node_counts": tuple(bits_of(info.job_size_str.mask)) if waits and info.job_size_str else (),
        "min_cpus": min_cpus,
        "overcommit": (tasks or 0) > max(min_cpus, info.num_cpus),
        "num_tasks": tasks,
        "cpus_per_task": cpus_per_task,
        "min_cpus_per_node": info.pn_min_cpus if least_cpus < info.pn_min_cpus < NO_VAL16 else None,
        "memory_per_cpu_mib": memory_mib if per_cpu else None,
        "memory_per_node_mib": None if per_cpu else memory_mib,
    }


def _cpus_per_task(info: JobInfo) -> int | None:
    """Without -c as well, where MaxMemPerCPU, a plugin or an update has raised it; not where it follows from GPUs."""
    is_raised = info.cpus_per_task > 1 and not (info.cpus_per_tres and info.tres_per_task)
    return _given(info.cpus_per_task, (NO_VAL16,)) if is_raised or info.bitflags & BitFlag.CPUS_SET else None


def _tasks(info: JobInfo, min_nodes: int) -> int | None:
    """A number is told of every job. Of one that has asked for none, it is that of its nodes."""
    told = _given(info.num_tasks, (NO_VAL,))
    if info.bitflags & BitFlag.NTASKS_SET or 0 < info.ntasks_per_tres < NO_VAL16:
        return told
    if 0 < info.ntasks_per_node < NO_VAL16:
        return info.ntasks_per_node * min_nodes
    return told if (told or 0) > max(min_nodes, info.num_nodes, _count(info.tres_alloc_str, "node")) else None


def _max_nodes(info: JobInfo, min_nodes: int) -> int | None:
    """A job takes as many nodes as it may, so the bound that slurmctld makes of its tasks must not count. Of one that
    has nodes none is told: where it has the fewest that it asked for, that is taken for its bound."""
    if info.bitflags & BitFlag.IMPLICIT_MAX_NODES:
        return None
    if info.job_state & (_BASE_STATE | JobFlag.COMPLETING) == JobState.PENDING:
        return _given(info.max_nodes, (0, NO_VAL))
    return min_nodes if _count(info.tres_alloc_str, "node") == min_nodes else None


def _count(tres: str | None, name: str) -> int:
    found = re.search(rf"(?:^|,){name}=([0-9]+)(?:,|$)", tres or "")
    return int(found[1]) if found else 0


def _arguments(info: JobInfo, version: int) -> tuple[str, ...]:
    """The script and its arguments: one text up to 22.05, later the script alone, and the arguments are where the
    submission's command line is told."""
    if not info.command:
        return ()
    if version <= Version.V22_05:
        return tuple(info.command.split(" "))
    try:
        line = shlex.split(info.submit_line or "")
    except ValueError:
        line = []
    base = info.command.rpartition("/")[2]
    place = next((i for i, word in enumerate(line) if i and word.rpartition("/")[2] == base), len(line))
    return (info.command, *line[place + 1 :])


def _begin_s(info: JobInfo, state: JobState) -> int:
    """The begin time of a job that waits for it: nobody is eligible in the future for another reason."""
    if state is not JobState.PENDING or info.state_reason in _ELIGIBLE:
        return 0
    return info.eligible_time if info.eligible_time > info.submit_time and info.eligible_time == info.start_time else 0


_ELIGIBLE = (JobReason.PRIORITY, JobReason.RESOURCES, JobReason.ARRAY_TASK_LIMIT)
"""Reasons of jobs that only wait for their turn."""


def _kill_invalid_dependency(flags: BitFlag) -> bool | None:
    if flags & BitFlag.KILL_INV_DEP:
        return True
    return False if flags & BitFlag.NO_KILL_INV_DEP else None


def job_of(
    info: JobInfo, spec: JobSpec, script: Script, cluster: Cluster, array: ArrayTask | None, asked_s: int
) -> Job:
    """The job as it stands: what runs goes on, and is taken for launched.

    Raises LookupError where it holds something, but of no node that the cluster has.
    """
    state = JobState(info.job_state & _BASE_STATE)
    completing = bool(info.job_state & JobFlag.COMPLETING)
    holds = state in (JobState.RUNNING, JobState.SUSPENDED) or completing
    allocation = allocation_of(info, cluster) if info.nodes and (holds or state.is_finished) else None
    if allocation is None and holds:
        raise LookupError(f"job {job_id_of(info)} runs on {info.nodes}")
    waits, stands = state is JobState.PENDING, state is JobState.SUSPENDED
    allocation = allocation and allocation.with_(is_idle=stands)
    has_notice = state is JobState.RUNNING and info.preempt_time >= info.start_time > 0
    is_held = not info.priority and (waits or info.state_reason in (JobReason.HELD, JobReason.HELD_USER))
    mask = allocation.node_mask if allocation is not None and completing else 0
    return Job(
        id=job_id_of(info),
        spec=spec,
        script=script,
        state=state,
        flags=JobFlag(info.job_state & _KEPT_FLAGS),
        reason=_reason(info.state_reason),
        reason_text=info.state_desc,
        priority=info.priority or int(stands and not is_held),
        pause=_pause(info, stands=stands) if holds else NO_PAUSE,
        hold=_hold(info) if is_held else None,
        array=array,
        partition=spec.partitions[0] if spec.partitions else "",
        time_limit_min=None if waits else info.time_limit,
        submit_s=info.submit_time,
        queued_s=0 if waits else info.resize_time,
        eligible_s=info.eligible_time,
        ageless_s=info.accrue_time or asked_s if waits else 0,
        start_s=info.start_time,
        end_s=0 if waits else info.end_time,
        preempted_s=info.preempt_time if has_notice else 0,
        warned_s=info.end_time if has_notice else 0,
        last_evaluated_s=info.last_sched_eval,
        scheduled_by=_scheduled_by(info),
        planned_nodes=cluster.mask_of([name for name in names_of(info.sched_nodes) if name in cluster.nodes]),
        allocation=allocation,
        node_names=node_names(info, allocation, cluster),
        launch=_launch(info, state),
        completing=mask,
        exit_status=info.exit_code,
        derived_exit_status=info.derived_ec,
        restarts=info.restart_cnt,
        requeue_held=waits and _was_held_when_requeued(info),
        is_drawn=bool(info.bitflags & BitFlag.MAGNETIC and spec.reservation) and not waits,
        parts=parts_of(info),
    )


def _pause(info: JobInfo, *, stands: bool) -> Pause:
    is_stopped = bool(info.job_state & JobStateFlag.STOPPED)
    return Pause(info.suspend_time, info.pre_sus_time, by_hand=stands and not info.priority, by_signal=is_stopped)


def parts_of(info: JobInfo) -> tuple[int, ...]:
    """The ids of all parts of its heterogeneous job, the leader's first; none where it is part of none."""
    if not info.het_job_id:
        return ()
    ranges = re.findall(r"([0-9]+)(?:-([0-9]+))?", info.het_job_id_set or "")
    ids = (job_id for first, last in ranges for job_id in range(int(first), int(last or first) + 1))
    return info.het_job_id, *(job_id for job_id in ids if job_id != info.het_job_id)


_KEPT_FLAGS = int(JobFlag.COMPLETING | JobFlag.LAUNCH_FAILED | HOLD_FLAGS)


def _was_held_when_requeued(info: JobInfo) -> bool:
    return bool(info.job_state & JobFlag.REQUEUE_HOLD) or (info.state_desc or "").endswith(
        (REQUEUED_HELD, AFTER_A_FAILURE)
    )


def _reason(number: int) -> Reason:
    try:
        return Reason(JobReason(number).text)
    except ValueError:
        return Reason.NONE


def _hold(info: JobInfo) -> str:
    return "admin" if info.state_reason == JobReason.HELD else "user"


def _scheduled_by(info: JobInfo) -> str | None:
    if info.bitflags & BitFlag.BACKFILL_SCHED:
        return "Backfill"
    return "Main" if info.start_time and info.job_state & _BASE_STATE else None


def _launch(info: JobInfo, state: JobState) -> str | None:
    """A script that waits for its node to be ready has not been sent; a node that has it says so when it is sent."""
    has_begun = state in (JobState.RUNNING, JobState.SUSPENDED)
    if not has_begun or info.job_state & JobFlag.COMPLETING or not runs_script(info):
        return None
    return "wanted" if info.job_state & JobFlag.CONFIGURING else "sent"


_OPEN_MODE = re.compile(rb"^#SBATCH\b.*--open-mode[= ](?:(a)|t)", re.M)


def open_mode_of(script: bytes) -> int:
    """Whether a script asks for its output to be appended to what is there (1) or to replace it (2); 0: neither."""
    found = _OPEN_MODE.search(script)
    return 0 if found is None else 1 if found[1] else 2
