"""The health check of a node's GPUs: their presence, and the errors that their drivers report."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from flurm.core.records.gres import GPU
from flurm.node.gres.detect import GpuHost, detect_gpus
from flurm.node.gres.device import GresDevice, present_devices
from flurm.node.gres.host import GpuDriverError


def check_gpus(expected: int, devices: Sequence[GresDevice] | None, root: Path = Path("/")) -> str | None:
    """Describe missing or faulty GPUs, or return None. Without `devices`, the GPUs are detected below `root`."""
    try:
        present = present_devices(detect_gpus(GpuHost(root=root)) if devices is None else devices)
    except GpuDriverError:
        present = []  # The NVIDIA check below names the error.
    count = sum(device.count for device in present if device.name == GPU)
    problems = [f"{count} of {expected} present"] if count < expected else []
    if (root / "proc/driver/nvidia").exists():
        problems += _nvidia_errors()
    for path in sorted(root.glob("sys/class/drm/card*/device/ras/umc_err_count")):
        if match := re.search(r"(?m)^ue: ([1-9]\d*)", path.read_text()):
            problems.append(f"{path.parents[2].name} has {match[1]} uncorrected ECC errors")
    return ", ".join(problems) or None


def _nvidia_errors() -> list[str]:
    import pynvml  # Imported only on hosts with NVIDIA GPUs.

    try:
        pynvml.nvmlInit()
        try:
            return [f"GPU {i} {error}" for i in range(pynvml.nvmlDeviceGetCount()) for error in _errors_of_gpu(i)]
        finally:
            pynvml.nvmlShutdown()
    except pynvml.NVMLError as error:
        return [] if error.value == pynvml.NVML_ERROR_LIBRARY_NOT_FOUND else [f"NVML failed ({error})"]


def _errors_of_gpu(index: int) -> Iterator[str]:
    import pynvml

    def query(function: Callable[..., Any], *arguments: object) -> Any:
        """Call NVML, and return None if this GPU, driver or user cannot make the query."""
        try:
            return function(*arguments)
        except pynvml.NVMLError as error:
            unsupported = pynvml.NVML_ERROR_NOT_SUPPORTED, pynvml.NVML_ERROR_FUNCTION_NOT_FOUND
            if error.value in (*unsupported, pynvml.NVML_ERROR_NO_PERMISSION):
                return None
            raise

    try:
        if (handle := query(pynvml.nvmlDeviceGetHandleByIndex, index)) is None:
            return
        kind = pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED
        if count := query(pynvml.nvmlDeviceGetTotalEccErrors, handle, kind, pynvml.NVML_VOLATILE_ECC):
            yield f"has {count} uncorrected ECC errors"
        *_, has_failed = query(pynvml.nvmlDeviceGetRemappedRows, handle) or (False,)
        if has_failed:
            yield "cannot remap its faulty memory"
    except pynvml.NVMLError as error:
        yield f"failed ({error})"
