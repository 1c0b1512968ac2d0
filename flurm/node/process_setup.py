"""Setup of a stepd's child process, from root to the job's user, before it touches the user's files.

`close_fds_except` drops the inherited descriptors, `enter_job` applies the job's cgroup, CPU affinity and limits, and
`become_user` drops privileges permanently. From then on the user's permissions, quotas and groups apply, and a blocked
call delays only this job. `starter.c` performs the same steps for a plain script.
"""

import contextlib
import os
import resource
import signal
from collections.abc import Iterable
from typing import TYPE_CHECKING

from flurm.node import private_dirs
from flurm.node.cgroups import Cgroup
from flurm.node.error_numbers import ESLURMD_SETUP_ENVIRONMENT_ERROR
from flurm.node.stepd.task_files import SetupError
from flurm.portable import files, kernel

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan, UserIdentity


_IGNORED = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGPIPE, signal.SIGTSTP}
_INHERITED = {signum for signum in signal.valid_signals() if signal.getsignal(signum) not in (signal.SIG_DFL, None)}
NON_DEFAULT_SIGNALS = tuple(_IGNORED | _INHERITED | {signal.SIGCHLD})
"""The signals that may have a non-default disposition in the zygote or a stepd."""
_ALLOCATION_RLIMITS = (resource.RLIMIT_AS, resource.RLIMIT_DATA)


def set_oom_score(score: int) -> None:
    """Set this process's oom_score_adj, ignoring errors. Lowering it requires privileges."""
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "wb", buffering=0) as stream:
        stream.write(b"%d" % score)


def ignore_signals() -> None:
    """Make a stepd ignore termination signals, and restore SIGCHLD so that it can wait for children."""
    for signum in _IGNORED:
        signal.signal(signum, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def fork_with_signals_blocked() -> int:
    """Fork with signals blocked in the child until it calls `reset_signals`, so that none is lost."""
    pid, old_mask = -1, signal.pthread_sigmask(signal.SIG_BLOCK, NON_DEFAULT_SIGNALS)
    try:
        pid = os.fork()
    finally:
        if pid != 0:
            signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
    return pid


def close_fds_except(*keep_fds: int) -> None:
    """Close all file descriptors except `keep_fds`, redirecting the standard streams to /dev/null."""
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for std_fd in {0, 1, 2} - {*keep_fds}:
        os.dup2(null, std_fd)
    highest = max(files.list_open_fds())
    first = 3
    for fd in sorted(fd for fd in (*keep_fds, highest + 1) if fd > 2):
        os.closerange(first, fd)
        first = fd + 1


def enter_job(plan: StepPlan, cgroup: Cgroup | None) -> None:
    """Apply the job's cgroup, private directories, CPU affinity and limits to this process, as root.

    Raises SetupError if the job must be denied devices but has no cgroup.
    """
    if plan.get("denied") and cgroup is None:
        raise SetupError(
            "cgroup",
            "cannot restrict the job to its allocated devices without a cgroup",
            slurm_rc=ESLURMD_SETUP_ENVIRONMENT_ERROR,
        )
    reset_signals()
    set_oom_score(0)
    if not plan.get("has_keyring"):
        kernel.join_new_keyring()
    if cgroup:
        cgroup.add_process()
    private_dirs.enter_step_namespace(plan)
    kernel.bind_cpus(plan["cpu_ids"])
    with contextlib.suppress(PermissionError):
        os.nice(plan.get("nicer_by", 0))
    _set_rlimits(limit for limit in compute_rlimits(plan) if limit[0] not in _ALLOCATION_RLIMITS)


def _set_rlimits(limits: Iterable[tuple[int, int, int]]) -> None:
    for kind, soft, hard in limits:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(kind, (soft, hard))


def unmet_limit_warnings(plan: StepPlan) -> list[str]:
    """Return a warning for each limit in --propagate that this process could not be given.

    RSS is skipped because it reports the job's memory.
    """
    warnings = []
    for name in plan.get("named_limits", ()):
        if name != "RSS" and (kind := getattr(resource, f"RLIMIT_{name}", None)) is not None:
            soft = resource.getrlimit(kind)[kind in _ALLOCATION_RLIMITS]  # Those are set later, up to the hard limit.
            if soft != resource.RLIM_INFINITY and soft < plan["limits"][name]:
                warnings.append(
                    f"--propagate: RLIMIT_{name} is {soft}, less than submitted, because of this node's hard limit"
                )
    return warnings


def limit_address_space(plan: StepPlan) -> None:
    """Apply the limits on allocations, and VSizeFactor. Call it just before exec, since Python may exceed them."""
    _set_rlimits(limit for limit in compute_rlimits(plan) if limit[0] in _ALLOCATION_RLIMITS)
    if size := (plan["memory_mib"] << 20) * plan.get("programs", {}).get("vsize_percent", 0) // 100:
        with contextlib.suppress(OSError, ValueError, OverflowError):  # flurmd's own limit is lower.
            resource.setrlimit(resource.RLIMIT_AS, (size, size))


def become_user(user: UserIdentity, *, permanently: bool = True) -> None:
    """Switch to the job's user, groups and umask, and forbid tracing until the next exec.

    With `permanently=False`, the saved UID remains root. Raises OSError.
    """
    if os.getuid() == 0:
        set_supplementary_groups(user["gids"], user["uid"])
        os.setgid(user["gid"])
        if permanently:
            os.setuid(user["uid"])
        else:
            os.setresuid(user["uid"], user["uid"], 0)
    kernel.forbid_tracing()
    os.umask(user["umask"])


def set_supplementary_groups(gids: list[int], uid: int) -> None:
    """Set this process's supplementary groups. Raises OSError.

    In a container, root may be denied setgroups(2). Root's own jobs then keep flurmd's groups.
    """
    try:
        os.setgroups(gids)
    except PermissionError:
        if uid:
            raise


def reset_signals() -> None:
    """Restore the default signal dispositions and unblock all signals, delivering any pending ones."""
    for signum in NON_DEFAULT_SIGNALS:
        signal.signal(signum, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])


def compute_rlimits(plan: StepPlan) -> list[tuple[int, int, int]]:
    """Return the resource limits for a task as (resource, soft, hard).

    These are the submitter's soft limits, capped by this process's hard limits, and the advisory limit in which Slurm
    reports the job's memory. The cgroup or the stepd enforces memory, because RLIMIT_AS and RLIMIT_DATA break programs
    that reserve much more address space than they use.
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
    if (size := plan["memory_mib"] << 20) and kernel.ADVISORY_MEMORY_RLIMIT is not None:
        limits.append((kernel.ADVISORY_MEMORY_RLIMIT, size, size))
    return limits
