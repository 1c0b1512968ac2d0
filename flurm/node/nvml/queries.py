"""The calls into NVML. They run only in a process of `child`, so their arguments and results are JSON values.

Many GPUs and drivers lack some calls, as do WSL2 and the DGX Spark. The value of such a call is None.
"""

import time
from collections.abc import Callable, Iterator
from typing import Any, TypedDict

import pynvml

_LACKING = (pynvml.NVML_ERROR_NOT_SUPPORTED, pynvml.NVML_ERROR_FUNCTION_NOT_FOUND)
_BROKEN = (pynvml.NVML_ERROR_GPU_IS_LOST, pynvml.NVML_ERROR_RESET_REQUIRED, pynvml.NVML_ERROR_IRQ_ISSUE)
_RECOVERY_ACTION_FIELD = 230  # Drivers have it since release 565. Older bindings lack these names.
_RECOVERY_ACTIONS = {1: "a reset", 2: "a reboot", 4: "a reset", 6: "a reset", 7: "a reboot"}


class GpuUsage(TypedDict):
    """Whether a GPU works at the moment, and its processes, or None if the driver cannot measure them."""

    is_busy: bool
    processes: list[tuple[int, int, float]] | None
    """(PID, memory in bytes, utilization in percent)"""


def list_gpus(addresses: list[str]) -> dict[str, Any]:
    """Describe the GPUs that NVML lists or finds at these PCI addresses, and name those that it cannot open."""
    handles = (_ask("GetHandleByIndex", index) for index in range(_ask("GetCount") or 0))
    gpus = [_describe(handle) for handle in handles if handle is not None]
    unusable = []
    for address in sorted(set(addresses) - {gpu["address"] for gpu in gpus}):
        try:
            gpus.append(_describe(pynvml.nvmlDeviceGetHandleByPciBusId(address)) | {"address": address})
        except pynvml.NVMLError as error:
            unusable += [] if error.value in _LACKING else [address]
    return {"gpus": gpus, "unusable": unusable}


def _describe(gpu: object) -> dict[str, Any]:
    active_links = (link for link in range(pynvml.NVML_NVLINK_MAX_LINKS) if _ask("GetNvLinkState", gpu, link))
    peers = (_format_address(_ask("GetNvLinkRemotePciInfo", gpu, link)) for link in active_links)
    return {
        "address": _format_address(_ask("GetPciInfo", gpu)),
        "minor": _ask("GetMinorNumber", gpu),
        "model": _ask("GetName", gpu),
        "uuid": _ask("GetUUID", gpu),
        "memory_mib": memory.total >> 20 if (memory := _ask("GetMemoryInfo", gpu)) else 0,
        "peers": list(filter(None, peers)),
        "instances": list(_mig_instances(gpu)) if (_ask("GetMigMode", gpu) or [0])[0] else None,
    }


def _mig_instances(gpu: object) -> Iterator[dict[str, Any]]:
    for number in range(_ask("GetMaxMigDeviceCount", gpu) or 0):
        if (instance := _ask("GetMigDeviceHandleByIndex", gpu, number)) is not None:
            yield {
                "model": _ask("GetName", instance),
                "uuid": _ask("GetUUID", instance),
                "gpu_instance": _ask("GetGpuInstanceId", instance),
                "compute_instance": _ask("GetComputeInstanceId", instance),
            }


def _format_address(pci: Any) -> str | None:
    return None if pci is None else f"{pci.domain:04x}:{pci.bus:02x}:{pci.device:02x}.0"


def check_gpus(gpus: list[tuple[str, str]]) -> list[dict[str, Any]]:
    """Return the errors of each GPU, given as (PCI address, UUID), and the recovery that its driver asks for."""
    results = []
    for address, uuid in gpus:
        try:
            gpu = _open(address, uuid)
            results.append({} if gpu is None else {"errors": list(_memory_errors(gpu)), "needs": _recovery(gpu)})
        except pynvml.NVMLError as error:
            results.append({"errors": [f"failed ({error})"]})
    return results


def _open(address: str, uuid: str) -> Any:
    """Return a GPU's handle, or None if this driver or user cannot look it up."""
    for find, key in ((pynvml.nvmlDeviceGetHandleByPciBusId, address), (pynvml.nvmlDeviceGetHandleByUUID, uuid)):
        try:
            if key:
                return find(key)
        except pynvml.NVMLError as error:
            if error.value not in (*_LACKING, pynvml.NVML_ERROR_NO_PERMISSION):
                raise
    return None


def _memory_errors(gpu: object) -> Iterator[str]:
    kind = pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED
    if count := _ask("GetTotalEccErrors", gpu, kind, pynvml.NVML_VOLATILE_ECC, raises=_BROKEN):
        yield f"has {count} uncorrected ECC errors"
    *_, has_failed = _ask("GetRemappedRows", gpu, raises=_BROKEN) or (False,)
    if has_failed:
        yield "cannot remap its faulty memory"


