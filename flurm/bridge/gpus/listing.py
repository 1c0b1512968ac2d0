"""The listing of GPUs that a caller may see, from the cluster state and the latest samples."""

from collections.abc import Iterator
from itertools import islice, repeat

from msgspec.structs import replace

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.gpus.decisions import is_occupied
from flurm.bridge.gpus.samples import NodeSamples
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.records.enums import NodeState
from flurm.core.records.gres import GPU, GPU_NAMES, MILLIGPU, MILLIGPUS_PER_GPU, NO_INDEX, Device, Grant
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from protocol.constants import PrivateData
from protocol.gpu_samples import MAX_GPUS, MAX_NAME_CHARS, GpuInfo, GpuJob, GpuState, OutsideProcess


def list_gpus(context: Context) -> list[GpuInfo]:
    """Return the GPUs of the nodes that sinfo shows the caller, with the jobs that squeue shows."""
    cluster, hidden = context.cluster, authorization.nodes_hidden_from_caller(context)
    nodes = [
        node
        for node in map(cluster.nodes.__getitem__, cluster.node_order)
        if node.devices and not hidden >> node.index & 1 and node.state is not NodeState.FUTURE
    ]
    jobs = [cluster.jobs[job_id] for job_id in {job_id for node in nodes if node.used_gres for job_id in node.jobs}]
    own = [job for job in jobs if context.owns(job)]
    visible = {job.id: _describe_job(job, context) for job in (*authorization.filter_visible_jobs(context, jobs), *own)}
    return [gpu for node in nodes for gpu in _list_node(node, visible, context)]


def _describe_job(job: Job, context: Context) -> GpuJob:
    user = job.spec.user_name or context.names.user(job.spec.user_id) or str(job.spec.user_id)
    warning = None if job.is_completing else context.cluster.components_of(job)[0].idle_gpus
    ends_s = warning.deadline_s if warning else None
    return GpuJob(format_squeue_id(job), user, job.script.name[:MAX_NAME_CHARS], ends_s)


def _list_node(node: Node, visible: dict[int, GpuJob], context: Context) -> Iterator[GpuInfo]:
    latest = context.gpu_samples.current(node.name, context.now_s)
    held = [
        (grant, job)
        for job in map(context.cluster.jobs.__getitem__, node.jobs if node.used_gres else ())
        for grant in (job.allocation.on_node(node.index).gres if job.allocation else ())
        if grant.name in GPU_NAMES
    ]
    for device in (device for device in node.devices if device.name == GPU):
        parts = {
            job.id: e.count / MILLIGPUS_PER_GPU for e, job in held if (e.name, e.index) == (MILLIGPU, device.index)
        }
        rest, holders = round(1 - sum(parts.values()), 3) if parts else 0, _holders(device, held)
        first_reserved = len(holders) - _count_reserved(node, device, context)
        for position, jobs in enumerate(holders):
            is_reserved = position >= first_reserved
            is_available = node.is_schedulable and not is_reserved
            yield replace(
                _describe_gpu(node, device, jobs, latest, context, is_available=is_available),
                jobs=tuple(replace(visible[job.id], fraction=parts.get(job.id)) for job in jobs if job.id in visible),
                free_fraction=rest if is_available else 0,
                unavailable_fraction=0 if is_available else rest,
                is_reserved=is_reserved,
            )


def _count_reserved(node: Node, device: Device, context: Context) -> int:
    """Return how many GPUs of a device the current reservations have, with the whole node or by themselves."""
    count = 0
    for reservation in context.cluster.reservations.values():
        if reservation.has_begun and node.name in reservation.nodes:
            if not reservation.cores:
                return device.count
            grants = reservation.grants.get(node.name, ())
            count += sum(g.count for g in grants if (g.name, g.index, g.type) == (GPU, device.index, device.type))
    return count


def _holders(device: Device, held: list[tuple[Grant, Job]]) -> list[list[Job]]:
    """Return the jobs on each GPU of a device: one list, or one for each unit if the node only declares a count."""
    if device.index != NO_INDEX:
        return [[job for grant, job in held if grant.index == device.index]]
    count = min(device.count, MAX_GPUS)
    matching = ((grant, job) for grant, job in held if (grant.name, grant.type) == (GPU, device.type))
    taken = list(islice(([job] for grant, job in matching for job in repeat(job, grant.count)), count))
    return taken + [[] for _ in range(count - len(taken))]


def _describe_gpu(
    node: Node, device: Device, jobs: list[Job], latest: NodeSamples | None, context: Context, *, is_available: bool
) -> GpuInfo:
    gpu = latest and latest.gpus.get(device.index)
    outside = gpu.sample.outside if gpu and is_occupied(node, gpu.sample) else ()
    # Where occupied GPUs are avoided, one is called so only from the moment at which no job can get it.
    if jobs:
        state = GpuState.ALLOCATED
    elif device.index in node.occupied_gpus or (outside and not context.config.avoid_occupied_gpus):
        state = GpuState.OCCUPIED
    else:
        state = GpuState.FREE if is_available and node.has_valid_gres else GpuState.UNAVAILABLE
    info = GpuInfo(node.name, None if device.index == NO_INDEX else device.index, device.type or GPU, state)
    if latest is None or gpu is None:
        return info
    idle_s = None if gpu.sample.peak_percent is None else 0
    if gpu.idle_samples:
        idle_s = max(0, latest.received_s - max(gpu.idle_since_s, min((job.start_s for job in jobs), default=0)))
    return replace(
        info,
        outside=tuple(_filter_process(process, context) for process in outside),
        utilization_percent=gpu.sample.mean_percent,
        memory_used_mib=gpu.sample.memory_used_mib,
        memory_total_mib=gpu.sample.memory_total_mib,
        idle_s=idle_s,
        unreleased_mib=gpu.sample.unreleased_mib,
    )


def _filter_process(process: OutsideProcess, context: Context) -> OutsideProcess:
    """Hide whose process it is from visitors who are not logged in, and wherever PrivateData hides jobs."""
    is_private = context.uid == authorization.ANONYMOUS_UID or authorization.is_hidden_from_caller(
        context, PrivateData.JOBS
    )
    # The process's uid is that of its node.
    is_own = process.user == context.caller_name if context.caller_name and process.user else process.uid == context.uid
    return OutsideProcess() if is_private and not is_own else process
