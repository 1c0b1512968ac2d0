"""Accounting events for job steps, including the `batch` and `extern` steps.

A step that ends with its job is first recorded as cancelled, without an exit code. It is recorded again when its nodes
report its exit status and usage.
"""

from collections.abc import Iterator

from flurm.accounting.event_types import AccountingEvent
from flurm.accounting.events.jobs import (
    format_job_tres,
    format_node_indexes,
    is_running_or_suspended,
    make_db_index,
    run_end_s,
)
from flurm.core.change_set import ChangeSet
from flurm.core.commands import BatchEnded, StepEnded
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.resources import NO_RESOURCES
from flurm.core.records.steps import NO_STEPS, Step, StepShare, StepSpec
from flurm.core.steps.completion import extern_step
from flurm.core.steps.lifecycle import SIGKILL, merge_completion, step_end_s
from flurm.slurm import step_ids, step_usage
from protocol.constants import BATCH_STEP, INFINITE, NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.hostlist import fold
from protocol.messages import DbdStepComplete, DbdStepStart

_BATCH_SPEC = StepSpec(name="batch")


def step_events(old_job: Job | None, job: Job, change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield start and completion events for a job's steps. `old_job` is None for a new job."""
    command, after = change.command, change.outcome.cluster
    if job.script.digest is not None:
        yield from _batch_step_events(old_job, job, change)
    if after.accounting.has_extern_steps and _is_running_on_ready_nodes(old_job) != _is_running_on_ready_nodes(job):
        yield _extern_step_event(old_job, job, change)
    old_steps, new_steps = (
        {step.id: step for step in state.steps.get(job.id, NO_STEPS).running} for state in (change.before, after)
    )
    for step_id in sorted(new_steps.keys() - old_steps.keys()):
        yield _step_start_event(after, job, new_steps[step_id])
    for step_id in sorted(old_steps.keys() - new_steps.keys()):
        step = merge_completion(old_steps[step_id], command) if isinstance(command, StepEnded) else old_steps[step_id]
        if old_job is not None and job.resized_s > old_job.resized_s:  # the step lost its last node in a resize
            step = step.with_(exit_status=max(step.exit_status, SIGKILL))
        end_s = step_end_s(step, command) if isinstance(command, StepEnded) else run_end_s(old_job, change)
        yield _step_completion_event(job, step, max(end_s, step.start_s), has_result=isinstance(command, StepEnded))
    if isinstance(command, StepEnded):
        late = (step for step in job.ending_steps if step.id == command.step_id)
        yield from (
            _step_completion_event(job, step, max(step_end_s(step, command), step.start_s), has_result=True)
            for step in late
        )


def _is_running_on_ready_nodes(job: Job | None) -> bool:
    """Return whether the job is running or suspended and is not waiting for its nodes to come up."""
    return job is not None and is_running_or_suspended(job) and not job.awaits_power_up


def _is_launched(job: Job | None) -> bool:
    """Return whether the job is active and no longer waits for nodes, PrologSlurmctld or a burst buffer."""
    return job is not None and is_running_or_suspended(job) and job.launch != "prolog"


def _batch_step_events(old_job: Job | None, job: Job, change: ChangeSet) -> Iterator[AccountingEvent]:
    """Yield the accounting event for a job's batch step if the change started or ended that step."""
    command, after, step = change.command, change.outcome.cluster, Step(BATCH_STEP, _BATCH_SPEC, (), job.start_s)
    if _is_launched(job) and not _is_launched(old_job) and job.allocation is not None:
        host = after.nodes[job.node_names[0]]
        shares = tuple(
            StepShare(host.name, s.cores, s.held, 1, s.gres) for s in job.allocation.shares if s.node == host.index
        )
        yield _step_start_event(after, job, step.with_(shares=shares))
    elif isinstance(command, BatchEnded) and command.job_id == job.id and not command.slurm_rc:
        yield _step_completion_event(
            job,
            step.with_(exit_status=command.exit_status, used=command.used),
            max(command.ended_s, (old_job or job).start_s) if command.ended_s else _end_s(old_job, change),
            has_result=True,
        )
    elif old_job and _is_launched(old_job) and not is_running_or_suspended(job) and not old_job.unconfirmed_cause:
        yield _step_completion_event(job, step, _end_s(old_job, change), has_result=False)


def _extern_step_event(old_job: Job | None, job: Job, change: ChangeSet) -> AccountingEvent:
    """Return the extern step's start event if the job is running, otherwise its completion event."""
    cluster = change.outcome.cluster
    step = extern_step(cluster, job)
    if not is_running_or_suspended(job) or job.allocation is None:
        return _step_completion_event(job, step, _end_s(old_job, change), has_result=True)
    return _step_start_event(cluster, job, step)


def _end_s(old_job: Job | None, change: ChangeSet) -> int:
    """Return the end time for a batch or extern step that `change` ends.

    It is no earlier than the job's start, which another leader's clock may have set.
    """
    return max(run_end_s(old_job, change), old_job.start_s if old_job is not None and not old_job.is_pending else 0)


def _record_submit_time(job: Job, step: Step) -> int:
    """Return the submit time that identifies the step's job record. A resized job has several records."""
    return step.queued_s or job.run_queued_s or job.submit_s


def _step_start_event(cluster: Cluster, job: Job, step: Step) -> AccountingEvent:
    """Return the DBD_STEP_START event with a step's nodes, tasks and allocated TRES."""
    spec, names, queued_s = step.spec, [share.node for share in step.shares], _record_submit_time(job, step)
    allocated = sum((share.held for share in step.shares), NO_RESOURCES)
    shares, mask = job.allocation.shares if job.allocation else (), cluster.mask_of(names)
    memory_mib = allocated.memory_mib or sum(share.held.memory_mib for share in shares if mask >> share.node & 1)
    gres = tres.tracked_amounts(cluster, tres.by_name([grant for share in step.shares for grant in share.gres]))
    return Dbd.DBD_STEP_START, DbdStepStart(
        db_index=make_db_index(job.id, queued_s),
        container=spec.container,
        name=spec.name,
        nodes=fold(names),
        node_inx=format_node_indexes(cluster, names),
        node_cnt=len(names),
        start_time=step.start_s,
        job_submit_time=queued_s,
        req_cpufreq_min=spec.cpu_freq_min or NO_VAL,
        req_cpufreq_max=spec.cpu_freq_max or NO_VAL,
        req_cpufreq_gov=spec.cpu_freq_governor or NO_VAL,
        step_id=step_ids.to_wire(job.id, step.id),
        state=int(JobState.RUNNING),
        submit_line=spec.submit_line,
        task_dist=spec.distribution,
        time_limit=spec.time_limit_min or INFINITE,
        total_tasks=spec.num_tasks,
        tres_alloc_str=f"1={allocated.cpus or spec.cpus},2={memory_mib},4={len(names)},{format_job_tres(gres)}".rstrip(
            ","
        ),
    )


def _step_completion_event(job: Job, step: Step, now_s: int, *, has_result: bool) -> AccountingEvent:
    """Return a DBD_STEP_COMPLETE event. `has_result` means that the nodes have reported how the step ended."""
    queued_s, is_awaited = _record_submit_time(job, step), any(ending.id == step.id for ending in job.ending_steps)
    return Dbd.DBD_STEP_COMPLETE, DbdStepComplete(
        db_index=make_db_index(job.id, queued_s),
        end_time=now_s,
        # Avoid NO_VAL while a result is awaited: slurmdbd 24.11 would keep it forever as the job's derived exit code,
        # because it is the highest value.
        exit_code=step.exit_status if has_result or is_awaited else step.exit_status or NO_VAL,
        jobacct=step_usage.to_wire(step.used),
        job_submit_time=queued_s,
        req_uid=INFINITE if step.cancelled_by is None else step.cancelled_by,
        start_time=step.start_s,
        state=int(JobState.TIMEOUT if step.expired else JobState.RUNNING if has_result else JobState.CANCELLED),
        step_id=step_ids.to_wire(job.id, step.id),
        total_tasks=step.spec.num_tasks,
    )
