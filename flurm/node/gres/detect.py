"""GPU detection from /proc and /sys, in PCI bus order as in the vendors' tools."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial

from flurm.node.gres import nvml
from flurm.node.gres.device import GresDevice
from flurm.node.gres.drm import detect_amd, detect_intel
from flurm.node.gres.host import GpuHost, model_to_type, read_text

__all__ = ["DETECTORS", "GpuHost", "detect_gpus"]


def detect_gpus(host: GpuHost, mode: str = "full") -> list[GresDevice]:
    """Return the GPUs that an AutoDetect mode finds. Raises GpuDriverError.

    Integrated graphics count only if the mode names their vendor and the host has no other GPU of that vendor.
    """
    return next(filter(None, (list(detector(host)) for detector in DETECTORS[mode])), [])


def _nvidia_by_bus(host: GpuHost) -> dict[str, GresDevice]:
    """Return the NVIDIA GPUs listed in /proc, by PCI bus ID."""
    by_bus = {}
    for path in sorted(host.root.glob("proc/driver/nvidia/gpus/*/information")):
        info, bus = dict(re.findall(r"(?m)^([^:\n]+):[ \t]*(.*)", read_text(path))), path.parent.name
        if info.get("Device Minor", "").isdecimal() and info.get("GPU Excluded") != "Yes":
            file, cores = (
                f"dev/nvidia{info['Device Minor']}",
                host.cores_near(host.root / "sys/bus/pci/devices" / bus),
            )
            kind, files = model_to_type(info.get("Model", "")), (str(host.root / file),)
            uuid = info.get("GPU UUID", "")  # It consists of question marks until the GPU has been initialized.
            by_bus[bus] = GresDevice(
                type=kind, files=files, cores=cores, flags=("nvidia_gpu_env",), vendor_uuid="" if "?" in uuid else uuid
            )
    return by_bus


def _detect_nvidia(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the NVIDIA GPUs listed in /proc, without using NVML (AutoDetect=nvidia)."""
    yield from _nvidia_by_bus(host).values()


def _detect_nvml(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the NVIDIA GPUs, with NVLinks or as MIG instances if NVML is available (AutoDetect=nvml)."""
    if by_bus := _nvidia_by_bus(host):
        yield from nvml.add_nvml_details(by_bus, host)


def _detect_neuron(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the AWS Neuron accelerators listed in sysfs, in numeric order (AutoDetect=nrt)."""
    directories = host.root.glob("sys/devices/virtual/neuron_device/neuron[0-9]*")
    for entry in sorted(directories, key=lambda entry: (len(entry.name), entry.name)):
        model = read_text(entry / "info/architecture/device_name")
        yield GresDevice(type=model_to_type(model), files=(str(host.root / "dev" / entry.name),), flags=("no_gpu_env",))


DETECTORS: dict[str, tuple[Callable[[GpuHost], Iterator[GresDevice]], ...]] = {
    "off": (),
    "nvidia": (_detect_nvidia,),
    "nvml": (_detect_nvml,),
    "rsmi": (detect_amd, partial(detect_amd, integrated=True)),
    "oneapi": (detect_intel, partial(detect_intel, integrated=True)),
    "nrt": (_detect_neuron,),
    "full": (_detect_nvml, detect_amd, _detect_neuron, detect_intel),
}
"""The detectors of each AutoDetect mode. The first one that finds a device is used."""
