"""Job accounting events, emitted when a field shown by sacct changes and at the end of each run."""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from operator import attrgetter

from flurm.accounting.event_types import AccountingEvent
from flurm.bridge.info import jobs as info_jobs
from flurm.bridge.info import requested
from flurm.bridge.info.resources import NodeSizesCache
from flurm.bridge.jobs.run_history import accounting_comment
from flurm.bridge.nodes.credentials import sluid_of
from flurm.core.change_set import ChangeSet
from flurm.core.commands import (
    AnyCommand,
    BatchEnded,
    KillJob,
    KillJobs,
    NodesMissing,
    PowerSaveTick,
    ReceiveSiblingMessages,
    RegisterNode,
    UpdateNode,
)
from flurm.core.jobs.accounts import association_of
from flurm.core.jobs.arrays import count_running_tasks
from flurm.core.jobs.targets import format_tasks
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState, Reason
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.federation import FederationPhase
from flurm.core.records.federation_messages import SiblingSignal
from flurm.core.records.jobs import Job, Script
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Partition
from flurm.core.records.registry import BILLING, ENERGY, MEMORY, NORMAL_QOS_ID
from flurm.core.records.wait_status import FAILURE_STATUS
from flurm.slurm.launch.filenames import default_output_pattern
from protocol.constants import INFINITE, NO_VAL, JobFlag, JobReason, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag
from protocol.hostlist import fold
from protocol.messages import DbdJobComplete, DbdJobStart, DbdJobSuspend
from protocol.versions import NEWEST

_REPORTED_FIELDS = attrgetter(
    "state", "spec", "script", "array", "priority", "eligible_s", "time_limit_min", "queued_s"
)
_REMOTE_PHASES = (FederationPhase.AWAY, FederationPhase.OVER)
_STATE_OF_RETRIED_RUN: dict[RunCause | None, int] = {
    RunCause.EXIT: JobState.FAILED,
    RunCause.STALL: JobState.FAILED,
    RunCause.TIMEOUT: JobState.TIMEOUT,
    RunCause.OUT_OF_MEMORY: JobState.OUT_OF_MEMORY,
}
_SCHEDULED_BY = {"Main": int(DbJobFlag.SCHED), "Backfill": int(DbJobFlag.BACKFILL)}


def is_running_or_suspended(job: Job | None) -> bool:
    """Return whether the job exists, has started and has not ended."""
    return job is not None and JobState.PENDING < job.state <= JobState.SUSPENDED


def make_db_index(job_id: int, queued_s: int) -> int:
    """Return the `db_index` of a job record, which the controller assigns from Slurm 24.11 on."""
    return queued_s << 32 | job_id


def run_end_s(old_job: Job | None, change: ChangeSet) -> int:
    """Return when a change took effect on a job's run: now, unless it ends a run that was over earlier."""
    job = change.outcome.cluster.jobs.get(old_job.id) if old_job and is_running_or_suspended(old_job) else None
    if old_job and job and job.runs and job.runs[-1].number == old_job.restarts:
        return min(job.runs[-1].end_s, change.command.now_s)
    return job.end_s if job and job.end_reported_s else change.command.now_s


def format_node_indexes(cluster: Cluster, names: Iterable[str]) -> str:
    """Format the nodes' indexes as the `node_inx` range string by which slurmdbd finds jobs."""
    return format_tasks(cluster.mask_of([name for name in names if name in cluster.nodes]) or 1)


def stored_digests(cluster: Cluster, script: Script) -> tuple[str | None, str | None]:
    """Return `(script digest, environment digest)`, each None unless AccountingStoreFlags stores it."""
    flags = cluster.accounting.stored
    return script.digest if "job_script" in flags else None, script.environment_digest if "job_env" in flags else None


