"""Generic resources as clients print them: `gpu:a100:4(S:0-1)` of a node, `gpu:a100:2(IDX:0,3)` of what is in use."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TypeVar

from flurm.core.jobs.targets import describe
from flurm.core.places.devices import as_declared
from flurm.core.places.quotas import sockets_of
from flurm.core.records.gres import COUNTED, GPU, PARTS, Device, Grant, Grants
from flurm.core.records.nodes import Node
from protocol.versions import Version

__all__ = ["held_on", "in_all", "of_node", "used_on"]

_T = TypeVar("_T", Device, Grant)


def of_node(node: Node) -> str | None:
    """Gres: what it has, and at which sockets."""
    if node.found is None:
        return node.gres
    words = []
    for label, alike in _grouped(node.devices).items():
        near = sum(1 << n for n, cores in enumerate(sockets_of(node)) if any(each.cores & cores for each in alike))
        count = sum(each.count for each in alike)
        power = min(5, ((count & -count).bit_length() - 1) // 10) if count else 0
        amount = f"{count >> 10 * power}{' KMGTP'[power]}".strip()
        words.append(
            f"{label}{':no_consume' * (not alike[0].is_consumed)}:{amount}{f'(S:{describe(near)})' * (near > 0)}"
        )
    return ",".join(words) or node.gres


def used_on(node: Node) -> str | None:
    """GresUsed."""
    every, words = node.devices, []
    types = {(each.name, each.index): each.type for each in every if each.index != COUNTED}
    used = _grouped(e.with_(type=types.get((e.name, e.index), e.type)) for e in as_declared(every, node.used_gres))
    for label, alike in _grouped(every).items():
        grants = used.get(label, [])
        detail = _which(alike, alike[0].name, grants) if _is_told_apart(alike[0], every) else ""
        words.append(f"{label}:{sum(each.count for each in grants)}{detail}")
    return ",".join(words) or None


def held_on(node: Node, grants: Grants, version: int) -> str:
    """What a job has on one node."""
    words = []
    for label, alike in _of_a_job(node, grants).items():
        count, which = sum(each.count for each in alike), _which(node.devices, alike[0].name, alike, version)
        words.append(f"{label}(CNT:{count})" if alike[0].index == COUNTED else f"{label}:{count}{which}")
    return ",".join(words)


def in_all(first: Node, grants: Grants) -> str:
    """And on all of them."""
    return ",".join(f"{label}:{sum(e.count for e in alike)}" for label, alike in _of_a_job(first, grants).items())


def _is_told_apart(device: Device, every: Sequence[Device]) -> bool:
    """Whether Slurm says which are in use: of cards that have a type, cores or parts, and of those parts."""
    has_parts = device.name in (GPU, *PARTS) and any(each.name in PARTS for each in every)
    return device.index != COUNTED and bool(device.type or device.cores or has_parts)


def _of_a_job(node: Node, grants: Grants) -> dict[str, list[Grant]]:
    places = {each.name: at for at, each in enumerate(node.devices)}
    in_order = sorted(grants, key=lambda each: places.get(each.name, len(node.devices)))
    return _grouped(each.with_(type="") if each.name in PARTS else each for each in in_order)


def _grouped(some: Iterable[_T]) -> dict[str, list[_T]]:
    found: dict[str, list[_T]] = {}
    for each in some:
        found.setdefault(f"{each.name}:{each.type}".rstrip(":"), []).append(each)
    return found


def _which(devices: Sequence[Device], name: str, grants: Sequence[Grant], version: int = Version.V23_11) -> str:
    counts = {each.index: each.count for each in grants if each.index != COUNTED}
    if name in PARTS and version >= Version.V23_11:
        return f"({','.join(f'{counts.get(e.index, 0)}/{e.count}' for e in devices if e.name == name)})"
    return f"(IDX:{describe(sum(1 << index for index in counts)) or 'N/A'})"
