"""A job's part of each of its nodes, out of the runs and bitmaps in which the wire has it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from protocol.hostlist import expand
from protocol.messages.common import JobResources

__all__ = ["OnNode", "on_nodes"]


class OnNode(NamedTuple):
    """`cores` are numbers within the node, `place` is the node's among the job's; memory in MiB."""

    name: str
    place: int
    sockets: int
    cores_per_socket: int
    cores: list[int]
    cores_used: list[int]
    cpus: int
    cpus_used: int
    memory_allocated: int
    memory_used: int

    def document(self) -> dict[str, Any]:
        """As JSON has it up to v0.0.40."""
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


def on_nodes(held: JobResources) -> Iterator[OnNode]:
    """In the order of the job's nodes."""
    runs = zip(held.sockets_per_node, held.cores_per_socket, held.sock_core_rep_count, strict=False)
    shapes = [(sockets, cores) for sockets, cores, repeated in runs for _ in range(repeated)]
    mask, used = (each.mask if each else 0 for each in (held.core_bitmap, held.core_bitmap_used))
    counts = held.cpus, held.cpus_used, held.memory_allocated, held.memory_used
    for index, name in enumerate(expand(held.nodes)):
        sockets, cores = shapes[index] if index < len(shapes) else (0, 0)
        its, its_used = ([bit for bit in range(sockets * cores) if each >> bit & 1] for each in (mask, used))
        yield OnNode(name, index, sockets, cores, its, its_used, *(_at(each, index) for each in counts))
        mask, used = mask >> sockets * cores, used >> sockets * cores


def _at(values: list[int], index: int) -> int:
    return values[index] if index < len(values) else 0
