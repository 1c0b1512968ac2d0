"""Detection of AMD and Intel GPUs, which programs open through DRM render nodes.

AMD GPUs come from the topology of the compute driver (KFD), which ROCm reads too. It lists each partition of a GPU such
as the MI300X, although only the first partition's render node belongs to the PCI device.
"""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from flurm.node.gres.host import GpuHost, model_to_type, read_text
from flurm.slurm.gres_device import GresDevice

_AMD, _INTEL = "0x1002", "0x8086"
_INTEL_INTEGRATED_ADDRESS = "0000:00:02."


class _RenderNode(NamedTuple):
    """A GPU or partition: its PCI address, its render node's minor number and its PCI device's sysfs directory."""

    address: str
    minor: int
    pci: Path
    unique_id: int = 0


def detect_amd(host: GpuHost, *, integrated: bool = False) -> Iterator[GresDevice]:
    """Yield AMD's discrete GPUs and their partitions, or else its integrated graphics, in PCI bus order."""
    listed = [node for node in list(_kfd_nodes(host)) or _render_nodes(host, _AMD) if _device_files(host, node)]
    managed = [node for node in listed if _is_amd_integrated(node.pci) == integrated]
    by_address, id_counts = sorted(managed), Counter(node.unique_id for node in listed)
    for node in by_address:
        yield replace(
            _build_device(host, node, "amd"),
            # An ID that several partitions share cannot select one of them.
            vendor_uuid=f"GPU-{node.unique_id:016x}" if node.unique_id and id_counts[node.unique_id] == 1 else "",
            runtime_index=None if managed == by_address else managed.index(node),
            unmanaged_before=listed.index(node) - managed.index(node),
        )


def detect_intel(host: GpuHost, *, integrated: bool = False) -> Iterator[GresDevice]:
    """Yield Intel's discrete GPUs, or else its integrated graphics, in PCI bus order."""
    for node in _render_nodes(host, _INTEL):
        if node.address.startswith(_INTEL_INTEGRATED_ADDRESS) == integrated and _device_files(host, node):
            yield _build_device(host, node, "intel")


def _is_amd_integrated(pci: Path) -> bool:
    """Return whether an AMD GPU is a processor's integrated graphics.

    Only those have a northbridge voltage sensor. An APU that can be partitioned, such as the MI300A, is an accelerator.
    """
    return any(pci.glob("hwmon/hwmon*/in1_input")) and not (pci / "current_compute_partition").exists()


def _kfd_nodes(host: GpuHost) -> Iterator[_RenderNode]:
    """Yield the GPUs of the KFD topology in the order in which ROCm numbers them."""
    directories = host.root.glob("sys/class/kfd/kfd/topology/nodes/*")
    for directory in sorted(directories, key=lambda entry: (len(entry.name), entry.name)):
        pairs = re.findall(r"(?m)^(\w+) ([0-9]+)$", read_text(directory / "properties"))
        values = Counter({key: int(value) for key, value in pairs})
        if not (values["simd_count"] and (minor := values["drm_render_minor"])):
            continue  # This node is a CPU, or a GPU that the daemon's cgroup hides.
        pci = host.root / f"sys/class/drm/renderD{minor}/device"
        if read_text(pci / "vendor") != _AMD:  # A partition has its number in place of the PCI function.
            bus, slot = divmod(values["location_id"] >> 3, 32)
            pci = host.root / f"sys/bus/pci/devices/{values['domain']:04x}:{bus:02x}:{slot:02x}.0"
        yield _RenderNode(pci.resolve().name, minor, pci, values["unique_id"])


def _render_nodes(host: GpuHost, vendor_id: str) -> list[_RenderNode]:
    """Return the render nodes of one vendor's PCI devices in bus order."""
    return sorted(
        _RenderNode(pci.resolve().name, int(pci.parent.name.removeprefix("renderD")), pci)
        for pci in host.root.glob("sys/class/drm/renderD*/device")
        if read_text(pci / "vendor") == vendor_id
    )


def _device_files(host: GpuHost, node: _RenderNode) -> tuple[str, ...]:
    """Return the existing render and card files of a GPU."""
    cards = sorted(entry.name for entry in host.root.glob(f"sys/class/drm/renderD{node.minor}/device/drm/card*"))
    paths = (host.root / "dev/dri" / name for name in (f"renderD{node.minor}", *cards))
    return tuple(str(path) for path in paths if path.exists())


def _build_device(host: GpuHost, node: _RenderNode, vendor: str) -> GresDevice:
    model = read_text(node.pci / "product_name") or f"{vendor} {read_text(node.pci / 'device')}"
    return GresDevice(
        type=model_to_type(model),
        files=_device_files(host, node),
        cores=host.cores_near(node.pci),
        flags=(f"{vendor}_gpu_env",),
        memory_mib=int(size) >> 20 if (size := read_text(node.pci / "mem_info_vram_total")).isdecimal() else 0,
    )
