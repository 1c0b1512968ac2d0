"""GPU detection from NVML, /proc and /sys, in PCI bus order as in the vendors' tools."""

from collections.abc import Callable, Iterator
from functools import partial

from flurm.node.gres.drm import detect_amd, detect_intel
from flurm.node.gres.host import GpuHost, model_to_type, read_text
from flurm.node.gres.nvml import detect_with_nvml, detect_without_nvml
from flurm.slurm.gres_device import GresDevice

__all__ = ["DETECTORS", "GpuHost", "detect_gpus"]


def detect_gpus(host: GpuHost, mode: str = "full") -> list[GresDevice]:
    """Return the GPUs that an AutoDetect mode finds. Raises GpuDriverError.

    Integrated graphics count only if the mode names their vendor and the host has no other GPU of that vendor.
    """
    return next(filter(None, (list(detector(host)) for detector in DETECTORS[mode])), [])


def _detect_neuron(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the AWS Neuron accelerators listed in sysfs, in numeric order (AutoDetect=nrt)."""
    directories = host.root.glob("sys/devices/virtual/neuron_device/neuron[0-9]*")
    for entry in sorted(directories, key=lambda entry: (len(entry.name), entry.name)):
        model = read_text(entry / "info/architecture/device_name")
        yield GresDevice(type=model_to_type(model), files=(str(host.root / "dev" / entry.name),), flags=("no_gpu_env",))


DETECTORS: dict[str, tuple[Callable[[GpuHost], Iterator[GresDevice]], ...]] = {
    "off": (),
    "nvidia": (detect_without_nvml,),
    "nvml": (detect_with_nvml,),
    "rsmi": (detect_amd, partial(detect_amd, integrated=True)),
    "oneapi": (detect_intel, partial(detect_intel, integrated=True)),
    "nrt": (_detect_neuron,),
    "full": (detect_with_nvml, detect_amd, _detect_neuron, detect_intel),
}
"""The detectors of each AutoDetect mode. The first one that finds a device is used."""
