"""A job's size as amounts by TRES ID, as used for limits, usage and priorities."""

import re
from collections.abc import Collection
from functools import lru_cache
from typing import cast

from flurm.core.records import burst_buffer
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import MILLIGPU, MILLIGPUS_PER_GPU, Device, Grant, gres_totals
from flurm.core.records.jobs import Allocation, JobSpec
from flurm.core.records.nodes import Node
from flurm.core.records.registry import BILLING, CPU, MEMORY, NODE
from flurm.core.select import licenses
from flurm.core.select.gres_budget import cpus_for_gres, memory_for_gres
from flurm.core.select.gres_request import GresRequest, valid_gres_requests_of

Amounts = dict[int, int]
AmountsByName = dict[str, int]
_MAX_AMOUNT = 1 << 62
_GPU, _MILLIGPU = "gres/gpu", f"gres/{MILLIGPU}"
_GPU_RESOLUTION = 1 << 20
WALL = 0
"""A pseudo-TRES that counts the job itself, so that its usage is wall-clock time."""
FRACTION = -1
"""A pseudo-TRES for the fractional cost that the integer BILLING drops. Only fair share counts it."""
MIN_NODE_MEMORY = -2
"""A pseudo-TRES in a partition's totals: the MiB of its smallest node, which --mem=0 counts as."""
_WEIGHT = re.compile(r"\s*([^=\s]+)=(-?\d{1,12}\.?\d*|\.\d+)([kmgtp]?)\s*")


@lru_cache(256)
def parse_weights(text: str) -> dict[str, float]:
    """Parse `CPU=1,Mem=0.25G` into weights by name. Raises ValueError.

    Memory and burst buffer weights are per MiB.
    """
    weights = {}
    for token in filter(None, text.lower().split(",")):
        if (match := _WEIGHT.fullmatch(token)) is None:
            raise ValueError("expected weights such as CPU=1,Mem=0.25G")
        name, number, unit = match.groups()
        kilo_exponent = -1 if name in ("mem", burst_buffer.TRES) else 1
        weights[name] = float(number) / 1024 ** ("kmgtp".index(unit) + kilo_exponent if unit else 0)
    return weights


def build_amounts(
    cluster: Cluster, partition: str, cpus: int, memory_mib: int, nodes: int, named: AmountsByName
) -> Amounts:
    """Return the amounts by TRES ID of these resources in a partition, including billing.

    `named` has further amounts by TRES name, such as GRES and licenses. Only those that accounting tracks are included.
    """
    cost = int(_billing(cluster, partition, cpus, memory_mib, nodes, named))
    result = {WALL: 1, CPU: cpus, MEMORY: memory_mib, NODE: nodes, BILLING: cost}
    return result | tracked_amounts(cluster, named) if named else result


def tracked_amounts(cluster: Cluster, named: AmountsByName) -> Amounts:
    """Convert amounts by name to amounts sorted by TRES ID, dropping untracked ones."""
    rows = cluster.registry.tres
    return dict(sorted((rows[name].id, min(n, _MAX_AMOUNT)) for name, n in named.items() if n and name in rows))


def by_name(gres: Collection[Grant | Device], license_list: str | None = None) -> AmountsByName:
    """Return GRES and license counts keyed by TRES name."""
    result = {f"gres/{name}": count for name, count in gres_totals(gres).items()} if gres else {}
    for name, count in licenses.requested(license_list).counts if license_list else ():
        result[f"license/{name}"] = count
    return result


def tracked_names(cluster: Cluster) -> tuple[str, ...]:
    """Return the configured TRES, and the milligpus of each tracked kind of GPU where GPUs have them."""
    names = cluster.accounting.tracked
    gpus = [name for name in names if name.partition(":")[0] == _GPU and cluster.settings.has_lab_defaults]
    return (*names, *(name.replace(_GPU, _MILLIGPU) for name in gpus))


