"""Reports of a job's steps, and of its script as the step `batch`. One that ends with its job is cancelled, and has
no exit code; when its nodes have told how it ended and what it used, it is reported once more."""

from __future__ import annotations

from collections.abc import Iterator

from flurm.accounting import measured
from flurm.accounting.chronicle.jobs import index_of, places, runs, written
from flurm.accounting.reports import Report
from flurm.bridge import step_ids
from flurm.core.commands import BatchEnded, StepEnded
from flurm.core.jobs.step_ends import extern_step
from flurm.core.jobs.steps import SIGKILL, as_told
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.resources import NOTHING
from flurm.core.records.steps import NO_STEPS, Step, StepShare, StepSpec
from flurm.core.watching import Change
from protocol.constants import BATCH_STEP, INFINITE, NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.hostlist import fold
from protocol.messages import DbdStepComplete, DbdStepStart

__all__ = ["of"]

_BATCH = StepSpec(name="batch")


def of(was: Job | None, job: Job, change: Change) -> Iterator[Report]:
    """`was` is None for a job that is new."""
    command, after = change.command, change.outcome.cluster
    if job.script.digest is not None:
        yield from _of_script(was, job, change)
    if after.accounting.has_extern_steps and _is_on(was) != _is_on(job):
        yield _of_extern(was, job, change)
    then, now = (
        {step.id: step for step in each.steps.get(job.id, NO_STEPS).running} for each in (change.before, after)
    )
    for number in sorted(now.keys() - then.keys()):
        yield _start(after, job, now[number])
    for number in sorted(then.keys() - now.keys()):
        step = as_told(then[number], command) if isinstance(command, StepEnded) else then[number]
        if was is not None and job.resized_s > was.resized_s:  # it has gone with its last node
            step = step.with_(exit_status=max(step.exit_status, SIGKILL))
        yield _end(job, step, max(command.now_s, step.start_s), is_told=isinstance(command, StepEnded))
    if isinstance(command, StepEnded):
        late = (step for step in job.ending_steps if step.id == command.step_id)
        yield from (_end(job, step, max(command.now_s, step.start_s), is_told=True) for step in late)


def _is_on(job: Job | None) -> bool:
    """Whether it runs, on nodes that are there."""
    return job is not None and runs(job) and not job.awaits_nodes


def _is_launched(job: Job | None) -> bool:
    """Whether it runs, and its script waits for nothing: nodes, PrologSlurmctld or a burst buffer."""
    return job is not None and runs(job) and job.launch != "prolog"


def _of_script(was: Job | None, job: Job, change: Change) -> Iterator[Report]:
    command, after, step = change.command, change.outcome.cluster, Step(BATCH_STEP, _BATCH, (), job.start_s)
    if _is_launched(job) and not _is_launched(was) and job.allocation is not None:
        host = after.nodes[job.node_names[0]]
        shares = tuple(
            StepShare(host.name, s.cores, s.held, 1, s.gres) for s in job.allocation.shares if s.node == host.index
        )
        yield _start(after, job, step.with_(shares=shares))
    elif isinstance(command, BatchEnded) and command.job_id == job.id and not command.slurm_rc:
        yield _end(
            job, step.with_(exit_status=command.exit_status, used=command.used), _end_s(was, change), is_told=True
        )
    elif _is_launched(was) and not runs(job):
        yield _end(job, step, _end_s(was, change), is_told=False)


def _of_extern(was: Job | None, job: Job, change: Change) -> Report:
    cluster = change.outcome.cluster
    step = extern_step(cluster, job)
    if not runs(job) or job.allocation is None:
        return _end(job, step, _end_s(was, change), is_told=True)
    return _start(cluster, job, step)


def _end_s(was: Job | None, change: Change) -> int:
    """Now, but not before the start of the run, which may be by the clock of another leader."""
    return max(change.command.now_s, was.start_s if was is not None and not was.is_pending else 0)


def _record_of(job: Job, step: Step) -> int:
    """The time that names the record of its job to which it belongs: a job that shrinks goes on in a further one."""
    return step.queued_s or job.run_queued_s or job.submit_s


def _start(cluster: Cluster, job: Job, step: Step) -> Report:
    spec, names, queued_s = step.spec, [share.node for share in step.shares], _record_of(job, step)
    held = sum((share.held for share in step.shares), NOTHING)
    shares, mask = job.allocation.shares if job.allocation else (), cluster.mask_of(names)
    memory_mib = held.memory_mib or sum(share.held.memory_mib for share in shares if mask >> share.node & 1)
    gres = tres.tracked(cluster, tres.by_name([grant for share in step.shares for grant in share.gres]))
    return Dbd.DBD_STEP_START, DbdStepStart(
        db_index=index_of(job.id, queued_s),
        container=spec.container,
        name=spec.name,
        nodes=fold(names),
        node_inx=places(cluster, names),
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
        tres_alloc_str=f"1={held.cpus or spec.cpus},2={memory_mib},4={len(names)},{written(gres)}".rstrip(","),
    )


def _end(job: Job, step: Step, now_s: int, *, is_told: bool) -> Report:
    """The code "unknown" is not for a step whose nodes are still to tell: slurmdbd 24.11 would keep it for good as the
    job's derived code, being the highest."""
    queued_s, is_awaited = _record_of(job, step), any(each.id == step.id for each in job.ending_steps)
    return Dbd.DBD_STEP_COMPLETE, DbdStepComplete(
        db_index=index_of(job.id, queued_s),
        end_time=now_s,
        exit_code=step.exit_status if is_told or is_awaited else step.exit_status or NO_VAL,
        jobacct=measured.to_wire(step.used),
        job_submit_time=queued_s,
        req_uid=INFINITE if step.cancelled_by is None else step.cancelled_by,
        start_time=step.start_s,
        state=int(JobState.TIMEOUT if step.expired else JobState.RUNNING if is_told else JobState.CANCELLED),
        step_id=step_ids.to_wire(job.id, step.id),
        total_tasks=step.spec.num_tasks,
    )
