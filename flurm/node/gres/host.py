"""The host on which GPUs are detected, and the helpers that all vendors' detectors share."""

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.core.jobs.targets import parse_tasks


class GpuDriverError(Exception):
    """The host has GPUs, but their driver does not work, so jobs could not use them."""


class GpuHost(NamedTuple):
    """The host on which GPUs are detected: the CPUs of each core, and the root of /proc, /sys and /dev."""

    core_cpus: Sequence[Sequence[int]] = ()
    root: Path = Path("/")
    warn: Callable[[str], object] = lambda _: None
    """Receives the problems that an administrator should know about."""
    on_driver_error: Callable[[GpuDriverError], object] = lambda _: None
    """Receives the error because of which a node's devices include no GPUs."""

    def cores_near(self, device: Path) -> int:
        """Return the mask of cores local to the PCI device in this sysfs directory, or 0 if all are."""
        cpus = parse_tasks(read_text(device / "local_cpulist"), 1 << 16) or 0
        near = sum(1 << core for core, threads in enumerate(self.core_cpus) if cpus >> threads[0] & 1)
        return 0 if near.bit_count() == len(self.core_cpus) else near


def read_text(path: Path) -> str:
    """Return the stripped text of a /proc or /sys file, or "" if it cannot be read."""
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""


def model_to_type(model: str) -> str:
    """Convert a GPU model name to a GRES type, such as "Tesla V100" to "tesla_v100"."""
    return re.sub(r"[^a-z0-9.+-]+", "_", model.lower()).strip("_")
