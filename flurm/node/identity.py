"""From root's process to the user's: what a child of a step manager does before it touches anything of the user's.

`let_go` drops what its parent had open, `enter_job` takes it into the job's control group, CPUs and limits, and
`become_user` gives it the user's identity for good: from then on the user's rights, quotas and groups decide, and what
keeps it waiting keeps this one job alone. Standard library only.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource
import signal
from typing import Any

from flurm.node import private_dirs
from flurm.node.cgroups import StepGroup

__all__ = [
    "become_subreaper",
    "become_user",
    "bind_cpus",
    "enter_job",
    "fork",
    "let_go",
    "reset_signals",
    "set_oom_score",
]

_PR_SET_DUMPABLE = 4
_PR_SET_CHILD_SUBREAPER = 36
_KEYCTL = {"x86_64": 250, "ppc64le": 271, "s390x": 280}
_KEYCTL_ELSEWHERE = 219
_KEYCTL_JOIN_SESSION_KEYRING = 1
_libc = ctypes.CDLL(None, use_errno=True)


def become_subreaper() -> None:
    """Makes orphans of this process's descendants its own children."""
    _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def set_oom_score(score: int) -> None:
    """Tells the kernel whom to spare when memory runs out; needs privileges to go down."""
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as stream:
        stream.write(str(score))


def fork() -> int:
    """Forks; the child holds all signals back until it has dispositions of its own, so that none is lost on its way."""
    pid, before = -1, signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        pid = os.fork()
    finally:
        if pid != 0:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return pid


def let_go(*kept: int) -> None:
    """Closes all files but these; input, output and error output are /dev/null then."""
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for standard in {0, 1, 2} - {*kept}:
        os.dup2(null, standard)
    highest = max(map(int, os.listdir("/proc/self/fd")))  # noqa: PTH208 (a plain list of names is what is wanted)
    first = 3
    for handle in sorted(handle for handle in (*kept, highest + 1) if handle > 2):
        os.closerange(first, handle)
        first = handle + 1


def enter_job(plan: dict[str, Any], cgroup: StepGroup | None) -> None:
    """Takes this process, while it is root's, into the job's control group, folders, CPUs and limits."""
    reset_signals()
    set_oom_score(0)
    _leave_keyring()
    if cgroup:
        cgroup.enter()
    if plan.get("private"):
        private_dirs.enter(plan["private"])
    bind_cpus(plan["cpu_ids"])
    _limit(plan["limits"], plan["memory_mib"])


def become_user(plan: dict[str, Any]) -> None:
    """Takes the user's identity on, with no way back; until it executes something, nobody may trace this process.

    Raises OSError where the kernel refuses.
    """
    if os.getuid() == 0:
        os.setgroups(plan["gids"])
        os.setgid(plan["gid"])
        os.setuid(plan["uid"])
    _libc.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)
    os.umask(plan["umask"])


def _leave_keyring() -> None:
    """Takes a session keyring of its own: whoever shares one can read its keys, such as another user's tickets."""
    if os.getuid() == 0:
        keyctl = _KEYCTL.get(os.uname().machine, _KEYCTL_ELSEWHERE)
        _libc.syscall(ctypes.c_long(keyctl), ctypes.c_long(_KEYCTL_JOIN_SESSION_KEYRING), None)


def reset_signals() -> None:
    """Gives this process the usual dispositions, and whatever signal has waited for it."""
    for signum in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        with contextlib.suppress(OSError, ValueError):
            signal.signal(signum, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])


def bind_cpus(cpu_ids: list[int]) -> None:
    """Has this process run on these CPUs alone, as far as it may; on all that it may where it is none of them."""
    usable = set(cpu_ids) & os.sched_getaffinity(0)
    if usable:
        os.sched_setaffinity(0, usable)


def _limit(limits: dict[str, int], memory_mib: int) -> None:
    """Sets the submitter's soft limits, as far as this process's hard limits allow, and what Slurm says about memory.

    RLIMIT_RSS binds nothing in Linux, but programs read it. The limits that do bind (AS, DATA) count reserved address
    space and break programs that reserve much and use little; the memory itself is held by cgroup or by the manager.
    """
    for name, value in limits.items():
        kind = getattr(resource, f"RLIMIT_{name}", None)
        if kind is None:
            continue
        _, hard = resource.getrlimit(kind)
        soft = resource.RLIM_INFINITY if value >= (1 << 63) else value
        if hard != resource.RLIM_INFINITY and (soft == resource.RLIM_INFINITY or soft > hard):
            soft = hard
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(kind, (soft, hard))
    if memory_mib:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_RSS, (memory_mib << 20, memory_mib << 20))
