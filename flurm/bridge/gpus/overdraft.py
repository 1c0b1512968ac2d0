"""The leader's decision to end a job that takes GPU memory from the jobs with which it shares a GPU.

No driver confines a job to its part. A job may therefore exceed its part for as long as every other job on the GPU
could still get its own. Otherwise the GPU is overdrawn, and the job with the largest excess is ended before another
fails for lack of memory.

Another job may fail sooner than the next sample. Its node therefore sends a sample before it reports a failure, and the
job runs again if that sample or a recent one shows an overdraft.
"""

from collections.abc import Iterator
from typing import NamedTuple

from flurm.bridge.gpus.samples import GpuSampleTable, NodeSamples, Overdraft
from flurm.core.commands import EndOverdrawingJob
from flurm.core.gpu_use import is_running
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import MILLIGPU, MILLIGPUS_PER_GPU
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node

TOLERANCE_MIB = 768
"""Frameworks limit only their allocations. The CUDA context comes on top, and is tolerated until the GPU is full."""
FULL_FRACTION = 0.98


class _Holder(NamedTuple):
    job: Job
    used_mib: int
    part_mib: int


def find_overdrafts(cluster: Cluster, node: Node, latest: NodeSamples) -> Iterator[Overdraft]:
    """Yield the largest overdraft of each overdrawn GPU, from a node's report that has just arrived."""
    for index in sorted({grant.index for grant in node.used_gres if grant.name == MILLIGPU} & latest.gpus.keys()):
        total_mib = latest.gpus[index].sample.memory_total_mib or 0
        holders = list(_holders(cluster, node, index, latest)) if total_mib else []
        if len(holders) < 2:
            continue
        job, used_mib, part_mib = max(holders, key=lambda holder: holder.used_mib - holder.part_mib)
        is_full = sum(holder.used_mib for holder in holders) >= FULL_FRACTION * total_mib
        is_overdrawn = sum(max(holder.used_mib, holder.part_mib) for holder in holders) > total_mib
        if is_overdrawn and used_mib > part_mib + (0 if is_full else TOLERANCE_MIB):
            text = f"used {used_mib} MiB of shared GPU {index} on {node.name}, but its part is {part_mib} MiB"
            others = frozenset((holder.job.id, holder.job.restarts) for holder in holders if holder.job is not job)
            yield Overdraft(job.id, job.restarts, text, others, latest.received_s)


def end_overdrawing_jobs(
    cluster: Cluster, samples: GpuSampleTable, node: str, now_s: int
) -> Iterator[EndOverdrawingJob]:
    """Yield a command for each job that has overdrawn a GPU of a node and still runs."""
    for overdraft in {each.job_id: each for each in samples.recent_overdrafts(node, now_s)}.values():
        job = cluster.jobs.get(overdraft.job_id)
        if job is not None and job.restarts == overdraft.run and is_running(job):
            yield EndOverdrawingJob(job.id, job.restarts, overdraft.evidence, now_s=now_s)


def find_overdrawing_neighbor(job: Job, samples: GpuSampleTable, now_s: int) -> int:
    """Return the ID of a job that has just overdrawn one of the GPUs of this job's run, or 0."""
    overdrafts = (each for node in job.node_names for each in samples.recent_overdrafts(node, now_s))
    return next((each.job_id for each in overdrafts if (job.id, job.restarts) in each.neighbors), 0)


def _holders(cluster: Cluster, node: Node, index: int, latest: NodeSamples) -> Iterator[_Holder]:
    sample = latest.gpus[index].sample
    for job in map(cluster.jobs.__getitem__, node.jobs):
        # An older sample describes an earlier run.
        used_mib = sample.job_memory_mib.get(job.id, 0) if latest.received_s >= job.start_s else 0
        for grant in job.allocation.on_node(node.index).gres if job.allocation else ():
            if (grant.name, grant.index) == (MILLIGPU, index):
                part_mib = (sample.memory_total_mib or 0) * grant.count // MILLIGPUS_PER_GPU
                # A job that is being ended needs no more memory, but it may still keep others from theirs.
                if is_running(job) or (job.is_completing and used_mib > part_mib):
                    yield _Holder(job, used_mib, part_mib)
