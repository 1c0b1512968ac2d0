"""The burst buffers of a slurmctld's jobs go on as they would after its restart: what was staged in for a job that
waits is torn down and made anew, a stage-out begins again."""

from __future__ import annotations

from flurm.bridge.buffers.directives import asked_for
from flurm.core.effects import Rejected
from flurm.core.records.buffers import Buffer, Function, Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Job
from protocol.messages import JobDescription

__all__ = ["with_buffer"]


def with_buffer(cluster: Cluster, job: Job, stage: str | None) -> tuple[Cluster, Job]:
    """The job with the buffer that it has at this stage, and the cluster that knows of it."""
    if cluster.settings.buffers is None or not job.spec.burst_buffer:
        return cluster, job
    asked = asked_for(JobDescription(burst_buffer=job.spec.burst_buffer), job.spec.user_id, cluster)
    job = job.with_(spec=job.spec.with_(buffer_bytes=0) if isinstance(asked, Rejected) else job.spec.with_(**asked))
    if stage in (None, Stage.PENDING, Stage.COMPLETE):
        return cluster, job
    now_s = cluster.configured_s
    buffer = Buffer(Stage.RUNNING, job.spec.buffer_bytes or 0, now_s)
    if stage in (Stage.POST_RUN, Stage.STAGING_OUT):
        buffer = buffer.with_(stage=Stage.POST_RUN, function=Function.POST_RUN, again_s=now_s)
        job = job.with_(flags=job.flags | JobFlag.STAGE_OUT)
    elif job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        buffer = buffer.with_(stage=Stage.TEARDOWN, function=Function.TEARDOWN, again_s=now_s, in_hurry=True)
    return cluster.with_(buffers=cluster.buffers.set(job.id, now_s)), job.with_(buffer=buffer)
