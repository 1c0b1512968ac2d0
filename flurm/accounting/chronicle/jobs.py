"""Reports of a job: whenever what sacct shows of it changes, and at the end of each run."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from operator import attrgetter

from flurm.accounting.reports import Report
from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.shown import jobs as shown
from flurm.bridge.shown import requested
from flurm.bridge.shown.resources import Sizes
from flurm.core.commands import (
    AnyCommand,
    BatchEnded,
    Hear,
    KillJob,
    KillJobs,
    LookAtPower,
    NodesMissing,
    RegisterNode,
    UpdateNode,
)
from flurm.core.jobs.accounts import association_of
from flurm.core.jobs.arrays import running_tasks
from flurm.core.jobs.targets import describe
from flurm.core.policy import tres
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState, Reason
from flurm.core.records.jobs import Job, Script
from flurm.core.records.letters import Signal
from flurm.core.records.nodes import Partition
from flurm.core.records.registry import BILLING, ENERGY, MEMORY, NORMAL
from flurm.core.records.statuses import NO_SUCCESS
from flurm.core.records.ties import Phase
from flurm.core.watching import Change
from flurm.node.filenames import usual_output
from protocol.constants import INFINITE, NO_VAL, JobFlag, JobReason, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag
from protocol.hostlist import fold
from protocol.messages import DbdJobComplete, DbdJobStart, DbdJobSuspend
from protocol.versions import NEWEST

__all__ = ["index_of", "of", "places", "revoked", "runs", "stored", "written"]

_SHOWN = attrgetter("state", "spec", "script", "array", "priority", "eligible_s", "time_limit_min", "queued_s")
_ELSEWHERE = (Phase.AWAY, Phase.OVER)
_SCHEDULED_BY = {"Main": int(DbJobFlag.SCHED), "Backfill": int(DbJobFlag.BACKFILL)}


def runs(job: Job | None) -> bool:
    """Whether it is between its start and its end."""
    return job is not None and JobState.PENDING < job.state <= JobState.SUSPENDED


def index_of(job_id: int, queued_s: int) -> int:
    """The number of a job's record, which is the controller's to give from 24.11 on."""
    return queued_s << 32 | job_id


def places(cluster: Cluster, names: Iterable[str]) -> str:
    """The numbers of nodes, by which slurmdbd finds jobs."""
    return describe(cluster.mask_of([name for name in names if name in cluster.nodes]) or 1)


def stored(cluster: Cluster, script: Script) -> tuple[str | None, str | None]:
    """The digests of a job's script and environment, as far as AccountingStoreFlags has them kept."""
    flags = cluster.accounting.stored
    return script.digest if "job_script" in flags else None, script.environment_digest if "job_env" in flags else None


def of(was: Job | None, job: Job, change: Change) -> Iterator[Report]:
    """`was` is None for a job that is new."""
    cluster, command = change.outcome.cluster, change.command
    if job.tie is not None:
        if job.tie.holder and job.tie.phase in _ELSEWHERE:
            yield from revoked(was, change)
            return
        if was is not None and was.submit_s != job.submit_s:  # another copy has taken its place
            yield from revoked(was, change)
            was = None
    if was is not None:
        if was.state.is_finished and job.state.is_finished:
            yield from _end_once_more(was, job, change)
            return
        if runs(was) and was.spec.reservation and not job.spec.reservation and was.state is job.state:
            return  # it has outlived its reservation, which stays in its record
        is_as_before = _SHOWN(was) == _SHOWN(job) and _waits_for_others(was) == _waits_for_others(job)
        if is_as_before and not (was.awaits_nodes and was.start_s != job.start_s):
            return
        if runs(was) and was.state is not job.state and JobState.SUSPENDED in (was.state, job.state):
            yield Dbd.DBD_JOB_SUSPEND, _pause(was, command.now_s, cluster)
            if runs(job):
                return
        if runs(was) and was.queued_s != job.queued_s:
            if job.state is JobState.SUSPENDED:
                yield from _pause_goes_on(was, job, cluster)
            has_lost_a_node = isinstance(command, LookAtPower | NodesMissing | RegisterNode | UpdateNode)
            how = (
                JobStateFlag.RESIZING if runs(job) else JobState.NODE_FAIL if has_lost_a_node else JobStateFlag.REQUEUE
            )
            end_s = job.queued_s if runs(job) else max(command.now_s, was.start_s)
            yield _end(
                was.with_(exit_status=NO_SUCCESS if how is JobState.NODE_FAIL else job.exit_status, end_s=end_s),
                JobState.PREEMPTED if job.preempted_s and not runs(job) else how,
                change,
            )
    if not (runs(was) and job.state.is_finished):
        yield Dbd.DBD_JOB_START, _start(cluster, job, was or job)
    if job.state.is_finished:
        ended = job.with_(end_s=job.queued_s) if job.end_s < job.queued_s else job  # it began a second ahead
        yield _end(ended, JobStateFlag.REQUEUE if job.tie and job.tie.requeue else job.state, change)


