"""What becomes of a job's other steps when one of them ends, or the job does.

Steps that wait are called in their order when there may be room: as many as a step that has ended had CPUs for, and
those that have waited for long (slurm.conf(5), step_retry_time), since a call costs a request and most would come for
nothing. One that was called and did not come has gone meanwhile. A moment later the next ones are called, so many of
them (step_retry_count), for the room that these have left.
"""

from itertools import accumulate

from flurm.core.commands import CallWaitingSteps
from flurm.core.effects import CallMoreSruns, CallSruns, Effect, News
from flurm.core.jobs.step_queue import drained
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS, JobSteps, Step, StepShare, StepSpec, WaitingStep
from flurm.core.records.tables import put

EXTERN_STEP = 0xFFFFFFFC
CALLED_AT_ONCE = 8
CALLED_AFTER_S = 60


def call_waiting(job_id: int, steps: JobSteps, now_s: int, freed_cpus: int) -> tuple[JobSteps, tuple[Effect, ...]]:
    """Have those sruns ask again for which there may be room now."""
    waiting = [each for each in steps.waiting if not each.called]
    first = waiting[:CALLED_AT_ONCE]
    before = accumulate((each.cpus for each in first[:-1]), initial=0)
    at_once = sum(cpus < max(freed_cpus, 1) for cpus in before)
    marked = tuple(
        each.with_(called=True) if place < at_once or now_s - each.since_s >= CALLED_AFTER_S else each
        for place, each in enumerate(waiting)
    )
    more = () if all(each.called for each in marked[:CALLED_AT_ONCE]) else (CallMoreSruns(job_id),)
    return steps.with_(waiting=marked), (*called(job_id, marked), *more)


def call_more(cluster: Cluster, command: CallWaitingSteps) -> Outcome:
    """Have the first of those ask again that were not called."""
    steps = cluster.steps.get(command.job_id, NO_STEPS)
    chosen = [place for place, each in enumerate(steps.waiting) if not each.called][:CALLED_AT_ONCE]
    if not chosen:
        return Outcome(cluster)
    marked = tuple(each.with_(called=True) if place in chosen else each for place, each in enumerate(steps.waiting))
    calls = called(command.job_id, tuple(marked[place] for place in chosen))
    return Outcome(cluster.with_(steps=cluster.steps.set(command.job_id, steps.with_(waiting=marked))), effects=calls)


def call_all(cluster: Cluster, job_id: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Have all ask again who have come while the job's prolog ran, or while it was suspended."""
    if job_id not in cluster.steps:
        return cluster, ()
    steps = cluster.steps[job_id]
    steps = steps.with_(waiting=tuple(each.with_(called=True) for each in steps.waiting))
    return cluster.with_(steps=cluster.steps.set(job_id, steps)), called(job_id, steps.waiting)


def called(job_id: int, waiting: tuple[WaitingStep, ...]) -> tuple[Effect, ...]:
    """The calls to those of the waiting steps that are to ask again."""
    sruns = tuple((each.srun, None) for each in waiting if each.called and each.srun.port)
    return (CallSruns(job_id, sruns),) if sruns else ()


def of_lost_node(cluster: Cluster, job_id: int, node: str) -> tuple[Effect, ...]:
    """Word to those sruns whose steps have tasks on a node that has failed."""
    steps = cluster.steps.get(job_id, NO_STEPS).running
    there = (step for step in steps if any(share.node == node for share in step.shares))
    sruns = tuple((step.spec.srun, step.id) for step in there if step.spec.srun.port)
    return (CallSruns(job_id, sruns, News.NODE_LOST, node),) if sruns else ()


def extern_step(cluster: Cluster, job: Job) -> Step:
    """The step that holds the logins of a job that runs: it begins and ends with the run, and has all of that."""
    held = job.allocation.shares if job.allocation else ()
    shares = tuple(StepShare(cluster.node_order[each.node], each.cores, each.held, 1, each.gres) for each in held)
    return Step(EXTERN_STEP, StepSpec(name="extern", num_tasks=len(job.node_names)), shares, job.start_s)


def with_job(cluster: Cluster, job: Job) -> tuple[Cluster, tuple[Effect, ...]]:
    """The cluster without the steps of a job that leaves its nodes; their sruns hear of it. `job` is as it has run."""
    job_id, steps = job.id, cluster.steps.get(job.id, NO_STEPS)
    extern = (extern_step(cluster, job),) if cluster.accounting.has_extern_steps else ()
    if ending := (*steps.running, *extern):
        cluster = put(cluster, cluster.jobs[job_id].with_(ending_steps=ending))
    if steps is NO_STEPS:
        return cluster, ()
    ids = [(step.spec.srun, step.id) for step in steps.running]
    sruns = [each for each in (*ids, *((each.srun, None) for each in steps.waiting)) if each[0].port]
    effects = (CallSruns(job_id, tuple(sruns)),) if sruns else ()
    to_watchers = drained(job_id, JobSteps(watchers=steps.watchers))
    return cluster.with_(steps=cluster.steps.delete(job_id)), (*effects, *to_watchers)
