"""This machine: its processors, its memory, its boot."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

from flurm.portable import IS_LINUX

__all__ = ["boot_id", "disk_mib", "free_memory", "up_time_s", "usable_cpus"]


def usable_cpus() -> set[int]:
    """The numbers of the processors that this process may run on."""
    return os.sched_getaffinity(0) if IS_LINUX else set(range(os.cpu_count() or 1))


def free_memory() -> int:
    """In bytes."""
    if IS_LINUX:
        return os.sysconf("SC_AVPHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    import psutil

    return psutil.virtual_memory().available


def up_time_s() -> float:
    """Since the boot, sleep included."""
    if IS_LINUX:
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    import psutil

    return time.time() - psutil.boot_time()


def boot_id() -> str:
    """Names this boot: process numbers of another boot mean nothing. Empty off Linux, where the start of a process is
    a date, and so says that by itself."""
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return ""


def disk_mib(folder: str) -> int:
    """The size of the file system in which a folder lies; 0 where it is missing, as a disk that is not mounted."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return 0
    return disk.f_blocks * disk.f_frsize >> 20