def _end_once_more(was: Job, job: Job, change: Change) -> Iterator[Report]:
    """A node may tell of a step that has failed only after the end of the script. slurmdbd 22.05 derives no code."""
    has_ended_by_itself = job.state in (JobState.COMPLETED, JobState.FAILED) and not (job.tie and job.tie.requeue)
    if has_ended_by_itself and job.derived_exit_status != was.derived_exit_status:
        yield _end(job.with_(end_s=max(job.end_s, job.queued_s)), job.state, change)


def _waits_for_others(job: Job) -> tuple[bool, bool]:
    return bool(job.dependencies), job.reason is Reason.JOB_ARRAY_TASK_LIMIT


def revoked(was: Job | None, change: Change) -> Iterator[Report]:
    """The end of a federated job's record here, as it is no longer this cluster's to run."""
    if was is not None and was.tie is not None and was.is_pending and was.tie.phase not in _ELSEWHERE:
        yield _end(was.with_(end_s=change.command.now_s), JobStateFlag.REVOKED, change)


def _pause(was: Job, now_s: int, cluster: Cluster) -> DbdJobSuspend:
    association, queued_s = association_of(cluster, was.spec, was.partition), was.entered_s
    state = JobState.SUSPENDED if was.state is JobState.RUNNING else JobState.RUNNING
    return DbdJobSuspend(
        association.id if association else 0, index_of(was.id, queued_s), was.id, state, queued_s, now_s
    )


def _pause_goes_on(was: Job, job: Job, cluster: Cluster) -> Iterator[Report]:
    """A job that loses a node while it is suspended stays so, in its next record."""
    yield Dbd.DBD_JOB_SUSPEND, _pause(was, job.queued_s, cluster)
    yield Dbd.DBD_JOB_START, _start(cluster, job, was)
    yield Dbd.DBD_JOB_SUSPEND, _pause(job.with_(state=JobState.RUNNING), job.queued_s, cluster)


def _start(cluster: Cluster, job: Job, was: Job) -> DbdJobStart:
    spec, script, queued_s = job.spec, job.script, job.entered_s
    association, partition = association_of(cluster, spec, job.partition), cluster.partitions.get(job.partition)
    cpus, qos = requested.requested_cpus(job), cluster.registry.qos.get(lowered(spec.qos or ""))
    memory_mib = requested.requested_memory_mib(cluster, job, _sizes(cluster.fingerprint, cluster.shape_version))
    told = DbdJobStart(
        account=spec.account or (association.account if association else None),
        assoc_id=association.id if association else 0,
        constraints=spec.features if job.state is JobState.PENDING else job.features,
        container=spec.container,
        db_index=index_of(job.id, queued_s),
        eligible_time=0 if shown.is_blocked(was if job.state.is_finished else job) else max(job.startable_s, queued_s),
        gid=spec.group_id,
        job_id=job.id,
        job_state=int(job.state),
        state_reason_prev=_obstacle(was),
        licenses=spec.licenses,
        mcs_label=spec.mcs_label,
        name=script.name,
        partition=",".join(spec.partitions),
        priority=job.priority,
        qos_id=qos.id if qos else NORMAL,
        qos_req=None if spec.bit_flags & JobFlag.USE_DEFAULT_QOS else spec.qos,
        req_cpus=cpus,
        req_mem=requested.requested_memory(spec),
        restart_cnt=min(job.restarts, 0xFFFF),
        sluid=sluid_of(job, NEWEST),
        std_err=script.std_err,
        std_in=script.std_in,
        std_out=script.std_out or _usual_output(job),
        submit_line=script.submit_line,
        submit_time=queued_s,
        timelimit=_time_limit(job, partition),
        tres_req_str=written(tres.asked_for(cluster, spec, job.partition, (cpus, memory_mib))),
        uid=spec.user_id,
        wckey=spec.wckey,
        work_dir=script.work_dir,
    )
    told.script_hash, told.env_hash = stored(cluster, script)
    told.exclusive, told.oversubscribe = requested.SHARED_APART.get(requested.sharing_of(job, cluster), (0, 0))
    if spec.reservation and (reservation := cluster.reservations.get(spec.reservation)):
        told.resv_id, told.resv_req = reservation.id, spec.reservation
    if job.parts:
        told.het_job_id, told.het_job_offset = job.parts[0], job.parts.index(job.id)
    _tell_array(told, cluster, job)
    _tell_allocation(told, cluster, job)
    return told


