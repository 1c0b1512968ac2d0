"""Formatting of GRES: `gpu:a100:4(S:0-1)` for a node's devices, `gpu:a100:2(IDX:0,3)` for those in use."""

from collections.abc import Iterable, Sequence

from flurm.core.jobs.targets import format_tasks
from flurm.core.records.gres import GPU, MILLIGPU, NO_INDEX, SHARED_GRES, Device, Grant, Grants
from flurm.core.records.nodes import Node
from flurm.core.select.gres_select import remap_grants
from flurm.core.select.partition_cpu_limits import socket_masks
from protocol.versions import Version


def format_node_gres(node: Node) -> str | None:
    """Format a node's Gres field: its devices and their socket affinity."""
    if node.reported_gres is None:
        return node.gres
    entries = []
    for label, group in _group_by_label(item for item in node.devices if item.name != MILLIGPU).items():
        sockets = sum(1 << n for n, cores in enumerate(socket_masks(node)) if any(item.cores & cores for item in group))
        count = sum(item.count for item in group)
        power = min(5, ((count & -count).bit_length() - 1) // 10) if count else 0
        amount = f"{count >> 10 * power}{' KMGTP'[power]}".strip()
        affinity = f"(S:{format_tasks(sockets)})" if sockets else ""
        no_consume = "" if group[0].is_consumed else ":no_consume"
        entries.append(f"{label}{no_consume}:{amount}{affinity}")
    return ",".join(entries) or node.gres


def format_gres_used(node: Node) -> str | None:
    """Format a node's GresUsed field. It has milligpus only while jobs hold some."""
    has_parts = any(item.name == MILLIGPU for item in node.used_gres)
    devices, entries = tuple(item for item in node.devices if has_parts or item.name != MILLIGPU), []
    types = {(item.name, item.index): item.type for item in devices if item.index != NO_INDEX}
    used = _group_by_label(
        e.with_(type=types.get((e.name, e.index), e.type)) for e in remap_grants(devices, node.used_gres)
    )
    for label, group in _group_by_label(devices).items():
        grants = used.get(label, [])
        detail = _format_indices(group, group[0].name, grants) if _shows_indices(group[0], devices) else ""
        entries.append(f"{label}:{sum(item.count for item in grants)}{detail}")
    return ",".join(entries) or None


def format_job_gres_detail(node: Node, grants: Grants, version: int) -> str:
    """Format the GRES allocated to a job on one node."""
    entries = []
    for label, group in _group_job_gres(node, grants).items():
        count, indices = sum(item.count for item in group), _format_indices(node.devices, group[0].name, group, version)
        entries.append(f"{label}(CNT:{count})" if group[0].index == NO_INDEX else f"{label}:{count}{indices}")
    return ",".join(entries)


def format_job_gres_total(node: Node, grants: Grants) -> str:
    """Format a job's GRES summed over all its nodes, in the device order of its first `node`."""
    return ",".join(f"{label}:{sum(e.count for e in group)}" for label, group in _group_job_gres(node, grants).items())


def _shows_indices(device: Device, devices: Sequence[Device]) -> bool:
    """Return whether Slurm's GresUsed lists the indices in use for this kind of GRES device.

    It does for devices with a type or core affinity, and for shared GRES and their GPUs. `devices` are all of the
    node's devices.
    """
    is_shared = device.name in (GPU, *SHARED_GRES) and any(item.name in SHARED_GRES for item in devices)
    return device.index != NO_INDEX and bool(device.type or device.cores or is_shared)


def _group_job_gres(node: Node, grants: Grants) -> dict[str, list[Grant]]:
    """Group a job's GRES by `name:type` in the node's device order. Shared GRES lose their type."""
    positions = {item.name: index for index, item in enumerate(node.devices)}
    ordered = sorted(grants, key=lambda item: positions.get(item.name, len(node.devices)))
    return _group_by_label(item.with_(type="") if item.name in SHARED_GRES else item for item in ordered)


def _group_by_label[T: (Device, Grant)](items: Iterable[T]) -> dict[str, list[T]]:
    """Group GRES devices or allocations by `name:type`, or by `name` if they have no type."""
    groups: dict[str, list[T]] = {}
    for item in items:
        groups.setdefault(f"{item.name}:{item.type}".rstrip(":"), []).append(item)
    return groups


def _format_indices(
    devices: Sequence[Device], name: str, grants: Sequence[Grant], version: int = Version.V23_11
) -> str:
    """Format the devices in use as `(IDX:0,3)`, or as `(0/4,3/4)` for a shared GRES."""
    counts = {item.index: item.count for item in grants if item.index != NO_INDEX}
    if name in SHARED_GRES and version >= Version.V23_11:
        return f"({','.join(f'{counts.get(e.index, 0)}/{e.count}' for e in devices if e.name == name)})"
    return f"(IDX:{format_tasks(sum(1 << index for index in counts)) or 'N/A'})"
