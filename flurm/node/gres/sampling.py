"""Measurement of a node's GPUs: utilization, memory, and the processes on them that belong to no job.

NVIDIA GPUs are read through NVML, and AMD GPUs from sysfs, which lists no processes. MIG instances report nothing.

Memory is unreleased if the driver lists it for a process that has ended, or if a GPU on which nothing computes uses
more memory than it did before its last job. A GPU without a job is occupied if much of its memory belongs to no listed
process, because in a container the driver may list only that container's processes.
"""

import contextlib
import pwd
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from flurm.core.records.gres import GPU
from flurm.node import processes
from flurm.node.gres.detect import GpuHost, detect_gpus
from flurm.node.gres.host import read_text
from flurm.node.gres.nvml import WSL_DEVICE
from flurm.node.nvml import client
from flurm.portable import processes as process_table
from flurm.slurm.gres_device import GresDevice, present_devices
from protocol.gpu_samples import MAX_NAME_CHARS, MAX_PROCESSES, GpuSample, OutsideProcess

TIMEOUT_S = 30.0
MAX_DESKTOP_BYTES = 1 << 30
"""A process that also draws and holds less memory than this is part of a desktop, such as a browser."""
_SERVERS = re.compile(r"X|Xorg|Xwayland|Xvnc|gnome-shell|gnome-remote-de|kwin_\w+|nvidia-cuda-mps")
"""Display servers, and the MPS server, which works for jobs. The kernel cuts names to 15 characters."""
MIN_UNRELEASED_MIB = 1024
"""Less memory of no process does not keep jobs off a GPU. It may never be released, as when a display is attached."""
MAX_UNLISTED_FRACTION = 0.1
"""More of a GPU's memory than this, if it belongs to no listed process, is taken for that of a hidden one."""
_HOST_PID_NAMESPACE = "pid:[4026531836]"
"""The kernel's fixed name for its first PID namespace."""


def numbered_gpus(devices: Sequence[GresDevice]) -> list[GresDevice]:
    """Return the GPUs among a node's devices, each at its GRES index."""
    return [device for device in present_devices(devices) if device.name == GPU and device.files]


