"""This host's CPUs, memory, disks and boot."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

from flurm.portable import IS_LINUX

__all__ = ["boot_id", "disk_mib", "free_memory", "total_memory", "up_time_s", "usable_cpus"]


def usable_cpus() -> set[int]:
    """Return the IDs of the CPUs that this process may run on."""
    return os.sched_getaffinity(0) if IS_LINUX else set(range(os.cpu_count() or 1))


def total_memory() -> int:
    """Return the host's memory in bytes."""
    if IS_LINUX:
        # Unlike sysconf, this file shows the limit of a container that uses lxcfs.
        return int(Path("/proc/meminfo").read_bytes().partition(b"MemTotal:")[2].split()[0]) << 10
    import psutil

    return psutil.virtual_memory().total


def free_memory() -> int:
    """Return the host's free memory in bytes."""
    if IS_LINUX:
        return os.sysconf("SC_AVPHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    import psutil

    return psutil.virtual_memory().available


def up_time_s() -> float:
    """Return the time since boot, including time spent suspended."""
    if IS_LINUX:
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    import psutil

    return time.time() - psutil.boot_time()


def boot_id() -> str:
    """Return the ID of the current boot, which scopes recorded PIDs.

    It is empty outside Linux, where process start times are absolute and already distinguish boots.
    """
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return ""


def disk_mib(directory: str) -> int:
    """Return the size of the file system that contains a directory, or 0 if statvfs(3) fails."""
    try:
        disk = os.statvfs(directory)
    except OSError:
        return 0
    return disk.f_blocks * disk.f_frsize >> 20