def with_gpu_parts(cluster: Cluster, amounts: Amounts) -> Amounts:
    """Return amounts in which milligpus also count as a fraction of a GPU, for limits. Accounting has integers."""
    rows = cluster.registry.tres
    if (part := rows.get(_MILLIGPU)) is None or part.id not in amounts:
        return amounts
    gpus = {
        gpu.id: _as_gpus(amounts[row.id])
        for name, row in rows.items()
        if name.startswith(_MILLIGPU) and row.id in amounts and (gpu := rows.get(name.replace(_MILLIGPU, _GPU)))
    }
    return cast(Amounts, {**amounts, **dict(sorted(gpus.items()))})


def _as_gpus(milligpus: int) -> float:
    """Round down to a binary fraction, so that sums are exact and ten tenths never exceed one GPU."""
    return milligpus * _GPU_RESOLUTION // MILLIGPUS_PER_GPU / _GPU_RESOLUTION


def _job_amounts_by_name(gres: Collection[Grant], spec: JobSpec) -> AmountsByName:
    """Return a job's GRES, licenses and burst buffer MiB keyed by TRES name."""
    named = by_name(gres, spec.licenses)
    return named | {burst_buffer.TRES: spec.buffer_bytes >> 20} if spec.buffer_bytes else named


def _billing(cluster: Cluster, partition: str, cpus: int, memory_mib: int, nodes: int, named: AmountsByName) -> float:
    """Return the cost per second under TRESBillingWeights, or else the dominant share or the CPU count."""
    record = cluster.partitions.get(partition)
    if record is None or not record.billing_weights:
        return _dominant_share(cluster, cpus, memory_mib, named) if cluster.settings.fair_sharing else cpus
    try:
        weight = parse_weights(record.billing_weights).get
    except ValueError:  # The first release accepted any text.
        return cpus
    flags, added, highest = cluster.scheduling.priorities.flags, 0.0, 0.0
    always_added = ("license/", "gres/") if "max_tres_gres" in flags else "license/" if "max_tres" in flags else ""
    parts = {_GPU: _as_gpus(named[_MILLIGPU])} if _MILLIGPU in named else {}
    for name, count in {"cpu": cpus, "mem": memory_mib, "node": nodes, **named, **parts}.items():
        if name.startswith(always_added):
            added += count * weight(name.lower(), 0)
        else:
            highest = max(highest, count * weight(name.lower(), 0))
    return max(0, min(added + highest, _MAX_AMOUNT))


def _dominant_share(cluster: Cluster, cpus: int, memory_mib: int, named: AmountsByName) -> float:
    """Return the largest of a job's shares of the cluster's CPUs, memory and GPUs, as that share of the CPUs.

    The totals are those of the last priority calculation, which follows every change of the nodes.
    """
    totals, gpu = cluster.priority_state.totals.get("", {}), cluster.registry.tres.get(_GPU)
    gpus = named.get(_GPU) or (_MILLIGPU in named and _as_gpus(named[_MILLIGPU]))
    amounts = (memory_mib, totals.get(MEMORY)), (gpus, totals.get(gpu.id) if gpu else 0)
    shares = [amount * totals[CPU] / total for amount, total in amounts if total]
    return min(max([cpus, *shares]), _MAX_AMOUNT)


def requested_cpus(spec: JobSpec) -> int:
    """Return the CPUs that a job requests. With --overcommit, tasks are ignored and each node needs one."""
    return max(spec.min_cpus, spec.min_nodes) if spec.overcommit else spec.cpus


def requested_tres(cluster: Cluster, spec: JobSpec, partition: str, size: tuple[int, int] | None = None) -> Amounts:
    """Return the minimum TRES that a job would get. `size` overrides its (CPUs, memory) if known."""
    cpus = requested_cpus(spec)
    memory_mib = (spec.memory_per_cpu_mib or 0) * cpus or (spec.memory_per_node_mib or 0) * spec.min_nodes
    cpus, memory_mib = size or (cpus, memory_mib)
    gres: tuple[Grant, ...] = ()
    if requests := valid_gres_requests_of(spec):
        gres_cpus, gres_memory_mib, gres = _gres_demand(requests, spec.min_nodes, spec.num_tasks, spec.sockets_per_node)
        cpus, memory_mib = max(cpus, gres_cpus), gres_memory_mib or memory_mib
    named = _job_amounts_by_name(gres, spec) if gres or spec.licenses or spec.buffer_bytes else {}
    return build_amounts(cluster, partition, cpus, memory_mib, spec.min_nodes, named)


