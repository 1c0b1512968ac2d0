"""Generic resources between controller and nodes: what a registration says was found, and what credentials grant."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from flurm.core.jobs.targets import parse_tasks
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import COUNTED, PARTS, Device, Devices, Grants
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import Step
from protocol import messages as wire
from protocol.codec import unpack
from protocol.constants import NO_VAL16, GresFlag
from protocol.errors import DecodeError
from protocol.messages.gres import GRES_MAGIC, plugin_id
from protocol.wire import Bits

__all__ = ["for_programs", "found_in", "of_job", "of_step"]

MOST = 1024
"""Cards of a name on one node."""


def found_in(gres_info: bytes, version: int) -> Devices:
    """The devices of a registration; an account that cannot be read is one of nothing."""
    try:
        lines = unpack(wire.GresFoundList, bytes(gres_info), version).rec if gres_info else []
    except DecodeError:
        return ()
    cards, numbered, counted = list[Device](), Counter[str](), Counter[Device]()
    for line in lines:
        name, is_explicit = line.name or "", bool(line.config_flags & GresFlag.EXPLICIT)
        device = Device(name, COUNTED, line.type_name or "", is_explicit=is_explicit)
        if not line.config_flags & GresFlag.HAS_FILE:
            counted[device] += min(line.count, 1 << 53)
            continue
        links = tuple(int(each[:4]) if each.isdecimal() else 0 for each in line.links.split(",")) if line.links else ()
        device = device.with_(cores=parse_tasks(line.cpus or "", 1 << 16) or 0, links=links)
        for count in [line.count] if name in PARTS else [1] * min(line.count, MOST - numbered[name]):
            cards.append(device.with_(index=numbered[name], count=count))
            numbered[name] += 1
    return (*cards, *(each.with_(count=count) for each, count in counted.items() if count))


def of_job(job: Job, cluster: Cluster) -> list[wire.GresJobState]:
    """What a credential says of the job."""
    return [
        wire.GresJobState(**told, ntasks_per_gres=NO_VAL16, node__2=[wire.GresNodeStepBits()] * told["node_cnt"])
        for told in _by_name(_held(job, cluster))
    ]


def of_step(job: Job, step: Step, cluster: Cluster) -> list[wire.GresStepState]:
    """And of a step, by the job's nodes."""
    own = {share.node: share.gres for share in step.shares}
    held = [(node, own.get(node.name, ())) for node, _ in _held(job, cluster)]
    in_use = Bits(len(held), sum(1 << at for at, (_, grants) in enumerate(held) if grants))
    return [wire.GresStepState(**told, node_in_use=in_use) for told in _by_name(held)]


def for_programs(job: Job, cluster: Cluster) -> list[wire.GresAllocation] | None:
    """What prologs and epilogs are told."""
    fields = wire.GresAllocation.__struct_fields__
    return [wire.GresAllocation(*(told[each] for each in fields)) for told in _by_name(_held(job, cluster))] or None


def _held(job: Job, cluster: Cluster) -> list[tuple[Node, Grants]]:
    shares = job.allocation.shares if job.allocation and job.allocation.gres else ()
    return [(cluster.node_at(share.node), share.gres) for share in shares]


def _by_name(held: Sequence[tuple[Node, Grants]]) -> Iterator[dict[str, Any]]:
    """The fields that these records have in common."""
    for name in sorted({grant.name for _, grants in held for grant in grants}):
        counts, bits, parts = [], [], []
        for node, grants in held:
            cards = {each.index: each.count for each in grants if each.name == name and each.index != COUNTED}
            size = 1 + max([COUNTED, *cards, *(each.index for each in node.found or () if each.name == name)])
            counts.append(sum(each.count for each in grants if each.name == name))
            bits.append(Bits(size, sum(1 << index for index in cards)) if cards else None)
            each_card = [cards.get(index, 0) for index in range(size)] if cards and name in PARTS else []
            parts.append(wire.GresNodeBits(int(bool(each_card)), each_card))
        yield {
            "magic": GRES_MAGIC, "plugin_id": plugin_id(name), "total_gres": sum(counts), "node_cnt": len(held),
            "has_gres_cnt_node_alloc": 1, "gres_cnt_node_alloc": counts, "has_gres_bit_alloc": 1,
            "gres_bit_alloc": bits, "node": parts,
        }  # fmt: skip
