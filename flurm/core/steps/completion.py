"""Notify a job's other steps when a step or the job itself ends.

Waking a waiting srun costs a request, and most retries would fail. When a step ends, only as many are woken, in order,
as could use its CPUs, plus those that have waited long (slurm.conf(5), step_retry_time). A woken srun that does not
retry is assumed to have exited. Shortly afterwards, the next batch (step_retry_count) is woken for any resources that
remain.
"""

from collections.abc import Callable
from itertools import accumulate

from flurm.core.commands import WakeWaitingSteps
from flurm.core.effects import Effect, NotifySruns, SrunEvent, WakeMoreSruns
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS, JobSteps, Step, StepShare, StepSpec, WaitingStep
from flurm.core.records.tables import put_job
from flurm.core.steps.ports import release_effects
from flurm.core.steps.queue import notify_if_drained

EXTERN_STEP = 0xFFFFFFFC
STEP_RETRY_COUNT = 8
STEP_RETRY_TIME_S = 60


def wake_waiting(job_id: int, steps: JobSteps, now_s: int, freed_cpus: int) -> tuple[JobSteps, tuple[Effect, ...]]:
    """Wake the waiting sruns that may fit in the freed CPUs. Return the updated steps and the effects."""
    waiting = [waiter for waiter in steps.waiting if not waiter.is_notified]
    first = waiting[:STEP_RETRY_COUNT]
    cpus_ahead = accumulate((waiter.cpus for waiter in first[:-1]), initial=0)
    wake_count = sum(cpus < max(freed_cpus, 1) for cpus in cpus_ahead)
    marked = tuple(
        waiter.with_(is_notified=True) if index < wake_count or now_s - waiter.since_s >= STEP_RETRY_TIME_S else waiter
        for index, waiter in enumerate(waiting)
    )
    follow_up = () if all(waiter.is_notified for waiter in marked[:STEP_RETRY_COUNT]) else (WakeMoreSruns(job_id),)
    return steps.with_(waiting=marked), (*wake_effects(job_id, marked), *follow_up)


def wake_next_batch(cluster: Cluster, command: WakeWaitingSteps) -> Outcome:
    """Wake the next waiting sruns of a job that have not been woken yet."""
    steps = cluster.steps.get(command.job_id, NO_STEPS)
    chosen = [index for index, waiter in enumerate(steps.waiting) if not waiter.is_notified][:STEP_RETRY_COUNT]
    if not chosen:
        return Outcome(cluster)
    marked = tuple(
        waiter.with_(is_notified=True) if index in chosen else waiter for index, waiter in enumerate(steps.waiting)
    )
    effects = wake_effects(command.job_id, tuple(marked[index] for index in chosen))
    return Outcome(cluster.with_(steps=cluster.steps.set(command.job_id, steps.with_(waiting=marked))), effects=effects)


def wake_all(cluster: Cluster, job_id: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Wake all of a job's waiting sruns, after its prolog finishes or it resumes."""
    if job_id not in cluster.steps:
        return cluster, ()
    steps = cluster.steps[job_id]
    steps = steps.with_(waiting=tuple(waiter.with_(is_notified=True) for waiter in steps.waiting))
    return cluster.with_(steps=cluster.steps.set(job_id, steps)), wake_effects(job_id, steps.waiting)


def wake_effects(job_id: int, waiting: tuple[WaitingStep, ...]) -> tuple[Effect, ...]:
    """Return the effect that notifies the waiting sruns marked as woken, if any."""
    sruns = tuple((waiter.srun, None) for waiter in waiting if waiter.is_notified and waiter.srun.port)
    return (NotifySruns(job_id, sruns),) if sruns else ()


def notify_node_failure(cluster: Cluster, job_id: int, node: str) -> tuple[Effect, ...]:
    """Return the effect that notifies the sruns whose steps have tasks on a failed node, if any."""
    steps = cluster.steps.get(job_id, NO_STEPS).running
    affected = (step for step in steps if any(share.node == node for share in step.shares))
    sruns = tuple((step.spec.srun, step.id) for step in affected if step.spec.srun.port)
    return (NotifySruns(job_id, sruns, SrunEvent.NODE_LOST, node),) if sruns else ()


def extern_step(cluster: Cluster, job: Job) -> Step:
    """Build a running job's extern step, which holds its logins and spans the whole run and allocation."""
    job_shares = job.allocation.shares if job.allocation else ()
    shares = tuple(
        StepShare(cluster.node_order[share.node], share.cores, share.held, 1, share.gres) for share in job_shares
    )
    return Step(EXTERN_STEP, StepSpec(name="extern", num_tasks=len(job.node_names)), shares, job.start_s)


def end_job_steps(
    cluster: Cluster, job: Job, is_srun_gone: Callable[[Step], bool] = lambda step: False
) -> tuple[Cluster, tuple[Effect, ...]]:
    """Remove all steps of an ending job and notify their sruns. `job` is the record from before its end."""
    job_id, steps = job.id, cluster.steps.get(job.id, NO_STEPS)
    extern = (extern_step(cluster, job),) if cluster.accounting.has_extern_steps else ()
    if ending := (*steps.running, *extern):
        cluster = put_job(cluster, cluster.jobs[job_id].with_(ending_steps=ending))
    if steps is NO_STEPS:
        return cluster, ()
    ids = [(step.spec.srun, step.id) for step in steps.running if not is_srun_gone(step)]
    sruns = [entry for entry in (*ids, *((entry.srun, None) for entry in steps.waiting)) if entry[0].port]
    effects = (NotifySruns(job_id, tuple(sruns)),) if sruns else ()
    retries = release_effects(cluster, job_id, steps.running)
    to_watchers = notify_if_drained(job_id, JobSteps(watchers=steps.watchers))
    return cluster.with_(steps=cluster.steps.delete(job_id)), (*effects, *to_watchers, *retries)