def _obstacle(job: Job) -> int:
    """What keeps it from running, other than its turn. The history keeps the last that it is told of."""
    reason = shown.reason_number(job, NEWEST)
    return 0 if reason in (JobReason.PRIORITY, JobReason.RESOURCES) else reason


def _time_limit(job: Job, partition: Partition | None) -> int:
    """NO_VAL, which sacct shows as Partition_Limit, where nothing but MaxTime will say it when the job starts."""
    limits = job.time_limit_min, job.spec.time_limit_min, partition.default_time_min if partition else None
    return next((each for each in limits if each is not None), NO_VAL)


def _usual_output(job: Job) -> str | None:
    name = usual_output(is_of_array=job.array is not None)
    return f"{job.script.work_dir}/{name}" if job.is_batch and job.script.work_dir else None


@lru_cache(1)
def _sizes(fingerprint: str, shape_version: int) -> Sizes:
    """Where the sizes of partitions' nodes are kept, for as long as these stay what they are."""
    return {}


def written(amounts: tres.Amounts) -> str:
    """As the history has them."""
    return ",".join(
        [f"{key}={amount}" for key, amount in amounts.items() if key and (amount or key not in (MEMORY, BILLING))]
    )


def _tell_array(told: DbdJobStart, cluster: Cluster, job: Job) -> None:
    if (array := job.array) is not None:
        told.array_job_id, told.array_max_tasks = array.job_id, shown.throttle(array)
        told.array_task_id = NO_VAL if array.task_id is None else array.task_id
        if array.task_id is None:
            told.array_task_str, told.array_task_pending = f"0x{array.waiting:X}", array.waiting.bit_count()
            if job.is_pending and 0 < array.max_running <= running_tasks(cluster, array.job_id):
                told.state_reason_prev = int(JobReason.ARRAY_TASK_LIMIT)


def _tell_allocation(told: DbdJobStart, cluster: Cluster, job: Job) -> None:
    if job.allocation is not None and job.state is not JobState.PENDING and job.start_s:
        held = tres.given(cluster, job.spec, job.partition, job.allocation)
        told.start_time = job.start_s if job.queued_s == job.run_queued_s else job.queued_s
        told.eligible_time = min(told.eligible_time, told.start_time)
        told.partition, told.db_flags = job.partition, _SCHEDULED_BY.get(job.scheduled_by or "", 0)
        told.nodes, told.node_inx = fold(cluster.names_by_share(job)), places(cluster, job.node_names)
        told.alloc_nodes = len(job.node_names)
        told.tres_alloc_str = written(held)


def _end(job: Job, state: int, change: Change) -> Report:
    cluster, command, queued_s = change.outcome.cluster, change.command, job.entered_s
    flags, association = cluster.accounting.stored, association_of(cluster, job.spec, job.partition)
    return Dbd.DBD_JOB_COMPLETE, DbdJobComplete(
        admin_comment=job.spec.admin_comment,
        assoc_id=association.id if association else 0,
        comment=job.script.comment if "job_comment" in flags else None,
        db_index=index_of(job.id, queued_s),
        derived_ec=job.derived_exit_status,
        end_time=job.end_s,
        exit_code=job.exit_status,
        extra=job.script.extra if "job_extra" in flags else None,
        failed_node=_failed_node(job, change) if state == JobState.NODE_FAIL else None,
        job_id=job.id,
        job_state=int(state),
        req_uid=_who_has_asked(job, command),
        submit_time=queued_s,
        tres_alloc_str=_with_energy(cluster, job, command),
    )


def _failed_node(job: Job, change: Change) -> str | None:
    """The one whose daemon has not known the job, else the first of its nodes that is down or gone."""
    if isinstance(change.command, RegisterNode) and change.command.name in job.node_names:
        return change.command.name
    nodes = change.outcome.cluster.nodes
    return next((name for name in job.node_names if name not in nodes or nodes[name].state is NodeState.DOWN), None)


def _who_has_asked(job: Job, command: AnyCommand) -> int:
    words = [word for _, word in command.words] if isinstance(command, Hear) else []
    afar = (each.user_id for each in words if isinstance(each, Signal) and each.job_id == job.id and not each.requeues)
    return command.user_id if isinstance(command, KillJob | KillJobs) else next(afar, INFINITE)


def _with_energy(cluster: Cluster, job: Job, command: AnyCommand) -> str | None:
    """A script's node has measured all that a job without further nodes has drawn."""
    if isinstance(command, BatchEnded) and command.job_id == job.id and job.allocation and len(job.node_names) == 1:
        held = tres.given(cluster, job.spec, job.partition, job.allocation)
        for gauge in command.used.gauges:
            if (gauge.tres, gauge.way) == (ENERGY, "in") and gauge.total:
                return f"{written(held)},{ENERGY}={gauge.total}"
    return None
