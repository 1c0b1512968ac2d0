"""Per-process Linux kernel settings, which do nothing on other systems.

On those systems jobs are not bound to CPUs, and their orphans are found by session (see `processes`).
"""

import contextlib
import ctypes
import os
import resource
import signal

from flurm.portable import IS_LINUX

ADVISORY_MEMORY_RLIMIT = resource.RLIMIT_RSS if IS_LINUX else None
"""An unenforced limit from which programs can read their memory allocation.

None on macOS, where it aliases RLIMIT_AS.
"""
_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_SET_NAME, _PR_SET_CHILD_SUBREAPER = 1, 4, 15, 36
_KEYCTL = {"x86_64": 250, "ppc64le": 271, "s390x": 280}
_KEYCTL_DEFAULT = 219
_KEYCTL_JOIN_SESSION_KEYRING = 1
_TIME_ERROR = 5
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_DEFAULT_STACK_BYTES = 8 << 20
_libc = ctypes.CDLL(None, use_errno=True)


def become_subreaper() -> None:
    """Make this process the new parent of its orphaned descendants."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def die_with_parent(signum: int = signal.SIGKILL) -> None:
    """Have the kernel signal this process when its parent exits. Changing the user resets this."""
    _prctl(_PR_SET_PDEATHSIG, signum)


def set_process_name(name: str) -> None:
    """Set the name that ps shows for the calling thread. Unlike /proc/self/comm, this works after a change of user."""
    _prctl(_PR_SET_NAME, name.encode())


def forbid_tracing() -> None:
    """Prevent other processes from tracing this one until its next exec."""
    _prctl(_PR_SET_DUMPABLE, 0)


def join_new_keyring() -> None:
    """Join a new session keyring, since a shared one would expose keys such as other users' tickets."""
    if IS_LINUX and os.getuid() == 0:
        keyctl = _KEYCTL.get(os.uname().machine, _KEYCTL_DEFAULT)
        _libc.syscall(ctypes.c_long(keyctl), ctypes.c_long(_KEYCTL_JOIN_SESSION_KEYRING), None)


def bind_cpus(cpu_ids: list[int], pid: int = 0) -> None:
    """Bind a process, by default this one, to those of `cpu_ids` that it may use. Do nothing if there are none."""
    if IS_LINUX and (usable := set(cpu_ids) & os.sched_getaffinity(pid)):
        os.sched_setaffinity(pid, usable)


def tune_malloc(chunk_bytes: int = 1100 << 10, chunks: int = 4) -> None:
    """Make glibc reuse or release the memory that a daemon frees. Call this before starting threads.

    By default there are eight arenas per core, and each keeps freed buffers of up to 32 MiB for its own threads. Under
    the GIL, threads rarely allocate at the same time, so one arena is enough. The heap keeps room for so many
    streamed chunks, because new pages cost more than copying. Larger buffers, such as sacct replies, get their own
    mappings, which return to the system when freed.
    """
    if IS_LINUX and hasattr(_libc, "mallopt"):
        _libc.mallopt(_M_ARENA_MAX, 1)
        _libc.mallopt(_M_MMAP_THRESHOLD, chunk_bytes)
        _libc.mallopt(_M_TRIM_THRESHOLD, chunks * chunk_bytes)


def trim_heap() -> None:
    """Release free heap pages, which glibc otherwise keeps for the threads that used them."""
    if IS_LINUX and hasattr(_libc, "malloc_trim"):
        _libc.malloc_trim(0)


def required_address_space_limit(size: int, threads: int) -> int:
    """Return the `ulimit -v` in bytes that a program and its threads need, or 0 if the current one suffices."""
    limit, stack = (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_STACK))
    needed = size + threads * (_DEFAULT_STACK_BYTES if stack == resource.RLIM_INFINITY else stack)
    return needed if IS_LINUX and limit != resource.RLIM_INFINITY and limit < needed else 0


def raise_locked_memory_limit() -> None:
    """Remove this process's RLIMIT_MEMLOCK, or raise it to the hard limit if that is not permitted."""
    for limit in (resource.RLIM_INFINITY, resource.getrlimit(resource.RLIMIT_MEMLOCK)[1]):
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_MEMLOCK, (limit, limit))
            return


def set_process_file_limit(pid: int, limits: tuple[int, int]) -> None:
    """Set another process's (soft, hard) open file limit. Raises OSError."""
    if IS_LINUX:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)


def is_clock_synchronized() -> bool:
    """Return whether the kernel reports the clock as synchronized by NTP. Also works on macOS."""
    timex = ctypes.create_string_buffer(512)  # A zeroed struct timex only queries.
    return hasattr(_libc, "ntp_adjtime") and _libc.ntp_adjtime(timex) not in (-1, _TIME_ERROR)


def _prctl(option: int, value: int | bytes) -> None:
    """Set one prctl(2) option for this process, ignoring errors. Does nothing outside Linux."""
    if IS_LINUX:
        _libc.prctl(option, value, 0, 0, 0)
