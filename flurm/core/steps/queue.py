"""Asynchronous steps (`srun --async`), and clients that wait for a job's steps to finish (`swait`).

An asynchronous step gets its id immediately and stays in its job's queue until resources are free. The controller
launches it. The state records which nodes have accepted it, so a new leader continues with the rest.
"""

from flurm.core.effects import Effect, LaunchStep, NotifySruns, SrunEvent
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.steps import JobSteps, Step
from flurm.core.steps.ports import reserve_ports
from flurm.core.steps.select import allocate_step, strip_selection_fields

MAX_QUEUED_STEPS = 10_000
MAX_WATCHERS = 64


def start_queued(cluster: Cluster, job: Job, steps: JobSteps, now_s: int) -> tuple[JobSteps, tuple[Effect, ...]]:
    """Start queued steps in order while they fit and the job is not suspended.

    A step for which the job has become too small is dropped.
    """
    effects: list[Effect] = []
    while steps.queued and job.state is not JobState.SUSPENDED:
        first = steps.queued[0]
        shares = allocate_step(cluster, job, steps.running, first.spec)
        ports = () if isinstance(shares, Refusal) else reserve_ports(cluster, job.id, steps.running, first.spec, shares)
        if shares is Refusal.NODES_BUSY or ports is Refusal.PORTS_BUSY:
            break
        steps = steps.with_(queued=steps.queued[1:])
        if not isinstance(shares, Refusal) and not isinstance(ports, Refusal):
            step = Step(first.id, strip_selection_fields(first.spec), shares, now_s, queued_s=job.queued_s, ports=ports)
            steps = steps.with_(running=(*steps.running, step))
            effects += launch_effects(job.id, step)
    return steps, (*effects, *notify_if_drained(job.id, steps))


def launch_effects(job_id: int, step: Step) -> tuple[Effect, ...]:
    """Return the effect that launches a step on the nodes that have not accepted it yet, if any."""
    return (LaunchStep(job_id, step.id, step.unlaunched_nodes),) if step.unlaunched_nodes else ()


def notify_if_drained(job_id: int, steps: JobSteps) -> tuple[Effect, ...]:
    """Return the effect that notifies the clients waiting for a job's steps (`swait`) if none remain.

    The clients stay registered until the next step, in case the notification is lost.
    """
    if not (steps.watchers and steps.are_drained):
        return ()
    return (NotifySruns(job_id, tuple((watcher, None) for watcher in steps.watchers), SrunEvent.DRAINED),)
