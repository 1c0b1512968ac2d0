"""From root's process to the user's: what a child of a step manager does before it touches anything of the user's.

`let_go` drops what its parent had open, `enter_job` takes it into the job's control group, CPUs and limits, and
`become_user` gives it the user's identity for good: from then on the user's rights, quotas and groups decide, and what
keeps it waiting keeps this one job alone. `starter.c` takes the same steps for a plain script. Standard library only.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal
from typing import Any

from flurm.node import private_dirs
from flurm.node.cgroups import StepGroup
from flurm.node.error_numbers import ESLURMD_SETUP_ENVIRONMENT_ERROR
from flurm.node.task_files import SetupError
from flurm.portable import files, kernel

__all__ = [
    "UNUSUAL",
    "become_user", "enter_job", "fork", "ignore_signals", "let_go", "limit_address_space", "limits_of",
    "reset_signals", "set_oom_score", "take_groups", "unmet_limits",
]  # fmt: skip

_IGNORED = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGPIPE, signal.SIGTSTP}
_INHERITED = {signum for signum in signal.valid_signals() if signal.getsignal(signum) not in (signal.SIG_DFL, None)}
UNUSUAL = tuple(_IGNORED | _INHERITED | {signal.SIGCHLD})
"""All signals to which zygote or manager may have another disposition than the usual one."""


def set_oom_score(score: int) -> None:
    """Tells the kernel whom to spare when memory runs out; needs privileges to go down."""
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "wb", buffering=0) as stream:
        stream.write(b"%d" % score)


def ignore_signals() -> None:
    """Has what ends other programs pass a step manager by, and lets it wait for its children."""
    for signum in _IGNORED:
        signal.signal(signum, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def fork() -> int:
    """Forks; the child holds signals back until it has dispositions of its own, so that none is lost on its way."""
    pid, before = -1, signal.pthread_sigmask(signal.SIG_BLOCK, UNUSUAL)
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
    highest = max(files.open_ones())
    first = 3
    for handle in sorted(handle for handle in (*kept, highest + 1) if handle > 2):
        os.closerange(first, handle)
        first = handle + 1


def enter_job(plan: dict[str, Any], cgroup: StepGroup | None) -> None:
    """Takes this process, while it is root's, into the job's control group, folders, CPUs and limits.

    Raises SetupError where the job is to be kept from devices, and there is no control group to do that.
    """
    if plan.get("denied") and cgroup is None:
        raise SetupError(
            "cgroup",
            "cannot restrict the job to its allocated devices without a cgroup",
            slurm_rc=ESLURMD_SETUP_ENVIRONMENT_ERROR,
        )
    reset_signals()
    set_oom_score(0)
    kernel.leave_keyring()
    if cgroup:
        cgroup.enter()
    private_dirs.enter_as_planned(plan)
    kernel.bind_cpus(plan["cpu_ids"])
    with contextlib.suppress(PermissionError):
        os.nice(plan.get("nicer_by", 0))
    for kind, soft, hard in limits_of(plan):
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(kind, (soft, hard))


def unmet_limits(plan: dict[str, Any]) -> list[str]:
    """What is to be said of limits that --propagate names, and that this process has not got. RSS tells the job's
    memory."""
    texts = []
    for name in plan.get("named_limits", ()):
        if name != "RSS" and (kind := getattr(resource, f"RLIMIT_{name}", None)) is not None:
            soft, _ = resource.getrlimit(kind)
            if soft != resource.RLIM_INFINITY and soft < plan["limits"][name]:
                texts.append(
                    f"--propagate: RLIMIT_{name} is {soft}, less than submitted, because of this node's hard limit"
                )
    return texts


def limit_address_space(plan: dict[str, Any]) -> None:
    """VSizeFactor. The last thing before a program is executed: this process may itself be larger."""
    if size := (plan["memory_mib"] << 20) * plan.get("programs", {}).get("vsize_percent", 0) // 100:
        with contextlib.suppress(OSError, ValueError, OverflowError):  # the daemon's own is lower
            resource.setrlimit(resource.RLIMIT_AS, (size, size))


def become_user(plan: dict[str, Any], *, for_good: bool = True) -> None:
    """Takes the user's identity on, with no way back where that is `for_good`; until it executes something, nobody may
    trace this process.

    Raises OSError where the kernel refuses.
    """
    if os.getuid() == 0:
        take_groups(plan["gids"], plan["uid"])
        os.setgid(plan["gid"])
        if for_good:
            os.setuid(plan["uid"])
        else:
            os.setresuid(plan["uid"], plan["uid"], 0)
    kernel.forbid_tracing()
    os.umask(plan["umask"])


def take_groups(gids: list[int], uid: int) -> None:
    """Takes the groups of a user on. A container's root may be denied that: his own jobs then keep the daemon's.

    Raises OSError.
    """
    try:
        os.setgroups(gids)
    except PermissionError:
        if uid:
            raise


def reset_signals() -> None:
    """Gives this process the usual dispositions, and whatever signal has waited for it."""
    for signum in UNUSUAL:
        signal.signal(signum, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])


def limits_of(plan: dict[str, Any]) -> list[tuple[int, int, int]]:
    """Which limit is to be set, its soft and its hard value: the submitter's soft limits, as far as this process's hard
    limits allow, and what Slurm says about memory.

    The limits that bind (AS, DATA) count reserved address space and break programs that reserve much and use little;
    the memory itself is held by cgroup or by the manager.
    """
    limits = []
    for name, value in plan["limits"].items():
        kind = getattr(resource, f"RLIMIT_{name}", None)
        if kind is None:
            continue
        _, hard = resource.getrlimit(kind)
        soft = resource.RLIM_INFINITY if value >= (1 << 63) else value
        if hard != resource.RLIM_INFINITY and (soft == resource.RLIM_INFINITY or soft > hard):
            soft = hard
        limits.append((kind, soft, hard))
    if (size := plan["memory_mib"] << 20) and kernel.TELLS_MEMORY is not None:
        limits.append((kernel.TELLS_MEMORY, size, size))
    return limits
