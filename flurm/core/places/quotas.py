"""CPUs of a node, or of each of its sockets, that all jobs of a partition may have together (slurm.conf(5),
MaxCPUsPerNode and MaxCPUsPerSocket)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from flurm.core.records.bits import lowest
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Allocation, Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED

__all__ = ["Quota", "held_by", "quota_of", "sockets_of"]


class Quota(NamedTuple):
    """What jobs of a partition may have."""

    partition: str
    per_node: int
    per_socket: int
    by_threads: bool = False
    """The job is charged for the threads that it asks for, and asks for no more than `per_node`."""

    def of(self, node: Node, free: int, used: int = 0) -> int:
        """Those free cores that they may have now, when they use these already; one that they share is no further
        one. A limit below the threads of a core is a core, and so is what remains of one for a job that is alone and
        goes by threads."""
        again, free = free & used, free & ~used
        if self.per_socket < UNLIMITED:
            most, cores = max(1, self.per_socket // node.cpus_per_core), free
            free = 0
            for socket in sockets_of(node):
                free |= lowest(cores & socket, most - (used & socket).bit_count())
        whole, rest = divmod(self.per_node, node.cpus_per_core)
        return again | lowest(free, max(1, whole + bool(rest and self.by_threads and not used)) - used.bit_count())


def quota_of(partition: Partition, *, whole_nodes: bool = False) -> Quota | None:
    """The limits of a partition, if it has any. That of a socket is not for jobs that take whole nodes."""
    limits = partition.max_cpus_per_node, UNLIMITED if whole_nodes else partition.max_cpus_per_socket
    return Quota(partition.name, *limits) if min(limits) < UNLIMITED else None


def sockets_of(node: Node) -> Iterator[int]:
    """The cores of each socket."""
    size = max(1, node.cores // max(1, node.sockets))
    return (((1 << size) - 1) << start for start in range(0, node.cores, size))


def held_by(cluster: Cluster, job: Job) -> Allocation | None:
    """The part of a job's allocation that is not free yet, counted for its partition where that has limits: while it
    completes, its nodes come back one by one."""
    held, partition = job.allocation, cluster.partitions.get(job.partition)
    if held is None:
        return None
    held = held.in_use
    if job.flags is not JobFlag.NONE and job.flags & JobFlag.COMPLETING:
        held = held.with_(shares=tuple(share for share in held.shares if job.completing >> share.node & 1))
    is_limited = partition is not None and quota_of(partition) is not None
    return held.with_(counted_in=job.partition if is_limited else None) if is_limited or held.counted_in else held
