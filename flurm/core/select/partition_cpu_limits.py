"""Limits on the CPUs that a partition's jobs may use together (MaxCPUsPerNode and MaxCPUsPerSocket)."""

from collections.abc import Iterator
from typing import NamedTuple

from flurm.core.records.bits import lowest_bits
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED


class CpuQuota(NamedTuple):
    """A partition's CPU limits per node and per socket."""

    partition: str
    per_node: int
    per_socket: int
    by_threads: bool = False
    """Whether the job is charged only for its requested threads, and requests no more than `per_node`."""

    def allowed_cores(self, node: Node, free: int, used: int = 0) -> int:
        """Return the mask of free cores that the partition may take, given the cores that it already uses.

        Sharing a used core does not count again. A nonzero limit smaller than one core allows one core. With
        `by_threads`, a partial core is also rounded up for the partition's only job on the node.
        """
        if not self.per_socket:
            return 0
        shared, free = free & used, free & ~used
        if self.per_socket < UNLIMITED:
            max_cores, cores = max(1, self.per_socket // node.cpus_per_core), free
            free = 0
            for socket in socket_masks(node):
                free |= lowest_bits(cores & socket, max_cores - (used & socket).bit_count())
        whole, rest = divmod(self.per_node, node.cpus_per_core)
        return shared | lowest_bits(
            free, max(1, whole + bool(rest and self.by_threads and not used)) - used.bit_count()
        )


def quota_of(partition: Partition, *, whole_nodes: bool = False) -> CpuQuota | None:
    """Return a partition's CPU limits, or None. A socket limit other than 0 does not apply to whole-node jobs."""
    per_socket = partition.max_cpus_per_socket
    limits = partition.max_cpus_per_node, UNLIMITED if whole_nodes and per_socket else per_socket
    return CpuQuota(partition.name, *limits) if min(limits) < UNLIMITED else None


def socket_masks(node: Node) -> Iterator[int]:
    """Yield the core mask of each socket of a node."""
    size = max(1, node.cores // max(1, node.sockets))
    return (((1 << size) - 1) << start for start in range(0, node.cores, size))


def held_allocation(cluster: Cluster, job: Job) -> Allocation | None:
    """Return the part of a job's allocation that is not free yet, or None if it has no allocation.

    A completing job releases its nodes one by one. `counted_in` is set if the partition has CPU limits.
    """
    held, partition = job.allocation, cluster.partitions.get(job.partition)
    if held is None:
        return None
    held = held.in_use
    if job.flags is not JobFlag.NONE and job.flags & JobFlag.COMPLETING:
        held = held.with_(shares=tuple(share for share in held.shares if job.completing >> share.node & 1))
    is_limited = partition is not None and quota_of(partition) is not None
    return held.with_(counted_in=job.partition if is_limited else None) if is_limited or held.counted_in else held
