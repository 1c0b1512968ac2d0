"""Import of burst buffers, which continue as they would after a restart of slurmctld.

The staged-in buffer of a pending job is torn down and set up again. A stage-out starts over.
"""

from flurm.bridge.burst_buffer.directives import parse_buffer_request
from flurm.core.effects import Rejected
from flurm.core.records.burst_buffer import BufferFunction, BufferStage, BurstBuffer
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.jobs import Job
from protocol.messages import JobDescription


def import_buffer(cluster: Cluster, job: Job, stage: str | None) -> tuple[Cluster, Job]:
    """Return (cluster, job) with an imported job's burst buffer restored for slurmctld's `stage`."""
    if cluster.settings.buffers is None or not job.spec.burst_buffer:
        return cluster, job
    fields = parse_buffer_request(JobDescription(burst_buffer=job.spec.burst_buffer), job.spec.user_id, cluster)
    job = job.with_(spec=job.spec.with_(buffer_bytes=0) if isinstance(fields, Rejected) else job.spec.with_(**fields))
    if stage in (None, BufferStage.PENDING, BufferStage.COMPLETE):
        return cluster, job
    now_s = cluster.configured_s
    buffer = BurstBuffer(BufferStage.RUNNING, job.spec.buffer_bytes or 0, now_s)
    if stage in (BufferStage.POST_RUN, BufferStage.STAGING_OUT):
        buffer = buffer.with_(stage=BufferStage.POST_RUN, function=BufferFunction.POST_RUN, retry_s=now_s)
        job = job.with_(flags=job.flags | JobFlag.STAGE_OUT)
    elif job.state not in (JobState.RUNNING, JobState.SUSPENDED):
        buffer = buffer.with_(
            stage=BufferStage.TEARDOWN, function=BufferFunction.TEARDOWN, retry_s=now_s, in_hurry=True
        )
    return cluster.with_(buffers=cluster.buffers.set(job.id, now_s)), job.with_(buffer=buffer)
