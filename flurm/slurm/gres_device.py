"""A GRES device as seen by its node."""

import re
from collections.abc import Iterable
from pathlib import Path

import msgspec

from flurm.core.jobs.targets import format_tasks
from flurm.core.records.gres import GPU, MILLIGPU, MPS, SHARED_GRES
from protocol.constants import GresFlag
from protocol.messages.gres import FORMER_TYPE_PREFIX, GresFound, GresFoundList, plugin_id

ENV_VAR_BY_FLAG = {
    "nvidia_gpu_env": "CUDA_VISIBLE_DEVICES",
    "amd_gpu_env": "ROCR_VISIBLE_DEVICES",
    "intel_gpu_env": "ZE_AFFINITY_MASK",
    "opencl_env": "GPU_DEVICE_ORDINAL",
}
"""The environment variable that lists the visible GPUs, by gres.conf flag."""
ENV_FLAGS = frozenset({*ENV_VAR_BY_FLAG, "no_gpu_env"})
"""The gres.conf flags that select those variables."""


class GresDevice(msgspec.Struct, frozen=True):
    """A GRES device, `count` shares of one device, or a plain count if `files` is empty.

    `cores` is the mask of the cores near the device.
    """

    name: str = GPU
    type: str = ""
    files: tuple[str, ...] = ()
    count: int = 1
    cores: int = 0
    links: str = ""
    flags: tuple[str, ...] = ()
    uuid: str = ""
    """The identifier that programs use for the device, if it is not the device number."""
    vendor_uuid: str = ""
    """The detected UUID, which replaces the device number under Flags=env_uuid."""
    runtime_index: int | None = None
    """The position among the node's GRES GPUs in the order of the vendor's runtime, if that is not the index."""
    unmanaged_before: int = 0
    """The number of GPUs that the runtime lists earlier but that are not GRES, such as integrated graphics."""
    pci_address: str = ""
    former_type: str = ""
    """The type that /proc gives, if NVML gives another. Releases up to 0.2.0 detected this one."""
    memory_mib: int = 0
    """The GPU's memory, or 0 if it is unknown."""

    @property
    def is_nvidia_gpu(self) -> bool:
        """Whether programs reach the device through NVIDIA's driver."""
        return "nvidia_gpu_env" in self.flags or any("/nvidia" in file for file in self.files)

    @property
    def is_whole_nvidia_gpu(self) -> bool:
        """Whether this is an NVIDIA GPU with a device file, and not a MIG instance."""
        return len(self.files) == 1 and bool(re.fullmatch(r"nvidia\d+|dxg", Path(self.files[0]).name))

    @property
    def env_var_names(self) -> tuple[str, ...]:
        """The environment variables, such as CUDA_VISIBLE_DEVICES, that list this device."""
        names = tuple(ENV_VAR_BY_FLAG[flag] for flag in self.flags if flag in ENV_VAR_BY_FLAG)
        return names if names or "no_gpu_env" in self.flags else tuple(ENV_VAR_BY_FLAG.values())


def present_devices(devices: Iterable[GresDevice]) -> list[GresDevice]:
    """Return the devices whose device files currently exist."""
    return [device for device in devices if all(Path(file).exists() for file in device.files)]


def build_gres_report(
    devices: Iterable[GresDevice], cpus: int, version: int, *, offers_parts: bool = False
) -> GresFoundList:
    """Build the GRES list of a node registration from the devices that are present."""
    records, present = [], present_devices(devices)
    for device in present:
        flags = {
            GresFlag.HAS_FILE: device.files,
            GresFlag.HAS_TYPE: device.type,
            GresFlag.SHARED: device.name in SHARED_GRES,
            GresFlag.COUNT_ONLY: "countonly" in device.flags,
            GresFlag.EXPLICIT: "explicit" in device.flags,
            GresFlag.ONE_SHARING: "all_sharing" not in device.flags
            if device.name == MPS
            else "one_sharing" in device.flags,
            GresFlag.FLURM_ALL_SHARING: device.name == MPS and "all_sharing" in device.flags,
        }
        records.append(
            GresFound(
                count=device.count, cpu_cnt=cpus, config_flags=sum(int(flag) for flag in flags if flags[flag]),
                plugin_id=plugin_id(device.name), cpus=format_tasks(device.cores) or None, links=device.links or None,
                name=device.name, type_name=device.type or None,
                unique_id=f"{FORMER_TYPE_PREFIX}{device.former_type}" if device.former_type else None,
            )
        )  # fmt: skip
    if offers_parts and (sizes := [str(gpu.memory_mib) for gpu in present if gpu.name == GPU and gpu.files]):
        # The controller decides the count. `links` carries the memory of each GPU.
        records.append(GresFound(cpu_cnt=cpus, plugin_id=plugin_id(MILLIGPU), name=MILLIGPU, links=",".join(sizes)))
    return GresFoundList(version, records)
