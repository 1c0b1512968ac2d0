"""Decoding of the run-length arrays and bitmaps of `JobResources` into one record per node."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from protocol.hostlist import expand
from protocol.messages.common import JobResources


class JobNodeResources(NamedTuple):
    """A job's resources on one node.

    `cores` are indices within the node, and `position` is the node's index within the job. Memory is in MiB.
    """

    name: str
    position: int
    sockets: int
    cores_per_socket: int
    cores: list[int]
    cores_used: list[int]
    cpus: int
    cpus_used: int
    memory_allocated: int
    memory_used: int

    def to_json(self) -> dict[str, Any]:
        """Return the dictionary that represents this node in Slurm's JSON up to v0.0.40."""
        sockets: dict[str, Any] = {}
        for core in self.cores:
            socket = sockets.setdefault(str(core // self.cores_per_socket), {"cores": {}})
            socket["cores"][str(core % self.cores_per_socket)] = "allocated"
        return {
            "sockets": sockets,
            "nodename": self.name,
            "cpus_used": self.cpus_used,
            "memory_used": self.memory_used,
            "memory_allocated": self.memory_allocated,
        }


def iter_job_nodes(resources: JobResources) -> Iterator[JobNodeResources]:
    """Yield a job's resources on each of its nodes, in order."""
    runs = zip(resources.sockets_per_node, resources.cores_per_socket, resources.sock_core_rep_count, strict=False)
    shapes = [(sockets, cores) for sockets, cores, repeated in runs for _ in range(repeated)]
    mask, used = (item.mask if item else 0 for item in (resources.core_bitmap, resources.core_bitmap_used))
    counts = resources.cpus, resources.cpus_used, resources.memory_allocated, resources.memory_used
    for index, name in enumerate(expand(resources.nodes)):
        sockets, cores = shapes[index] if index < len(shapes) else (0, 0)
        allocated, in_use = ([bit for bit in range(sockets * cores) if item >> bit & 1] for item in (mask, used))
        yield JobNodeResources(
            name, index, sockets, cores, allocated, in_use, *(_get_or_zero(item, index) for item in counts)
        )
        mask, used = mask >> sockets * cores, used >> sockets * cores


def _get_or_zero(values: list[int], index: int) -> int:
    """Return `values[index]`, or 0 if the list is too short."""
    return values[index] if index < len(values) else 0
