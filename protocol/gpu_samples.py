"""FLURM extensions for the use of GPUs: the samples that nodes send, and the listing that users get.

None means that a value was not measured.
"""

import enum
from collections import defaultdict
from typing import Annotated, Any

import msgspec

from protocol.request import Request

MAX_GPUS, MAX_PROCESSES, MAX_NAME_CHARS = 1024, 8, 64

_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
_Percent = Annotated[int, msgspec.Meta(ge=0, le=100)]
_Name = Annotated[str, msgspec.Meta(max_length=MAX_NAME_CHARS)]


class OutsideProcess(msgspec.Struct, frozen=True):
    """A process that computes on a GPU and belongs to no job. Without `uid`, it is in another PID namespace."""

    pid: _Count | None = None
    name: _Name | None = None
    uid: _Count | None = None
    user: _Name | None = None

    def __str__(self) -> str:
        """Name the process as far as it is known."""
        if self.pid is None:
            return "a process"
        return f"{self.name} (pid {self.pid})" if self.name else f"pid {self.pid}"


class GpuSample(msgspec.Struct, frozen=True):
    """One measurement of the GPU with this GRES index. Utilization covers the time since the previous one."""

    index: _Count
    mean_percent: _Percent | None = None
    peak_percent: _Percent | None = None
    memory_used_mib: _Count | None = None
    memory_total_mib: _Count | None = None
    outside: Annotated[tuple[OutsideProcess, ...], msgspec.Meta(max_length=MAX_PROCESSES)] = ()
    job_memory_mib: dict[_Count, _Count] = {}
    """The memory that the processes of each job hold, by job ID."""
    unreleased_mib: _Count = 0
    """The memory that the driver still holds for a job that ended more than KillWait ago."""


class NextReport(msgspec.Struct, frozen=True):
    """The interval at which the leader wants a node's reports."""

    interval_s: Annotated[int, msgspec.Meta(ge=1, le=86400)]
    should_register: bool = False
    """Whether the node last registered before its cluster could divide GPUs."""
    withheld: tuple[_Count, ...] = ()
    """The indexes of the node's GPUs that no new job can get."""


class GpuReport(msgspec.Struct, Request[NextReport], frozen=True):
    """The samples of one node. A gap in `sequence` tells the leader that a report is missing."""

    node: str
    sequence: _Count
    samples: Annotated[tuple[GpuSample, ...], msgspec.Meta(max_length=MAX_GPUS)]


class GpuState(enum.StrEnum):
    """Whether a job could have a GPU. The first member that applies is its state."""

    ALLOCATED = "allocated"
    OCCUPIED = "occupied"
    """A process outside FLURM computes on it, or the driver has not released the memory of its last job."""
    UNAVAILABLE = "unavailable"
    """Its node is down or drained, or a reservation has it."""
    FREE = "free"


class GpuJob(msgspec.Struct, frozen=True):
    """A job that holds a GPU or a share of it. `ends_s` is when it will be ended if its GPUs stay idle."""

    job: str
    user: str
    name: str
    ends_s: int | None = None
    fraction: float | None = None
    """How much of the GPU the job has, if it asked for a part."""


class GpuInfo(msgspec.Struct, frozen=True):
    """One GPU in a listing. `index` is None if the node only declares a count. Private jobs are left out."""

    node: str
    index: int | None
    model: str
    state: GpuState
    jobs: tuple[GpuJob, ...] = ()
    outside: tuple[OutsideProcess, ...] = ()
    utilization_percent: int | None = None
    memory_used_mib: int | None = None
    memory_total_mib: int | None = None
    idle_s: int | None = None
    free_fraction: float = 0
    """How much is left of a GPU of which jobs hold parts."""
    unreleased_mib: int = 0
    """The memory that the driver still holds for a job that has ended."""
    unavailable_fraction: float = 0
    """Replaces `free_fraction` if the node is down or drained, or the GPU is reserved."""
    is_reserved: bool = False
    """Whether a reservation that has begun includes it. Release 0.5.0 cannot decode a state for that."""

    @property
    def label(self) -> str:
        """The state as tables show it."""
        return "reserved" if self.is_reserved and self.state is GpuState.UNAVAILABLE else self.state


class ModelTotal(msgspec.Struct, frozen=True):
    """The number of GPUs of one model in each state, and the mean utilization of those that were measured."""

    model: str
    total: int
    allocated: int | float
    occupied: int
    unavailable: int | float
    free: int | float
    utilization_percent: int | None


def total_by_model(gpus: list[GpuInfo]) -> list[ModelTotal]:
    """Return the totals of a listing, in order of model."""
    by_model: dict[str, list[GpuInfo]] = {}
    for gpu in gpus:
        by_model.setdefault(gpu.model, []).append(gpu)
    return [_total(model, by_model[model]) for model in sorted(by_model)]


def total_by_user(gpus: list[GpuInfo]) -> list[tuple[str, float]]:
    """Return the GPUs that each user holds, with the most first. Parts count as their fraction."""
    totals = defaultdict[str, float](float)
    for gpu in gpus:
        for user in dict.fromkeys(job.user for job in gpu.jobs):
            totals[user] += min(1, sum(job.fraction or 1 for job in gpu.jobs if job.user == user))
    return sorted(((user, round(count, 3)) for user, count in totals.items()), key=lambda item: -item[1])


def _total(model: str, gpus: list[GpuInfo]) -> ModelTotal:
    measured = [gpu.utilization_percent for gpu in gpus if gpu.utilization_percent is not None]
    counts: dict[str, Any] = {state.value: sum(gpu.state is state for gpu in gpus) for state in GpuState}
    free, unavailable = sum(gpu.free_fraction for gpu in gpus), sum(gpu.unavailable_fraction for gpu in gpus)
    for state, change in (("allocated", -free - unavailable), ("free", free), ("unavailable", unavailable)):
        amount = round(counts[state] + change, 3)
        counts[state] = amount if amount % 1 else int(amount)
    mean = round(sum(measured) / len(measured)) if measured else None
    return ModelTotal(model, len(gpus), **counts, utilization_percent=mean)
