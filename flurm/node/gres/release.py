"""The wait for NVIDIA's driver to release the GPU memory of jobs that have ended.

    job ends --> waiting --memory released------------------------> the job leaves the node
                    \\--KillWait--> reported --leader withholds the GPU--> the job leaves the node

A job that waits is COMPLETING, so no other job can get its GPUs. After KillWait, the node's samples report the memory
until it is released, and the leader withholds only that GPU. The job's CPUs and its other GPUs are then free.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from protocol.gpu_samples import GpuSample


class Wait(NamedTuple):
    """The indexes of the GPUs of a job that has ended, and the time since which it waits."""

    gpus: frozenset[int]
    since_s: float


class ReleaseCheck(NamedTuple):
    """The GPUs that still hold the memory of ended processes in one measurement, and those to report."""

    unreleased: frozenset[int]
    reported: frozenset[int]

    @classmethod
    def of(
        cls, samples: Collection[GpuSample], waits: Iterable[Wait], reported: frozenset[int], overdue_s: float
    ) -> ReleaseCheck:
        """Judge samples. `reported` is from the last check, and waits from before `overdue_s` have had their time."""
        unreleased = frozenset(sample.index for sample in samples if sample.unreleased_mib)
        released = {sample.index for sample in samples} - unreleased
        overdue = {index for wait in waits if wait.since_s <= overdue_s for index in wait.gpus & unreleased}
        return cls(unreleased, (reported - released) | overdue)

    def finished(self, waits: Mapping[int, Wait], withheld: Collection[int] = ()) -> list[int]:
        """Return the jobs that may leave the node. A GPU that cannot be measured is left to the health check."""
        blocking = self.unreleased - self.reported.intersection(withheld)
        return [job_id for job_id, wait in waits.items() if wait.gpus.isdisjoint(blocking)]

    def to_report(self, sample: GpuSample) -> GpuSample:
        """Return a sample for the leader, which names unreleased memory only once it is overdue."""
        if sample.index not in self.reported:
            return replace(sample, unreleased_mib=0)
        return replace(sample, outside=tuple(process for process in sample.outside if process.uid is not None))
