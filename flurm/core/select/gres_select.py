"""Selection of GRES devices on a node, for jobs and for the steps within a job.

Devices come from the socket with the most free cores and from as few sockets as possible. Devices linked to those
already chosen are preferred. A job's shards or MPS share on a node come from one GPU, the fullest that has enough,
unless the request's `GresPolicy` says otherwise.
"""

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache

from flurm.core.records.gres import (
    GPU,
    MILLIGPU,
    MILLIGPUS_PER_GPU,
    MPS,
    NO_INDEX,
    NO_OWNER,
    SHARD,
    SHARED_GRES,
    Device,
    Devices,
    Grant,
    Grants,
    sum_grants,
)
from flurm.core.select.gres_request import GresRequest


@lru_cache(4096)
def available_devices(devices: Devices, taken: Grants, held: Grants | None = None) -> Devices:
    """Return the devices and amounts that remain after deducting `taken`.

    Grants in `taken` may conflict if some are only backfill reservations. In that case, `held` lists those that jobs
    actually hold.
    """
    return _subtract_grants(devices, remap_grants(devices, taken, held))


def remap_grants(devices: Devices, taken: Grants, held: Grants | None = None) -> Grants:
    """Return the allocated GRES amounts in `taken`, expressed in terms of the node's current devices.

    An amount granted under a type that has since been removed or reduced is charged to other devices of the same name.
    If `taken` includes backfill reservations, `held` lists the amounts that jobs actually hold.
    """
    if all(item.index != NO_INDEX for item in taken):
        return taken
    grants, strays = list(taken), Counter[str]()
    for name, gres_type in dict.fromkeys((item.name, item.type) for item in taken if item.index == NO_INDEX):
        configured, stray = _count_only_total(devices, name, gres_type), _count_only_total(taken, name, gres_type)
        if configured:
            stray = min(stray, stray if held is None else _count_only_total(held, name, gres_type)) - configured
        if stray > 0:
            grants.append(Grant(name, NO_INDEX, gres_type, -stray))
            strays[name] += stray
    if not strays:
        return taken
    for name, count in strays.items():
        for device in (item for item in _subtract_grants(devices, sum_grants(grants)) if item.name == name):
            grants.append(device.grant(min(count, device.count)))
            count -= grants[-1].count
    return sum_grants(grants)


def _count_only_total(items: Devices | Grants, name: str, gres_type: str) -> int:
    """Return the total amount of the count-only GRES with this name and type."""
    return sum(item.count for item in items if (item.name, item.index, item.type) == (name, NO_INDEX, gres_type))


@lru_cache(1024)
def _subtract_grants(devices: Devices, taken: Grants) -> Devices:
    """Return the devices minus the granted amounts, without GPUs that are in a conflicting use."""
    uses = [item for item in taken if item.name in (GPU, *SHARED_GRES) and item.index != NO_INDEX]
    remaining = []
    for device in devices:
        if device.name not in (GPU, *SHARED_GRES) or not any(_conflicts(item, device) for item in uses):
            count = device.count - sum(
                item.count for item in taken if _is_same_device(device, item.name, item.index, item.type)
            )
            owners = {item.owner for item in uses if item.index == device.index} if device.name == MILLIGPU else set()
            owners.discard(NO_OWNER)
            if count > 0 and len(owners) < 2:  # One user's jobs may run on a GPU that is reserved for another's.
                owner = owners.pop() if owners else device.owner
                remaining.append(device if count == device.count else device.with_(count=count, owner=owner))
    return tuple(remaining)


def _conflicts(use: Grant, device: Device) -> bool:
    """Return whether an allocated GPU, shard or MPS amount makes a device unusable.

    A GPU is used in one way at a time (whole, shards or MPS), and a one_sharing GRES uses one GPU per node.
    """
    if use.index == device.index:
        return use.name != device.name
    return use.name == device.name and (device.name == MPS if device.one_sharing is None else device.one_sharing)


def _is_same_device(device: Device, name: str, index: int, gres_type: str) -> bool:
    """Return whether a GRES device has this name and index and, if it is count-only, this type."""
    return (device.name, device.index) == (name, index) and (index != NO_INDEX or device.type == gres_type)


def has_all(available: Devices, grants: Grants) -> bool:
    """Return whether exactly these devices and amounts are available."""
    return all(any(_is_same_device(d, g.name, g.index, g.type) and _covers(d, g) for d in available) for g in grants)


def _covers(device: Device, grant: Grant) -> bool:
    return grant.count <= device.count and (grant.owner == NO_OWNER or device.owner in (NO_OWNER, grant.owner))


def max_count(available: Devices, request: GresRequest) -> int:
    """Return the largest amount that a request could get from the available devices."""
    if request.gpu_memory_mib:
        return int(bool(_fitting_parts(available, request, 1)))
    counts = [item.count for item in available if request.matches(item)]
    if request.name not in SHARED_GRES:
        return sum(counts)
    unit = share_unit(request)
    return sum(count - count % unit for count in counts) if unit else max(counts, default=0)


