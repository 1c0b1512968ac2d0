"""A job whose nodes are not all there: it is CONFIGURING, nothing of it is sent to any node, and its time stands still.
The parts of a heterogeneous job wait together.

Nobody knows the cards of a node that has never been there. Its jobs are given so many, and which ones when it comes.
"""

from collections.abc import Iterable

from flurm.core.around.program_ends import launched_if_ready
from flurm.core.outcome import Outcome
from flurm.core.places import devices
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, NodeFlag
from flurm.core.records.gres import PARTS, Devices, Grants, merged
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put, put_node


def await_nodes(cluster: Cluster, job: Job, of_parts: Iterable[Allocation]) -> tuple[Cluster, Job]:
    """A job that has just got its nodes waits for those that are not there, and for those of its other parts."""
    if cluster.settings.power is None:
        return cluster, job
    nodes = [cluster.nodes[name] for name in job.node_names]
    for node in nodes if cluster.partitions[job.partition].powers_down_on_idle else ():
        cluster = put_node(cluster, node.with_(flags=node.flags | NodeFlag.POWER_DOWN))
    nodes += [node for each in of_parts for node in cluster.nodes_in(each.node_mask)]
    if any(node.sleep for node in nodes):
        job = job.with_(flags=job.flags | JobFlag.CONFIGURING | JobFlag.POWER_UP_NODE, launch="prolog")
    return cluster, job


def has_its_nodes(cluster: Cluster, job: Job) -> bool:
    """Whether all of them are there."""
    waiting = (part for part in cluster.parts_of(job) if part.awaits_nodes)
    return not any(cluster.nodes[name].sleep for part in waiting for name in part.node_names)


def go_on(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """All its nodes are there: its time begins now, and does not go beyond its deadline."""
    waited_s = max(0, now_s - job.start_s)
    end_s = min(job.end_s + waited_s, job.spec.deadline_s or job.end_s + waited_s)
    job = job.with_(flags=job.flags & ~JobFlag.POWER_UP_NODE, start_s=job.start_s + waited_s, end_s=end_s)
    return launched_if_ready(cluster, job, now_s)


def with_real_devices(cluster: Cluster, node: Node) -> tuple[Cluster, list[int]]:
    """Give the jobs of a node that has just come as many of the devices that it has as they were promised; the ids of
    those for which there are not enough."""
    taken: Grants = ()
    short: list[int] = []
    for job in map(cluster.jobs.__getitem__, node.jobs if node.used_gres else ()):
        assert job.allocation is not None
        shares = list(job.allocation.shares)
        place = next(place for place, share in enumerate(shares) if share.node == node.index)
        real = _like(shares[place].gres, devices.left(node.devices, taken))
        if real is None:
            short.append(job.id)
        shares[place] = shares[place].with_(gres=real or ())
        allocation = job.allocation.with_(shares=tuple(shares))
        taken = taken if allocation.is_idle else merged(taken + shares[place].gres)
        cluster = put(cluster, job.with_(allocation=allocation))
    return put_node(cluster, node.with_(used_gres=taken)), short


def _like(promised: Grants, stock: Devices) -> Grants | None:
    """The same ones if they are there, else as many of the same kinds; the parts of a GPU are all of one."""
    if devices.has_all(stock, promised):
        return promised
    found: Grants = ()
    for grant in promised:
        count = grant.count
        for each in devices.left(stock, found):
            is_alike = each.name == grant.name and grant.type in ("", each.type)
            if count and is_alike and (each.name not in PARTS or each.count >= count):
                found, count = (*found, each.grant(min(count, each.count))), count - min(count, each.count)
        if count:
            return None
    return merged(found)
