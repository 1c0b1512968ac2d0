"""GRES in node messages: the devices in a registration and the allocations in a credential."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from flurm.core.jobs.targets import parse_tasks
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import (
    GPU,
    GPU_NAMES,
    MILLIGPU,
    MILLIGPUS_PER_GPU,
    MPS,
    NO_INDEX,
    SHARED_GRES,
    Device,
    Devices,
    Grants,
)
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import Step
from flurm.core.select.oversubscription import WHOLE_NODES
from protocol import messages as wire
from protocol.codec import unpack
from protocol.constants import NO_VAL16, GresFlag
from protocol.errors import DecodeError
from protocol.messages.gres import FORMER_TYPE_PREFIX, GRES_MAGIC, plugin_id
from protocol.wire import Bits

MAX_DEVICES = 1024
"""The maximum number of devices with one GRES name on a node."""


def parse_registered_devices(
    gres_info: bytes, version: int, *, known: Devices = (), has_parts: bool = False
) -> Devices:
    """Return the devices that a node reports in its registration, or none if the data is malformed.

    A device that is `known` under its former type keeps that type, by which jobs and limits refer to it. With
    `has_parts`, the GPUs of a daemon that offers parts of them get milligpus.
    """
    try:
        lines = unpack(wire.GresFoundList, bytes(gres_info), version).rec if gres_info else []
    except DecodeError:
        return ()
    devices, numbered, counted = list[Device](), Counter[str](), Counter[Device]()
    flags_by_name = Counter[str]()  # A scheduling flag on one line applies to all of the node's lines with that name.
    for line in lines:
        flags_by_name[line.name or ""] |= line.config_flags
    former_types = {f"{FORMER_TYPE_PREFIX}{device.type}": device.type for device in known}
    for line in lines:
        flags = flags_by_name[name := line.name or ""]
        gres_type = former_types.get(line.unique_id or "", line.type_name or "")
        device = Device(name, NO_INDEX, gres_type, is_explicit=bool(flags & GresFlag.EXPLICIT))
        if not line.config_flags & GresFlag.HAS_FILE:
            counted[device] += min(line.count, 1 << 53)
            continue
        links = tuple(int(item[:4]) if item.isdecimal() else 0 for item in line.links.split(",")) if line.links else ()
        device = device.with_(cores=parse_tasks(line.cpus or "", 1 << 16) or 0, links=links)
        if name in SHARED_GRES:
            device = device.with_(one_sharing=_one_sharing(name, flags))
        for count in [line.count] if name in SHARED_GRES else [1] * min(line.count, MAX_DEVICES - numbered[name]):
            devices.append(device.with_(index=numbered[name], count=count))
            numbered[name] += 1
    if has_parts and (sizes := next((line.links for line in lines if line.name == MILLIGPU), None)):
        devices += _milligpus([device for device in devices if device.name == GPU], sizes.split(","))
    return (*devices, *(item.with_(count=count) for item, count in counted.items() if count))


def _milligpus(gpus: list[Device], sizes_mib: list[str]) -> Iterator[Device]:
    for gpu, size in zip(gpus, sizes_mib, strict=False):
        memory_mib = int(size) if re.fullmatch("[0-9]{1,9}", size) else 0
        yield gpu.with_(name=MILLIGPU, count=MILLIGPUS_PER_GPU, links=(), memory_mib=memory_mib)


def _one_sharing(name: str, flags: int) -> bool | None:
    """Return whether a shared GRES is limited to one GPU, or None if it has the default mode."""
    if flags & GresFlag.ONE_SHARING:
        return None if name == MPS else True
    return False if name == MPS else None


def job_gres_states(job: Job, cluster: Cluster) -> list[wire.GresJobState]:
    """Build the job's GRES records for a credential."""
    return [
        wire.GresJobState(**common, ntasks_per_gres=NO_VAL16, node__2=[wire.GresNodeStepBits()] * common["node_cnt"])
        for common in _common_fields(_gres_by_node(job, cluster))
    ]


def step_gres_states(job: Job, step: Step, cluster: Cluster) -> list[wire.GresStepState]:
    """Build a step's GRES records for a credential, indexed by the job's nodes."""
    step_gres = {share.node: share.gres for share in step.shares}
    sees_job_gpus = _sees_gpus_without_holding_them(job, step)
    by_node = []
    for node, job_gres in _gres_by_node(job, cluster):
        grants = step_gres.get(node.name, ())
        if sees_job_gpus and node.name in step_gres and not any(grant.name in GPU_NAMES for grant in grants):
            grants += tuple(grant for grant in job_gres if grant.name == GPU)
        by_node.append((node, grants))
    in_use = Bits(len(by_node), sum(1 << index for index, (_, grants) in enumerate(by_node) if grants))
    return [wire.GresStepState(**common, node_in_use=in_use) for common in _common_fields(by_node)]


def _sees_gpus_without_holding_them(job: Job, step: Step) -> bool:
    """Return whether a step of an exclusive job may use the job's GPUs although it was allocated none.

    If neither asks for GPUs, Slurm allocates none to the step, so that such steps can run side by side, but it does not
    hide them either.
    """
    if job.allocation is None or not (job.allocation.whole_nodes or job.spec.exclusive == WHOLE_NODES):
        return False
    spec = step.spec
    requests = ",".join(filter(None, (spec.tres_per_job, spec.tres_per_node, spec.tres_per_socket, spec.tres_per_task)))
    return not re.search(rf"\b({GPU}|none)\b", requests, re.IGNORECASE)


def prolog_gres(job: Job, cluster: Cluster) -> list[wire.GresAllocation] | None:
    """Build the job's GRES records for its prolog and epilog, or return None if it has no GRES."""
    fields = wire.GresAllocation.__struct_fields__
    return [
        wire.GresAllocation(*(common[key] for key in fields)) for common in _common_fields(_gres_by_node(job, cluster))
    ] or None


def _gres_by_node(job: Job, cluster: Cluster) -> list[tuple[Node, Grants]]:
    """Return (node, allocated GRES) for each of a job's nodes, or an empty list if it has no GRES."""
    shares = job.allocation.shares if job.allocation and job.allocation.gres else ()
    return [(cluster.node_at(share.node), share.gres) for share in shares]


def _common_fields(by_node: Sequence[tuple[Node, Grants]]) -> Iterator[dict[str, Any]]:
    """Yield, for each GRES name, the fields that the job, step and prolog records have in common."""
    for name in sorted({grant.name for _, grants in by_node for grant in grants}):
        counts, bits, shared = [], [], []
        for node, grants in by_node:
            devices = {item.index: item.count for item in grants if item.name == name and item.index != NO_INDEX}
            size = 1 + max(
                [NO_INDEX, *devices, *(item.index for item in node.reported_gres or () if item.name == name)]
            )
            counts.append(sum(item.count for item in grants if item.name == name))
            bits.append(Bits(size, sum(1 << index for index in devices)) if devices else None)
            per_device = [devices.get(index, 0) for index in range(size)] if devices and name in SHARED_GRES else []
            shared.append(wire.GresNodeBits(int(bool(per_device)), per_device))
        yield {
            "magic": GRES_MAGIC, "plugin_id": plugin_id(name), "total_gres": sum(counts), "node_cnt": len(by_node),
            "has_gres_cnt_node_alloc": 1, "gres_cnt_node_alloc": counts, "has_gres_bit_alloc": 1,
            "gres_bit_alloc": bits, "node": shared,
        }  # fmt: skip
