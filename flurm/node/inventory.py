"""The hardware and load that flurmd reports at registration, detected as by `slurmd -C`.

Only CPUs that this process may use are counted, so a daemon in a cpuset registers that cpuset.
"""

from __future__ import annotations

import contextlib
import os
import time
from concurrent.futures import Future
from functools import cache
from pathlib import Path

import msgspec

from flurm.portable import machine
from flurm.util.threads import run_in_thread

_CPU_ROOT = Path("/sys/devices/system/cpu")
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
    cores = core_cpus()
    sockets = len({_socket_id(cpus[0]) for cpus in cores})
    threads = max(len(cpus) for cpus in cores)
    is_uniform = len(cores) % sockets == 0 and all(len(cpus) == threads for cpus in cores)
    count = sum(len(cpus) for cpus in cores)
    return Hardware(
        hostname=system.nodename.partition(".")[0],
        arch=system.machine,
        os=f"{system.sysname} {system.release} {system.version}",
        cpus=count,
        sockets=sockets if is_uniform else 1,
        cores_per_socket=len(cores) // sockets if is_uniform else count,
        threads_per_core=threads if is_uniform else 1,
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


def core_cpus() -> tuple[tuple[int, ...], ...]:
    """Return the logical CPUs of each usable core, by socket, in the order of Slurm's core bitmaps."""
    cores: dict[tuple[int, int], list[int]] = {}
    for cpu in sorted(machine.usable_cpus()):
        cores.setdefault((_socket_id(cpu), _read_topology(cpu, "core_id", cpu)), []).append(cpu)
    order = sorted(cores, key=lambda core: (core[0], cores[core][0]))
    return tuple(tuple(cores[core]) for core in order)


@cache
def group_by_socket_and_numa(cpus: tuple[int, ...]) -> tuple[list[list[int]], list[list[int]]]:
    """Return the given CPUs grouped by socket, and grouped by NUMA node number."""
    sockets = {cpu: _socket_id(cpu) for cpu in cpus}
    domains = {cpu: next((int(link.name[4:]) for link in _CPU_ROOT.glob(f"cpu{cpu}/node[0-9]*")), 0) for cpu in cpus}
    return (
        [[cpu for cpu in cpus if sockets[cpu] == group_id] for group_id in sorted(set(sockets.values()))],
        [[cpu for cpu in cpus if domains[cpu] == group_id] for group_id in range(max(domains.values(), default=0) + 1)],
    )


def _socket_id(cpu: int) -> int:
    """Return the number of the physical socket that holds a logical CPU, or 0 if it is unknown."""
    return max(0, _read_topology(cpu, "physical_package_id", 0))


def _read_topology(cpu: int, name: str, default: int) -> int:
    """Return a CPU's topology attribute from sysfs, or `default` if it is unavailable."""
    try:
        return int((_CPU_ROOT / f"cpu{cpu}" / "topology" / name).read_text())
    except (OSError, ValueError):
        return default
