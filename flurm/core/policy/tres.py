"""A job's size as limits, bills and priorities count it: amounts by TRES id."""

import re
from functools import lru_cache

from flurm.core.places import licenses
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.registry import BILLING, CPU, MEMORY, NODE

Amounts = dict[int, int]
WALL = 0
"""Stands beside the TRES for the job itself, whose seconds are those on the wall."""
_WEIGHT = re.compile(r"\s*([^=\s]+)=(-?\d{1,12}\.?\d*|\.\d+)([kmgtp]?)\s*")


@lru_cache(256)
def weights_in(text: str) -> dict[str, float]:
    """Name -> weight of `CPU=1,Mem=0.25G`; that of memory is for one MiB. Raises ValueError."""
    found = {}
    for word in filter(None, text.lower().split(",")):
        if (each := _WEIGHT.fullmatch(word)) is None:
            raise ValueError("expected weights such as CPU=1,Mem=0.25G")
        name, number, unit = each.groups()
        found[name] = float(number) / 1024 ** ("kmgtp".index(unit) + (-1 if name == "mem" else 1) if unit else 0)
    return found


def billing(cluster: Cluster, partition: str, cpus: int, memory_mib: int, nodes: int, asked: str | None = None) -> int:
    """What a second of so much, and of the licenses asked for, costs by TRESBillingWeights; without any, its CPUs."""
    known = cluster.partitions.get(partition)
    if known is None or not known.billing_weights:
        return cpus
    try:
        weight = weights_in(known.billing_weights).get
    except ValueError:  # the first release took any text
        return cpus
    parts = cpus * weight("cpu", 0), memory_mib * weight("mem", 0), nodes * weight("node", 0)
    flags = cluster.scheduling.priorities.flags
    cost = max(parts) if "max_tres" in flags or "max_tres_gres" in flags else parts[0] + parts[1] + parts[2]
    for name, count in licenses.wanted(asked).counts if asked else ():
        cost += count * weight(f"license/{name.lower()}", 0)
    return max(0, min(int(cost), 1 << 62))


def amounts(cluster: Cluster, spec: JobSpec, partition: str, cpus: int, memory_mib: int, nodes: int) -> Amounts:
    """All that a job of this size counts for."""
    cost = billing(cluster, partition, cpus, memory_mib, nodes, spec.licenses)
    found = {WALL: 1, CPU: cpus, MEMORY: memory_mib, NODE: nodes, BILLING: cost}
    for name, count in licenses.wanted(spec.licenses).counts if spec.licenses else ():
        if (tracked := cluster.registry.tres.get(f"license/{name}")) is not None:
            found[tracked.id] = count
    return found


def asked_for(cluster: Cluster, spec: JobSpec, partition: str) -> Amounts:
    """The least that a job would get."""
    cpus = spec.min_nodes if spec.overcommit else spec.cpus
    memory_mib = (spec.memory_per_cpu_mib or 0) * cpus or (spec.memory_per_node_mib or 0) * spec.min_nodes
    return amounts(cluster, spec, partition, cpus, memory_mib, spec.min_nodes)


def given(cluster: Cluster, spec: JobSpec, partition: str, allocation: Allocation) -> Amounts:
    """What it has got."""
    cpus = memory_mib = 0
    for share in allocation.shares:
        cpus, memory_mib = cpus + share.held.cpus, memory_mib + share.held.memory_mib
    return amounts(cluster, spec, partition, cpus, memory_mib, len(allocation.shares))
