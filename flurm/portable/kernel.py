"""What Linux does for a process that asks. Elsewhere nothing is done: jobs are not bound, and what they
leave behind is found by its session (`processes`)."""

from __future__ import annotations

import ctypes
import os
import resource
import signal

from flurm.portable import IS_LINUX

__all__ = [
    "TELLS_MEMORY",
    "adopt_orphans", "bind_cpus", "end_with_parent", "forbid_tracing", "give_back_heap", "is_clock_kept",
    "leave_keyring", "limit_files_of", "missing_address_space", "spare_address_space",
]  # fmt: skip

TELLS_MEMORY = resource.RLIMIT_RSS if IS_LINUX else None
"""The limit that binds nothing, for programs that read it. On a Mac it is another name for that of address space."""
_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_SET_CHILD_SUBREAPER = 1, 4, 36
_KEYCTL = {"x86_64": 250, "ppc64le": 271, "s390x": 280}
_KEYCTL_ELSEWHERE = 219
_KEYCTL_JOIN_SESSION_KEYRING = 1
_TIME_ERROR = 5
_M_ARENA_MAX = -8
_USUAL_STACK = 8 << 20
_libc = ctypes.CDLL(None, use_errno=True)


def adopt_orphans() -> None:
    """Makes orphans of this process's descendants its own children."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def end_with_parent() -> None:
    """Has this process killed when its parent ends; that holds until it changes its user."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def forbid_tracing() -> None:
    """Lets nobody trace this process until it executes something."""
    _prctl(_PR_SET_DUMPABLE, 0)


def leave_keyring() -> None:
    """Takes a session keyring of its own: whoever shares one can read its keys, such as another user's tickets."""
    if IS_LINUX and os.getuid() == 0:
        keyctl = _KEYCTL.get(os.uname().machine, _KEYCTL_ELSEWHERE)
        _libc.syscall(ctypes.c_long(keyctl), ctypes.c_long(_KEYCTL_JOIN_SESSION_KEYRING), None)


def bind_cpus(cpu_ids: list[int], pid: int = 0) -> None:
    """Has a process, or this one, run on these CPUs alone, as far as it may; on all that it may where it is none."""
    if IS_LINUX and (usable := set(cpu_ids) & os.sched_getaffinity(pid)):
        os.sched_setaffinity(pid, usable)


def spare_address_space() -> None:
    """Under `ulimit -v`, has threads share their heap: glibc sets 64 MiB aside for each, gigabytes in a controller."""
    if IS_LINUX and resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY and hasattr(_libc, "mallopt"):
        _libc.mallopt(_M_ARENA_MAX, 1)


def give_back_heap() -> None:
    """Returns the free pages of the heap, which glibc keeps for the very threads that have used them."""
    if IS_LINUX and hasattr(_libc, "malloc_trim"):
        _libc.malloc_trim(0)


def missing_address_space(size: int, threads: int) -> int:
    """How many bytes `ulimit -v` would have to give for a program of this size and its threads; 0 where it does."""
    limit, stack = (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_STACK))
    needed = size + threads * (_USUAL_STACK if stack == resource.RLIM_INFINITY else stack)
    return needed if IS_LINUX and limit != resource.RLIM_INFINITY and limit < needed else 0


def limit_files_of(pid: int, limits: tuple[int, int]) -> None:
    """Sets how many files another process may have open. Raises OSError."""
    if IS_LINUX:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)


def is_clock_kept() -> bool:
    """Whether NTP keeps this host's clock, as the kernel knows; a Mac is asked the same way."""
    asking = ctypes.create_string_buffer(512)  # a struct timex that sets nothing
    return hasattr(_libc, "ntp_adjtime") and _libc.ntp_adjtime(asking) not in (-1, _TIME_ERROR)


def _prctl(option: int, value: int) -> None:
    if IS_LINUX:
        _libc.prctl(option, value, 0, 0, 0)
