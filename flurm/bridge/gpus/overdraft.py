"""The leader's decision to end a job that takes GPU memory from the jobs with which it shares a GPU.

No driver confines a job to its part. A job may therefore exceed its part for as long as every other job on the GPU
could still get its own. Otherwise the GPU is overdrawn, and the job with the largest excess is ended before another
fails for lack of memory.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from flurm.bridge.gpus.samples import NodeSamples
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


def find_overdrawing_jobs(cluster: Cluster, node: Node, latest: NodeSamples, now_s: int) -> Iterator[EndOverdrawingJob]:
    """Yield a command for each overdrawn GPU of a node."""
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
            yield EndOverdrawingJob(job.id, job.restarts, text, now_s=now_s)


def _holders(cluster: Cluster, node: Node, index: int, latest: NodeSamples) -> Iterator[_Holder]:
    sample = latest.gpus[index].sample
    for job in filter(is_running, map(cluster.jobs.__getitem__, node.jobs)):
        # An older sample describes an earlier run.
        used_mib = sample.job_memory_mib.get(job.id, 0) if latest.received_s > job.start_s else 0
        for grant in job.allocation.on_node(node.index).gres if job.allocation else ():
            if (grant.name, grant.index) == (MILLIGPU, index):
                yield _Holder(job, used_mib, (sample.memory_total_mib or 0) * grant.count // MILLIGPUS_PER_GPU)
