"""What only NVIDIA's library knows of its cards: the links between them, and their MIG instances."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from flurm.node.cards.card import Card

__all__ = ["refined"]


def refined(by_bus: dict[str, Card], root: Path) -> list[Card]:
    """The cards with their links, or their instances in their place; as they are where there is no library."""
    import pynvml  # only machines with such cards pay for it

    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError:
        return list(by_bus.values())

    def ask(name: str, *arguments: object) -> Any:
        try:
            return getattr(pynvml, f"nvmlDevice{name}")(*arguments)
        except pynvml.NVMLError:
            return None

    try:
        return list(_cards(ask, by_bus, root, pynvml.NVML_NVLINK_MAX_LINKS))
    finally:
        pynvml.nvmlShutdown()


def _cards(ask: Callable[..., Any], by_bus: dict[str, Card], root: Path, most_links: int) -> Iterator[Card]:
    """Those that answer. Beside instances no card has links, nor can it be named by its number."""
    handles = {bus: handle for bus in by_bus if (handle := ask("GetHandleByPciBusId", bus)) is not None}
    divided = {bus for bus, handle in handles.items() if (ask("GetMigMode", handle) or [0])[0]}
    for bus, handle in handles.items():
        if bus in divided:
            yield from _instances(ask, handle, by_bus[bus], root)
        elif divided:
            yield replace(by_bus[bus], uuid=ask("GetUUID", handle) or "")
        else:
            up = (link for link in range(most_links) if ask("GetNvLinkState", handle, link))
            ends = filter(None, (ask("GetNvLinkRemotePciInfo", handle, link) for link in up))
            peers = Counter(f"{each.domain:04x}:{each.bus:02x}:{each.device:02x}.0" for each in ends)
            links = ",".join("-1" if other == bus else str(peers[other]) for other in handles)
            yield replace(by_bus[bus], links=links if peers.keys() & handles.keys() else "")


def _instances(ask: Callable[..., Any], handle: object, card: Card, root: Path) -> Iterator[Card]:
    table = root / "proc/driver/nvidia-caps/mig-minors"
    minors = dict(re.findall(r"(\S+)/access (\d+)", table.read_text() if table.exists() else ""))
    for number in range(ask("GetMaxMigDeviceCount", handle) or 0):
        if (instance := ask("GetMigDeviceHandleByIndex", handle, number)) is None:
            continue
        outer = f"gpu{card.files[0].rpartition('nvidia')[2]}/gi{ask('GetGpuInstanceId', instance)}"
        inner = f"{outer}/ci{ask('GetComputeInstanceId', instance)}"
        files = (str(root / f"dev/nvidia-caps/nvidia-cap{minors.get(each)}") for each in (outer, inner))
        profile, uuid = (ask("GetName", instance) or "").rpartition(" ")[2], ask("GetUUID", instance) or ""
        yield replace(card, type=f"{card.type}_{profile}", files=(*card.files, *files), uuid=uuid)
