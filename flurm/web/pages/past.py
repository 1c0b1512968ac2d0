"""Jobs that the controller has forgotten, from whoever keeps the accounts: asked for as sacct does, in the visitor's
name. They come as records like any job's, with what the history has of them."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from flurm.accounting.tres import amounts
from flurm.bridge.task_lists import ranges, task_ids
from flurm.config.accounting import daemon_addresses, keeper_of
from flurm.core.jobs.targets import MOST_TASKS, Target, parse_tasks
from flurm.core.records.bits import as_mask
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import ArrayTask, Job, JobSpec, Script
from flurm.core.records.registry import CPU, MEMORY, NODE
from flurm.net.persistent import connect
from flurm.net.rpc import Unreachable
from flurm.web.asking import Asker, TurnedDown
from flurm.web.pages.visit import Trouble
from protocol.constants import JOB_STATE_BASE, NO_VAL, DbdMessageType
from protocol.dbd_constants import JobCondFlag
from protocol.hostlist import HostlistError, expand
from protocol.messages import DbJob, DbJobCond, SelectedStep, StepId

__all__ = ["Past", "ended_since", "remembered"]


class Past(NamedTuple):
    """A job that has ended; the CPU time of its steps, and the most memory that one of them has held."""

    job: Job
    cpu_s: float = 0.0
    peak_mib: float = 0.0


def remembered(asker: Asker, target: Target) -> Past | None:
    """The last job of this name; None where the accounts tell him of none. Waits; raises Trouble."""
    if target.job_id >= NO_VAL:
        return None
    found = _meant(asker, target)
    if (told := max(found, key=lambda each: each.submit, default=None)) is None:
        return None
    cpu_s = sum(step.tot_cpu_sec + step.tot_cpu_usec / 1e6 for step in told.steps)
    peak = max((amounts(step.stats.tres_usage_in_tot).get(MEMORY, 0) for step in told.steps), default=0)
    return Past(_as_job(told, asker.system.env.published.cluster), cpu_s, max(0, peak) / (1 << 20))


def ended_since(asker: Asker, since_s: int) -> list[Job]:
    """His own, the last first. Waits; raises Trouble."""
    flags = JobCondFlag.NO_STEP | JobCondFlag.NO_DEFAULT_USAGE  # also those that never could start
    found = _asked(asker, flags, userid_list=[str(asker.uid)], usage_start=since_s)
    cluster = asker.system.env.published.cluster
    return [_as_job(each, cluster) for each in sorted(found, key=lambda each: (-each.end, -each.jobid))]


def _meant(asker: Asker, target: Target) -> list[DbJob]:
    """An array may be long: a task that has a record of its own is asked for alone."""

    def of(task_id: int) -> list[DbJob]:
        named = SelectedStep(StepId(0, target.job_id, NO_VAL, NO_VAL), task_id, NO_VAL)
        return _asked(asker, JobCondFlag(0), step_list=[named])

    if target.part is not None:
        return [each for each in of(NO_VAL) if (each.het_job_id, each.het_job_offset) == (target.job_id, target.part)]
    if (tasks := target.tasks) is None:
        return [each for each in of(NO_VAL) if each.jobid == target.job_id]
    first = (tasks & -tasks).bit_length() - 1
    return of(first) or [each for each in of(NO_VAL) if _tasks(each) & tasks]


def _tasks(told: DbJob) -> int:
    """Those of an array that a record stands for, as a bitmap: several where they were cancelled as they waited."""
    if told.array_task_id != NO_VAL:
        return 1 << told.array_task_id
    return parse_tasks(ranges(task_ids(told.array_task_str or "")), MOST_TASKS) or 0


def _asked(asker: Asker, flags: JobCondFlag, **wanted: Any) -> list[DbJob]:
    env = asker.system.env
    if keeper_of(env.config) == "nobody":
        return []
    name, signer = (
        lowered(env.config.cluster_name),
        msgspec.structs.replace(env.authority.signer, uid=asker.uid, gid=asker.gid),
    )
    try:
        with connect(daemon_addresses(env.config), name, signer) as connection:
            cond = DbJobCond(cluster_list=[name], flags=flags | JobCondFlag.NO_TRUNC, **wanted)
            found = connection.ask(DbdMessageType.DBD_GET_JOBS_COND, cond).items or []
    except Unreachable:
        raise Trouble(
            503, "Accounting storage is not responding", "The job history is unavailable until it recovers."
        ) from None
    except TurnedDown as refusal:
        raise Trouble(503, "Cannot read the job history from accounting storage", str(refusal)) from None
    return [each for each in found if JobState.SUSPENDED < each.state & JOB_STATE_BASE <= max(JobState)]


def _as_job(told: DbJob, cluster: Cluster) -> Job:
    had = amounts(told.tres_alloc_str or told.tres_req_str)
    nodes, gpu = max(1, had.get(NODE, 1)), cluster.registry.tres.get("gres/gpu")
    spec = JobSpec(
        user_id=told.uid, group_id=told.gid, user_name=told.user, account=told.account, features=told.constraints,
        reservation=told.resv_name, min_cpus=had.get(CPU, 1), min_nodes=nodes, requeue=False,
        memory_per_node_mib=had[MEMORY] // nodes if had.get(MEMORY) else None,
        tres_per_job=f"gres:gpu:{had[gpu.id]}" if gpu and had.get(gpu.id) else None,
    )  # fmt: skip
    script = Script(
        told.jobname or "", submit_line=told.submit_line, work_dir=told.work_dir, std_out=told.std_out,
        std_err=told.std_err,
    )  # fmt: skip
    names = _names(told)
    return Job(
        told.jobid, spec, script, JobState(told.state & JOB_STATE_BASE), priority=told.priority,
        array=_in_array(told),
        partition=told.partition or "", time_limit_min=None if told.timelimit == NO_VAL else told.timelimit,
        submit_s=told.submit, start_s=told.start if names else 0, end_s=told.end, node_names=names,
        exit_status=told.exitcode, restarts=told.restart_cnt,
    )  # fmt: skip


def _in_array(told: DbJob) -> ArrayTask | None:
    if told.array_task_id != NO_VAL:
        return ArrayTask(told.array_job_id, told.array_task_id)
    return ArrayTask(told.array_job_id, waiting=as_mask(tasks)) if (tasks := _tasks(told)) else None


def _names(told: DbJob) -> tuple[str, ...]:
    try:
        return tuple(expand(told.nodes)) if told.nodes and told.tres_alloc_str else ()
    except HostlistError:
        return ()
