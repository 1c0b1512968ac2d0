"""Detection of NVIDIA GPUs. NVML is asked first, and /proc supplies what NVML does not know."""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from flurm.node.gres.host import GpuDriverError, GpuHost, model_to_type, read_text
from flurm.node.nvml import client
from flurm.slurm.gres_device import GresDevice

TIMEOUT_S = 30.0
"""Without persistence mode, the driver takes several seconds to initialize each GPU."""
WSL_DEVICE = "dev/dxg"
"""The one device file through which programs under WSL2 use all GPUs."""


class _MigInstance(msgspec.Struct):
    model: str | None
    uuid: str | None
    gpu_instance: int | None
    compute_instance: int | None


class _Gpu(msgspec.Struct):
    """A GPU as NVML or /proc reports it. `peers` has an address for each NVLink. `instances` is None without MIG."""

    address: str | None = None
    minor: int | None = None
    model: str | None = None
    uuid: str | None = None
    peers: list[str] = []
    instances: list[_MigInstance] | None = None
    proc_model: str | None = None
    """The model in /proc, or None if the GPU is not listed there."""
    memory_mib: int = 0


def detect_without_nvml(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the NVIDIA GPUs listed in /proc (AutoDetect=nvidia)."""
    return _build_devices(_read_proc(host.root), host)


def detect_with_nvml(host: GpuHost) -> Iterator[GresDevice]:
    """Yield the NVIDIA GPUs with their NVLinks, or as MIG instances (AutoDetect=nvml).

    Raises GpuDriverError if the host has GPUs and NVML fails, as it does after a driver upgrade without a reboot.
    """
    listed = _read_proc(host.root)
    has_gpus = bool(listed) or (host.root / WSL_DEVICE).exists()
    if not has_gpus and host.root != Path("/"):  # NVML describes this host, and not a copy of another's files.
        return iter(())
    try:
        answer = client.query("list", TIMEOUT_S, [gpu.address for gpu in listed])
    except (client.NvmlError, OSError) as error:
        if has_gpus:
            raise GpuDriverError(f"{error}; check the NVIDIA driver with nvidia-smi") from error
        return iter(())  # Hosts without GPUs often have the library too.
    if answer is None:
        if listed:
            host.warn(f"{client.LIBRARY} was not found; NVIDIA GPUs are detected without NVLinks and MIG instances")
        return _build_devices(listed, host)
    for address in answer["unusable"]:
        host.warn(f"NVML cannot open the GPU at {address}, so it is not reported; check it with nvidia-smi")
    gpus = _combine(msgspec.convert(answer["gpus"], list[_Gpu]), listed)
    return _build_devices([gpu for gpu in gpus if gpu.address not in answer["unusable"]], host)


def _read_proc(root: Path) -> list[_Gpu]:
    gpus = []
    for path in sorted(root.glob("proc/driver/nvidia/gpus/*/information")):
        info = dict(re.findall(r"(?m)^([^:\n]+):[ \t]*(.*)", read_text(path)))
        if info.get("Device Minor", "").isdecimal() and info.get("GPU Excluded") != "Yes":
            uuid = info.get("GPU UUID", "?")  # It consists of question marks until the GPU has been initialized.
            minor, model = int(info["Device Minor"]), info.get("Model", "")
            gpus.append(_Gpu(path.parent.name, minor, model, None if "?" in uuid else uuid, proc_model=model))
    return gpus


def _combine(found: list[_Gpu], listed: list[_Gpu]) -> list[_Gpu]:
    """Complete the GPUs that NVML has found with those that /proc lists, in PCI bus order as far as that is known."""
    gpus = []
    for entry in listed:
        matches = (
            gpu
            for key in ("address", "uuid", "minor")
            for gpu in found
            if getattr(entry, key) is not None and getattr(entry, key) == getattr(gpu, key)
        )
        gpu = next(matches, found[0] if len(found) == len(listed) == 1 else entry)
        missing = {key: getattr(entry, key) for key in ("minor", "model", "uuid") if getattr(gpu, key) in (None, "")}
        gpus.append(replace(gpu, address=entry.address, proc_model=entry.proc_model, **missing))
        found = [other for other in found if other is not gpu]
    # A GPU without an address may be one of those above, which NVML has described too little to be matched.
    gpus += (gpu for gpu in found if gpu.address or not listed)
    return sorted(gpus, key=lambda gpu: gpu.address or "")


def _build_devices(gpus: list[_Gpu], host: GpuHost) -> Iterator[GresDevice]:
    """Yield the GPUs and MIG instances. If any GPU uses MIG, no GPU has links and all are identified by UUID."""
    uses_mig = any(gpu.instances is not None for gpu in gpus)
    for gpu in gpus:
        device = _build_device(gpu, host)
        if gpu.instances is not None:
            yield from _mig_devices(gpu, device, host.root)
        elif uses_mig or (len(gpus) > 1 and device.files == (str(host.root / WSL_DEVICE),)):
            # Numbers would select other GPUs: under WSL2, a job that may use one GPU can open them all.
            yield replace(device, uuid=device.vendor_uuid)
        else:
            peers = Counter[str | None](gpu.peers)
            links = ",".join("-1" if other is gpu else str(peers[other.address]) for other in gpus)
            yield replace(device, links=links if any(peers[other.address] for other in gpus) else "")


def _build_device(gpu: _Gpu, host: GpuHost) -> GresDevice:
    candidates = (host.root / f"dev/nvidia{gpu.minor}", host.root / WSL_DEVICE)
    # The file of a GPU that /proc lists may appear later. Any other GPU without a file can only be counted.
    file = next(filter(Path.exists, candidates), None if gpu.proc_model is None else candidates[0])
    kind, proc_kind = model_to_type(gpu.model or ""), model_to_type(gpu.proc_model or "")
    return GresDevice(
        type=kind,
        former_type="" if proc_kind == kind else proc_kind,
        files=(str(file),) if file else (),
        cores=host.cores_near(host.root / "sys/bus/pci/devices" / gpu.address) if gpu.address else 0,
        flags=("nvidia_gpu_env",),
        vendor_uuid=gpu.uuid or "",
        pci_address=gpu.address or "",
        memory_mib=gpu.memory_mib if gpu.instances is None else 0,
    )


def _mig_devices(gpu: _Gpu, whole: GresDevice, root: Path) -> Iterator[GresDevice]:
    minors = dict(re.findall(r"(\S+)/access (\d+)", read_text(root / "proc/driver/nvidia-caps/mig-minors")))
    for instance in gpu.instances or ():
        gpu_instance = f"gpu{gpu.minor}/gi{instance.gpu_instance}"
        files = (
            str(root / f"dev/nvidia-caps/nvidia-cap{minors.get(capability)}")
            for capability in (gpu_instance, f"{gpu_instance}/ci{instance.compute_instance}")
        )
        profile = (instance.model or "").rpartition(" ")[2]
        yield replace(
            whole,
            type=f"{whole.type}_{profile}",
            former_type=whole.former_type and f"{whole.former_type}_{profile}",
            files=(*whole.files, *files),
            uuid=instance.uuid or "",
        )
