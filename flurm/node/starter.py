"""Fast launch of plain batch scripts through a small C program (`starter.c`) instead of a Python fork.

Like the native core, the starter is optional. It declines any unusual case or error, and `task` then takes over as the
single definition of task setup and its error messages. A plan is plain if it uses only the keys listed here, so new
plan features fall back to `task` automatically.
"""

import os
import socket
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node import preparer, process_setup
from flurm.node.cgroups import Cgroup
from flurm.node.stepd import task_files
from flurm.portable import IS_LINUX, files
from flurm.portable.sockets import message_pair

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan, TaskPlan


PROGRAM = str(Path(__file__).with_name("_starter"))
SOURCES = "706a8573ef8b3a47"
"""The digest of the matching C source, updated by `make native`.

A binary built from other source declines every task.
"""
_STEPD_FD = 3
_SUPPORTED_PLAN_KEYS = {
    "name", "job_id", "step", "node", "user", "home", "shell", "uid", "gid", "gids", "arguments", "environment",
    "denied", "job_memory_mib", "limits", "umask", "work_dir", "stdin", "stdout", "stderr", "append", "cpu_ids",
    "memory_mib", "cgroup_root", "programs", "socket", "run", "cgroup", "job_cpu_ids", "job_denied",
}  # fmt: skip
_SUPPORTED_SETTINGS = {
    "task_epilog", "unkillable", "unkillable_s", "login_s", "login_required", "appends", "slurm_conf", "conf_dir",
    "ram_percent", "least_ram_mib", "swap_percent", "private_dirs", "kill_wait_s", "pam_timeout_s",
    "requires_work_dir", "command_dir",
}  # fmt: skip


def is_available() -> bool:
    """Return whether the optional C program that starts plain batch scripts is built and enabled."""
    return IS_LINUX and os.environ.get("FLURM_NATIVE") != "0" and os.access(PROGRAM, os.X_OK)


def spawn(plan: StepPlan, task_plan: TaskPlan, cgroup: Cgroup | None) -> tuple[int, socket.socket] | None:
    """Start a batch script through the C helper `starter.c`, which is faster than forking Python.

    Return its PID and the socket on which it reports its setup, or None if `task.spawn` must be used instead. The
    helper can also decline later by sending {"declines": true}. A job with a snapshot needs the `preparer` first.
    """
    if "code" in plan.get("run", ()):
        if (environment := preparer.ask(plan)) is None:
            return None
        plan = plan.copy()
        plan["environment"] = environment
    if not (_is_supported_plan(plan, cgroup) and is_available()):
        return None
    try:
        channel, task_end = message_pair()
    except OSError:
        return None
    with task_end:
        try:
            return _spawn_starter(_build_args(plan, task_plan, cgroup), task_end.fileno()), channel
        except OSError, ValueError:
            channel.close()
            return None


def _is_supported_plan(plan: StepPlan, cgroup: Cgroup | None) -> bool:
    """Return whether the C helper that starts batch scripts supports everything this step needs."""
    is_confined = cgroup is not None or not plan.get("denied")
    is_known = _uses_only_keys(plan, _SUPPORTED_PLAN_KEYS) and _uses_only_keys(
        plan.get("programs", {}), _SUPPORTED_SETTINGS
    )
    return is_confined and is_known and "TMPDIR" in plan["environment"]


def _uses_only_keys(settings: Mapping[str, Any], known: set[str]) -> bool:
    """Return whether every setting with a truthy value has its key in `known`."""
    return not any(settings[name] for name in settings.keys() - known)


def _build_args(plan: StepPlan, task_plan: TaskPlan, cgroup: Cgroup | None) -> list[object]:
    """Return the arguments for the C helper (`starter.c`) that sets up and executes a batch script.

    Each line of the list corresponds to one of its setup steps.
    """
    variables = [f"{name}={value}" for name, value in plan["environment"].items() if name != "SLURM_TASK_PID"]
    limits = process_setup.compute_rlimits(plan)
    stderr = task_plan["stdout"] if task_plan["stderr"] is None else task_plan["stderr"]
    open_flags = task_files.output_open_flags(append=plan["append"])
    tmpdir = plan["environment"]["TMPDIR"]
    return [
        SOURCES, *_with_count(task_plan["argv"]), *_with_count(variables),
        max(files.list_open_fds()),
        cgroup.path / "cgroup.procs" if cgroup else "",
        *_with_count(plan["cpu_ids"]),
        len(limits), *(number for limit in limits for number in limit),
        *_with_count(plan["gids"]), plan["gid"], plan["uid"], plan["umask"],
        plan["work_dir"], open_flags, task_plan["stdin"], task_plan["stdout"], stderr, tmpdir,
        '{"opened": true}', '{"begins": true}',
    ]  # fmt: skip


def _with_count(args: Collection[object]) -> tuple[object, ...]:
    """Return `args` preceded by their number, the list format that `starter.c` reads."""
    return len(args), *args


def _spawn_starter(args: list[object], channel_fd: int) -> int:
    """Spawn the C helper that starts a batch script, with `args` on its stdin, and return its PID.

    It reports to the stepd on `channel_fd`. It starts as root, so it must not inherit the user's environment. Raises
    OSError or ValueError.
    """
    text = os.fsencode("\0".join(map(str, args)) + "\0")
    if text.count(0) != len(args):
        raise ValueError("an argument for the helper program that starts batch scripts contains a NUL byte")
    with files.open_anonymous_file() as args_file:
        if args_file.write(text) != len(text):
            raise OSError("the arguments for the helper program that starts batch scripts were only partly written")
        file_actions = [
            (os.POSIX_SPAWN_DUP2, args_file.fileno(), 0),
            (os.POSIX_SPAWN_DUP2, channel_fd, _STEPD_FD),
            (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_RDWR, 0),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        return os.posix_spawn(
            PROGRAM,
            ["flurm-starter"],
            {},
            file_actions=file_actions,
            setpgroup=0,
            setsigdef=process_setup.NON_DEFAULT_SIGNALS,
            setsigmask=(),
        )
