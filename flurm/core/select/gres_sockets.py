"""The choice of sockets for a job with --gpus-per-socket.

Such a job gets its count for every socket on which it has cores, so its cores and devices depend on each other. Each
possible number of sockets becomes a `SocketChoice` with fixed counts, which is then selected like any other demand.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from flurm.core.records.gres import Devices
from flurm.core.records.nodes import Node
from flurm.core.select.demand import Demand
from flurm.core.select.gres_budget import cpus_for_gres, min_gres_counts
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.gres_select import max_count
from flurm.core.select.partition_cpu_limits import socket_masks


class SocketChoice(NamedTuple):
    """A demand for the devices of a fixed number of sockets, and the core mask of those sockets."""

    demand: Demand
    cores: int
    is_local: bool
    """Whether each of the sockets has enough devices of its own."""


def socket_choices(demand: Demand, node: Node, free_cores: int, available: Devices) -> Iterator[SocketChoice]:
    """Yield a choice for each number of sockets from --sockets-per-node upwards.

    Sockets with enough devices of their own come first, and among them those with the most free cores.
    """
    local = {socket for socket in socket_masks(node) if _has_devices(demand, socket, available)}
    sockets = sorted(
        (socket for socket in socket_masks(node) if socket & free_cores),
        key=lambda socket: (socket not in local, -(socket & free_cores).bit_count()),
    )
    minimum = max(1, demand.sockets)
    for count in range(minimum, max(minimum, len(sockets)) + 1) if len(local) >= minimum else ():
        requests = tuple(_for_sockets(request, count, len(local)) for request in demand.gres)
        if any(max_count(available, request) < request.per_node for request in requests):
            return  # More sockets need even more devices. A node defined only by CPUs= has one socket per CPU.
        cpus = cpus_for_gres(min_gres_counts(requests, sockets=minimum))
        fixed = replace(
            demand,
            gres=requests,
            is_cyclic=True,
            min_node_cpus=max(demand.min_node_cpus, cpus - cpus % demand.task_cpus),
        )
        yield SocketChoice(fixed, -1 if demand.whole_nodes else sum(sockets[:count]), local.issuperset(sockets[:count]))


def _has_devices(demand: Demand, socket: int, available: Devices) -> bool:
    """Return whether the devices near the socket with this core mask satisfy the per-socket counts."""
    near = tuple(device for device in available if (device.cores or -1) & socket)
    return all(max_count(near, request) >= request.per_socket for request in demand.gres)


def _for_sockets(request: GresRequest, count: int, local_count: int) -> GresRequest:
    """Fix a request's amount for `count` sockets. Beyond `local_count`, devices of other sockets are used."""
    if not request.follows_sockets:
        return request
    return request._replace(
        per_node=request.per_socket * count, per_socket=request.per_socket if count <= local_count else 0
    )
