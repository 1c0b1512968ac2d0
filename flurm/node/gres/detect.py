"""GPU detection from /proc and /sys, in PCI bus order as in the vendors' tools."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from flurm.core.jobs.targets import parse_tasks
from flurm.node.gres import nvml
from flurm.node.gres.device import GresDevice

__all__ = ["DETECTORS", "GpuHost", "detect_gpus"]


class GpuHost(NamedTuple):
    """The host on which GPUs are detected: the CPUs of each core, and the root of /proc, /sys and /dev."""

    core_cpus: Sequence[Sequence[int]] = ()
    root: Path = Path("/")

    def cores_near(self, device: Path) -> int:
        """Return the mask of cores local to the PCI device in this sysfs directory, or 0 if all are."""
        cpus = parse_tasks(_read_text(device / "local_cpulist"), 1 << 16) or 0
        near = sum(1 << core for core, threads in enumerate(self.core_cpus) if cpus >> threads[0] & 1)
        return 0 if near.bit_count() == len(self.core_cpus) else near


def detect_gpus(host: GpuHost, mode: str = "full") -> list[GresDevice]:
    """Return the GPUs that an AutoDetect mode finds.

    `full` uses the first vendor that has any, which skips integrated graphics beside real accelerators.
    """
    return next(filter(None, (list(detector(host)) for detector in DETECTORS[mode])), [])


def _read_text(path: Path) -> str:
    """Return the stripped text of a /proc or /sys file, or "" if it cannot be read."""
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""


def _model_to_type(model: str) -> str:
    """Convert a GPU model name to a GRES type, such as "Tesla V100" to "tesla_v100"."""
    return re.sub(r"[^a-z0-9.+-]+", "_", model.lower()).strip("_")


def _nvidia_by_bus(host: GpuHost) -> dict[str, GresDevice]:
    """Return the NVIDIA GPUs listed in /proc, by PCI bus ID."""
    by_bus = {}
    for path in sorted(host.root.glob("proc/driver/nvidia/gpus/*/information")):
        info, bus = dict(re.findall(r"(?m)^([^:\n]+):[ \t]*(.*)", _read_text(path))), path.parent.name
        if info.get("Device Minor", "").isdecimal() and info.get("GPU Excluded") != "Yes":
            file, cores = (
                f"dev/nvidia{info['Device Minor']}",
                host.cores_near(host.root / "sys/bus/pci/devices" / bus),
            )
            kind, files = _model_to_type(info.get("Model", "")), (str(host.root / file),)
            by_bus[bus] = GresDevice(type=kind, files=files, cores=cores, flags=("nvidia_gpu_env",))
    return by_bus


def _detect_nvidia(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the NVIDIA GPUs listed in /proc, without using NVML (AutoDetect=nvidia)."""
    yield from _nvidia_by_bus(host).values()


def _detect_nvml(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the NVIDIA GPUs, with NVLinks or as MIG instances if NVML is available (AutoDetect=nvml)."""
    if by_bus := _nvidia_by_bus(host):
        yield from nvml.add_nvml_details(by_bus, host.root)


def _detect_drm(vendor_id: str, vendor_name: str, host: GpuHost) -> Iterator[GresDevice]:
    """Yield one vendor's GPUs from the DRM render nodes in sysfs."""
    for node in sorted(
        host.root.glob("sys/class/drm/renderD*"), key=lambda entry: ((entry / "device").resolve().name, entry)
    ):
        device = node / "device"
        if _read_text(device / "vendor") == vendor_id:
            model = _read_text(device / "product_name") or f"{vendor_name} {_read_text(device / 'device')}"
            names = (node.name, *sorted(entry.name for entry in device.glob("drm/card*")))
            files = tuple(str(path) for entry in names if (path := host.root / "dev/dri" / entry).exists())
            if files:
                yield GresDevice(
                    type=_model_to_type(model),
                    files=files,
                    cores=host.cores_near(device),
                    flags=(f"{vendor_name}_gpu_env",),
                )


def _detect_neuron(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the AWS Neuron accelerators listed in sysfs, in numeric order (AutoDetect=nrt)."""
    directories = host.root.glob("sys/devices/virtual/neuron_device/neuron[0-9]*")
    for entry in sorted(directories, key=lambda entry: (len(entry.name), entry.name)):
        model = _read_text(entry / "info/architecture/device_name")
        yield GresDevice(
            type=_model_to_type(model), files=(str(host.root / "dev" / entry.name),), flags=("no_gpu_env",)
        )


_detect_amd, _detect_intel = partial(_detect_drm, "0x1002", "amd"), partial(_detect_drm, "0x8086", "intel")
DETECTORS: dict[str, tuple[Callable[[GpuHost], Iterator[GresDevice]], ...]] = {
    "off": (), "nvidia": (_detect_nvidia,), "nvml": (_detect_nvml,), "rsmi": (_detect_amd,), "oneapi": (_detect_intel,),
    "nrt": (_detect_neuron,),
    "full": (_detect_nvml, _detect_amd, _detect_neuron, _detect_intel),
}  # fmt: skip
