"""What this machine is and how busy it is: the facts that a node daemon registers, as `slurmd -C` finds them.

Only processors that this process may use are counted, so a daemon in a cpuset registers the cpuset.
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
from flurm.threads import begun

_CPU_ROOT = Path("/sys/devices/system/cpu")
_LOOK_S = 2.0
_looks: dict[str, Future[int]] = {}
_sizes_mib: dict[str, int] = {}


class Hardware(msgspec.Struct, frozen=True, kw_only=True):
    """What does not change while the machine is up; memory and disk in MiB."""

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


class Vitals(msgspec.Struct, frozen=True, kw_only=True):
    """What changes: seconds since the boot, when that was, load average of five minutes times 100, free memory."""

    up_time_s: int
    boot_time_s: int
    cpu_load: int
    free_memory_mib: int


def hardware(tmp_dir: str = "/tmp") -> Hardware:  # noqa: S108 TmpFS as Slurm has it
    """Looks at this machine; `tmp_dir` is the file system whose size is reported (Slurm's TmpFS)."""
    system = os.uname()
    cores = core_cpus()
    sockets = len({_socket(cpus[0]) for cpus in cores})
    threads = max(len(cpus) for cpus in cores)
    regular = len(cores) % sockets == 0 and all(len(cpus) == threads for cpus in cores)
    count = sum(len(cpus) for cpus in cores)
    return Hardware(
        hostname=system.nodename.partition(".")[0],
        arch=system.machine,
        os=f"{system.sysname} {system.release} {system.version}",
        cpus=count,
        sockets=sockets if regular else 1,
        cores_per_socket=len(cores) // sockets if regular else count,
        threads_per_core=threads if regular else 1,
        real_memory_mib=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20,
        tmp_disk_mib=_disk_mib(tmp_dir),
    )


def _disk_mib(folder: str) -> int:
    """Where the file system hangs: what it was last, or 0. One thread waits for it then, however often this asks."""
    if folder not in _looks or _looks[folder].done():
        try:
            _looks[folder] = begun("measures the size of TmpFS", lambda: machine.disk_mib(folder))
        except RuntimeError:  # no thread is to be had
            return _sizes_mib.get(folder, 0)
    with contextlib.suppress(TimeoutError):
        _sizes_mib[folder] = _looks[folder].result(_LOOK_S)
    return _sizes_mib.get(folder, 0)


def vitals() -> Vitals:
    """How the machine is now."""
    up_time_s = machine.up_time_s()
    return Vitals(
        up_time_s=int(up_time_s),
        boot_time_s=int(time.time() - up_time_s),
        cpu_load=int(os.getloadavg()[1] * 100),
        free_memory_mib=machine.free_memory() >> 20,
    )


def core_cpus() -> tuple[tuple[int, ...], ...]:
    """The logical CPUs of every usable core, socket by socket: the order of the bits in Slurm's core bitmaps."""
    cores: dict[tuple[int, int], list[int]] = {}
    for cpu in sorted(machine.usable_cpus()):
        cores.setdefault((_socket(cpu), _topology(cpu, "core_id", cpu)), []).append(cpu)
    order = sorted(cores, key=lambda place: (place[0], cores[place][0]))
    return tuple(tuple(cores[place]) for place in order)


@cache
def sockets_and_domains(cpus: tuple[int, ...]) -> tuple[list[list[int]], list[list[int]]]:
    """These CPUs by socket, and by the number of their NUMA node."""
    sockets = {cpu: _socket(cpu) for cpu in cpus}
    domains = {cpu: next((int(e.name[4:]) for e in _CPU_ROOT.glob(f"cpu{cpu}/node[0-9]*")), 0) for cpu in cpus}
    return (
        [[cpu for cpu in cpus if sockets[cpu] == each] for each in sorted(set(sockets.values()))],
        [[cpu for cpu in cpus if domains[cpu] == each] for each in range(max(domains.values(), default=0) + 1)],
    )


def _socket(cpu: int) -> int:
    return max(0, _topology(cpu, "physical_package_id", 0))


def _topology(cpu: int, what: str, default: int) -> int:
    try:
        return int((_CPU_ROOT / f"cpu{cpu}" / "topology" / what).read_text())
    except (OSError, ValueError):
        return default