def _recovery(gpu: object) -> str | None:
    """Return what a GPU needs, "" if it needs nothing, or None if its driver does not say."""
    fields = _ask("GetFieldValues", gpu, [_RECOVERY_ACTION_FIELD], raises=_BROKEN)
    return None if fields is None or fields[0].nvmlReturn else _RECOVERY_ACTIONS.get(fields[0].value.uiVal, "")


def sample_usage(window_s: float) -> list[GpuUsage]:
    """Return what the driver says about the processes on each GPU that can be opened, over the last `window_s`."""
    handles = (_ask("GetHandleByIndex", index) for index in range(_ask("GetCount") or 0))
    return [
        {
            "is_busy": bool((rates := _ask("GetUtilizationRates", gpu)) and rates.gpu),
            "processes": _measure_processes(gpu, window_s),
        }
        for gpu in handles
        if gpu is not None
    ]


def _measure_processes(gpu: object, window_s: float) -> list[tuple[int, int, float]] | None:
    if (computing := _ask("GetComputeRunningProcesses", gpu)) is None:
        return None
    sizes = {each.pid: each.usedGpuMemory for each in computing}
    since_us = int((time.time() - window_s) * 1e6)
    try:
        samples = _ask("GetProcessUtilization", gpu, since_us, raises=(pynvml.NVML_ERROR_NOT_FOUND,))
    except pynvml.NVMLError:  # No process has worked in that time.
        samples = []
    if samples is None or None in sizes.values():
        return None
    percents: dict[int, list[int]] = {}
    for sample in samples:
        percents.setdefault(sample.pid, []).append(sample.smUtil)
    means = {pid: sum(values) / len(values) for pid, values in percents.items()}
    return [(pid, sizes.get(pid, 0), means.get(pid, 0)) for pid in sizes.keys() | means.keys()]


def sample_gpus(gpus: list[tuple[str, str]], window_s: float) -> list[dict[str, Any] | None]:
    """Measure each GPU, given as (PCI address, UUID). The result is None for one that cannot be opened."""
    results: list[dict[str, Any] | None] = []
    for address, uuid in gpus:
        try:
            gpu = _open(address, uuid)
        except pynvml.NVMLError:
            gpu = None
        results.append(None if gpu is None else _sample_gpu(gpu, window_s))
    return results


def _sample_gpu(gpu: object, window_s: float) -> dict[str, Any]:
    """Return utilization readings, memory in bytes, and (PID, bytes, whether it also draws) of compute processes.

    "unlisted" is the memory in use that belongs to no listed process, or None if the driver does not say.
    """
    # The current rate covers a second at most. The driver's buffer also has the bursts between two samples.
    since_us = int((time.time() - window_s) * 1e6)
    _, buffered = _ask("GetSamples", gpu, pynvml.NVML_GPU_UTILIZATION_SAMPLES, since_us) or (0, ())
    rates = _ask("GetUtilizationRates", gpu)
    # Only version 2 leaves out the memory that the driver reserves, as nvidia-smi does.
    memory = _ask("GetMemoryInfo", gpu, pynvml.nvmlMemory_v2) or _ask("GetMemoryInfo", gpu)
    drawing = {each.pid: each.usedGpuMemory for each in _ask("GetGraphicsRunningProcesses", gpu) or ()}
    computing = _ask("GetComputeRunningProcesses", gpu)
    sizes = drawing | {each.pid: each.usedGpuMemory for each in computing or ()}
    can_attribute = memory is not None and computing is not None and None not in sizes.values()
    return {
        "percents": [*(each.sampleValue.uiVal for each in buffered), *([] if rates is None else [rates.gpu])],
        "used": memory and memory.used,
        "total": memory and memory.total,
        "processes": [(each.pid, each.usedGpuMemory or 0, each.pid in drawing) for each in computing or ()],
        "unlisted": max(0, memory.used - sum(sizes.values())) if can_attribute else None,
    }


def _ask(function: str, *arguments: object, raises: tuple[int, ...] = ()) -> Any:
    """Call an nvmlDevice function. Return None after an error, unless `raises` lists it."""
    try:
        return getattr(pynvml, f"nvmlDevice{function}")(*arguments)
    except pynvml.NVMLLibraryMismatchError:  # The driver lacks the version of the function that the bindings call.
        return None
    except pynvml.NVMLError as error:
        if error.value in raises:
            raise
        return None


QUERIES: dict[str, Callable[..., Any]] = {
    "list": list_gpus,
    "check": check_gpus,
    "usage": sample_usage,
    "sample": sample_gpus,
}
