"""GPU details that only NVIDIA's NVML library provides: NVLinks and MIG instances."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from flurm.node.gres.device import GresDevice
from flurm.node.gres.host import GpuDriverError, GpuHost

__all__ = ["add_nvml_details"]


def add_nvml_details(by_bus: dict[str, GresDevice], host: GpuHost) -> list[GresDevice]:
    """Return the GPUs with their NVLinks, or replaced by their MIG instances; unchanged without NVML.

    Raises GpuDriverError if NVML is installed but fails, as it does after a driver upgrade without a reboot.
    """
    import pynvml  # Imported only on hosts with NVIDIA GPUs.

    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError as error:
        if error.value != pynvml.NVML_ERROR_LIBRARY_NOT_FOUND:
            raise GpuDriverError(f"nvmlInit failed ({error}); check the NVIDIA driver with nvidia-smi") from error
        host.warn("libnvidia-ml.so.1 was not found; NVIDIA GPUs are detected without NVLinks and MIG instances")
        return list(by_bus.values())

    def query(name: str, *arguments: object) -> Any:
        """Call an nvmlDevice function and return its result, or None on an NVML error."""
        try:
            return getattr(pynvml, f"nvmlDevice{name}")(*arguments)
        except pynvml.NVMLError:
            return None

    try:
        return list(_query_gpus(query, by_bus, host, pynvml.NVML_NVLINK_MAX_LINKS))
    finally:
        pynvml.nvmlShutdown()


def _query_gpus(
    query: Callable[..., Any], by_bus: dict[str, GresDevice], host: GpuHost, max_links: int
) -> Iterator[GresDevice]:
    """Yield the GPUs and MIG instances that NVML reports.

    If any GPU uses MIG, no GPU has links and all are identified by UUID.
    """
    handles = {bus: handle for bus in by_bus if (handle := query("GetHandleByPciBusId", bus)) is not None}
    for bus in sorted(by_bus.keys() - handles.keys()):
        host.warn(f"NVML cannot open the GPU at {bus}, so it is not reported; check it with nvidia-smi")
    mig_buses = {bus for bus, handle in handles.items() if (query("GetMigMode", handle) or [0])[0]}
    for bus, handle in handles.items():
        if bus in mig_buses:
            yield from _mig_instances(query, handle, by_bus[bus], host.root)
        elif mig_buses:
            yield replace(by_bus[bus], uuid=query("GetUUID", handle) or "")
        else:
            active_links = (link for link in range(max_links) if query("GetNvLinkState", handle, link))
            remotes = filter(None, (query("GetNvLinkRemotePciInfo", handle, link) for link in active_links))
            peers = Counter(f"{pci.domain:04x}:{pci.bus:02x}:{pci.device:02x}.0" for pci in remotes)
            links = ",".join("-1" if other == bus else str(peers[other]) for other in handles)
            uuid = query("GetUUID", handle) or by_bus[bus].vendor_uuid
            yield replace(by_bus[bus], vendor_uuid=uuid, links=links if peers.keys() & handles.keys() else "")


def _mig_instances(query: Callable[..., Any], handle: object, gpu: GresDevice, root: Path) -> Iterator[GresDevice]:
    """Yield a GRES device for each MIG instance of `gpu`, whose NVML handle is `handle`.

    `query` calls an nvmlDevice function by name, and `root` is the directory that contains /proc and /dev.
    """
    table = root / "proc/driver/nvidia-caps/mig-minors"
    minors = dict(re.findall(r"(\S+)/access (\d+)", table.read_text() if table.exists() else ""))
    for number in range(query("GetMaxMigDeviceCount", handle) or 0):
        if (instance := query("GetMigDeviceHandleByIndex", handle, number)) is None:
            continue
        gpu_instance = f"gpu{gpu.files[0].rpartition('nvidia')[2]}/gi{query('GetGpuInstanceId', instance)}"
        compute_instance = f"{gpu_instance}/ci{query('GetComputeInstanceId', instance)}"
        files = (
            str(root / f"dev/nvidia-caps/nvidia-cap{minors.get(capability)}")
            for capability in (gpu_instance, compute_instance)
        )
        profile, uuid = (query("GetName", instance) or "").rpartition(" ")[2], query("GetUUID", instance) or ""
        yield replace(gpu, type=f"{gpu.type}_{profile}", files=(*gpu.files, *files), uuid=uuid)