def requested_cpus_with_gres(spec: JobSpec) -> int:
    """Return the CPU amount of `requested_tres` without computing the other TRES."""
    cpus = requested_cpus(spec)
    if spec.cpus_per_tres and (requests := valid_gres_requests_of(spec)):
        return max(cpus, _gres_demand(requests, spec.min_nodes, spec.num_tasks, spec.sockets_per_node)[0])
    return cpus


@lru_cache(512)
def _gres_demand(
    requests: tuple[GresRequest, ...], nodes: int, tasks: int | None, sockets_per_node: int | None
) -> tuple[int, int, tuple[Grant, ...]]:
    """Return the CPUs, memory and devices that GRES requests imply for a job of this size."""
    counts = {request: request.total(nodes, tasks or nodes, sockets_per_node or 1) for request in requests}
    grants = tuple(Grant(request.name, type=request.type, count=count) for request, count in counts.items())
    return min(cpus_for_gres(counts), _MAX_AMOUNT), min(memory_for_gres(counts), _MAX_AMOUNT), grants


def allocated_tres(cluster: Cluster, spec: JobSpec, partition: str, allocation: Allocation) -> Amounts:
    """Return the TRES amounts of a job's allocation."""
    return build_amounts(cluster, partition, *_allocation_totals(spec, allocation))


def billing_fraction(cluster: Cluster, spec: JobSpec, partition: str, allocation: Allocation) -> float:
    """Return the fractional part of an allocation's cost per second, which BILLING drops."""
    record = cluster.partitions.get(partition)
    return (
        _billing(cluster, partition, *_allocation_totals(spec, allocation)) % 1
        if (record and record.billing_weights) or cluster.settings.fair_sharing
        else 0
    )


def _allocation_totals(spec: JobSpec, allocation: Allocation) -> tuple[int, int, int, AmountsByName]:
    """Return an allocation's CPUs, memory, node count and other amounts by name."""
    cpus, memory_mib, gres = 0, 0, list[Grant]()
    shares = allocation.shares + allocation.deleted_shares
    for share in shares:
        cpus, memory_mib = cpus + share.held.cpus, memory_mib + share.held.memory_mib
        gres += share.gres
    named = _job_amounts_by_name(gres, spec) if gres or spec.licenses or spec.buffer_bytes else {}
    return cpus, memory_mib, len(shares), named


def tres_of_nodes(cluster: Cluster, nodes: Collection[Node], partition: str = "", license_list: str = "") -> Amounts:
    """Return the total TRES that these nodes offer to jobs."""
    cpus, memory_mib = sum(node.job_cpus for node in nodes), sum(node.real_memory_mib for node in nodes)
    named = by_name([e for n in nodes for e in n.devices if e.name != MILLIGPU], license_list)
    amounts, record = (
        build_amounts(cluster, partition, cpus, memory_mib, len(nodes), named),
        cluster.partitions.get(partition),
    )
    # Dominant shares are computed from these totals, so the totals must not depend on them.
    return amounts if record and record.billing_weights else amounts | {BILLING: cpus}


def partition_tres(cluster: Cluster, nodes: Collection[Node], partition: str) -> Amounts:
    """Return the TRES of a partition's nodes plus the cluster's licenses, which all partitions can use."""
    return tres_of_nodes(cluster, nodes, partition, licenses.configured(cluster))


def tres_of_node(cluster: Cluster, node: Node) -> Amounts:
    """Return one node's TRES, billed at the most expensive of its partitions that have weights."""
    priced = [e.name for e in cluster.partitions.values() if e.billing_weights and e.node_mask >> node.index & 1]
    return max((tres_of_nodes(cluster, [node], item) for item in priced or [""]), key=lambda item: item[BILLING])