class GpuSampler:
    """Successive measurements of the GPUs below `root`."""

    def __init__(self, root: Path = Path("/")) -> None:
        """Start without having seen any process."""
        self._host = GpuHost(root=root)
        self._unidentified: set[int] = set()
        self._idle_bytes: dict[int, int] = {}
        # In a container, the driver may list the host's PIDs, so that a running process looks as if it had ended.
        self._shares_pids = False
        with contextlib.suppress(OSError):
            self._shares_pids = (root / "proc/self/ns/pid").readlink().name == _HOST_PID_NAMESPACE

    def sample(
        self,
        devices: Sequence[GresDevice],
        window_s: float,
        find_job_pids: Callable[[], Mapping[int, int]],
        held: Collection[int] = (),
    ) -> tuple[GpuSample, ...]:
        """Measure the GPUs among `devices` over the last `window_s`. Raises NvmlError or OSError.

        `find_job_pids` returns the job ID of each process that belongs to a job. `held` has the indexes of the GPUs
        that may hold a job's memory.
        """
        gpus = numbered_gpus(devices)
        return (*self._sample_nvidia(gpus, window_s, cache(find_job_pids), held), *self._sample_amd(gpus))

    def _sample_nvidia(
        self, gpus: list[GresDevice], window_s: float, job_pids: Callable[[], Mapping[int, int]], held: Collection[int]
    ) -> Iterator[GpuSample]:
        whole = {index: device for index, device in enumerate(gpus) if device.is_whole_nvidia_gpu}
        if not whole:
            return
        by_file = {device.files[0]: device for device in detect_gpus(self._host, "nvidia")}
        known = [device if device.pci_address else by_file.get(device.files[0], device) for device in whole.values()]
        results = client.query("sample", TIMEOUT_S, [(gpu.pci_address, gpu.vendor_uuid) for gpu in known], window_s)
        listed_pids = (pid for result in results or () if result for pid, _, _ in result["processes"])
        self._shares_pids |= any(pid in job_pids() for pid in listed_pids)
        seen_before, self._unidentified = self._unidentified, set()
        for index, result in zip(whole, results or (), strict=False):
            if result is None:
                continue
            outside = tuple(self._find_outside(result["processes"], job_pids, seen_before))
            unreleased_mib = self._measure_ended(result["processes"])
            # Under WSL2, the programs of Windows use the GPU without being listed.
            if result["unlisted"] is not None and not whole[index].files[0].endswith(WSL_DEVICE):
                unreleased_mib += self._measure_growth(index, result, is_held=index in held)
                if not outside and index not in held and _has_hidden_process(result):
                    outside = (OutsideProcess(),)
            yield replace(
                _build_sample(index, result["percents"], result["used"], result["total"], outside),
                job_memory_mib=_memory_by_job(result["processes"], job_pids),
                unreleased_mib=unreleased_mib if unreleased_mib >= MIN_UNRELEASED_MIB else 0,
            )

    def _measure_ended(self, listed: list[Any]) -> int:
        """Return the MiB that are listed for processes that have ended."""
        if not self._shares_pids:
            return 0
        return sum(size >> 20 for pid, size, _ in listed if processes.start_time(pid) is None)

    def _measure_growth(self, index: int, result: dict[str, Any], *, is_held: bool) -> int:
        """Return the MiB of no process that a GPU has gained since it last had no job."""
        is_computing = any(not also_draws for _, _, also_draws in result["processes"])
        if index not in self._idle_bytes or not (is_held or is_computing):
            self._idle_bytes[index] = result["unlisted"]
        growth: int = result["unlisted"] - self._idle_bytes[index]
        # The driver does not list managed memory, so the growth may belong to a process that computes.
        return 0 if is_computing else max(0, growth >> 20)

    def _find_outside(
        self, listed: list[Any], job_pids: Callable[[], Mapping[int, int]], seen_before: set[int]
    ) -> Iterator[OutsideProcess]:
        for pid, size, also_draws in listed:
            if (also_draws and size < MAX_DESKTOP_BYTES) or pid in job_pids():
                continue
            name, uid = process_table.name_of(pid), process_table.user_of(pid)
            if name is None or uid is None or processes.start_time(pid) is None:
                if self._shares_pids and size >> 20 < MIN_UNRELEASED_MIB:  # It has ended, and left little.
                    continue
                # Either it has just ended, or it is in another PID namespace and is listed again next time.
                self._unidentified.add(pid)
                yield from [OutsideProcess(pid)] if pid in seen_before else ()
            elif not _SERVERS.fullmatch(name):
                yield OutsideProcess(pid, _printable(name), uid, _printable(_user_name(uid)))

    def _sample_amd(self, gpus: list[GresDevice]) -> Iterator[GpuSample]:
        for index, device in enumerate(gpus):
            directory = self._host.root / "sys/class/drm" / Path(device.files[0]).name / "device"
            # The kernel suspends an idle GPU. Reading its load then fails, or wakes it on older kernels.
            is_suspended = read_text(directory / "power/runtime_status") in ("suspending", "suspended")
            load = "0" if is_suspended else read_text(directory / "gpu_busy_percent")
            texts = (load, *(read_text(directory / name) for name in _AMD_MEMORY_FILES))
            percent, used, total = (int(text) if text.strip().isdecimal() else None for text in texts)
            if percent is not None and (directory / "gpu_busy_percent").exists():  # Other vendors' GPUs suspend too.
                yield _build_sample(index, [percent], used, total, ())


_AMD_MEMORY_FILES = ("mem_info_vram_used", "mem_info_vram_total")


def _build_sample(
    index: int, percents: list[int], used: int | None, total: int | None, outside: tuple[OutsideProcess, ...]
) -> GpuSample:
    percents = [min(100, percent) for percent in percents]
    mean = round(sum(percents) / len(percents)) if percents else None
    used_mib, total_mib = (None if size is None else size >> 20 for size in (used, total))
    return GpuSample(index, mean, max(percents, default=None), used_mib, total_mib, outside[:MAX_PROCESSES])


def _has_hidden_process(result: dict[str, Any]) -> bool:
    unlisted: int = result["unlisted"]
    return unlisted >> 20 >= MIN_UNRELEASED_MIB and unlisted > MAX_UNLISTED_FRACTION * result["total"]


def _memory_by_job(listed: list[Any], job_pids: Callable[[], Mapping[int, int]]) -> dict[int, int]:
    sizes = Counter[int]()
    for pid, size, _ in listed:
        if pid in job_pids():
            sizes[job_pids()[pid]] += size
    return {job_id: size >> 20 for job_id, size in sizes.items()}


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _printable(text: str) -> str:
    return "".join(char if char.isprintable() else "?" for char in text[:MAX_NAME_CHARS])