def share_unit(request: GresRequest) -> int:
    """Return the unit in which a request's shards or MPS may be split over GPUs, or 0 if they may not.

    One task's amount always comes from one GPU.
    """
    return request.per_task or 1 if request.policy.spans_gpus and request.name in (MPS, SHARD) else 0


@lru_cache(4096)
def free_count(devices: Devices, taken: Grants, held: Grants, request: GresRequest) -> int:
    """Return the largest amount that a request could get from the `available_devices`."""
    return max_count(available_devices(devices, taken, held), request)


def select_devices(
    available: Devices,
    request: GresRequest,
    count: int,
    sockets: Sequence[int],
    *,
    spread: bool = False,
    installed: Devices = (),
) -> Devices | None:
    """Choose devices for `count` units and return them with the amounts taken, or None if too few.

    `sockets` lists core masks in order of preference. With `spread`, use as many sockets as possible. `installed` has
    the devices with their full amounts, from which their load is computed.
    """
    if request.name == MILLIGPU:
        parts = _fitting_parts(available, request, count)
        fullest = min(parts, key=lambda item: (item.count, _socket_rank(item, tuple(sockets))), default=None)
        return None if fullest is None else (fullest.with_(count=parts[fullest], owner=request.owner),)
    if request.name in SHARED_GRES and (request.policy.least_loaded or request.policy.spans_gpus):
        return _select_shares(available, request, count, tuple(sockets), installed)
    return _select_devices(available, request, count, tuple(sockets), spread)


def _fitting_parts(available: Devices, request: GresRequest, count: int) -> dict[Device, int]:
    """Return the GPUs that have room for a part, with the milligpus that it takes of each."""
    sizes = {
        e: request.milligpus_on(e) if request.gpu_memory_mib else count for e in filter(request.matches, available)
    }
    return {device: size for device, size in sizes.items() if size and size <= device.count}


def fits_shared_gpu(available: Devices, request: GresRequest) -> bool:
    """Return whether a part fits on a GPU that is already shared."""
    return any(device.count < MILLIGPUS_PER_GPU for device in _fitting_parts(available, request, request.per_node))


@lru_cache(1024)
def _select_shares(
    available: Devices, request: GresRequest, count: int, sockets: tuple[int, ...], installed: Devices
) -> Devices | None:
    """Choose shards or MPS under LL_SHARED_GRES or MULTIPLE_SHARING_GRES_PJ, from one GPU if possible."""
    totals = {item.index: item.count for item in installed if request.matches(item) and request.policy.least_loaded}
    candidates = sorted(
        filter(request.matches, available),
        key=lambda item: (_socket_rank(item, sockets), -item.count / (totals.get(item.index) or item.count or 1)),
    )
    if (single := next((item for item in candidates if item.count >= count), None)) is not None:
        return (single.with_(count=count),)
    chosen, unit = [], share_unit(request)
    for device in candidates if unit else ():
        if amount := min(count, device.count - device.count % unit):
            chosen.append(device.with_(count=amount))
            count -= amount
    return None if count else tuple(chosen)


def _socket_rank(device: Device, sockets: tuple[int, ...]) -> int:
    """Return the position of the first socket that has affinity to a device, or the number of sockets."""
    return next((n for n, cores in enumerate(sockets) if cores & (device.cores or -1)), len(sockets))


@lru_cache(1024)
def _select_devices(
    available: Devices, request: GresRequest, count: int, sockets: tuple[int, ...], spread: bool
) -> Devices | None:
    socket_of = {
        item: _socket_rank(item, sockets)
        for item in available
        if request.matches(item) and (request.name not in SHARED_GRES or item.count >= count)
    }
    if request.per_socket and any(item.cores for item in socket_of):
        groups = (
            [item for item in socket_of if socket_of[item] == n][: request.per_socket] for n in range(len(sockets))
        )
        socket_of = {item: socket_of[item] for group in groups if len(group) == request.per_socket for item in group}
    chosen: list[Device] = []

    def rank(device: Device) -> tuple[int, ...]:
        """Return a sort key (lowest is best) by socket spread, links, remaining amount and socket order."""
        same_socket = sum(bool(item.cores & device.cores) for item in chosen) if spread else 0
        links = [device.links[item.index] for item in chosen or socket_of if 0 <= item.index < len(device.links)]
        linked = sum(links) if chosen else sum(sorted(links, reverse=True)[: count - 1])
        return same_socket, 0 if request.per_socket else -linked, device.count, socket_of[device]

    while count > 0 and socket_of:
        best = min(socket_of, key=rank)
        del socket_of[best]
        chosen.append(best.with_(count=min(count, best.count)))
        count -= best.count
    return None if count > 0 else tuple(chosen)


def distribute_count(total: int, capacities: Sequence[int]) -> list[int]:
    """Split a total over nodes: at least one for each, with earlier nodes filled to capacity."""
    counts = []
    for nodes_after, capacity in zip(range(len(capacities) - 1, -1, -1), capacities, strict=True):
        counts.append(max(1, min(capacity, total - nodes_after)))
        total -= counts[-1]
    return counts
