"""FLURM extension for the built-in node health checks.

The leader sends `HealthChecks` to flurmd, which replies at once and later sends a `HealthReport`. On a node that runs
slurmd, `flurm nodes check` first sends a report without a result, and receives the `HealthChecks` as the reply.
"""

import msgspec

from protocol.request import Request

GPU_CHECK = "GPUs"
"""The name of the GPU check. A problem starts with the name of its check and a colon."""


class HealthChecks(msgspec.Struct, Request[None], frozen=True):
    """The checks that one node must pass."""

    mounts: tuple[str, ...] = ()
    disks: tuple[str, ...] = ()
    min_free_mib: int = 0
    gpus: int = 0
    """The number of GPUs that the node should have. 0 turns the GPU checks off."""
    timeout_s: float = 30
    gpu_indexes: tuple[int, ...] = ()
    """The GPUs that are scheduled, among those that the node reports. Empty means all."""
    is_in_service: bool = True
    """Whether the node is not drained. If it is in service after it has reported a fault, it has been resumed."""


class HealthReport(msgspec.Struct, Request[HealthChecks | None], frozen=True):
    """The problems that a node's checks found. None asks which checks to run."""

    node: str
    problems: tuple[str, ...] | None = None
    was_in_service: bool = True
    """The value of `HealthChecks.is_in_service` with which the checks ran."""
