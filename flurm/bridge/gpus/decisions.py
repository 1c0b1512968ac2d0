"""The leader's decisions from GPU samples: which GPUs are occupied, and which jobs to warn or end.

A job is warned when all of its GPUs have been idle for half of `idle_gpu_timeout`, and is ended after the other half.
The warning is withdrawn as soon as the samples stop proving that, so no job is ended without a full warning period.
A heterogeneous job is judged as a whole.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from flurm.bridge.gpus.overdraft import end_overdrawing_jobs
from flurm.bridge.gpus.samples import GpuSampleTable, NodeSamples, max_age_s, sample_interval_s
from flurm.config.records import Config
from flurm.config.values import time_span_s
from flurm.core.commands import EndIdleJob, EndOverdrawingJob, SetIdleWarning, SetOccupiedGpus
from flurm.core.gpu_use import is_running
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import IdleGpus
from flurm.core.records.gres import GPU_NAMES
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from protocol.gpu_samples import GpuSample

Decision = SetOccupiedGpus | SetIdleWarning | EndIdleJob | EndOverdrawingJob


class _Watch(NamedTuple):
    """The first report of each node during one uninterrupted period of a run. Earlier idle time is not the job's."""

    period: tuple[int, int]
    first_reports: dict[str, NodeSamples]


class GpuJudge:
    """The decisions of one leader, which has led since `since_s`."""

    def __init__(self, samples: GpuSampleTable, since_s: int) -> None:
        """Start without watching any job."""
        self._samples, self._since_s = samples, since_s
        self._watches: dict[int, _Watch] = {}

    def decide(self, cluster: Cluster, config: Config, names: Iterable[str], now_s: int) -> Iterator[Decision]:
        """Yield the commands that these nodes and their jobs need."""
        timeout_s, leaders = time_span_s(config.idle_gpu_timeout), {}
        for node in filter(None, map(cluster.nodes.get, names)):
            occupied, unreleased = self._find_occupied(node, config, now_s)
            if (occupied, unreleased) != (node.occupied_gpus, node.unreleased_gpus):
                yield SetOccupiedGpus(node.name, occupied, unreleased, now_s=now_s)
            yield from end_overdrawing_jobs(cluster, self._samples, node.name, now_s)
            for job in map(cluster.jobs.__getitem__, node.jobs):
                leader = cluster.components_of(job)[0]
                leaders[leader.id] = leader
        for job in leaders.values():
            if command := self._judge_job(cluster, job, timeout_s, now_s):
                yield command

    def forget_ended(self, cluster: Cluster) -> None:
        """Stop watching the jobs that no longer run."""
        self._watches = {job_id: watch for job_id, watch in self._watches.items() if job_id in cluster.active}

    def _find_occupied(self, node: Node, config: Config, now_s: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Return the indexes of the GPUs that no job can get, and those of them whose memory is unreleased."""
        if (latest := self._samples.current(node.name, now_s)) is None:
            # A GPU is not withheld without evidence, but a new leader first waits for the nodes' reports.
            if now_s - self._since_s > max_age_s(sample_interval_s(config)):
                return (), ()
            return node.occupied_gpus if config.avoid_occupied_gpus else node.unreleased_gpus, node.unreleased_gpus
        samples = [gpu.sample for gpu in latest.gpus.values()]
        unreleased = {sample.index for sample in samples if sample.unreleased_mib}
        outside = {sample.index for sample in samples if config.avoid_occupied_gpus and is_occupied(node, sample)}
        return tuple(sorted(unreleased | outside)), tuple(sorted(unreleased))

    def _judge_job(self, cluster: Cluster, job: Job, timeout_s: int, now_s: int) -> Decision | None:
        if job.is_completing:
            return None
        evidence, warning = self._gather_evidence(cluster, job, timeout_s, now_s), job.idle_gpus
        if evidence is None or 2 * (evidence.until_s - evidence.since_s) < timeout_s:
            return SetIdleWarning(job.id, job.restarts, None, now_s=now_s) if warning else None
        if warning is None:
            return SetIdleWarning(job.id, job.restarts, evidence, now_s=now_s)
        if evidence.since_s > warning.until_s:  # The warning belongs to an earlier idle period.
            return SetIdleWarning(job.id, job.restarts, None, now_s=now_s)
        if evidence.until_s >= max(warning.deadline_s, evidence.since_s + timeout_s):
            return EndIdleJob(job.id, job.restarts, evidence.with_(deadline_s=warning.deadline_s), now_s=now_s)
        return None

    def _gather_evidence(self, cluster: Cluster, job: Job, timeout_s: int, now_s: int) -> IdleGpus | None:
        """Return the period in which all of a job's GPUs were measured as idle, or None if one is not."""
        components = cluster.components_of(job) if timeout_s else ()
        if not components or not all(map(is_running, components)):
            self._watches.pop(job.id, None)
            return None
        period = job.restarts, job.suspension.sequence
        if (watch := self._watches.get(job.id)) is None or watch.period != period:
            watch = self._watches[job.id] = _Watch(period, {})
        since_s, until_s, counts, memory_mib = 0, now_s, [], 0
        for name, index in _gpus_of(cluster, components):
            if (latest := self._samples.current(name, now_s)) is None:
                watch.first_reports.pop(name, None)
                return None
            first = watch.first_reports.setdefault(name, latest)
            if (gpu := latest.gpus.get(index)) is None or not gpu.idle_samples:
                return None
            since_s, until_s = max(since_s, gpu.idle_since_s, first.received_s), min(until_s, latest.received_s)
            counts.append(min(gpu.idle_samples, latest.reports - first.reports + 1))
            memory_mib += gpu.sample.memory_used_mib or 0
        if not counts:
            return None
        return IdleGpus(since_s, until_s, len(counts), min(counts), memory_mib, now_s + (timeout_s + 1) // 2)


def is_occupied(node: Node, sample: GpuSample) -> bool:
    """Return whether a sample shows a process outside FLURM.

    One that the node cannot identify may be a job's, so it counts only while no job holds the GPU.
    """
    if not sample.outside:
        return False
    is_held = any(grant.name in GPU_NAMES and grant.index == sample.index for grant in node.used_gres)
    return not is_held or any(process.uid is not None for process in sample.outside)


def _gpus_of(cluster: Cluster, jobs: Iterable[Job]) -> Iterator[tuple[str, int]]:
    """Yield the node and index of each GPU that the jobs hold, wholly or in part."""
    for job in jobs:
        for share in job.allocation.shares if job.allocation else ():
            for grant in share.gres:
                if grant.name in GPU_NAMES:
                    yield cluster.node_order[share.node], grant.index
