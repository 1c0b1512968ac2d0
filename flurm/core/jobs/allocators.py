"""Who has asked for an allocation without a script: salloc, or srun outside of a job. He waits for it on one port, and
hears on another one what becomes of it."""

from flurm.core.effects import CallSruns, Effect, News
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.steps import NO_STEPS, Srun

__all__ = ["is_unused", "listener", "told"]


def listener(job: Job) -> Srun:
    """Where he hears of his allocation; without a port where he has left it to itself (--no-shell)."""
    spec = job.spec
    return Srun(address=spec.response_host or "", port=spec.notice_port, protocol_version=spec.protocol_version)


def told(job: Job, news: News = News.OVER, text: str = "") -> tuple[Effect, ...]:
    """What brings him news of a job of his, which is as it was before."""
    ports = {job.spec.notice_port, job.spec.response_port if job.allocation is None else 0} - {0}
    if not (job.is_awaited and ports):
        return ()
    return (CallSruns(job.id, tuple((listener(job).with_(port=port), None) for port in sorted(ports)), news, text),)


def is_unused(cluster: Cluster, job: Job) -> bool:
    """Whether nothing but his answers show that an allocation is still wanted (slurm.conf(5), InactiveLimit)."""
    if not (job.is_awaited and job.spec.notice_port and job.state is JobState.RUNNING):
        return False
    return not cluster.steps.get(job.id, NO_STEPS).running
