"""Keeps jobs off the nodes that have had no room for them, or cannot fetch their inputs (`flurm.core.storage`)."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import DISK_FULL_TEXT, Reason
from flurm.core.records.jobs import Job
from flurm.core.select.node_names import compress
from flurm.core.select.placement import NodeLayout, fits_when_idle
from flurm.core.storage.full_disks import shortages_of
from flurm.core.storage.upkeep import fetches_inputs
from flurm.sched.job_shapes import JobShape
from flurm.sched.results import PendingReason
from protocol.sizes import format_size

OLD_DAEMON_TEXT = f"{Reason.NODE_NOT_AVAIL}, NoInputsOn:"
MAX_DESCRIBED = 3


def without_unfit_nodes(cluster: Cluster, job: Job, shape: JobShape, layout: NodeLayout) -> JobShape:
    """Return a job's shape without the nodes that have no room for it or cannot fetch its inputs."""
    full = [shortage.disk.node for shortage in shortages_of(cluster, job)]
    old = [name for name, node in cluster.nodes.items() if not fetches_inputs(cluster, node)] if job.spec.inputs else []
    return _without(
        _without(shape, cluster.mask_of(old), OLD_DAEMON_TEXT, layout), cluster.mask_of(full), DISK_FULL_TEXT, layout
    )


def _without(shape: JobShape, nodes: int, text: str, layout: NodeLayout) -> JobShape:
    if not (nodes := nodes & shape.eligible) or shape.static_reason is not None:
        return shape
    narrowed, required = shape.excluding(nodes), shape.demand.required & nodes
    if required or not fits_when_idle(shape.demand, layout, narrowed.eligible):
        names = compress(layout.names_in(required or nodes))
        narrowed.static_reason = PendingReason(Reason.NODE_NOT_AVAIL, text + names)
    return narrowed


def explain_unfit_nodes(cluster: Cluster, job: Job, pending: PendingReason, text: str) -> str:
    """Return the explanation `text` of a job's wait for nodes, completed or replaced if some are unfit for it."""
    reason = pending.text or ""
    if reason.startswith(OLD_DAEMON_TEXT):
        nodes = reason.removeprefix(OLD_DAEMON_TEXT)
        return f"has --data or --from, for which the daemon on {nodes} must be upgraded or finish starting"
    if (full := _describe_shortages(cluster, job)) is None:
        return text
    return f"is waiting for disk space: {full}" if reason.startswith(DISK_FULL_TEXT) else f"{text}; {full}"


def _describe_shortages(cluster: Cluster, job: Job) -> str | None:
    """Describe the full disks that keep a job off nodes, or return None if there are none."""
    shortages = sorted(shortages_of(cluster, job), key=lambda shortage: shortage.disk.needed_bytes)
    if not (disks := {shortage.disk.node: shortage.disk for shortage in shortages}):
        return None
    parts = [
        f"{disk.path} on {node} lacks free space ({format_size(disk.needed_bytes)} needed, "
        + (f"{format_size(disk.free_bytes)} free)" if disk.free_bytes < disk.needed_bytes else "perhaps over a quota)")
        for node, disk in sorted(disks.items())[:MAX_DESCRIBED]
    ]
    if len(disks) > MAX_DESCRIBED:
        parts.append(f"so do {len(disks) - MAX_DESCRIBED} more nodes")
    return f"{', and '.join(parts)}; `flurm clean` lists what you can delete"
