"""The GPUs of a machine, from /proc and /sys: in the order of the PCI bus, which is that of the vendors' tools."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from flurm.core.jobs.targets import parse_tasks
from flurm.node.cards import nvml
from flurm.node.cards.card import Card

__all__ = ["WAYS", "Machine", "detected"]


class Machine(NamedTuple):
    """The CPUs of each core, and where /proc, /sys and /dev are."""

    core_cpus: Sequence[Sequence[int]] = ()
    root: Path = Path("/")

    def cores_near(self, device: Path) -> int:
        """Of a PCI device's folder; none where all are."""
        cpus = parse_tasks(_text(device / "local_cpulist"), 1 << 16) or 0
        near = sum(1 << core for core, own in enumerate(self.core_cpus) if cpus >> own[0] & 1)
        return 0 if near.bit_count() == len(self.core_cpus) else near


def detected(machine: Machine, way: str = "full") -> list[Card]:
    """By a word of AutoDetect. `full` takes the first maker's that has any: not the graphics beside real cards."""
    return next(filter(None, (list(look(machine)) for look in WAYS[way])), [])


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""


def _type(model: str) -> str:
    return re.sub(r"[^a-z0-9.+-]+", "_", model.lower()).strip("_")


def _nvidia_by_bus(machine: Machine) -> dict[str, Card]:
    found = {}
    for path in sorted(machine.root.glob("proc/driver/nvidia/gpus/*/information")):
        told, bus = dict(re.findall(r"(?m)^([^:\n]+):[ \t]*(.*)", _text(path))), path.parent.name
        if told.get("Device Minor", "").isdecimal() and told.get("GPU Excluded") != "Yes":
            file, cores = (
                f"dev/nvidia{told['Device Minor']}",
                machine.cores_near(machine.root / "sys/bus/pci/devices" / bus),
            )
            kind, files = _type(told.get("Model", "")), (str(machine.root / file),)
            found[bus] = Card(type=kind, files=files, cores=cores, flags=("nvidia_gpu_env",))
    return found


def _nvidia(machine: Machine) -> Iterator[Card]:
    yield from _nvidia_by_bus(machine).values()


def _nvml(machine: Machine) -> Iterator[Card]:
    if by_bus := _nvidia_by_bus(machine):
        yield from nvml.refined(by_bus, machine.root)


def _rendering(vendor: str, maker: str, machine: Machine) -> Iterator[Card]:
    for node in sorted(
        machine.root.glob("sys/class/drm/renderD*"), key=lambda each: ((each / "device").resolve().name, each)
    ):
        device = node / "device"
        if _text(device / "vendor") == vendor:
            model = _text(device / "product_name") or f"{maker} {_text(device / 'device')}"
            names = (node.name, *sorted(each.name for each in device.glob("drm/card*")))
            files = tuple(str(path) for each in names if (path := machine.root / "dev/dri" / each).exists())
            if files:
                yield Card(
                    type=_type(model), files=files, cores=machine.cores_near(device), flags=(f"{maker}_gpu_env",)
                )


def _neuron(machine: Machine) -> Iterator[Card]:
    folders = machine.root.glob("sys/devices/virtual/neuron_device/neuron[0-9]*")
    for each in sorted(folders, key=lambda each: (len(each.name), each.name)):
        model = _text(each / "info/architecture/device_name")
        yield Card(type=_type(model), files=(str(machine.root / "dev" / each.name),), flags=("no_gpu_env",))


_amd, _intel = partial(_rendering, "0x1002", "amd"), partial(_rendering, "0x8086", "intel")
WAYS: dict[str, tuple[Callable[[Machine], Iterator[Card]], ...]] = {
    "off": (), "nvidia": (_nvidia,), "nvml": (_nvml,), "rsmi": (_amd,), "oneapi": (_intel,), "nrt": (_neuron,),
    "full": (_nvml, _amd, _neuron, _intel),
}  # fmt: skip