def job_events(old_job: Job | None, job: Job, change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield the start, suspend and completion events for a job change. `old_job` is None for a new job."""
    if job.federation is not None:
        if job.federation.holder and job.federation.phase in _REMOTE_PHASES:
            yield from revocation_events(old_job, change)
            return
        if old_job is not None and old_job.submit_s != job.submit_s:  # another federated copy has replaced it
            yield from revocation_events(old_job, change)
            old_job = None
    if old_job is None:
        yield from _current_run_events(None, job, change)
    elif old_job.state.is_finished and job.state.is_finished:
        yield from _late_report_events(old_job, job, change)
    elif _has_reportable_change(old_job, job):
        if is_running_or_suspended(old_job):
            if old_job.state is not job.state and JobState.SUSPENDED in (old_job.state, job.state):
                yield Dbd.DBD_JOB_SUSPEND, _suspend_record(old_job, change.command.now_s, change.outcome.cluster)
                if is_running_or_suspended(job):
                    return
            if old_job.queued_s != job.queued_s:
                yield from _previous_run_events(old_job, job, change)
        yield from _current_run_events(old_job, job, change)


def _has_reportable_change(old_job: Job, job: Job) -> bool:
    """Return whether a change to a job affects its accounting record."""
    lost_reservation = old_job.spec.reservation and not job.spec.reservation
    if lost_reservation and is_running_or_suspended(old_job) and old_job.state is job.state:
        return False  # the job outlived its reservation, which stays in its record
    return (
        _REPORTED_FIELDS(old_job) != _REPORTED_FIELDS(job)
        or _blocking_conditions(old_job) != _blocking_conditions(job)
        or (old_job.awaits_power_up and old_job.start_s != job.start_s)
    )


def _previous_run_events(old_job: Job, job: Job, change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield the events that close the old record of a job that was resized or requeued."""
    if job.state is JobState.SUSPENDED:
        yield from _carry_over_suspension(old_job, job, change.outcome.cluster)
    if is_running_or_suspended(job):
        ended = old_job.with_(exit_status=job.exit_status, end_s=job.queued_s)
        yield _completion_event(ended, JobStateFlag.RESIZING, change)
        return
    cause = job.runs[-1].cause if job.runs else None  # Older machine versions record no runs.
    lost_node = cause is RunCause.NODE_FAILURE or isinstance(
        change.command, PowerSaveTick | NodesMissing | RegisterNode | UpdateNode
    )
    end_state: int = JobState.NODE_FAIL if lost_node else JobStateFlag.REQUEUE
    if job.retries_used > old_job.retries_used:
        end_state = _STATE_OF_RETRIED_RUN.get(cause, end_state)
    ended = old_job.with_(
        exit_status=FAILURE_STATUS if lost_node else job.exit_status,
        end_s=max(run_end_s(old_job, change), old_job.start_s),
    )
    yield _completion_event(ended, JobState.PREEMPTED if job.preempted_s else end_state, change)


def _current_run_events(old_job: Job | None, job: Job, change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield the events that create or update a job's current record, and close it if the job has finished."""
    if not (is_running_or_suspended(old_job) and job.state.is_finished):
        yield Dbd.DBD_JOB_START, _start_record(change.outcome.cluster, job, old_job or job)
    if job.state.is_finished:
        ended = job.with_(end_s=job.queued_s) if job.end_s < job.queued_s else job  # it was queued a second ahead
        yield _completion_event(
            ended, JobStateFlag.REQUEUE if job.federation and job.federation.requeue else job.state, change
        )


def _late_report_events(old_job: Job, job: Job, change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield a finished job's completion again if its derived exit code or its end time has changed.

    A node may report a failed step after the script has ended, and slurmdbd 22.05 does not derive the code itself.
    """
    exited = job.state in (JobState.COMPLETED, JobState.FAILED) and not (job.federation and job.federation.requeue)
    if exited and (job.derived_exit_status, job.end_s) != (old_job.derived_exit_status, old_job.end_s):
        yield _completion_event(job.with_(end_s=max(job.end_s, job.queued_s)), job.state, change)


def _blocking_conditions(job: Job) -> tuple[bool, bool]:
    """Return `(has dependencies, is held back by the array task limit)`."""
    return bool(job.dependencies), job.reason is Reason.JOB_ARRAY_TASK_LIMIT


def revocation_events(old_job: Job | None, change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield a REVOKED completion for a pending federated job that this cluster may no longer run."""
    if (
        old_job is not None
        and old_job.federation is not None
        and old_job.is_pending
        and old_job.federation.phase not in _REMOTE_PHASES
    ):
        yield _completion_event(old_job.with_(end_s=change.command.now_s), JobStateFlag.REVOKED, change)


def _suspend_record(old_job: Job, now_s: int, cluster: Cluster) -> DbdJobSuspend:
    """Return the record that suspends `old_job` if it was running, and resumes it otherwise."""
    association, queued_s = association_of(cluster, old_job.spec, old_job.partition), old_job.record_start_s
    state = JobState.SUSPENDED if old_job.state is JobState.RUNNING else JobState.RUNNING
    return DbdJobSuspend(
        association.id if association else 0, make_db_index(old_job.id, queued_s), old_job.id, state, queued_s, now_s
    )


def _carry_over_suspension(old_job: Job, job: Job, cluster: Cluster) -> Iterator[AccountingEvent]:
    """Yield events that keep a job suspended in the new record that it gets after losing a node."""
    yield Dbd.DBD_JOB_SUSPEND, _suspend_record(old_job, job.queued_s, cluster)
    yield Dbd.DBD_JOB_START, _start_record(cluster, job, old_job)
    yield Dbd.DBD_JOB_SUSPEND, _suspend_record(job.with_(state=JobState.RUNNING), job.queued_s, cluster)


def _start_record(cluster: Cluster, job: Job, old_job: Job) -> DbdJobStart:
    """Build the DBD_JOB_START record that describes a pending or started job."""
    spec, script, queued_s = job.spec, job.script, job.record_start_s
    association, partition = association_of(cluster, spec, job.partition), cluster.partitions.get(job.partition)
    cpus, qos = requested.requested_cpus(job), cluster.registry.qos.get(ascii_lower(spec.qos or ""))
    sizes = _node_size_cache(cluster.fingerprint, cluster.shape_version)
    memory_mib = requested.requested_memory_mib(cluster, job, sizes)
    record = DbdJobStart(
        account=spec.account or (association.account if association else None),
        assoc_id=association.id if association else 0,
        constraints=spec.features if job.state is JobState.PENDING else job.features,
        container=spec.container,
        db_index=make_db_index(job.id, queued_s),
        eligible_time=0
        if info_jobs.has_unknown_eligible_time(old_job if job.state.is_finished else job)
        else max(job.startable_s, queued_s),
        gid=spec.group_id,
        job_id=job.id,
        job_state=int(job.state),
        state_reason_prev=_blocking_reason(old_job),
        licenses=spec.licenses,
        mcs_label=spec.mcs_label,
        name=script.name,
        partition=",".join(spec.partitions),
        priority=job.priority,
        qos_id=qos.id if qos else NORMAL_QOS_ID,
        qos_req=None if spec.bit_flags & JobFlag.USE_DEFAULT_QOS else spec.requested_qos,
        req_cpus=cpus,
        req_mem=requested.reported_memory(cluster, job, sizes),
        restart_cnt=min(job.restarts, 0xFFFF),
        segment_size=spec.segment_size,
        sluid=sluid_of(job, NEWEST),
        submit_line=script.submit_line,
        submit_time=queued_s,
        timelimit=_time_limit(job, partition),
        tres_req_str=format_job_tres(tres.requested_tres(cluster, spec, job.partition, (cpus, memory_mib))),
        uid=spec.user_id,
        wckey=spec.wckey,
        work_dir=script.work_dir,
    )
    if "no_stdio" not in cluster.accounting.stored:
        record.std_in, record.std_err = script.std_in, script.std_err
        record.std_out = script.std_out or _default_output_path(job)
    record.script_hash, record.env_hash = stored_digests(cluster, script)
    record.exclusive, record.oversubscribe = requested.SPLIT_SHARING_MODES.get(
        requested.job_sharing_mode(job, cluster), (0, 0)
    )
    if spec.reservation and (reservation := cluster.reservations.get(spec.reservation)):
        record.resv_id, record.resv_req = reservation.id, spec.reservation
    if job.het_components:
        record.het_job_id, record.het_job_offset = job.het_components[0], job.het_components.index(job.id)
    _fill_array_fields(record, cluster, job)
    _fill_allocation_fields(record, cluster, job)
    return record


def _blocking_reason(job: Job) -> int:
    """Return the job's pending reason code for accounting, or 0 for Priority and Resources.

    The accounting database keeps the last such reason.
    """
    reason = info_jobs.reason_code(job, NEWEST)
    return 0 if reason in (JobReason.PRIORITY, JobReason.RESOURCES) else reason


def _time_limit(job: Job, partition: Partition | None) -> int:
    """Return the time limit in minutes, or NO_VAL (sacct's Partition_Limit) if only MaxTime will determine it."""
    limits = job.time_limit_min, job.spec.time_limit_min, partition.default_time_min if partition else None
    return next((limit for limit in limits if limit is not None), NO_VAL)


def _default_output_path(job: Job) -> str | None:
    """Return a batch job's default stdout path pattern, or None if it has none."""
    name = default_output_pattern(is_array_task=job.array is not None)
    return f"{job.script.work_dir}/{name}" if job.is_batch and job.script.work_dir else None


@lru_cache(1)
def _node_size_cache(fingerprint: str, shape_version: int) -> NodeSizesCache:
    """Return the cache of node sizes per partition. A new one starts whenever the arguments change."""
    return {}


def format_job_tres(amounts: tres.Amounts) -> str:
    """Format amounts as accounting's `id=amount` TRES string, omitting zero memory and billing."""
    return ",".join(
        [f"{key}={amount}" for key, amount in amounts.items() if key and (amount or key not in (MEMORY, BILLING))]
    )


def _fill_array_fields(record: DbdJobStart, cluster: Cluster, job: Job) -> None:
    """Set the job array fields of a DBD_JOB_START record, including an array's pending tasks."""
    if (array := job.array) is not None:
        record.array_job_id, record.array_max_tasks = array.job_id, info_jobs.wire_array_throttle(array)
        record.array_task_id = NO_VAL if array.task_id is None else array.task_id
        if array.task_id is None:
            record.array_task_str, record.array_task_pending = f"0x{array.waiting:X}", array.waiting.bit_count()
            if job.is_pending and 0 < array.max_running <= count_running_tasks(cluster, array.job_id):
                record.state_reason_prev = int(JobReason.ARRAY_TASK_LIMIT)


def _fill_allocation_fields(record: DbdJobStart, cluster: Cluster, job: Job) -> None:
    """Set the start time, partition, nodes and allocated TRES of a started job's DBD_JOB_START record."""
    if job.allocation is not None and job.state is not JobState.PENDING and job.start_s:
        allocated = tres.allocated_tres(cluster, job.spec, job.partition, job.allocation)
        record.start_time = job.start_s if job.queued_s == job.run_queued_s else job.queued_s
        record.eligible_time = min(record.eligible_time, record.start_time)
        record.partition, record.db_flags = job.partition, _SCHEDULED_BY.get(job.scheduled_by or "", 0)
        record.nodes, record.node_inx = fold(cluster.names_by_share(job)), format_node_indexes(cluster, job.node_names)
        record.alloc_nodes = len(job.node_names)
        record.tres_alloc_str = format_job_tres(allocated)


def _completion_event(job: Job, state: int, change: ChangeSet) -> AccountingEvent:
    """Return the DBD_JOB_COMPLETE event that ends the job's current record in `state`."""
    cluster, command, queued_s = change.outcome.cluster, change.command, job.record_start_s
    flags, association = cluster.accounting.stored, association_of(cluster, job.spec, job.partition)
    return Dbd.DBD_JOB_COMPLETE, DbdJobComplete(
        admin_comment=job.spec.admin_comment,
        assoc_id=association.id if association else 0,
        comment=job.script.comment if "job_comment" in flags else None,
        db_index=make_db_index(job.id, queued_s),
        derived_ec=job.derived_exit_status,
        end_time=job.end_s,
        exit_code=job.exit_status,
        extra=job.script.extra if "job_extra" in flags else None,
        failed_node=_failed_node(job, change) if state == JobState.NODE_FAIL else None,
        job_id=job.id,
        job_state=int(state),
        req_uid=_cancelling_uid(job, command),
        submit_time=queued_s,
        system_comment=accounting_comment(cluster, job.id, job.restarts),
        tres_alloc_str=_tres_with_energy(cluster, job, command),
    )


def _failed_node(job: Job, change: ChangeSet) -> str | None:
    """Return the name of the node that caused a job's NODE_FAIL, or None if it is unknown.

    Without a run history, this is the node that registered without the job, or else the job's first node that is down
    or deleted.
    """
    runs = change.outcome.cluster.jobs.get(job.id, job).runs
    if runs and runs[-1].number == job.restarts and runs[-1].failed_nodes:
        return runs[-1].failed_nodes[0]
    if isinstance(change.command, RegisterNode) and change.command.name in job.node_names:
        return change.command.name
    nodes = change.outcome.cluster.nodes
    return next((name for name in job.node_names if name not in nodes or nodes[name].state is NodeState.DOWN), None)


def _cancelling_uid(job: Job, command: AnyCommand) -> int:
    """Return the uid that cancelled the job, locally or through a federation sibling, or INFINITE."""
    messages = [message for _, message in command.messages] if isinstance(command, ReceiveSiblingMessages) else []
    remote_uids = (
        signal.user_id
        for signal in messages
        if isinstance(signal, SiblingSignal) and signal.job_id == job.id and not signal.requeues
    )
    return command.user_id if isinstance(command, KillJob | KillJobs) else next(remote_uids, INFINITE)


def _tres_with_energy(cluster: Cluster, job: Job, command: AnyCommand) -> str | None:
    """Return the allocated TRES string plus consumed energy, or None if the energy is unknown.

    The batch script's measurement covers the whole job only if the job has a single node.
    """
    if isinstance(command, BatchEnded) and command.job_id == job.id and job.allocation and len(job.node_names) == 1:
        allocated = tres.allocated_tres(cluster, job.spec, job.partition, job.allocation)
        for gauge in command.used.gauges:
            if (gauge.tres, gauge.direction) == (ENERGY, "in") and gauge.total:
                return f"{format_job_tres(allocated)},{ENERGY}={gauge.total}"
    return None
