"""A job's size as limits, bills and priorities count it: amounts by TRES id."""

import re
from collections.abc import Collection
from functools import lru_cache

from flurm.core.places import licenses
from flurm.core.places.asks import valid_asks_of
from flurm.core.places.means import cpus_with, memory_with
from flurm.core.records import buffers
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import Device, Grant, totals
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.nodes import Node
from flurm.core.records.registry import BILLING, CPU, MEMORY, NODE

Amounts = dict[int, int]
Named = dict[str, int]
_MOST = 1 << 62
WALL = 0
"""Stands beside the TRES for the job itself, whose seconds are those on the wall."""
FRACTION = -1
"""Stands beside them on a bill for what BILLING, a whole number, leaves of the cost. Only fair shares count it."""
LEAST_MEMORY = -2
"""Stands beside a partition's totals for the MiB of its smallest node, which --mem=0 weighs as."""
_WEIGHT = re.compile(r"\s*([^=\s]+)=(-?\d{1,12}\.?\d*|\.\d+)([kmgtp]?)\s*")


@lru_cache(256)
def weights_in(text: str) -> dict[str, float]:
    """Name -> weight of `CPU=1,Mem=0.25G`; that of memory and buffers is for one MiB. Raises ValueError."""
    found = {}
    for word in filter(None, text.lower().split(",")):
        if (each := _WEIGHT.fullmatch(word)) is None:
            raise ValueError("expected weights such as CPU=1,Mem=0.25G")
        name, number, unit = each.groups()
        of_k = -1 if name in ("mem", buffers.TRES) else 1
        found[name] = float(number) / 1024 ** ("kmgtp".index(unit) + of_k if unit else 0)
    return found


def amounts(cluster: Cluster, partition: str, cpus: int, memory_mib: int, nodes: int, named: Named) -> Amounts:
    """All that so much counts for in a partition; of what is `named`, what is tracked."""
    cost = int(_billing(cluster, partition, cpus, memory_mib, nodes, named))
    found = {WALL: 1, CPU: cpus, MEMORY: memory_mib, NODE: nodes, BILLING: cost}
    return found | tracked(cluster, named) if named else found


def tracked(cluster: Cluster, named: Named) -> Amounts:
    """Those that have an id, by it and in its order."""
    known = cluster.registry.tres
    return dict(sorted((known[name].id, min(n, _MOST)) for name, n in named.items() if n and name in known))


def by_name(gres: Collection[Grant | Device], asked_licenses: str | None = None) -> Named:
    """Generic resources and licenses as TRES."""
    found = {f"gres/{name}": count for name, count in totals(gres).items()} if gres else {}
    for name, count in licenses.wanted(asked_licenses).counts if asked_licenses else ():
        found[f"license/{name}"] = count
    return found


def _of_job(gres: Collection[Grant], spec: JobSpec) -> Named:
    """The same, and the MiB of its burst buffer."""
    named = by_name(gres, spec.licenses)
    return named | {buffers.TRES: spec.buffer_bytes >> 20} if spec.buffer_bytes else named


def _billing(cluster: Cluster, partition: str, cpus: int, memory_mib: int, nodes: int, named: Named) -> float:
    """What a second of so much costs by TRESBillingWeights; without any, its CPUs."""
    known = cluster.partitions.get(partition)
    if known is None or not known.billing_weights:
        return cpus
    try:
        weight = weights_in(known.billing_weights).get
    except ValueError:  # the first release took any text
        return cpus
    flags, added, highest = cluster.scheduling.priorities.flags, 0.0, 0.0
    always_added = ("license/", "gres/") if "max_tres_gres" in flags else "license/" if "max_tres" in flags else ""
    for name, count in ({"cpu": cpus, "mem": memory_mib, "node": nodes} | named).items():
        if name.startswith(always_added):
            added += count * weight(name.lower(), 0)
        else:
            highest = max(highest, count * weight(name.lower(), 0))
    return max(0, min(added + highest, _MOST))


def least_cpus(spec: JobSpec) -> int:
    """The CPUs that a job asks for: with --overcommit those it names and one on each node, whatever its tasks."""
    return max(spec.min_cpus, spec.min_nodes) if spec.overcommit else spec.cpus


def asked_for(cluster: Cluster, spec: JobSpec, partition: str, size: tuple[int, int] | None = None) -> Amounts:
    """The least that a job would get; `size` are its CPUs and its memory, where these are known better."""
    cpus = least_cpus(spec)
    memory_mib = (spec.memory_per_cpu_mib or 0) * cpus or (spec.memory_per_node_mib or 0) * spec.min_nodes
    cpus, memory_mib = size or (cpus, memory_mib)
    gres = []
    if asks := valid_asks_of(spec):
        shape = spec.min_nodes, spec.num_tasks or spec.min_nodes, spec.sockets_per_node or 1
        counts = {ask: ask.total(*shape) for ask in asks}
        cpus = max(cpus, min(cpus_with(counts), _MOST))
        memory_mib = min(memory_with(counts), _MOST) or memory_mib
        gres = [Grant(ask.name, type=ask.type, count=count) for ask, count in counts.items()]
    return amounts(cluster, partition, cpus, memory_mib, spec.min_nodes, _of_job(gres, spec))


def given(cluster: Cluster, spec: JobSpec, partition: str, allocation: Allocation) -> Amounts:
    """What it has got."""
    return amounts(cluster, partition, *_held(spec, allocation))


def fraction_of(cluster: Cluster, spec: JobSpec, partition: str, allocation: Allocation) -> float:
    """What a second of that costs beyond its BILLING."""
    known = cluster.partitions.get(partition)
    return _billing(cluster, partition, *_held(spec, allocation)) % 1 if known and known.billing_weights else 0


def _held(spec: JobSpec, allocation: Allocation) -> tuple[int, int, int, Named]:
    """CPUs, memory, nodes and the rest."""
    cpus, memory_mib, gres = 0, 0, list[Grant]()
    shares = allocation.shares + allocation.gone
    for share in shares:
        cpus, memory_mib = cpus + share.held.cpus, memory_mib + share.held.memory_mib
        gres += share.gres
    named = _of_job(gres, spec) if gres or spec.licenses or spec.buffer_bytes else {}
    return cpus, memory_mib, len(shares), named


def of_nodes(cluster: Cluster, nodes: Collection[Node], partition: str = "", with_licenses: str = "") -> Amounts:
    """What they have for jobs."""
    cpus, memory_mib = sum(each.job_cpus for each in nodes), sum(each.real_memory_mib for each in nodes)
    named = by_name([e for n in nodes for e in n.devices], with_licenses)
    return amounts(cluster, partition, cpus, memory_mib, len(nodes), named)


def there_for(cluster: Cluster, nodes: Collection[Node], partition: str) -> Amounts:
    """What a partition's nodes have, and the cluster's licenses, which are there for every partition."""
    return of_nodes(cluster, nodes, partition, licenses.configured(cluster))


def of_node(cluster: Cluster, node: Node) -> Amounts:
    """The same of one, billed as in the dearest of its partitions that have weights."""
    priced = [e.name for e in cluster.partitions.values() if e.billing_weights and e.node_mask >> node.index & 1]
    return max((of_nodes(cluster, [node], each) for each in priced or [""]), key=lambda each: each[BILLING])
