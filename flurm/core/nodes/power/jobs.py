"""Jobs that wait for their nodes to power up.

Such a job is CONFIGURING, nothing is sent to its nodes, and its time limit is paused. Hetjob components wait together.
The devices of a node that has never registered are unknown, so its jobs are first allocated a count, and specific
devices when it registers.
"""

from collections.abc import Iterable

from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, NodeFlag
from flurm.core.records.gres import SHARED_GRES, Devices, Grants, sum_grants
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_job, put_node
from flurm.core.scripts.results import launch_if_ready
from flurm.core.select import gres_select


def await_nodes(
    cluster: Cluster, job: Job, component_allocations: Iterable[Allocation], *, will_boot: bool = False
) -> tuple[Cluster, Job]:
    """Mark a newly allocated job CONFIGURING if any of its or its hetjob's nodes must power up or reboot first."""
    has_power_saving = cluster.settings.power is not None
    if not (has_power_saving or cluster.rebooting or will_boot):
        return cluster, job
    nodes = [cluster.nodes[name] for name in job.node_names]
    for node in nodes if has_power_saving and cluster.partitions[job.partition].powers_down_on_idle else ():
        cluster = put_node(cluster, node.with_(flags=node.flags | NodeFlag.POWER_DOWN))
    nodes += [node for allocation in component_allocations for node in cluster.nodes_in(allocation.node_mask)]
    if will_boot or any((has_power_saving and node.sleep) or node.job_boot for node in nodes):
        job = job.with_(flags=job.flags | JobFlag.CONFIGURING | JobFlag.POWER_UP_NODE, launch="prolog")
    return cluster, job


def are_nodes_up(cluster: Cluster, job: Job) -> bool:
    """Return whether all nodes of the job and of its waiting hetjob components have powered up."""
    waiting = (component for component in cluster.components_of(job) if component.awaits_power_up)
    nodes = (cluster.nodes[name] for component in waiting for name in component.node_names)
    return not any(node.sleep or node.job_boot for node in nodes)


def launch_after_power_up(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Restart the clock of a job whose nodes are up, capped by its deadline, and launch it if ready."""
    waited_s = max(0, now_s - job.start_s)
    end_s = min(job.end_s + waited_s, job.spec.deadline_s or job.end_s + waited_s)
    job = job.with_(flags=job.flags & ~JobFlag.POWER_UP_NODE, start_s=job.start_s + waited_s, end_s=end_s)
    return launch_if_ready(cluster, job, now_s)


def assign_detected_devices(cluster: Cluster, node: Node) -> tuple[Cluster, list[int]]:
    """Replace the provisional GRES of a newly powered node's jobs with detected devices.

    Return the cluster and the ids of the jobs for which there are too few devices.
    """
    taken: Grants = ()
    unsatisfied: list[int] = []
    for job in map(cluster.jobs.__getitem__, node.jobs if node.used_gres else ()):
        assert job.allocation is not None
        shares = list(job.allocation.shares)
        index = next(index for index, share in enumerate(shares) if share.node == node.index)
        available = gres_select.available_devices(node.devices, taken)
        actual = _match_grants(shares[index].gres, available)
        if actual is None and cluster.settings.shared_gres_spans_gpus:
            actual = _match_grants(shares[index].gres, available, spans_gpus=True)
        if actual is None:
            unsatisfied.append(job.id)
        shares[index] = shares[index].with_(gres=actual or ())
        allocation = job.allocation.with_(shares=tuple(shares))
        taken = taken if allocation.is_idle else sum_grants(taken + shares[index].gres)
        cluster = put_job(cluster, job.with_(allocation=allocation))
    return put_node(cluster, node.with_(used_gres=taken)), unsatisfied


def _match_grants(provisional: Grants, available: Devices, *, spans_gpus: bool = False) -> Grants | None:
    """Map GRES allocated before a node powered up to its real devices, or return None if too few.

    The same devices are used if available, or else as many of the same kinds. The fractions of a shared GPU must all
    come from one device, except with `spans_gpus`.
    """
    if gres_select.has_all(available, provisional):
        return provisional
    matched: Grants = ()
    for grant in provisional:
        count = grant.count
        for device in gres_select.available_devices(available, matched):
            is_same_kind = device.name == grant.name and grant.type in ("", device.type)
            if count and is_same_kind and (spans_gpus or device.name not in SHARED_GRES or device.count >= count):
                matched, count = (*matched, device.grant(min(count, device.count))), count - min(count, device.count)
        if count:
            return None
    return sum_grants(matched)
