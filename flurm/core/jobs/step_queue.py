"""Steps that no srun attends (`srun --async`), and those who wait for a job's steps to be over (`swait`).

Such a step has its number at once, and stands in its job's queue until there is room. The controller launches it: which
nodes have taken it is in the state, so a new leader goes on with the others.
"""

from flurm.core.effects import CallSruns, Effect, LaunchStep, News
from flurm.core.jobs.step_places import kept, place
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.steps import JobSteps, Step

__all__ = ["MOST_QUEUED", "MOST_WATCHERS", "drained", "go_on", "launches"]

MOST_QUEUED = 10_000
MOST_WATCHERS = 64


def go_on(cluster: Cluster, job: Job, steps: JobSteps, now_s: int) -> tuple[JobSteps, tuple[Effect, ...]]:
    """Start queued steps in their order while there is room, and their job is not suspended. One for which that has
    become too small is dropped."""
    effects: list[Effect] = []
    while steps.queued and job.state is not JobState.SUSPENDED:
        first = steps.queued[0]
        shares = place(cluster, job, steps.running, first.spec)
        if shares is Refusal.NODES_BUSY:
            break
        steps = steps.with_(queued=steps.queued[1:])
        if not isinstance(shares, Refusal):
            step = Step(first.id, kept(first.spec), shares, now_s, queued_s=job.queued_s)
            steps = steps.with_(running=(*steps.running, step))
            effects += launches(job.id, step)
    return steps, (*effects, *drained(job.id, steps))


def launches(job_id: int, step: Step) -> tuple[Effect, ...]:
    """What is still to be launched of a step."""
    return (LaunchStep(job_id, step.id, step.unlaunched),) if step.unlaunched else ()


def drained(job_id: int, steps: JobSteps) -> tuple[Effect, ...]:
    """Word to who waits for that, where no step is left. They stay known until the next step, in case it is lost."""
    if not (steps.watchers and steps.are_drained):
        return ()
    return (CallSruns(job_id, tuple((each, None) for each in steps.watchers), News.DRAINED),)
