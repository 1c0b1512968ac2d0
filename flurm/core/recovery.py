"""What is still to be done in the world, read off the state: the effects that a restart takes up again."""

from flurm.core.effects import Effect, LaunchBatch, PauseJob, RebootNode, TerminateJob
from flurm.core.jobs import owed_signals
from flurm.core.jobs.step_ends import called
from flurm.core.jobs.step_queue import drained, launches
from flurm.core.jobs.step_times import end_in_time
from flurm.core.nodes.reboots import must_be_told
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState


def outstanding(cluster: Cluster) -> tuple[Effect, ...]:
    """Launches not yet accepted, prologs, ends and pauses not yet confirmed, signals that have not arrived, sruns that
    may not have heard that they are to ask again, steps whose time is up, and nodes that do not know yet that they are
    to reboot."""
    effects: list[Effect] = []
    for job_id in cluster.active:
        job = cluster.jobs[job_id]
        if job.completing:
            effects.append(TerminateJob(job_id, tuple(cluster.names_in(job.completing))))
        elif job.state is JobState.RUNNING and job.launch == "wanted":
            effects.append(LaunchBatch(job_id))
        elif job.pause.untold:
            effects.append(PauseJob(job_id, job.pause.untold))
        if job.preparing and job.launch in (None, "sent"):
            effects.append(LaunchBatch(job_id))
        effects += owed_signals.to_send(job)
    for job_id, steps in cluster.steps.items():
        effects += called(job_id, steps.waiting)
        effects += drained(job_id, steps)
        effects += [launch for step in steps.running for launch in launches(job_id, step)]
        effects += [end_in_time(job_id, step) for step in steps.running if step.expired]
    effects += [RebootNode(name) for name in cluster.rebooting if must_be_told(cluster.nodes[name])]
    return tuple(effects)
