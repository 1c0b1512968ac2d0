"""This host's CPUs, memory, disks and boot."""

import contextlib
import os
import time
from pathlib import Path

from flurm.portable import IS_LINUX

CPU_ROOT = Path("/sys/devices/system/cpu")


def usable_cpus() -> set[int]:
    """Return the IDs of the CPUs that this process may run on."""
    return os.sched_getaffinity(0) if IS_LINUX else set(range(os.cpu_count() or 1))


def core_cpus() -> tuple[tuple[int, ...], ...]:
    """Return the logical CPUs of each usable core, by socket, in the order of Slurm's core bitmaps.

    The kernel's sibling lists identify the cores. `core_id` does not, because it repeats in each cluster of an ARM CPU.
    """
    cores: dict[str, list[int]] = {}
    for cpu in sorted(usable_cpus()):
        siblings = _read_topology(cpu, "core_cpus_list") or _read_topology(cpu, "thread_siblings_list")
        cores.setdefault(siblings or str(cpu), []).append(cpu)
    return tuple(sorted(map(tuple, cores.values()), key=lambda cpus: (socket_id(cpus[0]), cpus[0])))


def cpu_topology() -> tuple[int, int, int]:
    """Return (sockets, cores per socket, threads per core). If they are uneven, each usable CPU counts as a core."""
    cores = core_cpus()
    sockets, threads = len({socket_id(cpus[0]) for cpus in cores}), len(cores[0])
    if len(cores) % sockets == 0 and all(len(cpus) == threads for cpus in cores):
        return sockets, len(cores) // sockets, threads
    return 1, sum(map(len, cores)), 1


def socket_id(cpu: int) -> int:
    """Return the number of the physical socket that holds a logical CPU, or 0 if it is unknown."""
    text = _read_topology(cpu, "physical_package_id")
    return int(text) if text.isdecimal() else 0


def _read_topology(cpu: int, name: str) -> str:
    """Return a CPU's topology attribute from sysfs, or "" if it is unavailable."""
    try:
        return (CPU_ROOT / f"cpu{cpu}/topology/{name}").read_text().strip()
    except OSError:
        return ""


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
