"""Running commands without blocking the event loop, and reading the CPU time and memory of processes."""

import asyncio
import contextlib
import select
import shlex
import subprocess
import tempfile
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.site_load.site import FIRST_UID, USERS_GID
from flurm.portable import syscalls

_THREADS = ThreadPoolExecutor(1024)  # One for each running command, so that a slow command delays no other.


class SiteError(Exception):
    """A controller or a command did not do what the benchmark needs."""


class Outcome(NamedTuple):
    """The result of a timed operation. `error` is empty if it succeeded."""

    seconds: float
    error: str = ""
    stdout: str = ""


def as_user(user: int, command: str) -> str:
    """Return a command line that runs `command` as one of the site's users."""
    return f"setpriv --reuid={FIRST_UID + user} --regid={USERS_GID} --clear-groups {command}"


async def run(command: str, timeout_s: float, *, env: dict[str, str] | None = None, capture: bool = False) -> Outcome:
    """Run and time a command in another thread. Its standard output is discarded unless `capture` is set."""
    return await asyncio.get_running_loop().run_in_executor(_THREADS, _run, command, timeout_s, env, capture)


def _run(command: str, timeout_s: float, env: dict[str, str] | None, capture: bool) -> Outcome:
    argv, null = shlex.split(command), subprocess.DEVNULL
    with tempfile.TemporaryFile(dir="/run") as stdout, tempfile.TemporaryFile(dir="/run") as stderr:
        start = time.monotonic()
        with subprocess.Popen(argv, stdin=null, stdout=stdout if capture else null, stderr=stderr, env=env) as child:
            has_exited = _wait_for_exit(child.pid, timeout_s)
            seconds = time.monotonic() - start
            if not has_exited:
                child.kill()
                return Outcome(seconds, "timed out")
        stdout.seek(0)
        stderr.seek(0)
        message = stderr.read(300).decode(errors="replace").strip()
        error = f"exit status {child.returncode}: {message}" if child.returncode else ""
        return Outcome(seconds, error, stdout.read().decode(errors="replace"))


def _wait_for_exit(pid: int, timeout_s: float) -> bool:
    # Popen.wait polls if it has a timeout, which would add up to 50 ms.
    with open(syscalls.pidfd_open(pid), "rb", buffering=0) as pidfd:
        poller = select.poll()
        poller.register(pidfd, select.POLLIN)
        return bool(poller.poll(timeout_s * 1000))


def cpu_s(pid: int) -> float:
    """Return the exact CPU time of a process, from the clock that clock_getcpuclockid(3) returns."""
    return time.clock_gettime(~pid << 3 | 2)


def total_cpu_s(processes: Iterable[psutil.Process]) -> float:
    """Return the CPU time of those processes that still exist."""
    total = 0.0
    for process in processes:
        with contextlib.suppress(OSError):
            total += cpu_s(process.pid)
    return total


def descendants_cpu_s(pid: int) -> float:
    """Return the CPU time of the descendants of a process, including those that have exited."""
    parent = psutil.Process(pid)
    total = total_cpu_s(descendants := parent.children(recursive=True))
    for process in (parent, *descendants):
        with contextlib.suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total += times.children_user + times.children_system
    return total


def foreign_cpu_s() -> float:
    """Return the host's busy time, without that of the processes in this PID namespace."""
    host = psutil.cpu_times()
    return float(host.user + host.nice + host.system + host.steal) - descendants_cpu_s(1)


def threads_cpu_s(pid: int, threads: Iterable[int]) -> float:
    """Return the CPU time of some threads of a process."""
    return sum(int(Path(f"/proc/{pid}/task/{thread}/schedstat").read_text().split()[0]) for thread in threads) / 1e9


def memory_mib(pid: int, field: str = "VmRSS") -> float:
    """Return a field of /proc/PID/status, such as VmHWM for the peak resident memory."""
    return int(Path(f"/proc/{pid}/status").read_text().partition(f"{field}:")[2].split()[0]) / 1024


def total_pss_mib(processes: Iterable[psutil.Process]) -> float:
    """Return the proportional set size of those processes that still exist."""
    total = 0.0
    for process in processes:
        with contextlib.suppress(psutil.Error):
            total += process.memory_full_info().pss / 2**20
    return total
