"""The hardware and load that flurmd reports at registration, detected as by `slurmd -C`.

Only CPUs that this process may use are counted, so a daemon in a cpuset registers that cpuset.
"""

import contextlib
import os
import time
from concurrent.futures import Future
from functools import cache

import msgspec

from flurm.portable import machine
from flurm.portable.machine import core_cpus
from flurm.util.threads import run_in_thread

__all__ = ["Hardware", "HostStatus", "core_cpus", "detect_hardware", "group_by_socket_and_numa", "read_host_status"]

_DISK_PROBE_TIMEOUT_S = 2.0
_disk_probes: dict[str, Future[int]] = {}
_sizes_mib: dict[str, int] = {}


class Hardware(msgspec.Struct, frozen=True, kw_only=True):
    """The properties of a host that do not change while it is up."""

    hostname: str
    arch: str
    os: str
    cpus: int
    boards: int = 1
    sockets: int = 1
    cores_per_socket: int = 1
    threads_per_core: int = 1
    real_memory_mib: int = 0
    tmp_disk_mib: int = 0


class HostStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A host's uptime, boot time, five-minute load average (times 100) and free memory."""

    up_time_s: int
    boot_time_s: int
    cpu_load: int
    free_memory_mib: int


def detect_hardware(tmp_dir: str = "/tmp") -> Hardware:  # noqa: S108  # Slurm's default TmpFS.
    """Detect this host's hardware. `tmp_dir` is the file system whose size is reported (TmpFS)."""
    system = os.uname()
    sockets, cores, threads = machine.cpu_topology()
    return Hardware(
        hostname=system.nodename.partition(".")[0],
        arch=system.machine,
        os=f"{system.sysname} {system.release} {system.version}",
        cpus=sockets * cores * threads,
        sockets=sockets,
        cores_per_socket=cores,
        threads_per_core=threads,
        real_memory_mib=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20,
        tmp_disk_mib=_disk_mib(tmp_dir),
    )


def _disk_mib(directory: str) -> int:
    """Return the size of a file system. If it hangs, return the last known size or 0.

    At most one thread per directory waits on a hung file system.
    """
    if directory not in _disk_probes or _disk_probes[directory].done():
        try:
            _disk_probes[directory] = run_in_thread("measures the size of TmpFS", lambda: machine.disk_mib(directory))
        except RuntimeError:  # No thread could be started.
            return _sizes_mib.get(directory, 0)
    with contextlib.suppress(TimeoutError):
        _sizes_mib[directory] = _disk_probes[directory].result(_DISK_PROBE_TIMEOUT_S)
    return _sizes_mib.get(directory, 0)


def read_host_status() -> HostStatus:
    """Return this host's current uptime, load and free memory."""
    up_time_s = machine.up_time_s()
    return HostStatus(
        up_time_s=int(up_time_s),
        boot_time_s=int(time.time() - up_time_s),
        cpu_load=int(os.getloadavg()[1] * 100),
        free_memory_mib=machine.free_memory() >> 20,
    )


@cache
def group_by_socket_and_numa(cpus: tuple[int, ...]) -> tuple[list[list[int]], list[list[int]]]:
    """Return the given CPUs grouped by socket, and grouped by NUMA node number."""
    sockets = {cpu: machine.socket_id(cpu) for cpu in cpus}
    domains = {
        cpu: next((int(link.name[4:]) for link in machine.CPU_ROOT.glob(f"cpu{cpu}/node[0-9]*")), 0) for cpu in cpus
    }
    return (
        [[cpu for cpu in cpus if sockets[cpu] == group_id] for group_id in sorted(set(sockets.values()))],
        [[cpu for cpu in cpus if domains[cpu] == group_id] for group_id in range(max(domains.values(), default=0) + 1)],
    )
